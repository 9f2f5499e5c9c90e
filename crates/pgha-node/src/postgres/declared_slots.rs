//! Reconciles user-declared replication slots, and derives the PostgreSQL parameters that they
//! need.

use std::collections::BTreeMap;

use anyhow::Context as _;
use pgha_core::decide::SlotError;
use pgha_core::journal::Cause;
use pgha_core::operation::SlotMade;
use pgha_core::settings::DeclaredSlot;
use pgha_core::state::{PrimaryRecord, REPLICATION_LIMIT_MIN};
use pgha_core::{ClusterState, Lsn};
use pgha_data::config::parse_integer;
use pgha_data::existing::StoredSlot;
use pgha_postgres::Session;
use pgha_postgres::session::SlotSpec;

use super::slot_copies::SLOT_SYNC_MIN_VERSION;
use super::{STATEMENT_TIMEOUT, Worker};

/// `wal_keep_size` when no slots retain WAL for absent members, so that a host reboot does not
/// require a re-clone.
const WAL_KEEP_SIZE_WITHOUT_SLOTS: &str = "1GB";
/// How much WAL a primary may have written and sent to logical consumers since it last reported its
/// position.
const MAX_UNREPORTED_WAL_BYTES: u64 = 64 << 20;

/// The context of an error with which PostgreSQL refuses this logical slot.
#[derive(Debug, thiserror::Error)]
#[error("slots.{0}")]
struct RefusedSlot(String);

fn slot_error(error: &anyhow::Error) -> SlotError {
    SlotError {
        slot: error.downcast_ref().map(|RefusedSlot(name)| name.clone()),
        text: format!("{error:#}"),
    }
}

