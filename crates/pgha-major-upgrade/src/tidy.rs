//! Removes what a change of version has left: the twin, its slots, and on the primary the guard and the publications.

use pgha_core::report::MemberState;
use pgha_core::text::single_line;
use pgha_core::upgrade::{TwinReport, TwinState};
use pgha_core::{ClusterState, Epoch};
use pgha_node::context::Event;
use pgha_node::postgres::CLIENTS_FIRST;
use pgha_postgres::session::logical::is_own_slot;
use tokio::time::sleep;

use crate::site::Site;
use crate::sql;

/// PostgreSQL is looked at once in each epoch too: a failover or a restore may bring back what was removed.
#[derive(Default)]
pub(crate) struct Tidy {
    /// The epoch, and the change that was ending, for which that is done.
    done: Option<(Epoch, Option<u64>)>,
    /// The epoch whose held clients had their time.
    waited: Option<Epoch>,
    /// The last error, which the log gets once.
    said: String,
}

impl Tidy {
    /// Whether nothing is left to do.
    pub(crate) async fn run(&mut self, site: &Site<'_>, state: &ClusterState) -> bool {
        let say = |state_of_twin, text: String| {
            let report = state.upgrade.as_ref().map(|upgrade| TwinReport {
                index: upgrade.index,
                state: state_of_twin,
                system_identifier: None,
                verdict: None,
                text: single_line(&text),
            });
            site.node.send(Event::Twin(report));
        };
        match self
            .remove(site, state, &|text| say(TwinState::Building, text))
            .await
        {
            Ok(is_done) => is_done
                .then(|| say(TwinState::Gone, String::new()))
                .is_some(),
            Err(error) => {
                let text = format!("it cannot tidy up: {error:#}");
                if state.upgrade.is_some() && text != self.said {
                    tracing::warn!("what a change of version has left stays: {error:#}");
                }
                self.said.clone_from(&text);
                say(TwinState::Building, text);
                false
            }
        }
    }

    async fn remove(
        &mut self,
        site: &Site<'_>,
        state: &ClusterState,
        say: &(dyn Fn(String) + Sync),
    ) -> anyhow::Result<bool> {
        // Room comes first: a primary whose disk is full could not write what follows.
        site.clear().await?;
        let ends = state.upgrade.as_ref();
        // The Raft leader has yet to end a change that keeps no way back.
        if ends.is_some_and(|upgrade| upgrade.is_live()) {
            return Ok(false);
        }
        let now = Some((state.epoch, ends.map(|upgrade| upgrade.index)));
        let report = site.joined.published.borrow().report.clone();
        match report.map(|report| (report.gate_open, report.state)) {
            _ if self.done == now => {}
            Some((Some(epoch), _)) if epoch == state.epoch => {
                if self.waited.replace(epoch) != Some(epoch) {
                    sleep(CLIENTS_FIRST).await;
                }
                let newest = site.state();
                if newest.epoch != epoch || newest.upgrade != state.upgrade {
                    return Ok(false);
                }
                let session = site.own_session().await?;
                if ends.is_some() || sql::feed::is_fed(&session).await? {
                    sql::feed::remove_feeds(&session, say).await?;
                }
                // In place there was time for rough statistics only.
                if ends.is_some_and(|upgrade| upgrade.in_place && upgrade.serves > upgrade.other) {
                    say("it gathers statistics for the planner".to_owned());
                    sql::subscribe::analyze_all(&session, None).await?;
                }
            }
            // It may have been the primary, and its slots would keep WAL for ever.
            Some((_, MemberState::Streaming)) => {
                sql::feed::drop_slots_that(&site.own_session().await?, is_own_slot).await?;
            }
            _ => return Ok(false),
        }
        self.done = now;
        Ok(true)
    }
}
