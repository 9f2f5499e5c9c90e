//! Gives held clients priority after a failover or switchover, by delaying work that would compete
//! with their logins for CPU and disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pgha_core::{MemberName, StartKind};
use pgha_raft::StateView;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How long the held clients get to log in.
pub const CLIENTS_FIRST_DELAY: Duration = Duration::from_millis(100);
/// A promotion that takes longer may be failing, and the next election needs the waiting member.
const PROMOTION_TIMEOUT: Duration = Duration::from_millis(500);
/// A gate that stays closed longer may be waiting for a standby that needs a checkpoint to rewind.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Delays a new primary's checkpoint so that its clients can log in. With synchronous replication,
/// they can do so only once a standby follows.
pub(super) async fn wait_for_opening(open_epoch: &AtomicU64) {
    let until = Instant::now() + OPENING_TIMEOUT;
    while open_epoch.load(Ordering::Acquire) == 0 && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
    }
    sleep(CLIENTS_FIRST_DELAY).await;
}

/// Delays the start of the standby `own` for a promotion in progress and its clients' logins.
/// Members may share a host or storage, so starting PostgreSQL would slow both down. A standby that
/// every commit needs starts immediately.
pub(crate) async fn wait_for_promotion(
    mut state: watch::Receiver<Arc<StateView>>,
    own: &MemberName,
) {
    let must_wait = |view: &Arc<StateView>| {
        let record = view.state.primary();
        record.is_some_and(|record| {
            record.kind == StartKind::Promotion && (!record.opened || view.state.awaits_writes())
        }) && !view.state.sync_set().always_waits_for(own)
    };
    if must_wait(&state.borrow()) {
        let _ = timeout(PROMOTION_TIMEOUT, state.wait_for(|view| !must_wait(view))).await;
        sleep(CLIENTS_FIRST_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use pgha_core::state::Synchronous;
    use pgha_core::sync::{InForce, Method, SyncSet};

    use super::*;
    use crate::fixtures::{TEST_TIMEOUT, promotion};

    fn view(opened: bool) -> Arc<StateView> {
        let mut view = StateView::default();
        Arc::make_mut(&mut view.state).phase = promotion(opened);
        Arc::new(view)
    }

    async fn delay_start(state: watch::Receiver<Arc<StateView>>) {
        wait_for_promotion(state, &"n1".into()).await;
    }

    #[tokio::test]
    async fn closed_gate_delays_a_checkpoint_until_timeout() {
        let (closed, began) = (AtomicU64::new(0), Instant::now());
        timeout(TEST_TIMEOUT, wait_for_opening(&closed))
            .await
            .unwrap();
        assert!(began.elapsed() >= OPENING_TIMEOUT + CLIENTS_FIRST_DELAY);

        let open = AtomicU64::new(7);
        let mut checkpoint = pin!(wait_for_opening(&open));
        assert!(checkpoint.as_mut().now_or_never().is_none());
        sleep(CLIENTS_FIRST_DELAY).await;
        assert!(checkpoint.now_or_never().is_some());
    }

    #[tokio::test]
    async fn only_a_promotion_delays_a_start_until_timeout() {
        for view in [Arc::default(), view(true)] {
            let (_state, watched) = watch::channel(view);
            assert!(delay_start(watched).now_or_never().is_some());
        }
        let (_state, watched) = watch::channel(view(false));
        let began = Instant::now();
        timeout(TEST_TIMEOUT, delay_start(watched)).await.unwrap();
        assert!(began.elapsed() >= PROMOTION_TIMEOUT + CLIENTS_FIRST_DELAY);
    }

    #[tokio::test]
    async fn a_standby_that_every_commit_needs_starts_at_once() {
        let set = SyncSet::new(vec!["n1".into()], 1, Method::Quorum).unwrap();
        let mut view = Arc::unwrap_or_clone(view(false));
        Arc::make_mut(&mut view.state).synchronous = Some(Synchronous {
            index: 7,
            in_force: InForce::settled(set),
            is_guaranteed: true,
            since: String::new(),
        });
        let (_state, watched) = watch::channel(Arc::new(view));
        assert!(delay_start(watched).now_or_never().is_some());
    }

    #[tokio::test]
    async fn after_the_opening_a_start_waits_for_the_clients_only() {
        let (state, watched) = watch::channel(view(false));
        let mut start = pin!(delay_start(watched));
        assert!(start.as_mut().now_or_never().is_none());
        state.send_replace(view(true));
        assert!(start.as_mut().now_or_never().is_none());
        sleep(CLIENTS_FIRST_DELAY).await;
        assert!(start.now_or_never().is_some());
    }
}