impl Worker {
    /// Drops and creates slots. Returns the logical slots created, and the first error.
    pub async fn reconcile_declared_slots(
        &self,
        state: &ClusterState,
        keep: &BTreeMap<String, Option<Lsn>>,
        drop: &[String],
    ) -> (Vec<SlotMade>, Option<SlotError>) {
        let declared = |name: &String| state.settings.slots.get(name)?.as_ref();
        let physical: Vec<SlotSpec> = keep
            .iter()
            .filter(|(name, from)| {
                declared(name).is_some_and(DeclaredSlot::is_physical) || from.is_some()
            })
            .map(|(name, keep_from)| SlotSpec {
                name: name.clone(),
                keep_from: *keep_from,
            })
            .collect();
        let (mut created, mut failed) = (Vec::new(), None);
        let mut dropped = Vec::new();
        for name in drop {
            let is_obsolete = match declared(name).filter(|_| keep.get(name) == Some(&None)) {
                Some(DeclaredSlot::Logical { database, plugin }) => {
                    self.can_replace(name, database, plugin).await
                }
                _ => Ok(true),
            };
            match is_obsolete {
                Ok(true) => dropped.push(name.clone()),
                Ok(false) => {}
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        if let Err(error) = self.reconcile_physical(&physical, &dropped).await {
            return (Vec::new(), Some(slot_error(&error)));
        }
        // On a replica a physical slot keeps the WAL for a logical one.
        let on_primary = keep.iter().filter(|(_, from)| from.is_none());
        for (name, _) in on_primary {
            if let Some(DeclaredSlot::Logical { database, plugin }) = declared(name) {
                match self.create_logical(name, database, plugin).await {
                    Ok(slot) => created.extend(slot),
                    Err(error) => failed = failed.or(Some(error)),
                }
            }
        }
        (created, failed.as_ref().map(slot_error))
    }

    async fn reconcile_physical(&self, wanted: &[SlotSpec], drop: &[String]) -> anyhow::Result<()> {
        let mut exclusive = self.exclusive().await;
        let session = exclusive.session().await?;
        session.drop_idle_slots(drop, STATEMENT_TIMEOUT).await?;
        session.ensure_slots(wanted, STATEMENT_TIMEOUT).await?;
        Ok(())
    }

    /// Whether a logical slot differs from its declaration and a replacement can be created. If the
    /// setting has a typo, the slot is kept, as its consumer may still return.
    async fn can_replace(&self, name: &str, database: &str, plugin: &str) -> anyhow::Result<bool> {
        let mut exclusive = self.exclusive().await;
        let session = exclusive.session().await?;
        // The slot's database may have been renamed since the last probe.
        let existing = session.logical_slot(name, STATEMENT_TIMEOUT).await?;
        if existing.is_some_and(|existing| existing == (database.to_owned(), plugin.to_owned())) {
            return Ok(false);
        }
        drop(exclusive);
        let options = self.server().session_options();
        let tried = Session::try_logical_slot(&options, database, plugin, STATEMENT_TIMEOUT).await;
        tried.with_context(|| RefusedSlot(name.to_owned()))?;
        Ok(true)
    }

    /// Creates a logical slot outside the shared session, because PostgreSQL waits for all running
    /// transactions. Returns `None` if the slot exists: the decision may be based on a probe from
    /// before its creation.
    async fn create_logical(
        &self,
        name: &str,
        database: &str,
        plugin: &str,
    ) -> anyhow::Result<Option<SlotMade>> {
        let mut exclusive = self.exclusive().await;
        let probe = exclusive.session().await?.probe(STATEMENT_TIMEOUT).await?;
        drop(exclusive);
        if probe.slots.iter().any(|slot| slot.name == *name) {
            return Ok(None);
        }
        let options = self.server().session_options();
        let from =
            Session::create_logical_slot(&options, database, name, plugin, STATEMENT_TIMEOUT);
        let from = from.await.with_context(|| RefusedSlot(name.to_owned()))?;
        tracing::info!(%from, "created logical slot {name}");
        Ok(Some(SlotMade {
            slot: name.to_owned(),
            node: self.server().config.name.clone(),
            from,
        }))
    }
}

fn has_logical(state: &ClusterState) -> bool {
    let mut declared = state.settings.declared_slots();
    declared.any(|(_, slot)| matches!(slot, DeclaredSlot::Logical { .. }))
}

/// The user-set PostgreSQL parameters, plus what the members and the slots need. `stored` are the
/// slots in the local data directory.
pub(super) fn parameters(
    state: &ClusterState,
    major: u32,
    stored: &[StoredSlot],
) -> BTreeMap<String, String> {
    let mut parameters = state.settings.postgres_parameters.clone();
    let limit = state.replication_limit();
    // PostgreSQL does not start with more slots than its limit.
    let stored_count = u32::try_from(stored.len()).unwrap_or_default();
    for (name, least) in [
        ("max_wal_senders", limit),
        ("max_replication_slots", limit.max(stored_count)),
    ] {
        let given = parameters.get(name).and_then(|it| parse_integer(it));
        if least > given.unwrap_or(REPLICATION_LIMIT_MIN) {
            parameters.insert(name.to_owned(), least.to_string());
        }
    }
    let mut set_default = |name: &str, value: String| {
        parameters.entry(name.to_owned()).or_insert(value);
    };
    if !state.settings.use_slots {
        set_default("wal_keep_size", WAL_KEEP_SIZE_WITHOUT_SLOTS.to_owned());
    }
    if has_logical(state) {
        set_default("hot_standby_feedback", "on".to_owned());
        if major >= SLOT_SYNC_MIN_VERSION {
            set_default("sync_replication_slots", "on".to_owned());
        }
    }
    // PostgreSQL does not start with a lower `wal_level` while a logical slot exists, and a slot
    // that is no longer declared stays on the primary. Its tombstone has no kind, but the cluster
    // records the logical slots that it creates.
    let slots = state.settings.slots.iter();
    let mut unset = slots.filter_map(|(name, slot)| slot.is_none().then_some(name));
    let has_unset = unset.clone().next().is_some();
    if has_logical(state)
        || unset.any(|name| state.slots_made.contains_key(name))
        || has_unset && stored.iter().any(|slot| slot.is_logical)
    {
        parameters.insert("wal_level".to_owned(), "logical".to_owned());
    }
    parameters
}

/// Where a promoted member's WAL must begin, if a logical consumer may have received changes that
/// were lost.
pub(super) fn min_wal_start(state: &ClusterState, record: &PrimaryRecord) -> Option<Lsn> {
    let entry = state
        .journal
        .iter()
        .rev()
        .find(|entry| entry.epoch == record.epoch);
    let is_planned = entry.is_some_and(|entry| entry.cause == Cause::Switchover);
    let known_end = record.lsn.max(record.known_end);
    (has_logical(state) && !is_planned).then(|| Lsn(known_end.0 + MAX_UNREPORTED_WAL_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_add_required_parameters_unless_overridden() {
        let mut state = ClusterState::default();
        assert!(parameters(&state, 17, &[]).is_empty());
        let mut set = |key: &str, value: &str| state.settings.set(key, value).expect("valid");
        set("slots.changes", "logical:shop:pgoutput");
        set("postgres.parameters.hot_standby_feedback", "off");
        assert_eq!(parameters(&state, 15, &[])["wal_level"], "logical");
        assert!(!parameters(&state, 15, &[]).contains_key("sync_replication_slots"));
        assert_eq!(parameters(&state, 17, &[])["sync_replication_slots"], "on");
        assert_eq!(parameters(&state, 17, &[])["hot_standby_feedback"], "off");
        for number in 0..7 {
            let key = format!("slots.s{number}");
            state.settings.set(&key, "physical").expect("valid");
        }
        for (given, effective) in [("10", "20"), ("25", "25")] {
            let key = "postgres.parameters.max_wal_senders";
            state.settings.set(key, given).expect("valid");
            let parameters = parameters(&state, 15, &[]);
            assert_eq!(parameters["max_wal_senders"], effective);
            assert_eq!(parameters["max_replication_slots"], "20");
        }
    }

    #[test]
    fn an_unset_slot_needs_logical_wal_only_if_it_was_logical() {
        let mut state = ClusterState::default();
        let settings = &mut state.settings;
        settings
            .set("postgres.parameters.wal_level", "replica")
            .expect("valid");
        settings.set("slots.old", "physical").expect("valid");
        settings.unset("slots.old").expect("declared");
        assert_eq!(parameters(&state, 15, &[])["wal_level"], "replica");
        // A slot that existed before it was declared has no record.
        let stored = [StoredSlot {
            name: "old".to_owned(),
            is_logical: true,
            restart_lsn: None,
        }];
        assert_eq!(parameters(&state, 15, &stored)["wal_level"], "logical");
        let made = SlotMade {
            slot: "old".to_owned(),
            node: "n1".into(),
            from: Lsn(8),
        };
        state.slots_made.insert("old".to_owned(), made);
        assert_eq!(parameters(&state, 15, &[])["wal_level"], "logical");
    }
}
