//! Ends the queries that block WAL replay on a standby which commits depend on. PostgreSQL starts no
//! WAL receiver until replay has caught up, and waits for up to `max_standby_streaming_delay`.

use std::time::Duration;

use crate::Phase;
use crate::decide::{Action, Decision, Input};
use crate::report::{MemberReport, Role};
use crate::settings::SyncMode;
use crate::state::PrimaryRecord;

/// An election that takes longer may be waiting for this member's position.
const REPLAY_GRACE: Duration = Duration::from_millis(500);

pub(super) fn resolve(input: &Input<'_>, decision: &mut Decision) {
    let probe = input.local.run.probe.as_ref();
    if !probe.is_some_and(|it| it.is_replay_blocked) || input.state.source.is_some() {
        return;
    }
    let is_needed = match &input.state.phase {
        Phase::Primary(record) => record.node != input.me.name && is_needed_by(input, record),
        Phase::Revoked(_) => {
            let due = input.since.phase + REPLAY_GRACE;
            decision.wake(input.now, due);
            input.now >= due && input.raft.quorum && input.settled_position().is_none()
        }
        Phase::Empty | Phase::Bootstrap { .. } => false,
    };
    if is_needed {
        decision.act(Action::UnblockReplay);
    }
}

fn is_needed_by(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let (state, local, me) = (input.state, input.local, &input.me.name);
    if state.settings.sync_mode == SyncMode::Async {
        return false;
    }
    let primary = input.fresh(&record.node);
    let stall = primary.and_then(MemberReport::commit_stall);
    let streams = local.run.detached_since.is_none()
        && local
            .run
            .upstream
            .as_ref()
            .is_some_and(|it| it.epoch == record.epoch)
        && local
            .run
            .probe
            .as_ref()
            .is_some_and(|it| it.timeline == record.timeline);
    if streams {
        return stall.is_some_and(|it| it.awaits_replay && it.is_blocked)
            && state.sync_set().lists(me);
    }
    // Of several blocked replicas, the first by name gives way.
    let will_stream = |it: &MemberReport| {
        it.role == Role::Replica && (!it.health.replay_blocked || it.name < *me)
    };
    let is_other = |name: &_| input.fresh(name).is_some_and(will_stream);
    let eligible = state.eligible_standbys(&record.node, |name| {
        name == me || (stall.is_none() && is_other(name))
    });
    let others = eligible.iter().filter(|name| is_other(name)).count() as u64;
    primary.is_some()
        && eligible.contains(&me)
        && (stall.is_some() || others < state.settings.sync_count)
}
