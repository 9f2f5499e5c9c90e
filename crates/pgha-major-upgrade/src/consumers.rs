//! Mirrors the users' logical slots to the shadow instance, so that their consumers miss nothing.
//!
//! Each slot exists on the shadow before it applies its first change, and advances only past
//! changes that the consumer has confirmed to the primary. A consumer therefore receives at most
//! its last changes again, and none if it had confirmed everything.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use pgha_core::Lsn;
use pgha_core::major_upgrade::ShadowState;
use pgha_postgres::Session;

use crate::sql::{self, Consumer};
use crate::tunnel::Tunnel;
use crate::worker::{Fatal, Worker};

/// If a consumer lags by more samples, its slot advances in larger steps.
const LSN_PAIRS_MAX: usize = 10_000;
/// The primary waits longer than this between the consumers' last confirmation and its shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The consumers as last read from the primary.
#[derive(Default)]
pub(crate) struct ConsumerCache(Mutex<Vec<Consumer>>);

impl ConsumerCache {
    pub(crate) fn get(&self) -> Vec<Consumer> {
        self.0.lock().clone()
    }

    async fn refresh(&self, primary: &Session) -> anyhow::Result<Vec<Consumer>> {
        let found = sql::consumers::consumers(primary).await?;
        self.0.lock().clone_from(&found);
        Ok(found)
    }

    /// Polls frequently while the primary may stop, because its slots cannot be read afterwards.
    pub(crate) async fn poll_during_cutover(&self, worker: &Worker<'_>, tunnel: &Tunnel) -> ! {
        loop {
            worker
                .wait_for(|state| state.cutover_in_progress().map(drop))
                .await;
            if let Ok(primary) = tunnel.session().await {
                while worker.work_dir.state().cutover_in_progress().is_some() {
                    let is_due = matches!(worker.state(), ShadowState::Ready(_));
                    let none = self.get().is_empty();
                    if is_due && self.refresh(&primary).await.is_err() {
                        break;
                    }
                    tokio::time::sleep(if none {
                        POLL_INTERVAL * 20
                    } else {
                        POLL_INTERVAL
                    })
                    .await;
                }
            }
            tokio::time::sleep(POLL_INTERVAL * 20).await;
        }
    }
}

/// Maps WAL positions of the primary to those of the shadow instance.
#[derive(Default)]
pub(crate) struct LsnMap {
    /// Every commit before the second LSN on the shadow is before the first LSN on the primary.
    pairs: VecDeque<(Lsn, Lsn)>,
    /// The position to which each slot of the shadow may advance.
    reached: BTreeMap<String, Lsn>,
}

impl LsnMap {
    /// Records a new pair of positions. Returns each consumer with the target for its slot on the
    /// shadow, or `None` until it has confirmed the changes that predate the shadow.
    pub(crate) async fn sample(
        &mut self,
        cache: &ConsumerCache,
        primary: &Session,
        shadow: &Session,
    ) -> anyhow::Result<Vec<(Consumer, Option<Lsn>)>> {
        let found = cache.refresh(primary).await?;
        reconcile_slots(&found, shadow).await?;
        let own = shadow.position().await?;
        let pair = (primary.position().await?, own);
        let confirmed: Vec<_> = found
            .iter()
            .map(|it| (it.slot.as_str(), it.confirmed))
            .collect();
        let targets = self.advance(pair, &confirmed);
        Ok(found.into_iter().zip(targets).collect())
    }

    /// Adds a pair. Returns each slot's position on the shadow, based on what its consumer has
    /// confirmed to the primary.
    fn advance(&mut self, pair: (Lsn, Lsn), confirmed: &[(&str, Lsn)]) -> Vec<Option<Lsn>> {
        if self.pairs.len() >= LSN_PAIRS_MAX {
            self.pairs.pop_back();
        }
        self.pairs.push_back(pair);
        let mut each = Vec::new();
        for (slot, confirmed) in confirmed {
            if let Some((_, own)) = self.pairs.iter().rfind(|(at, _)| at <= confirmed) {
                self.reached.insert((*slot).to_owned(), *own);
            }
            each.push(self.reached.get(*slot).copied());
        }
        let least = confirmed.iter().map(|(_, confirmed)| confirmed).min();
        self.pairs
            .retain(|(at, _)| least.is_some_and(|least| at > least));
        each
    }
}

/// Fails if the shadow lacks a slot of these consumers, and drops slots that the primary no longer
/// has.
pub(crate) async fn reconcile_slots(
    consumers: &[Consumer],
    shadow: &Session,
) -> anyhow::Result<()> {
    let own = sql::consumers::consumers(shadow).await?;
    let has = |all: &[Consumer], slot: &str| all.iter().any(|it| it.slot == slot);
    if let Some(new) = consumers.iter().find(|it| !has(&own, &it.slot)) {
        bail!(Fatal(format!(
            "logical slot {} was created during the upgrade, and its consumer would miss changes",
            new.slot
        )));
    }
    if own.len() > consumers.len() {
        sql::publish::drop_slots_matching(shadow, |name| has(&own, name) && !has(consumers, name))
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_moves_only_past_what_its_consumer_has_confirmed() {
        let mut lsn_map = LsnMap::default();
        let mut advance = |primary, fast, slow| {
            lsn_map.advance(
                (Lsn(primary), Lsn(primary + 100)),
                &[("fast", Lsn(fast)), ("slow", Lsn(slow))],
            )
        };
        assert_eq!(advance(10, 9, 0), [None, None]);
        assert_eq!(advance(20, 20, 0), [Some(Lsn(120)), None]);
        assert_eq!(advance(30, 29, 19), [Some(Lsn(120)), Some(Lsn(110))]);
        assert_eq!(advance(40, 40, 19), [Some(Lsn(140)), Some(Lsn(110))]);
    }
}
