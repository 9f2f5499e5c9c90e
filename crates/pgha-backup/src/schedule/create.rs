//! Takes a backup, on a replica if one is eligible, to keep the load off the primary's disk.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use pgha_core::report::{MemberReport, MemberState, Role};
use pgha_core::{Lsn, MemberName};
use pgha_node::context::Node;
use pgha_node::lag::lag_of;
use pgha_pgbackrest::archive::{close_gap, gap};
use pgha_pgbackrest::{Conf, Kind, ToolOutput};
use pgha_proto::v1;
use pgha_proto::v1::run_backup_request::What;
use tokio::time::Instant;

use crate::conf::conf;
use crate::repository::archive::Archive;
use crate::repository::owner_file::{FILE, OwnerRecord};
use crate::repository::ownership::{update_record, wait_until_archiving};
use crate::repository::{foreign_backups, unfinished, windows};
use crate::requests::run_on;
use crate::{BACKUP_RUNNING, BackupJob, Backups, BoxedProgressFn, now};

/// A replica that is further behind would first have to catch up.
const LAG_MAX: u64 = 64 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(300);
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(60);

/// The primary on whose behalf a replica takes a backup.
pub(crate) struct RemotePrimary {
    pub primary: String,
    pub data_dir: String,
}

/// What a backup does.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub kind: Kind,
    /// No earlier backup expires afterwards.
    pub skips_expiry: bool,
}

/// Takes a backup of this primary and returns a description of the result.
pub(crate) async fn take_backup(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    job: BackupJob,
    kind: Option<Kind>,
    on_progress: BoxedProgressFn,
) -> Result<String> {
    let directory = &backups.config.directory;
    wait_until_archiving(node, backups, true).await?;
    // The scheduler's scans report a failure.
    let _ = windows::scan(node, backups).await;
    let has_gap = needs_full_backup(backups);
    let due = || {
        backups
            .config
            .schedule
            .get()
            .due(now(), &backups.backups()?)
    };
    let kind = match has_gap {
        true => Kind::Full,
        false => kind.or_else(|| Some(due()?.0)).unwrap_or(Kind::Incremental),
    };
    // The finding that asks for this backup may be wrong, so it must not cost an older one.
    let skips_expiry = has_gap || backups.state().unverified_backups > 0;
    let plan = Plan { kind, skips_expiry };
    wait_for_first_checkpoint(node).await;
    let mut result = None;
    if let Some(name) = choose_backup_member(node, backups) {
        on_progress(format!("starting {kind} backup on {name}"));
        job.set_progress(format!("{name} is taking a backup"));
        match request_backup(node, &name, plan, &on_progress).await {
            Ok(text) => result = Some(Ok(text)),
            Err(why) if hosts_repository(backups, &name) => result = Some(Err(why)),
            // The primary would wait for the same repository.
            Err(why) if backups.query_repository(REPOSITORY_TIMEOUT).await.is_err() => {
                result = Some(Err(why));
            }
            Err(why) => {
                tracing::warn!(
                    why = format!("{why:#}"),
                    "backup failed on {name}; taking it on the primary instead"
                );
                on_progress(format!("backup failed on {name}: {why:#}"));
            }
        }
    }
    let result = match result {
        Some(result) => result,
        None => run_local_backup(node, backups, plan, None, &job, &on_progress).await,
    };
    let result = match result {
        Ok(text) => match verify(node, backups).await {
            Ok(()) => Ok(text),
            Err(why) => {
                backups.state().unverified_backups += 1;
                Err(anyhow!("{text}, but {why:#}"))
            }
        },
        failed => failed,
    };
    match &result {
        Ok(text) => {
            tracing::info!("{text}");
            backups.state().last_failure = None;
            backups.state().unverified_backups = 0;
            if has_gap {
                close_gap(directory);
            }
        }
        Err(why) => {
            let why = format!("{why:#}");
            tracing::error!(why, "the backup failed");
            backups.state().last_failure = Some((why, Instant::now()));
        }
    }
    backups.repository_changed.notify_one();
    result
}

