//! What a primary does when its commits do not complete (P22). The Raft leader repairs that by
//! changing the standbys. If that fails, or the primary itself is at fault, it steps down.

use std::time::Duration;

use crate::MemberName;
use crate::decide::local::STANDBY_LAG_MAX;
use crate::decide::timers::{FAILURE_MEMORY, REPORT_INTERVAL};
use crate::decide::{Input, StopMode, Tree};
use crate::impairment::Impairment;
use crate::journal::Cause;
use crate::report::{CommitStall, Finding, MemberReport, Offer, OfferKind};
use crate::settings::{SyncMode, waits_for_replicas};

/// A test write that takes longer may be the start of a hang.
const DISK_DOUBT: Duration = Duration::from_millis(500);

/// After this time a stall counts as blocked commits. The failed tests of an outage that has ended
/// are forgotten by then, because a stall counts only while the lease is renewed (P15).
fn timeout(input: &Input<'_>) -> Duration {
    input.state.settings.lease().hold_after()
        + FAILURE_MEMORY
        + REPORT_INTERVAL
        + input.local.host.latency * 2
}

/// What this member reports of its commits, if it is a primary and they do not complete.
pub(super) fn stall(input: &Input<'_>) -> Option<CommitStall> {
    let (local, wait) = (input.local, &input.local.synchronous.wait);
    let stalls = matches!(local.tree, Tree::Primary { .. })
        && wait.stalled_for >= STANDBY_LAG_MAX
        && waits_for_standbys(input);
    stalls.then(|| CommitStall {
        awaits_replay: wait.awaits_replay,
        is_blocked: wait.stalled_for >= timeout(input),
    })
}

/// Whether clients wait for the standbys, in their commits or for the primary to open.
fn waits_for_standbys(input: &Input<'_>) -> bool {
    let setting = input.local.synchronous.synchronous_commit.as_deref();
    input.local.epochs.gate_open.is_none() || setting.is_none_or(waits_for_replicas)
}

/// How to stop PostgreSQL, if commits are blocked and another member could do better. A clean
/// shutdown would wait for the standbys that are stuck, so it is made only for a successor that
/// needs its proof.
pub(super) fn due_stop(input: &Input<'_>) -> Option<StopMode> {
    stall(input).filter(|it| it.is_blocked && may_step_down(input))?;
    let (local, timeout) = (&input.local.synchronous, timeout(input));
    let is_usable =
        |it: &&Offer| it.kind > OfferKind::AfterShutdown || local.caught_up.contains(&it.member);
    let kind = input.offers().filter(is_usable).max()?.kind;
    let is_due = match kind {
        OfferKind::Urgent => !can_change_standbys(input) || local.wait.stalled_for >= timeout * 2,
        OfferKind::Ready | OfferKind::AfterShutdown => {
            local.wait.idle_for >= timeout + input.local.health.timeout()
        }
    };
    let is_delayed = local.wait.stalled_for < input.state.settings.lease().failover_after();
    (is_due && !is_delayed).then_some(match kind {
        OfferKind::AfterShutdown => StopMode::Fast,
        OfferKind::Ready | OfferKind::Urgent => StopMode::Immediate,
    })
}

/// Whether a step-down is allowed and could help. The next primary would wait for the same replay.
fn may_step_down(input: &Input<'_>) -> bool {
    input.may_step_down(Impairment::BlockedCommits)
        && input.local.run.stopping.is_none()
        && !input.local.synchronous.wait.awaits_replay
        && waits_for_standbys(input)
}

/// Whether other standbys keep up, and a Raft leader can learn of that.
fn can_change_standbys(input: &Input<'_>) -> bool {
    let (me, caught_up) = (&input.me.name, &input.local.synchronous.caught_up);
    is_heard(input) && input.state.has_standbys(me, |it| caught_up.contains(it))
}

fn is_heard(input: &Input<'_>) -> bool {
    let hears = |it: &MemberReport| !it.links.silent.contains(&input.me.name);
    input.raft.leads
        || input
            .raft
            .voters
            .values()
            .filter_map(|it| input.fresh(it))
            .any(hears)
}

