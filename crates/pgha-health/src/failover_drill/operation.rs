//! A failover drill as an operation: when it is accepted, and how it ends.

use std::sync::Arc;

use pgha_core::MemberName;
use pgha_core::drill::DrillReport;
use pgha_core::operation::{Lock, Outcome, Record};
use pgha_core::steps::BLOCKED_TIMEOUT;
use pgha_node::context::Joined;
use pgha_node::operations::task::{Cancelable, Task};
use pgha_node::operations::{commit, requested};
use pgha_node::rpc::progress::ProgressFn;
use pgha_node::rpc::{RefusalCode, Refused};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::obstacle;
use super::runner::{DrillRun, POLL_INTERVAL, now};
use crate::HealthMonitor;

static DRILL_LOCK: Mutex<()> = Mutex::const_new(());

/// A drill that has been accepted.
pub(super) struct Drill {
    pub(super) task: Task,
    by: String,
    allow_slot_loss: bool,
    /// Below feature level 10, nothing else keeps a second drill out.
    _lock: MutexGuard<'static, ()>,
}

/// Accepts a drill on the primary. An error means that nothing was changed.
pub(super) async fn start(
    monitor: &Arc<HealthMonitor>,
    by: &str,
    allow_slot_loss: bool,
) -> Result<Drill, Status> {
    let (node, joined) = (&monitor.node, monitor.node.require_joined()?);
    let record = Record {
        locks: [Lock::Primary].into(),
        ..requested(by).record("rehearsal", "failover drill")
    };
    let checked = async {
        commit::check_conflict(joined, &record).await?;
        let lock = DRILL_LOCK
            .try_lock()
            .map_err(|_| "a failover drill is already running: wait for it to finish")?;
        Ok::<_, Refused>((lock, obstacle::candidates(joined)?))
    };
    let (lock, candidates) = match checked.await {
        Ok(checked) => checked,
        Err(why) => return Err(commit::refuse(node, &record, why.into()).await),
    };
    let record = record
        .locking(candidates)
        .locking([node.config.name.clone()]);
    Ok(Drill {
        task: Task::start(node, record, Cancelable::Yes).await?,
        by: by.to_owned(),
        allow_slot_loss,
        _lock: lock,
    })
}

impl Drill {
    /// Runs the drill, and records its outcome. An error means that the primary was not changed, or
    /// that the outcome could not be recorded.
    pub(super) async fn run(
        self,
        monitor: &Arc<HealthMonitor>,
        on_progress: &ProgressFn<'_>,
    ) -> Result<DrillReport, Status> {
        let joined = monitor.node.require_joined()?;
        let result = self.test_cluster(monitor, joined, on_progress).await;
        let outcome = match &result {
            Ok((report, _)) if report.faults().is_empty() => Outcome::done(report.summary()),
            Ok((report, code)) => Outcome::failed(*code, report.summary()),
            Err(status) => commit::as_refusal(status),
        };
        self.task.finish(&outcome).await?;
        result.map(|(report, _)| report)
    }

    /// Returns the members to test, once they have copies of the declared slots.
    async fn wait_for_slots(
        &self,
        joined: &Joined,
        on_progress: &ProgressFn<'_>,
    ) -> Result<Vec<MemberName>, Refused> {
        let (until, mut is_first) = (Instant::now() + BLOCKED_TIMEOUT, true);
        loop {
            let candidates = obstacle::candidates(joined)?;
            let waits = !self.allow_slot_loss && self.task.stop_reason().is_none();
            match obstacle::check_slots(joined, &candidates)
                .err()
                .filter(|_| waits)
            {
                None => return Ok(candidates),
                Some(why) if Instant::now() >= until => return Err(why),
                Some(why) if std::mem::take(&mut is_first) => {
                    on_progress(format!("waiting: {why}"));
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the report, and the reason code in case it has faults.
    async fn test_cluster(
        &self,
        monitor: &Arc<HealthMonitor>,
        joined: &Joined,
        on_progress: &ProgressFn<'_>,
    ) -> Result<(DrillReport, RefusalCode), Status> {
        let candidates = self.wait_for_slots(joined, on_progress).await?;
        let epoch = joined.raft.state().borrow().state.epoch.0;
        if obstacle::primary(joined)? != monitor.node.config.name {
            return Err(Refused::because(
                RefusalCode::ChangedMeanwhile,
                "the primary has just changed: try again",
            )
            .into());
        }
        let run = DrillRun {
            task: &self.task,
            allow_slot_loss: self.allow_slot_loss,
            monitor,
            joined,
            on_progress,
            epoch,
            report: DrillReport {
                at: now(),
                primary: monitor.node.config.name.clone(),
                runs_in: Some(monitor.node.nonce),
                ..DrillReport::default()
            },
        };
        Ok(run.run(&self.by, candidates).await)
    }
}
