//! After a change of primary the held clients go first. Work that can wait would take processors and disk from their logins.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::StartKind;
use pgha_raft::StateView;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long the held clients get to log in.
pub const CLIENTS_FIRST: Duration = Duration::from_millis(100);
/// A promotion that takes longer may fail, and the next election needs the member that waits.
const PROMOTION_MAX: Duration = Duration::from_millis(300);

/// Waits for a promotion that is under way, and for its clients. Members may share a host or storage, and a start of
/// PostgreSQL would slow both down.
pub(crate) async fn after_promotion(mut state: watch::Receiver<Arc<StateView>>) {
    let promotes = |view: &Arc<StateView>| {
        let record = view.state.primary();
        record.is_some_and(|record| record.kind == StartKind::Promotion && !record.opened)
    };
    if promotes(&state.borrow()) {
        let _ = timeout(PROMOTION_MAX, state.wait_for(|view| !promotes(view))).await;
        sleep(CLIENTS_FIRST).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use pgha_core::state::PrimaryRecord;
    use pgha_core::{Epoch, Lsn, Nonce, Phase, TimelineId};
    use tokio::time::Instant;

    use super::*;
    use crate::rig::PATIENCE;

    fn promotion(opened: bool) -> Arc<StateView> {
        let mut view = StateView::default();
        view.state.phase = Phase::Primary(PrimaryRecord {
            epoch: Epoch(2),
            node: "n2".into(),
            nonce: Nonce(2),
            kind: StartKind::Promotion,
            timeline: TimelineId(2),
            parent: TimelineId(1),
            lsn: Lsn::ZERO,
            known_end: Lsn::ZERO,
            opened,
            index: 7,
        });
        Arc::new(view)
    }

    #[tokio::test]
    async fn only_a_promotion_holds_a_start_up_and_not_for_ever() {
        for view in [Arc::default(), promotion(true)] {
            let (_state, watched) = watch::channel(view);
            assert!(after_promotion(watched).now_or_never().is_some());
        }
        let (_state, watched) = watch::channel(promotion(false));
        let began = Instant::now();
        timeout(PATIENCE, after_promotion(watched)).await.unwrap();
        assert!(began.elapsed() >= PROMOTION_MAX + CLIENTS_FIRST);
    }
}
