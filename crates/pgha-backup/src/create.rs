//! Takes a backup, on a replica if one is eligible, to keep the load off the primary's disk.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::report::{MemberReport, MemberState, Role};
use pgha_core::{Lsn, MemberName};
use pgha_node::context::Node;
use pgha_node::lag::lag_of;
use pgha_pgbackrest::archive::{close_gap, gap};
use pgha_pgbackrest::{Kind, ToolOutput};
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind as Outcome;
use pgha_proto::v1::run_backup_request::What;
use tokio::time::Instant;
use tonic::Status;

use crate::{BACKUP_RUNS, Backups, Tell, Work, now};

/// A replica that is further behind would first have to catch up.
const LAG_MAX: u64 = 64 << 20;
const TELL: Duration = Duration::from_secs(2);
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// pgBackRest itself times out after a minute, but a stalled primary does not answer at all.
const ARCHIVES_WITHIN: Duration = Duration::from_secs(120);

/// The primary on whose behalf a replica takes a backup.
pub struct OfReplica {
    pub primary: String,
    pub data_dir: String,
}

/// Takes a backup of this primary and returns a description of the result.
pub async fn copy(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    work: Work,
    kind: Option<Kind>,
    tell: Tell,
) -> Result<String, String> {
    let directory = &backups.config.directory;
    let has_gap = gap(directory).is_some();
    let due = || backups.config.schedule.due(now(), &backups.backups()?);
    let kind = match has_gap {
        true => Kind::Full,
        false => kind.or_else(|| Some(due()?.0)).unwrap_or(Kind::Incremental),
    };
    let mut made = None;
    if let Some(name) = maker(node, backups) {
        tell(format!("{name} makes the {kind} backup"));
        work.goes_on(format!("{name} makes a backup"));
        match ask(node, &name, kind, &tell).await {
            Ok(text) => made = Some(Ok(text)),
            Err(why) if keeps_repository(backups, &name) => made = Some(Err(why)),
            // The primary would wait for the same repository.
            Err(why) if backups.ask(ANSWER_MAX).await.is_err() => made = Some(Err(why)),
            Err(why) => {
                tracing::warn!(
                    why,
                    "{name} did not make the backup, so the primary makes it"
                );
                tell(format!("{name} did not: {why}"));
            }
        }
    }
    let made = match made {
        Some(made) => made,
        None => here(node, backups, kind, None, &work, &tell).await,
    };
    match &made {
        Ok(text) => {
            // Refresh the list before the job finishes, or the same backup would be due again.
            let _ = backups.ask(ANSWER_MAX).await;
            tracing::info!("{text}");
            backups.known().failed = None;
            if has_gap {
                close_gap(directory);
            }
        }
        Err(why) => {
            tracing::error!(why, "the backup failed");
            backups.known().failed = Some((why.clone(), Instant::now()));
        }
    }
    backups.changed.notify_one();
    made
}

/// Takes a backup on this replica at the primary's request.
pub async fn copy_here(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    kind: Kind,
    of: &OfReplica,
    tell: Tell,
) -> Result<String, String> {
    let work = backups.begin(BACKUP_RUNS)?;
    here(node, backups, kind, Some(of), &work, &tell).await
}

async fn here(
    node: &Node,
    backups: &Backups,
    kind: Kind,
    of: Option<&OfReplica>,
    work: &Work,
    tell: &Tell,
) -> Result<String, String> {
    let name = &node.config.name;
    let began = Instant::now();
    let mut arguments = vec![format!("--type={}", kind.as_str())];
    if let Some(OfReplica { primary, data_dir }) = of {
        // The repository host may be a witness or broken, so it reads the data from the primary.
        let is_keeper = keeps_repository(backups, name);
        if !is_keeper {
            arguments.push("--backup-standby".to_owned());
        }
        let number = if is_keeper { 1 } else { 2 };
        arguments.push(format!("--pg{number}-host={primary}"));
        arguments.push(format!("--pg{number}-path={data_dir}"));
    }
    let (mut told, mut label) = (Instant::now(), String::new());
    let ran = backups.tool.run("backup", &arguments, |said| match said {
        ToolOutput::Copied(percent) if told.elapsed() > TELL => {
            told = Instant::now();
            tell(format!("{percent:.0} % are copied"));
            work.goes_on(format!("{name} makes a backup, {percent:.0} % are copied"));
        }
        ToolOutput::Copied(_) => {}
        ToolOutput::Line(line) => {
            if let Some(new) = line.strip_prefix("new backup label = ") {
                new.clone_into(&mut label);
            }
            tracing::debug!(line, "pgbackrest");
            if told.elapsed() > TELL {
                told = Instant::now();
                tell(line);
            }
        }
    });
    ran.await.map_err(|failure| failure.text)?;
    let seconds = began.elapsed().as_secs();
    Ok(format!(
        "{name} has made the {kind} backup {label} in {seconds} s"
    ))
}

