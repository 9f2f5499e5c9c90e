//! Decides when a pooler's clients may continue on a new primary.

use std::sync::Arc;
use std::time::Duration;

use crate::Routing;
use pgha_core::Epoch;
use pgha_proxy::{PoolerFence, PortKind, Routes};
use pgha_raft::StateView;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// How long to wait for the journal entry of a primary that is only known from its own report.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Follows the changes of primary during the life of one PgBouncer process.
pub(super) struct FailoverWatch {
    state: watch::Receiver<Arc<StateView>>,
    routes: watch::Receiver<Arc<Routes>>,
    /// No client of the process has lost a commit up to this epoch.
    epoch: Epoch,
}

impl FailoverWatch {
    /// Call this before the process starts. Returns `None` outside of a cluster.
    pub(super) fn new(routing: &Routing) -> Option<Self> {
        let (state, routes) = (routing.node.joined()?.raft.state(), routing.routes.clone());
        let decided = state.borrow().state.decided_epoch();
        let epoch = decided.max(routes.borrow().primary_epoch());
        Some(Self {
            state,
            routes,
            epoch,
        })
    }

    /// Advances the fence over lossless changes, and returns at the first change that may have lost
    /// commits.
    pub(super) async fn until_loss(mut self, fence: &PoolerFence, port: PortKind) {
        let mut deadline = None;
        loop {
            let view = Arc::clone(&self.state.borrow_and_update());
            let decided = view.state.decided_epoch();
            if decided > self.epoch && view.state.may_have_lost_commits_since(self.epoch) {
                return;
            }
            self.epoch = self.epoch.max(decided);
            fence.allow(port, self.epoch);
            let is_unexplained = self.routes.borrow_and_update().primary_epoch() > self.epoch;
            let timeout = deadline.unwrap_or_else(|| Instant::now() + JOURNAL_TIMEOUT);
            deadline = is_unexplained.then_some(timeout);
            tokio::select! {
                Ok(()) = self.state.changed() => {}
                Ok(()) = self.routes.changed() => {}
                () = sleep_until(timeout), if is_unexplained => return,
                else => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use pgha_core::StartKind;
    use pgha_core::journal::{Cause, JournalEntry};
    use pgha_proxy::Route;

    use super::*;

    #[tokio::test]
    async fn a_primary_without_a_journal_entry_counts_as_a_loss_after_the_timeout() {
        let route_to = |epoch| {
            let read_write = Route::Remote {
                member: "n2".into(),
                address: String::new(),
                epoch: Epoch(epoch),
                silent: false,
            };
            Arc::new(Routes {
                read_write,
                ..Routes::hold("")
            })
        };
        let (set_state, state) = watch::channel(Arc::<StateView>::default());
        let (set_routes, routes) = watch::channel(route_to(2));
        let fence = PoolerFence::default();
        let watch = FailoverWatch {
            state,
            routes,
            epoch: Epoch(1),
        };
        let mut loss = Box::pin(watch.until_loss(&fence, PortKind::ReadWrite));
        assert_eq!((&mut loss).now_or_never(), None);

        let switchover = JournalEntry {
            kind: Some(StartKind::Promotion),
            ..JournalEntry::new(Epoch(2), Cause::Switchover, String::new())
        };
        set_state.send_modify(|view| {
            Arc::make_mut(&mut Arc::make_mut(view).state)
                .journal
                .push(switchover);
        });
        assert_eq!((&mut loss).now_or_never(), None);

        let cut_off = Instant::now();
        set_routes.send_replace(route_to(3));
        tokio::time::timeout(JOURNAL_TIMEOUT * 10, loss)
            .await
            .unwrap();
        assert!(cut_off.elapsed() >= JOURNAL_TIMEOUT);
    }
}
