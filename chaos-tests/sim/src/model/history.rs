//! The WAL history that the cluster's primaries write. Checkers compare data with it, as does fault
//! injection, which spares the last good copy.

use std::collections::BTreeMap;

use pgha_core::Epoch;

use crate::model::World;
use crate::model::observation::Observation;
use crate::model::wal::DataDirectory;

/// The cluster's true history, regardless of what members know. Only this file changes it.
#[derive(Debug, Default)]
pub struct ClusterHistory {
    /// The chain hash of each record.
    records: Vec<u64>,
    /// The node that writes it, and in which epoch.
    owner: Option<(usize, Epoch)>,
    /// For each epoch that opened, the chain hashes of its primary's records at that time.
    openings: BTreeMap<Epoch, Vec<u64>>,
}

impl ClusterHistory {
    /// The chain hash of each record.
    pub fn records(&self) -> &[u64] {
        &self.records
    }

    /// Whether any primary has opened its gate.
    pub fn has_begun(&self) -> bool {
        !self.openings.is_empty()
    }

    /// Whether a gate has opened in this epoch.
    pub fn has_opened(&self, epoch: Epoch) -> bool {
        self.openings.contains_key(&epoch)
    }

    /// The newest epoch in which a gate has opened.
    pub fn newest_opened(&self) -> Epoch {
        self.openings.keys().last().copied().unwrap_or_default()
    }

    /// Whether this node writes the history.
    pub fn is_written_by(&self, node: usize) -> bool {
        self.owner.is_some_and(|(owner, _)| owner == node)
    }
}

impl World {
    /// Extends the history after `node` has written WAL, if it is the primary.
    pub fn on_wal_written(&mut self, node: usize) {
        self.observe(Observation::WalWritten);
        let Some((owner, epoch)) = self.history.owner else {
            return;
        };
        let n = &self.nodes[node];
        let writes = n.postgres.as_ref().is_some_and(|p| p.epoch == Some(epoch));
        if owner == node
            && writes
            && let Some(data) = &n.disk.data
        {
            let records = &mut self.history.records;
            let known = records.len().min(data.wal.len());
            records.extend(data.wal[known..].iter().map(|r| r.chain));
        }
    }

    /// Starts the history from pre-existing data, which the first primary must continue.
    pub(crate) fn init_history(&mut self, data: &DataDirectory) {
        self.history.records = data.chains();
    }

    /// The subscriber's shadow directory that the last cutover made the cluster's data, until it is
    /// swapped into place.
    pub(crate) fn proven_shadow(&self) -> Option<&DataDirectory> {
        let subscriber = self.index_of(&self.truth.upgrade.as_ref()?.primary)?;
        let shadow = &self.nodes[subscriber].disk.shadow.as_ref()?.data;
        (Some(shadow.system_identifier) == self.truth.system_identifier).then_some(shadow)
    }

    /// Replaces the history with that of the shadow instances at a cutover.
    pub(crate) fn cut_over_history(&mut self) {
        let records = self.proven_shadow().map(DataDirectory::chains);
        self.history.records = records.unwrap_or_default();
        self.history.owner = None;
    }

    /// A gate opens. Its epoch may have opened before.
    pub fn on_gate_opened(&mut self, node: usize, epoch: Epoch) {
        if self.history.has_opened(epoch) {
            return;
        }
        let data = self.nodes[node].disk.data.as_ref();
        let history = data.map(DataDirectory::chains).unwrap_or_default();
        self.history.openings.insert(epoch, history);
        self.observe(Observation::Opened(node, epoch));
    }

    /// Makes the primary's history the cluster's once its opening is committed. Uses the WAL that
    /// it opened with, since its data may have been lost or re-cloned by now.
    pub fn on_opening_committed(&mut self) {
        let Some(record) = self.truth.primary() else {
            return;
        };
        let (Some(node), epoch) = (self.index_of(&record.node), record.epoch) else {
            return;
        };
        self.history.owner = Some((node, epoch));
        let timeline = record.timeline;
        let data = self.nodes[node].disk.data.as_ref();
        let is_its_own = data.is_some_and(|data| data.timeline() == timeline);
        let current = data.map(DataDirectory::chains).unwrap_or_default();
        self.history.records = match self.history.openings.get(&epoch) {
            Some(opening) if !current.starts_with(opening) => opening.clone(),
            Some(_) => current,
            // Its gate stays closed until its standbys have caught up.
            None if is_its_own => current,
            None => return,
        };
    }

    /// Whether another member has data within the cluster's history.
    pub(crate) fn others_have_history(&self, node: usize) -> bool {
        (0..self.nodes.len()).any(|other| other != node && self.is_in_history(other))
    }

    /// Whether the data of `node` is within the cluster's history. Excludes manually promoted data,
    /// rewound data (useless without its source), and data that a running job may replace.
    pub(crate) fn is_in_history(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        if n.sidecar.as_ref().is_some_and(|s| s.job.is_some()) {
            return false;
        }
        let disk = &n.disk;
        let matches_history = |data: &DataDirectory| {
            let ends_there = self.history.records.get(data.wal.len() - 1) == Some(&data.chain());
            let path = self.truth.lineage.path_to(self.truth.lineage.head);
            let proves_it =
                path.is_some_and(|path| path.iter().any(|(t, _)| *t == data.timeline()));
            data.rewound.is_none() && ends_there && proves_it
        };
        !disk.marker && disk.data.as_ref().is_some_and(matches_history)
    }
}