/// Whether only a full backup makes the present restorable.
pub(crate) fn needs_full_backup(backups: &Backups) -> bool {
    let has_problem = backups
        .state()
        .coverage
        .as_ref()
        .is_some_and(|it| it.problem.is_some());
    has_problem || gap(&backups.config.directory).is_some()
}

/// Reads back that the repository can restore the present. This comes before the job finishes, or
/// the same backup would be due again.
async fn verify(node: &Node, backups: &Backups) -> Result<()> {
    let unread = "the repository could not be checked afterwards";
    backups.scan_cache.lock().await.has_rechecked = false;
    let mut coverage = windows::scan(node, backups).await.context(unread)?;
    if coverage.problem.is_some() {
        update_record(node, backups, |record| record.closed_gaps = coverage.gaps).await?;
        coverage = windows::scan(node, backups).await.context(unread)?;
    }
    coverage.problem.map_or(Ok(()), |why| Err(anyhow!(why)))
}

/// pgBackRest rejects a new primary whose control file still names the previous timeline.
async fn wait_for_first_checkpoint(node: &Node) {
    let Some(mut published) = node.joined().map(|joined| joined.published.clone()) else {
        return;
    };
    let is_due = |it: &MemberReport| it.checkpointed.is_some() && it.checkpointed != it.timeline;
    let done = published.wait_for(|now| !now.report.as_ref().is_some_and(is_due));
    let _ = tokio::time::timeout(CHECKPOINT_TIMEOUT, done).await;
}

/// Takes a backup on this replica at the primary's request.
pub(crate) async fn take_backup_on_replica(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    plan: Plan,
    remote: &RemotePrimary,
    on_progress: BoxedProgressFn,
) -> Result<String> {
    let job = backups.begin_job(BACKUP_RUNNING)?;
    run_local_backup(node, backups, plan, Some(remote), &job, &on_progress).await
}

async fn run_local_backup(
    node: &Node,
    backups: &Backups,
    Plan { kind, skips_expiry }: Plan,
    remote: Option<&RemotePrimary>,
    job: &BackupJob,
    on_progress: &BoxedProgressFn,
) -> Result<String> {
    let name = &node.config.name;
    let began = Instant::now();
    let mut arguments = vec![
        format!("--type={}", kind.as_str()),
        "--no-expire-auto".to_owned(),
    ];
    if let Some(RemotePrimary { primary, data_dir }) = remote {
        // The repository host may be a witness or broken, so it reads the data from the primary.
        let is_repository_host = hosts_repository(backups, name);
        if !is_repository_host {
            arguments.push("--backup-standby".to_owned());
        }
        let number = if is_repository_host { 1 } else { 2 };
        arguments.push(format!("--pg{number}-host={primary}"));
        arguments.push(format!("--pg{number}-path={data_dir}"));
    }
    let (mut last_progress, mut label) = (Instant::now(), String::new());
    let ran = backups
        .tool
        .run("backup", &arguments, |output| match output {
            ToolOutput::Copied(percent) if last_progress.elapsed() > PROGRESS_INTERVAL => {
                last_progress = Instant::now();
                on_progress(format!("{percent:.0}% copied"));
                job.set_progress(format!("{name} is taking a backup, {percent:.0}% copied"));
            }
            ToolOutput::Copied(_) => {}
            ToolOutput::Line(line) => {
                if let Some(new) = line.strip_prefix("new backup label = ") {
                    new.clone_into(&mut label);
                }
                tracing::debug!(line, "pgbackrest");
                if last_progress.elapsed() > PROGRESS_INTERVAL {
                    last_progress = Instant::now();
                    on_progress(line);
                }
            }
        });
    match ran.await {
        Err(why) if why.may_lack_space() => {
            if let Err(why) = make_room(node, backups).await {
                tracing::warn!("could not make room in the repository: {why:#}");
            }
            bail!(
                "{why} (if the repository is full, add space or lower backup.keep, and try again)"
            );
        }
        ran => ran?,
    }
    let seconds = began.elapsed().as_secs();
    // Without an earlier backup, pgBackRest takes a full one whatever was requested.
    let kind = if label.ends_with('F') {
        Kind::Full
    } else {
        kind
    };
    let text = format!("{name} completed {kind} backup {label} in {seconds} s");
    if !skips_expiry && let Err(why) = expire(node, backups).await {
        bail!("{text}, but could not expire older backups: {why:#}");
    }
    Ok(text)
}