/// Whether the last standbys may be dropped, after which no failover is possible. That takes a quorum
/// which is not shutting down. It overlaps the quorum behind any offer, so no offer is missed.
pub(super) fn may_commit_alone(input: &Input<'_>) -> bool {
    let local = input.local;
    // After an outage, the standbys and their offers may be on their way.
    if local.lease.is_interrupted(input.now) {
        return false;
    }
    let is_undecided = local.synchronous.wait.stalled_for < timeout(input) + FAILURE_MEMORY
        || local.health.io_pending() >= DISK_DOUBT;
    // A member that has just failed as primary is the likelier bad end.
    let entry = input.state.journal.last();
    let failover = entry.filter(|it| it.awaits_writes && it.cause != Cause::Switchover);
    let suspect = failover.and_then(|it| it.previous_primary.as_ref());
    let counts = |offer: &Offer| match offer.kind {
        OfferKind::AfterShutdown => false,
        OfferKind::Ready => is_undecided && suspect != Some(&offer.member),
        OfferKind::Urgent => true,
    };
    let may_be_replaced = may_step_down(input) && input.offers().any(counts);
    let is_leaving = local.planned.shutting_down || local.run.stopping.is_some();
    let stays = |name: &MemberName| {
        *name == input.me.name || input.fresh(name).is_some_and(|it| !it.shutting_down)
    };
    !may_be_replaced && !is_leaving && !input.store_stalls() && input.is_quorum(stays)
}

/// The problem to show while this primary's commits are blocked, with the cause.
pub fn commits_finding(input: &Input<'_>) -> Option<Finding> {
    let wait = &input.local.synchronous.wait;
    let is_stuck = stall(input).is_some_and(|it| it.is_blocked);
    let is_waiting =
        matches!(input.local.tree, Tree::Primary { .. }) && wait.waited_for >= timeout(input);
    if !is_stuck && !is_waiting {
        return None;
    }
    let (state, me, set) = (input.state, &input.me.name, input.state.sync_set());
    let caught_up = &input.local.synchronous.caught_up;
    let late = set
        .names()
        .iter()
        .chain(set.receiver())
        .filter(|it| !caught_up.contains(it));
    let late = match Vec::from_iter(late.map(MemberName::as_str)).join(", ") {
        names if names.is_empty() => "the standbys".to_owned(),
        names => names,
    };
    let failover = "or run `pgha-ctl failover --to MEMBER` on another member";
    let (cause, hint) = if !is_stuck && set.confirmations() == 0 {
        (
            "they need no standby any more, but only the checkpointer can release them, and it is busy"
                .to_owned(),
            format!("wait for the checkpoint on {me} to finish, and check its disk"),
        )
    } else if wait.awaits_replay {
        (
            format!(
                "sessions with synchronous_commit = remote_apply wait for WAL replay on {late}"
            ),
            format!("end the long queries or resume replay on {late}"),
        )
    } else if !is_stuck {
        (
            format!("they wait behind a backlog of WAL for {late}"),
            format!("check the bandwidth between {me} and {late}, their disks, and large writes"),
        )
    } else if input.store_stalls() {
        (
            format!(
                "they wait for {late}, and {me} cannot change its standbys because its Raft store hangs"
            ),
            format!("repair {late} or the disk under data_dir on {me}"),
        )
    } else if !is_heard(input) {
        (
            format!("they wait for {late}, and no voter reaches {me} to change its standbys"),
            format!("open the Raft and PostgreSQL ports of {me} to the other members, {failover}"),
        )
    } else if state.settings.sync_mode == SyncMode::Strict {
        (
            format!("sync.mode is strict, and no WAL is confirmed by {late}"),
            format!(
                "start or reconnect {late}, or allow commits with fewer standbys: `pgha-ctl settings set sync.mode=sync`"
            ),
        )
    } else {
        (
            format!("no WAL is confirmed by {late}"),
            format!("check the network between {me} and {late}, {failover}"),
        )
    };
    Some(Finding {
        text: format!("commits are blocked: {cause}"),
        hint,
    })
}
