//! The faults that only a restart repairs in a standby. None is repaired while the cluster is
//! paused. Nor without a quorum: no member can become primary then, and the standby serves reads.

use std::time::Duration;

use super::control::stop_for;
use super::slot_copies;
use crate::decide::timers::CATCH_UP_TIMEOUT;
use crate::decide::{Decision, Input, JobKind, StopMode, Tree};
use crate::report::{MemberReport, MemberState, Role};
use crate::{Mono, Reason, TimelineId};

/// The time between two restarts of a replica for failing logins.
const REPLICA_BACKOFF: Duration = Duration::from_secs(120);
/// How long a WAL receiver may take to exit. Killing it costs a crash recovery.
const RECEIVER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Failed attempts to stop the WAL receiver before PostgreSQL is restarted.
const DETACH_FAILURES_MAX: u32 = 2;

/// Why a standby is restarted automatically.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Restart {
    /// New clients cannot log in.
    FailingLogins,
    /// Replay has paused, because a limit is below the primary's. The next start raises it.
    SettingsTooLow,
    /// It asks for a timeline that was abandoned.
    DeadTimeline,
    /// Replay waits for the rest of a record that will never come (P22).
    AbandonedRecord,
    /// Each new WAL receiver loads the new `libpqwalreceiver.so`, which the old server may refuse.
    ReplacedBinary,
    /// The WAL receiver does not exit. PostgreSQL starts without one, and the member reports no
    /// position until the guard has confirmed the exit and the data was read again (P4).
    StuckReceiver,
    /// PostgreSQL reads new copies of logical slots only at startup.
    SlotCopies,
}

impl Restart {
    /// The causes that keep a standby with an upstream from replaying.
    pub(super) const WHILE_ATTACHED: [Self; 4] = [
        Self::SettingsTooLow,
        Self::DeadTimeline,
        Self::AbandonedRecord,
        Self::ReplacedBinary,
    ];

    /// Stops PostgreSQL if this cause is due. Returns true while it stops.
    pub(super) fn run(self, input: &Input<'_>, decision: &mut Decision) -> bool {
        let is_allowed = input.raft.quorum && !input.state.paused;
        let Some(mode) = is_allowed.then(|| self.due_stop(input, decision)).flatten() else {
            return false;
        };
        let (reason, detail) = match self {
            Self::FailingLogins => (Reason::Hung, None),
            Self::SettingsTooLow => (Reason::SettingsTooLow, None),
            Self::DeadTimeline => (
                Reason::NotStreaming,
                Some("restarting to leave an abandoned timeline"),
            ),
            Self::AbandonedRecord => (
                Reason::NotStreaming,
                Some("restarting to skip an incomplete WAL record"),
            ),
            Self::ReplacedBinary => (
                Reason::NotStreaming,
                Some("restarting because the PostgreSQL binaries were replaced"),
            ),
            Self::StuckReceiver => (
                Reason::JobFailed,
                input.local.faults.job.as_ref().map(|it| it.detail.as_str()),
            ),
            Self::SlotCopies => (Reason::TakesSlots, None),
        };
        stop_for(input, mode, reason, decision);
        decision.why.detail = detail.map(str::to_owned);
        true
    }

    fn due_stop(self, input: &Input<'_>, decision: &mut Decision) -> Option<StopMode> {
        let (local, run) = (input.local, &input.local.run);
        // If the primary is gone, a restart would only delay the election.
        let is_followable = input.state.source.is_some() || input.primary_report().is_some();
        let mut has_passed = |at: Mono| {
            decision.wake(input.now, at);
            input.now >= at && is_followable
        };
        let is_due = match self {
            Self::FailingLogins => {
                has_turn_for_logins(input)
                    || (run.stopping.is_some() && local.faults.down_for_logins)
            }
            Self::SettingsTooLow => run
                .probe
                .as_ref()
                .is_some_and(|probe| probe.settings_too_low),
            Self::DeadTimeline => is_stuck_on_dead_timeline(input),
            Self::AbandonedRecord => has_passed(local.faults.abandoned_record.restart_due()?),
            Self::ReplacedBinary => {
                run.binary_replaced
                    && has_passed(run.detached_since? + CATCH_UP_TIMEOUT + local.host.latency)
            }
            Self::StuckReceiver => return stop_for_receiver(input),
            Self::SlotCopies => {
                slot_copies::request_restart(input, input.primary_report()?, decision)
            }
        };
        is_due.then_some(StopMode::Fast)
    }
}

/// Replicas whose logins fail go one at a time, by name, and wait while another one is not
/// streaming: if a restart does not help, it takes away only one.
fn has_turn_for_logins(input: &Input<'_>) -> bool {
    let (local, primary) = (
        input.local,
        input.state.primary().map(|record| &record.node),
    );
    let allows_restart = |report: &MemberReport| match report.health.logins_fail {
        _ if Some(&report.name) == primary || report.role == Role::Witness => true,
        true => report.name > input.me.name && report.upstream.is_some(),
        false => report.state == MemberState::Streaming,
    };
    let last = local.faults.restarted_for_logins;
    local.health.login_problem().is_some()
        && local.run.probe.is_some()
        && last.is_none_or(|at| input.now >= at + REPLICA_BACKOFF)
        && input.live_reports().all(allows_restart)
}

/// Returns true if the standby needs a restart to follow its upstream. PostgreSQL targets a timeline
/// as soon as it has its history file, and moves on only to descendants. If that timeline was
/// abandoned before its WAL arrived, the standby asks for it until it is started with the history
/// file of the present one.
fn is_stuck_on_dead_timeline(input: &Input<'_>) -> bool {
    let (local, lineage) = (input.local, &input.state.lineage);
    let (Some(probe), Some(target)) = (&local.run.probe, input.state.followed_timeline()) else {
        return false;
    };
    let arrived_in_this_run =
        local.last_run.history_at_start < target && target <= local.stream.history_seen;
    let is_stuck = local.run.detached_since.is_some() && probe.replayed >= probe.received;
    let is_dead = |timeline: &TimelineId| {
        let path = lineage.path_to(target).unwrap_or_default();
        path.iter().all(|(on_path, _)| on_path != timeline)
    };
    let between = |timeline: &&TimelineId| probe.timeline < **timeline && **timeline < target;
    arrived_in_this_run
        && (is_stuck || local.run.stopping.is_some())
        && lineage.forks.keys().filter(between).any(is_dead)
}

/// How to stop a standby that has repeatedly failed to detach from its upstream.
fn stop_for_receiver(input: &Input<'_>) -> Option<StopMode> {
    let (local, run) = (input.local, &input.local.run);
    let Tree::Standby { since, .. } = local.tree else {
        return None;
    };
    let failure = local.faults.job.as_ref().filter(|failure| {
        failure.kind == JobKind::DetachAndReadEnd
            && failure.count >= DETACH_FAILURES_MAX
            && failure.at > since
            && local.job.is_none()
    })?;
    match run.receiver_stuck_since {
        // A shutdown would wait for the receiver, and PostgreSQL does not survive its kill.
        Some(since) => {
            let kill_at =
                local.health.wait_start(since) + local.health.with_flushes(RECEIVER_EXIT_TIMEOUT);
            (failure.at >= kill_at).then_some(StopMode::Kill)
        }
        // A standby that is not consistent yet would have to repeat its replay.
        None => (run.upstream.is_some() && run.probe.is_some()).then_some(StopMode::Fast),
    }
}
