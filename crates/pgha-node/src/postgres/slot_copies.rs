//! Logical slot failover before PostgreSQL 17: keeps copies of the primary's logical slots on this
//! replica.

use std::collections::BTreeSet;

use pgha_core::ClusterState;
use pgha_core::decide::{SlotComparison, SlotCopies, Upstream};
use pgha_core::settings::DeclaredSlot;
use pgha_postgres::slot_sync::{SlotFile, install};

use super::{ExclusiveSession, LocalPostgres, STATEMENT_TIMEOUT, Worker};

/// From this major version on, PostgreSQL synchronizes slots itself.
pub const SLOT_SYNC_MIN_VERSION: u32 = 17;

impl Worker {
    /// Advances `copies` to the positions of the slots on `upstream`, and fetches the files of the
    /// slots in `load`. Copies that were safe are rechecked once their consumer has advanced.
    pub async fn compare_slot_copies(
        &self,
        state: &ClusterState,
        upstream: &Upstream,
        copies: &[String],
        load: &[String],
        safe_before: &BTreeSet<String>,
    ) -> anyhow::Result<SlotComparison> {
        let database = self.exclusive().await.database.clone();
        let mut comparison = self.slot_comparison.lock().await;
        let source = comparison.source(self.server(), state, upstream, &database);
        let source = source.await?;
        let (upstream_slots, held) = source.positions(&upstream.slot, STATEMENT_TIMEOUT).await?;
        let mut files = Vec::new();
        for name in load {
            files.extend(source.slot(name, STATEMENT_TIMEOUT).await?);
        }
        let ready = files.iter().map(|file| file.name.clone()).collect();
        *self.loaded_slots.lock() = files;
        let (mut safe, mut moved) = (BTreeSet::new(), Vec::new());
        for name in copies {
            let Some(original) = upstream_slots.get(name).copied() else {
                continue;
            };
            let was_safe = held.is_some() && safe_before.contains(name);
            match was_safe && comparison.done.get(name) == Some(&original) {
                true => drop(safe.insert(name.clone())),
                false => moved.push((name, original)),
            }
        }
        for (name, original, copy) in comparison.advance(self.server(), &moved).await {
            if copy.has_catalog_rows_of(original, held) {
                comparison.done.insert(name.clone(), original);
                safe.insert(name);
            }
        }
        Ok(SlotComparison {
            retains_catalog_rows: held.is_some(),
            safe,
            ready,
        })
    }

    /// Takes the files that were read for the next start.
    pub(super) fn take_loaded(&self) -> Vec<SlotFile> {
        std::mem::take(&mut self.loaded_slots.lock())
    }
}

/// Installs slot copies in the data directory of a replica that is about to start. On failure it
/// starts without them.
pub(super) fn install_slot_copies(server: &LocalPostgres, files: &[SlotFile]) {
    for file in files {
        let name = &file.name;
        match install(&server.layout.data_dir, file) {
            Ok(true) => tracing::info!("starting PostgreSQL with a copy of logical slot {name}"),
            Ok(false) => tracing::warn!(
                "could not install a copy of logical slot {name}: the required WAL is no longer retained"
            ),
            Err(error) => tracing::warn!(%error, "could not install a copy of logical slot {name}"),
        }
    }
}

impl ExclusiveSession {
    /// Before a promotion, drops logical slot copies that lack rows needed by their consumer, which
    /// would silently miss changes. The slots are recreated, and the journal records that.
    pub(super) async fn drop_unsafe_copies(
        &mut self,
        state: &ClusterState,
        copies: &SlotCopies,
    ) -> anyhow::Result<()> {
        if self.server.installation().version.major >= SLOT_SYNC_MIN_VERSION {
            return Ok(());
        }
        let declared = state.settings.declared_slots();
        let logical = declared.filter(|(_, slot)| matches!(slot, DeclaredSlot::Logical { .. }));
        let lacking = logical.filter(|(name, _)| !copies.is_usable(name));
        let names: Vec<String> = lacking.map(|(name, _)| name.clone()).collect();
        let session = self.session().await?;
        session.drop_slots(&names, STATEMENT_TIMEOUT).await?;
        Ok(())
    }
}
