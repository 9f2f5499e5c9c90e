//! `pgha-ctl backup`: lists, takes and tests backups.

use std::time::Duration;

use pgha_proto::json::outcome::Change;
use pgha_proto::v1::run_backup_request::What;
use pgha_proto::v1::{self, Proof, Restored};
use serde::Serialize;

use super::change::{WAIT_FOR_COMPLETION, print};
use super::follow::follow_operation;
use crate::cli::WaitArgs;
use crate::cli::operate::{BackupArgs, BackupCommand};
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::output;
use crate::output::human_bytes;
use crate::session::Session;

/// A large cluster takes hours.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

#[derive(Serialize)]
pub(super) struct Backups {
    repository: String,
    backups: Vec<Backup>,
    /// The earliest target for point-in-time recovery. Null without a backup.
    restorable_from: Option<String>,
    windows: Option<Vec<Window>>,
    /// When the newest WAL file was seen in the repository.
    archived_at: Option<String>,
    proof: Option<Proof>,
    /// Backups and restores in progress.
    running: Vec<String>,
    troubles: Vec<String>,
    /// Restored data that awaits an operator's decision.
    restored: Option<Restored>,
}

#[derive(Serialize)]
struct Window {
    timeline: u32,
    backup: String,
    from: String,
    /// Null if only the end of the backup can be restored.
    until: Option<String>,
    next_wal_file: String,
}

#[derive(Clone, Serialize)]
struct Backup {
    label: String,
    kind: String,
    started: String,
    ended: String,
    seconds: u64,
    /// The size of the data.
    bytes: u64,
    /// The size that the backup adds to the repository.
    stored_bytes: u64,
    start_lsn: String,
    /// The timeline on which the backup ended.
    timeline: u32,
    /// Pages had wrong checksums.
    has_errors: bool,
}

pub(crate) async fn run(session: &Session, command: BackupCommand) -> Result {
    match command {
        BackupCommand::List => session.print(&list(session).await?, format_list),
        BackupCommand::Show { label } => show(session, label).await,
        BackupCommand::Now(args) => back_up_now(session, args).await,
        BackupCommand::Check => {
            run_and_print(session, request(What::Check), &WAIT_FOR_COMPLETION).await
        }
        BackupCommand::Prove => {
            run_and_print(session, request(What::Proof), &WAIT_FOR_COMPLETION).await
        }
    }
}

async fn back_up_now(session: &Session, args: BackupArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes)?;
    permission.obtain("Take a backup now? This adds read load on the disk of one member.")?;
    let kind = args.kind.map_or("", |kind| kind.as_str());
    let request = v1::RunBackupRequest {
        kind: kind.to_owned(),
        resume_expiry: args.resume_expiry,
        ..request(What::Backup)
    };
    run_and_print(session, request, &args.wait).await
}

async fn run_and_print(
    session: &Session,
    request: v1::RunBackupRequest,
    wait: &WaitArgs,
) -> Result {
    print(session, run_on_member(session, request, wait).await?)
}

pub(super) fn request(what: What) -> v1::RunBackupRequest {
    v1::RunBackupRequest {
        what: what.into(),
        by: caller_name(),
        ..v1::RunBackupRequest::default()
    }
}

/// Runs the operation on a member, and follows it to completion.
pub(super) async fn run_on_member(
    session: &Session,
    request: v1::RunBackupRequest,
    wait: &WaitArgs,
) -> Result<Change> {
    let mut client = session.contact().await?.backup_client().await?;
    follow_operation(session, wait, BACKUP_TIMEOUT, client.run(request)).await
}

pub(super) async fn list(session: &Session) -> Result<Backups> {
    let mut client = session.contact().await?.backup_client().await?;
    let reply = session
        .send_once(client.list(v1::ListBackupsRequest::default()))
        .await?;
    let backups: Vec<Backup> = reply.backups.into_iter().map(Backup::from).collect();
    let windows: Option<Vec<_>> = reply.recovery.map(|recovery| {
        let window = |it: v1::RecoveryWindow| Window {
            timeline: recovery.timeline,
            backup: it.backup,
            from: format_time(it.from),
            until: it.until.map(format_time),
            next_wal_file: it.next_wal_file,
        };
        recovery.windows.into_iter().map(window).collect()
    });
    let is_usable = |backup: &&Backup| {
        windows
            .as_ref()
            .is_none_or(|all| all.iter().any(|it| it.backup == backup.label))
    };
    Ok(Backups {
        restorable_from: backups
            .iter()
            .find(is_usable)
            .map(|backup| backup.ended.clone()),
        windows,
        repository: reply.repository,
        backups,
        archived_at: reply.archived_at.map(format_time),
        proof: reply.proof,
        running: reply.running,
        troubles: reply.troubles,
        restored: reply.restored,
    })
}

