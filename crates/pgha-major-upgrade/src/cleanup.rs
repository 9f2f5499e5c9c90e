//! Cleans up after a major upgrade: the shadow instance, its slots, and on the primary the schema
//! guard and the publications.

use pgha_core::major_upgrade::{ShadowReport, ShadowState};
use pgha_core::report::MemberState;
use pgha_core::text::single_line;
use pgha_core::{ClusterState, Epoch};
use pgha_node::context::Event;
use pgha_node::postgres::CLIENTS_FIRST;
use pgha_postgres::session::logical::is_own_slot;
use tokio::time::sleep;

use crate::sql;
use crate::work_dir::Site;

/// The cleanup state. PostgreSQL is also checked once per epoch, because a failover or restore may
/// revive removed objects.
#[derive(Default)]
pub(crate) struct Tidy {
    /// The epoch and the ending upgrade for which cleanup is complete.
    done: Option<(Epoch, Option<u64>)>,
    /// The epoch in which cleanup has already yielded to held clients.
    waited: Option<Epoch>,
    /// The last error, so that it is logged only once.
    said: String,
}

impl Tidy {
    /// Runs the cleanup. Returns true if nothing is left to do.
    pub(crate) async fn run(&mut self, site: &Site<'_>, state: &ClusterState) -> bool {
        let say = |state_of_twin, text: String| {
            let report = state.upgrade.as_ref().map(|upgrade| ShadowReport {
                index: upgrade.index,
                state: state_of_twin,
                system_identifier: None,
                verdict: None,
                text: single_line(&text),
            });
            site.node.send(Event::Twin(report));
        };
        match self
            .remove(site, state, &|text| say(ShadowState::Building, text))
            .await
        {
            Ok(is_done) => is_done
                .then(|| say(ShadowState::Gone, String::new()))
                .is_some(),
            Err(error) => {
                let text = format!("it cannot tidy up: {error:#}");
                if state.upgrade.is_some() && text != self.said {
                    tracing::warn!("what a change of version has left stays: {error:#}");
                }
                self.said.clone_from(&text);
                say(ShadowState::Building, text);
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
        // Free disk space first: a primary with a full disk could not do the writes below.
        site.clear().await?;
        let ends = state.upgrade.as_ref();
        // The Raft leader has yet to end an upgrade that keeps no rollback path.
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
                if ends.is_some() || sql::publish::is_fed(&session).await? {
                    sql::publish::remove_feeds(&session, say).await?;
                }
                // An in-place upgrade had time for rough statistics only.
                if ends.is_some_and(|upgrade| upgrade.in_place && upgrade.serves > upgrade.other) {
                    say("it gathers statistics for the planner".to_owned());
                    sql::subscribe::analyze_all(&session, None).await?;
                }
            }
            // This member may have been the primary, and its slots would retain WAL permanently.
            Some((_, MemberState::Streaming)) => {
                sql::publish::drop_slots_that(&site.own_session().await?, is_own_slot).await?;
            }
            _ => return Ok(false),
        }
        self.done = now;
        Ok(true)
    }
}