/// The member that makes the backup, if it is not this one.
fn maker(node: &Node, backups: &Backups) -> Option<MemberName> {
    // pgBackRest takes backups only on the repository host.
    match &backups.config.repository.member {
        Some(keeper) => Some(MemberName(keeper.clone())).filter(|name| *name != node.config.name),
        None => spare(node),
    }
}

fn keeps_repository(backups: &Backups, name: &MemberName) -> bool {
    let keeper = backups.config.repository.member.as_deref();
    keeper == Some(name.as_str())
}

/// A replica that can make the backup. Only members of a closed cluster run pgBackRest for each
/// other.
pub(crate) fn spare(node: &Node) -> Option<MemberName> {
    let joined = node.joined()?;
    if node.access.is_open() {
        return None;
    }
    let seen = joined.latest_reports();
    let state = joined.raft.state().borrow().state.clone();
    let end = seen.report(&node.config.name)?.received;
    let mut members = state.data_members();
    let (name, _) = members.find(|(name, member)| {
        let report = seen.report(name);
        member.tags.apply_delay_ms == 0 && report.is_some_and(|report| is_fit(report, end))
    })?;
    Some(name.clone())
}

fn is_fit(report: &MemberReport, end: Option<Lsn>) -> bool {
    let backup = report.backup.as_ref();
    report.role == Role::Replica
        && report.state == MemberState::Streaming
        && lag_of(report, end).is_some_and(|lag| lag < LAG_MAX)
        && backup
            .is_some_and(|backup| backup.runs.is_none() && !backup.findings.contains_key("place"))
}

async fn ask(node: &Node, name: &MemberName, kind: Kind, tell: &Tell) -> Result<String, String> {
    let request = v1::RunBackupRequest {
        what: What::Backup.into(),
        kind: kind.to_string(),
        primary: Some(node.config.name.to_string()),
        primary_data_dir: Some(node.config.postgres.data_dir.display().to_string()),
        ..v1::RunBackupRequest::default()
    };
    run_on(node, name, request, tell).await
}

/// Asks the primary to archive all WAL written so far.
pub(crate) async fn archive_all(node: &Node, primary: &MemberName) -> Result<(), String> {
    let request = v1::RunBackupRequest {
        what: What::Check.into(),
        ..v1::RunBackupRequest::default()
    };
    let tell: Tell = Box::new(|_| {});
    let archived = run_on(node, primary, request, &tell);
    let archived = tokio::time::timeout(ARCHIVES_WITHIN, archived).await;
    archived
        .map_err(|_| format!("{primary} does not archive it"))?
        .map(drop)
}

/// Runs a request on another member and forwards its progress messages.
pub(crate) async fn run_on(
    node: &Node,
    name: &MemberName,
    request: v1::RunBackupRequest,
    tell: &Tell,
) -> Result<String, String> {
    /// A member that sends nothing for this long is considered gone.
    const SILENT_MAX: Duration = Duration::from_secs(3600);
    let joined = node.joined().ok_or("there is no cluster yet")?;
    let said = |status: Status| status.message().to_owned();
    let mut stream = joined
        .forward(name, request)
        .await
        .map_err(said)?
        .into_inner();
    loop {
        let next = tokio::time::timeout(SILENT_MAX, stream.message()).await;
        let progress = next
            .map_err(|_| "it says nothing any more")?
            .map_err(said)?;
        let progress = progress.ok_or("it ended without an outcome")?;
        if !progress.text.is_empty() {
            tell(progress.text);
        }
        if let Some(outcome) = progress.outcome {
            return match outcome.kind() {
                Outcome::Done => Ok(outcome.text),
                _ => Err(outcome.text),
            };
        }
    }
}
