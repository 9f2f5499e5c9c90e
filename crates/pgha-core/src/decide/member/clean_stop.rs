//! A primary that was shut down with its sidecar, or by `pgha-ctl stop`, starts as a primary again
//! unless another member was promoted meanwhile. A start as a standby would empty its unlogged
//! tables (P8).

use std::time::Duration;

use crate::decide::{Decision, Input};
use crate::free_space::FreeSpace;
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;
use crate::{Epoch, Phase, Reason};

/// Time for the other hosts to boot. After that, the member starts as a standby if it may serve reads
/// of any age.
const BOOT_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns true if the data here is exactly what the primary of `record` left at a planned stop.
pub(super) fn is_data_of(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    input.local.cleanly_stopped().is_some_and(|data| {
        (data.stopped_epoch, data.timeline) == (Some(record.epoch), record.timeline)
            && record.node == input.me.name
            && record.opened
    })
}

/// Keeps PostgreSQL stopped, and returns true, while the next election may start it as the primary.
pub(super) fn wait_for_election(input: &Input<'_>, decision: &mut Decision) -> bool {
    let (local, state) = (input.local, input.state);
    let Some(epoch) = local.cleanly_stopped().and_then(|data| data.stopped_epoch) else {
        return false;
    };
    let is_replaying_log = |applied: Epoch| applied < epoch && epoch <= local.epochs.adopted;
    let last = match &state.phase {
        Phase::Primary(record) => Some(record).filter(|record| !input.is_mine(record)),
        Phase::Revoked(revoked) => revoked.previous.as_ref(),
        Phase::Empty | Phase::Bootstrap { .. } => None,
    };
    let is_in_time = input.now < input.since.phase + BOOT_TIMEOUT;
    let may_be_elected = last.is_some_and(|record| match is_data_of(input, record) {
        true => input.raft.quorum || is_in_time || !state.settings.read_max_age().is_zero(),
        false => state.epoch <= epoch && is_replaying_log(record.epoch) && is_in_time,
    });
    let can_lead =
        local.host.free_space != FreeSpace::Exhausted && !local.host.integrity.forbids_writes();
    let needs_standby = state.source.is_some() || state.cutover_in_progress().is_some();
    if !may_be_elected || !can_lead || needs_standby {
        return false;
    }
    let reason = match input.raft.quorum {
        true => Reason::NoPrimary,
        false => Reason::NoQuorum,
    };
    decision.set_state(Role::None, MemberState::Stopped, reason);
    decision.why.detail =
        Some("was shut down as primary; waiting to start as primary again".to_owned());
    true
}