async fn show(session: &Session, label: Option<String>) -> Result {
    let all = list(session).await?;
    let wanted = |backup: &&Backup| label.as_ref().is_none_or(|label| *label == backup.label);
    let Some(backup) = all.backups.iter().rfind(wanted) else {
        let named = label.map_or_else(String::new, |label| format!(" named {label}"));
        return Err(CtlError::Refused(format!(
            "there is no backup{named}: see `pgha-ctl backup list`"
        )));
    };
    session.print(backup, format_backup)
}

impl From<v1::BackupSet> for Backup {
    fn from(set: v1::BackupSet) -> Self {
        Self {
            label: set.label,
            kind: set.kind,
            started: format_time(set.started),
            ended: format_time(set.ended),
            seconds: set.ended.saturating_sub(set.started),
            bytes: set.bytes,
            stored_bytes: set.stored_bytes,
            start_lsn: set.start_lsn,
            timeline: set.timeline,
            has_errors: set.has_errors,
        }
    }
}

fn format_time(seconds: u64) -> String {
    pgha_proto::json::time(seconds).unwrap_or_default()
}

fn format_list(all: &Backups) -> String {
    let repository = &all.repository;
    let mut text = match all.backups.first() {
        None if !all.running.is_empty() => format!("{repository} has no completed backup yet\n"),
        None => format!("{repository} has no backup yet: take one with `pgha-ctl backup now`\n"),
        Some(first) => {
            let row = |backup: &Backup| {
                [
                    backup.label.clone(),
                    backup.kind.clone(),
                    backup.ended.clone(),
                    format!("{} s", backup.seconds),
                    human_bytes(backup.bytes),
                    human_bytes(backup.stored_bytes),
                ]
            };
            let headings = ["LABEL", "KIND", "ENDED", "TOOK", "DATA", "STORED"];
            let table = output::format_table(&headings, all.backups.iter().map(row));
            format!("{table}\n{}", format_windows(all, first))
        }
    };
    text.extend(
        all.running
            .iter()
            .map(|work| format!("in progress on {work}\n")),
    );
    text += &match &all.proof {
        None => "no test restore has been run yet\n".to_owned(),
        Some(proof) => {
            let (member, at, seconds) = (&proof.member, format_time(proof.at), proof.seconds);
            match &proof.failed {
                None => format!("test restore succeeded on {member} at {at}, in {seconds} s\n"),
                Some(why) => format!("test restore FAILED on {member} at {at}: {why}\n"),
            }
        }
    };
    text.extend(all.troubles.iter().map(|finding| format!("! {finding}\n")));
    text
}

fn format_windows(all: &Backups, first: &Backup) -> String {
    let allows = format!("{} allows point-in-time recovery", all.repository);
    let Some(windows) = &all.windows else {
        let until = all
            .archived_at
            .as_deref()
            .unwrap_or("the last archived WAL file");
        return format!("{allows} from {} to {until}\n", first.ended);
    };
    if windows.is_empty() {
        return "no recovery window is known for the cluster's timeline history\n".to_owned();
    }
    let lines = windows.iter().zip(1..).map(|(window, number)| {
        let gap = (number < windows.len())
            .then(|| format!("; then WAL file {} is missing", window.next_wal_file));
        let gap = gap.unwrap_or_default();
        match &window.until {
            Some(until) => format!("{allows} from {} to {until}{gap}\n", window.from),
            None => format!("{allows} to the end of backup {}{gap}\n", window.backup),
        }
    });
    lines.collect()
}

fn format_backup(backup: &Backup) -> String {
    let checksums = match backup.has_errors {
        true => "FAILED on some pages: see the log of the member that took the backup",
        false => "ok",
    };
    format!(
        "label      {}\nkind       {}\nstarted    {} at {}\nended      {}\ntimeline   {}\ndata       {}\nstored     {}\nchecksums  {checksums}\n",
        backup.label,
        backup.kind,
        backup.started,
        backup.start_lsn,
        backup.ended,
        backup.timeline,
        human_bytes(backup.bytes),
        human_bytes(backup.stored_bytes),
    )
}