/// Backups expire after a backup, which never completes in a full repository.
async fn make_room(node: &Node, backups: &Backups) -> Result<()> {
    let stanza = backups.query_repository(REPOSITORY_TIMEOUT).await?;
    unfinished::remove(&backups.tool, &stanza).await?;
    expire(node, backups).await
}

/// Applies the retention policy, unless that could remove the last intact backup.
async fn expire(node: &Node, backups: &Backups) -> Result<()> {
    let stanza = backups.query_repository(REPOSITORY_TIMEOUT).await?;
    let owner: Option<OwnerRecord> = Archive::new(&backups.tool, &stanza)?.load(FILE).await?;
    let is_worse = stanza.backups.last().is_some_and(|it| it.has_errors)
        && stanza.backups.iter().any(|it| !it.has_errors);
    let conf = Conf {
        credentials: backups.state().credentials.clone(),
        ..conf(&node.config, &backups.config)
    };
    let is_suspended = owner.is_none_or(|it| {
        let last = it.last_foreign_backup.as_deref();
        it.keeps_other_history || foreign_backups::suspend_expiry(backups, last, &stanza.backups)
    });
    if is_worse || is_suspended || !conf.expires() {
        return Ok(());
    }
    // A reload may have changed the retention.
    conf.write()?;
    Ok(backups
        .tool
        .run("expire", &["--repo=1".to_owned()], |_| {})
        .await?)
}

/// The member that makes the backup, if it is not this one.
fn choose_backup_member(node: &Node, backups: &Backups) -> Option<MemberName> {
    // pgBackRest takes backups only on the repository host.
    match &backups.config.repository.member {
        Some(host) => Some(MemberName(host.clone())).filter(|name| *name != node.config.name),
        None => eligible_replica(node),
    }
}

fn hosts_repository(backups: &Backups, name: &MemberName) -> bool {
    let host = backups.config.repository.member.as_deref();
    host == Some(name.as_str())
}

/// A replica that can make the backup. Only members of a closed cluster run pgBackRest for each
/// other.
pub(crate) fn eligible_replica(node: &Node) -> Option<MemberName> {
    let joined = node.joined()?;
    if !node.access.requires_secret() {
        return None;
    }
    let reports = joined.latest_reports();
    let state = joined.raft.state().borrow().state.clone();
    let end = reports.report(&node.config.name)?.received;
    let mut members = state.data_members();
    let (name, _) = members.find(|(name, member)| {
        let report = reports.report(name);
        member.tags.apply_delay_ms == 0 && report.is_some_and(|report| can_take_backup(report, end))
    })?;
    Some(name.clone())
}

fn can_take_backup(report: &MemberReport, end: Option<Lsn>) -> bool {
    let backup = report.backup.as_ref();
    report.role == Role::Replica
        && report.state == MemberState::Streaming
        && lag_of(report, end).is_some_and(|lag| lag < LAG_MAX)
        && backup
            .is_some_and(|backup| backup.runs.is_none() && !backup.findings.contains_key("place"))
}

async fn request_backup(
    node: &Node,
    name: &MemberName,
    plan: Plan,
    on_progress: &BoxedProgressFn,
) -> Result<String> {
    let request = v1::RunBackupRequest {
        what: What::Backup.into(),
        kind: plan.kind.to_string(),
        skip_expiry: plan.skips_expiry,
        primary: Some(node.config.name.to_string()),
        primary_data_dir: (node.server.as_ref()).map(|it| it.layout.data_dir.display().to_string()),
        ..v1::RunBackupRequest::default()
    };
    run_on(node, name, request, on_progress).await
}
