//! Re-clones a replica with corrupt pages from a member with a clean scrub (P13).

use crate::decide::{Action, Decision, Input};
use crate::report::{MemberReport, MemberState};
use crate::settings::SyncMode;

/// Re-clones a streaming replica with corrupt pages. A delayed replica is exempt, because its old
/// data is its purpose.
pub(super) fn reclone(input: &Input<'_>, primary: &MemberReport, decision: &mut Decision) {
    let local = input.local;
    let Some(corruption) = local
        .host
        .integrity
        .corruption
        .filter(|it| local.faults.repaired != Some(*it))
    else {
        return;
    };
    let own = input.state.members.get(&input.me.name);
    let is_delayed = own.is_some_and(|own| own.tags.apply_delay_ms > 0);
    let may = !input.state.paused && !is_delayed && !local.host.integrity.lacks_space_for_clone;
    let is_free = local.requests.pending().is_none();
    if may && is_free && primary.integrity.is_clean_after(corruption) && !would_block_commits(input)
    {
        decision.act(Action::Repair(corruption));
    }
}

/// Whether commits would block for the duration of the clone.
fn would_block_commits(input: &Input<'_>) -> bool {
    let settings = &input.state.settings;
    let others = input.state.data_members().filter(|(name, member)| {
        let streams = |report: &MemberReport| report.state == MemberState::Streaming;
        member.can_be_sync_standby()
            && member.tags.replicate_from.is_none()
            && input.live_report(name).is_some_and(streams)
    });
    settings.sync_mode == SyncMode::Strict && (others.count() as u64) < settings.sync_count
}
