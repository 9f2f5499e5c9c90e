//! Replays archived WAL until a replica's data can stream from the primary.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use pgha_core::Lsn;
use pgha_core::backlog::Backlog;
use pgha_core::decide::slot_name;
use pgha_core::report::MemberReport;
use pgha_core::state::PrimaryRecord;
use pgha_data::{ControlData, segment_number};
use pgha_guard::clock;
use pgha_node::context::Node;
use pgha_node::postgres::JobContext;
use pgha_pgbackrest::Target;
use pgha_postgres::private_processes::{kill_processes_in, reap_orphans};
use tokio::time::{Instant, sleep};

use crate::recovery::start::RestoreStart;
use crate::recovery::{Purpose, Recovery, RecoveryInstance, StopPoint};
use crate::requests::archive_all;
use crate::{Backups, POLL_INTERVAL};

/// A standby waits indefinitely for a file that the repository lacks. Fetching an existing file
/// usually takes less than this.
const WAL_FILE_TIMEOUT: Duration = Duration::from_secs(30);
/// A change of primary is over, and the new one archives, within this time.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many of the primary's reports may be older than the newest backup.
const REPORTS_MAX: u32 = 15;

/// The primary and its report, if it has opened and answers.
pub(super) fn primary(node: &Node) -> Option<(PrimaryRecord, MemberReport)> {
    let joined = node.joined()?;
    let record = joined
        .raft
        .state()
        .borrow()
        .state
        .primary()
        .filter(|it| it.opened)?
        .clone();
    let report = joined.latest_reports().report(&record.node)?.clone();
    Some((record, report))
}

pub(super) async fn unless_cancelled<T>(
    job: &JobContext,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    job.cancel
        .run_until_cancelled(work)
        .await
        .context("the clone was cancelled")?
}

/// Repeats a request to the primary for as long as a change of primary takes.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(request: impl Fn() -> F) -> Result<T> {
    let deadline = Instant::now() + PRIMARY_TIMEOUT;
    loop {
        match request().await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            answer => return answer,
        }
    }
}

/// The newest backup in the cluster's timeline history, and a recent position that is archived.
pub(super) struct ReplayTarget {
    pub(super) start: RestoreStart,
    pub(super) end: Lsn,
}

impl ReplayTarget {
    /// Has the primary archive its WAL.
    pub(super) async fn find(node: &Node, backups: &Backups) -> Result<Self> {
        let archive = || async {
            let (record, report) = primary(node).context("there is no primary")?;
            let end = report
                .received
                .context("the primary has not reported its WAL position")?;
            archive_all(node, &record.node)
                .await
                .map(|()| (record.timeline, end))
        };
        for _ in 0..REPORTS_MAX {
            let (timeline, end) = retry(archive).await?;
            let start =
                RestoreStart::find(&backups.tool, &Target::Latest, Some(timeline), None).await?;
            // A backup may have ended after the primary's last report.
            if start.backup.end <= end {
                return Ok(Self { start, end });
            }
            sleep(RETRY_INTERVAL).await;
        }
        bail!("the newest backup ends after the primary's WAL: run `pgha-ctl backup now`")
    }

    /// Whether the primary is still on this timeline, and retains the WAL after the target.
    pub(super) fn is_retained(&self, node: &Node, uses_slots: bool) -> bool {
        primary(node).is_some_and(|(record, report)| {
            let own = slot_name(record.timeline, &node.config.name);
            let slot = report.slots.iter().find(|it| it.name == own && uses_slots);
            record.timeline == self.start.history.timeline
                && slot.is_none_or(|it| !it.lost && it.restart_lsn <= Some(self.end))
        })
    }
}

/// Replays up to the target. No process works on the data afterwards, also after a failure.
pub(super) async fn replay(
    node: &Node,
    job: &JobContext,
    recovery: &Recovery,
    target: &ReplayTarget,
) -> Result<()> {
    // A file that was prefetched earlier may be of another history.
    let prefetched = recovery
        .tool
        .directory
        .join(format!("spool/archive/{}/in", recovery.tool.stanza));
    let _ = fs::remove_dir_all(&prefetched);
    let mut running = recovery
        .clone()
        .spawn_instance(&target.start.history, &StopPoint::After(target.end))?;
    let replayed = unless_cancelled(job, watch(node, job, &mut running)).await;
    node.findings.warn(Backlog::WARNING, None);
    running.shut_down().await;
    kill_processes_in(std::slice::from_ref(&recovery.data_dir)).await?;
    let _ = fs::remove_dir_all(&prefetched);
    replayed
}

async fn watch(node: &Node, job: &JobContext, running: &mut RecoveryInstance) -> Result<()> {
    let recovery = &running.recovery;
    let segment = ControlData::read(&recovery.installation, &recovery.data_dir)?.wal_segment_bytes;
    let (mut last, mut backlog) = ((None, Instant::now()), Backlog::default());
    loop {
        if let Ok(Some(status)) = running.server.try_wait() {
            // A shutdown request also results in a successful exit status.
            return match status.success()
                && recovery.log_tail().contains("shutdown at recovery target")
            {
                true => Ok(()),
                false => bail!(recovery.exit_reason()),
            };
        }
        let file = recovery.last_restored_file();
        if file.is_some() && file != last.0 {
            last = (file, Instant::now());
        } else if recovery.purpose == Purpose::CatchUp && last.1.elapsed() > WAL_FILE_TIMEOUT {
            let after = last
                .0
                .map(|name| format!(" after {name}"))
                .unwrap_or_default();
            bail!(
                "no WAL file was restored{after} within {WAL_FILE_TIMEOUT:?}: see {}",
                recovery.log_path().display()
            );
        }
        if let Some(name) = &last.0
            && let Some(number) = segment_number(name, segment)
            && let Some(end) = primary(node).and_then(|(_, report)| report.received)
            && backlog.record(clock::now(), Lsn(number * segment).bytes_behind(end))
        {
            (job.progress)(format!(
                "replaying WAL from the backup repository: {name}; {backlog}"
            ));
            node.findings
                .warn(Backlog::WARNING, backlog.replay_warning());
            reap_orphans();
        }
        sleep(POLL_INTERVAL).await;
    }
}
