//! Cleans up after a major upgrade: the shadow instance, its slots, and on the primary the schema
//! guard and the publications.

use pgha_core::major_upgrade::{ShadowReport, ShadowState};
use pgha_core::report::MemberState;
use pgha_core::text::single_line;
use pgha_core::{ClusterState, Epoch};
use pgha_node::context::Event;
use pgha_node::postgres::CLIENTS_FIRST_DELAY;
use pgha_postgres::session::logical::is_own_slot;
use tokio::time::sleep;

use crate::sql;
use crate::work_dir::WorkDir;

/// The cleanup state. PostgreSQL is also checked once per epoch, because a failover or restore may
/// revive removed objects.
#[derive(Default)]
pub(crate) struct Cleanup {
    /// The epoch and the ending upgrade for which cleanup is complete.
    done: Option<(Epoch, Option<u64>)>,
    /// The epoch in which cleanup has already yielded to held clients.
    waited: Option<Epoch>,
    /// The last error, so that it is logged only once.
    last_error: String,
}

impl Cleanup {
    /// Runs the cleanup. Returns true if nothing is left to do.
    pub(crate) async fn run(&mut self, work_dir: &WorkDir<'_>, state: &ClusterState) -> bool {
        let send_report = |state_of_shadow, text: String| {
            let report = state.upgrade.as_ref().map(|upgrade| ShadowReport {
                index: upgrade.index,
                state: state_of_shadow,
                system_identifier: None,
                verdict: None,
                text: single_line(&text),
            });
            work_dir.node.send(Event::Shadow(report));
        };
        match self
            .remove(work_dir, state, &|text| {
                send_report(ShadowState::Building, text);
            })
            .await
        {
            Ok(is_done) => is_done
                .then(|| send_report(ShadowState::Gone, String::new()))
                .is_some(),
            Err(error) => {
                let text = format!("could not clean up: {error:#}");
                if state.upgrade.is_some() && text != self.last_error {
                    tracing::warn!("could not clean up after the major upgrade: {error:#}");
                }
                self.last_error.clone_from(&text);
                send_report(ShadowState::Building, text);
                false
            }
        }
    }

    async fn remove(
        &mut self,
        work_dir: &WorkDir<'_>,
        state: &ClusterState,
        on_progress: &(dyn Fn(String) + Sync),
    ) -> anyhow::Result<bool> {
        if let Some(lost) = &state.lost_rollback {
            work_dir.set_aside(lost.major).await?;
        }
        // Free disk space first: a primary with a full disk could not do the writes below.
        work_dir.clear().await?;
        let ending = state.upgrade.as_ref();
        // The Raft leader has yet to end an upgrade that keeps no rollback path.
        if ending.is_some_and(|upgrade| upgrade.is_live()) {
            return Ok(false);
        }
        let now = Some((state.epoch, ending.map(|upgrade| upgrade.index)));
        let report = work_dir.joined.published.borrow().report.clone();
        match report.map(|report| (report.gate_open, report.state)) {
            _ if self.done == now => {}
            Some((Some(epoch), _)) if epoch == state.epoch => {
                if self.waited.replace(epoch) != Some(epoch) {
                    sleep(CLIENTS_FIRST_DELAY).await;
                }
                let newest = work_dir.state();
                if newest.epoch != epoch || newest.upgrade != state.upgrade {
                    return Ok(false);
                }
                let session = work_dir.own_session().await?;
                if ending.is_some() || sql::publish::has_schema_guard(&session).await? {
                    sql::publish::remove_upgrade_objects(&session, on_progress).await?;
                }
                // An in-place upgrade had time for rough statistics only.
                if ending.is_some_and(|upgrade| upgrade.in_place && upgrade.serves > upgrade.other)
                {
                    on_progress("collecting planner statistics".to_owned());
                    sql::subscribe::analyze_all(&session, None).await?;
                }
            }
            // This member may have been the primary, and its slots would retain WAL permanently.
            Some((_, MemberState::Streaming)) => {
                sql::publish::drop_slots_matching(&work_dir.own_session().await?, is_own_slot)
                    .await?;
            }
            _ => return Ok(false),
        }
        self.done = now;
        Ok(true)
    }
}
