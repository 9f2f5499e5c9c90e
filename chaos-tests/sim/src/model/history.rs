//! The WAL history that the cluster's primaries write. Checkers compare data with it, as does fault
//! injection, which spares the last good copy.

use std::collections::BTreeMap;

use pgha_core::Epoch;

use crate::model::World;
use crate::model::observation::Observation;
use crate::model::wal::DataDirectory;

/// The cluster's true history, regardless of what members know. Only this file changes it.
#[derive(Debug, Default)]
pub struct Line {
    /// The chain hash of each record.
    records: Vec<u64>,
    /// The node that writes it, and in which epoch.
    owner: Option<(usize, Epoch)>,
    /// For each epoch that opened, the chain hashes of its primary's records at that time.
    openings: BTreeMap<Epoch, Vec<u64>>,
}

impl Line {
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
    pub fn written(&mut self, node: usize) {
        let Some((owner, epoch)) = self.line.owner else {
            return;
        };
        let n = &self.nodes[node];
        let writes = n.postgres.as_ref().is_some_and(|p| p.epoch == Some(epoch));
        if owner == node
            && writes
            && let Some(data) = &n.disk.data
        {
            let line = &mut self.line.records;
            let known = line.len().min(data.wal.len());
            line.extend(data.wal[known..].iter().map(|r| r.chain));
        }
    }

    /// Starts the history from pre-existing data, which the first primary must continue.
    pub(crate) fn line_begins_with(&mut self, data: &DataDirectory) {
        self.line.records = data.chains();
    }

    /// The subscriber's shadow directory that the last cutover made the cluster's data, until it is
    /// swapped into place.
    pub(crate) fn sealed_twin(&self) -> Option<&DataDirectory> {
        let lead = self.index_of(&self.truth.upgrade.as_ref()?.primary)?;
        let twin = &self.nodes[lead].disk.twin.as_ref()?.data;
        (Some(twin.system_identifier) == self.truth.system_identifier).then_some(twin)
    }

    /// Replaces the history with that of the shadow instances at a cutover.
    pub(crate) fn line_changes_version(&mut self) {
        let records = self.sealed_twin().map(DataDirectory::chains);
        self.line.records = records.unwrap_or_default();
        self.line.owner = None;
    }

    /// A gate opens. Its epoch may have opened before.
    pub fn gate_opened(&mut self, node: usize, epoch: Epoch) {
        if self.line.has_opened(epoch) {
            return;
        }
        let data = self.nodes[node].disk.data.as_ref();
        let history = data.map(DataDirectory::chains).unwrap_or_default();
        self.line.openings.insert(epoch, history);
        self.observe(Observation::Opened(node, epoch));
    }

    /// Makes the primary's history the cluster's once its opening is committed. Uses the WAL that
    /// it opened with, since its data may have been lost or re-cloned by now.
    pub fn line_moves(&mut self) {
        let Some(record) = self.truth.primary() else {
            return;
        };
        let (Some(node), epoch) = (self.index_of(&record.node), record.epoch) else {
            return;
        };
        self.line.owner = Some((node, epoch));
        let timeline = record.timeline;
        let data = self.nodes[node].disk.data.as_ref();
        let is_its_own = data.is_some_and(|data| data.timeline() == timeline);
        let now = data.map(DataDirectory::chains).unwrap_or_default();
        self.line.records = match self.line.openings.get(&epoch) {
            Some(opening) if !now.starts_with(opening) => opening.clone(),
            Some(_) => now,
            // Its gate stays closed until its standbys have caught up.
            None if is_its_own => now,
            None => return,
        };
    }

    /// Whether another member has data within the cluster's history.
    pub(crate) fn others_keep_line(&self, node: usize) -> bool {
        (0..self.nodes.len()).any(|other| other != node && self.is_on_line(other))
    }

    /// Whether the data of `node` is within the cluster's history. Excludes manually promoted data,
    /// rewound data (useless without its source), and data that a running job may replace.
    pub(crate) fn is_on_line(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        if n.sidecar.as_ref().is_some_and(|s| s.job.is_some()) {
            return false;
        }
        let disk = &n.disk;
        let is = |data: &DataDirectory| {
            let ends_there = self.line.records.get(data.wal.len() - 1) == Some(&data.chain());
            let path = self.truth.lineage.path_to(self.truth.lineage.head);
            let proves_it =
                path.is_some_and(|path| path.iter().any(|(t, _)| *t == data.timeline()));
            data.rewound.is_none() && ends_there && proves_it
        };
        !disk.marker && disk.data.as_ref().is_some_and(is)
    }
}
