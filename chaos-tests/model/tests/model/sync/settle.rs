//! Steps that are taken immediately, because delaying them could only hide a loss.
//!
//! Commits are acknowledged and primaries open as early as possible: nothing else waits for that,
//! and a later acknowledgement cannot lose more. A change also finishes as early as possible: a
//! member that is eligible before then is eligible afterwards too.

use std::sync::Arc;

use pgha_core::sync::released_by;

use super::SyncModel;
use super::state::{Change, State};

impl SyncModel {
    pub(super) fn settle(&self, state: &mut State) {
        for index in 0..self.members {
            self.serve(state, index);
        }
        let Some(primary) = state.members[state.primary].serving else {
            return;
        };
        if state.change == Change::InProgress && self.is_acted_on(state, &primary) {
            state.change = Change::Acted(state.members[state.primary].wal.end());
        }
        if self.is_done(state, &primary) {
            state.in_force = Arc::new(state.in_force.done());
            state.change = Change::None;
            state.from = state.newest;
        }
    }

    fn serve(&self, state: &mut State, index: usize) {
        let wal = state.members[index].wal;
        let Some(mut primary) = state.members[index].serving else {
            return;
        };
        if !primary.opened && self.may_open(&primary) {
            primary.opened = true;
            state.members[index].serving = Some(primary);
            // Commits that were waiting when the previous primary stopped become visible now. The
            // promotion record itself is no client's write.
            state.acknowledge(wal.up_to(primary.begun_at.saturating_sub(1)));
        }
        if !primary.opened {
            return;
        }
        let senders = primary.senders();
        let released = (0..senders.len()).filter_map(|sender| released_by(sender, &senders));
        let released = released.max().map_or(0, |lsn| lsn.0 as usize);
        let waits = primary.backends.confirmations() > 0;
        let acknowledged = if waits { released } else { wal.end() };
        if acknowledged > primary.begun_at {
            state.acknowledge(wal.up_to(acknowledged));
        }
    }
}
