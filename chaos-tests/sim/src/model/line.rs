//! The cluster's line: the history that its primaries write. Faults compare data with it, because they spare the last
//! copy, and so do judges.

use std::collections::BTreeMap;

use pgha_core::Epoch;

use crate::model::World;
use crate::model::observation::Observation;
use crate::model::wal::DataDirectory;

/// The line as it truly is, whichever member knows it. Only this file changes it.
#[derive(Debug, Default)]
pub struct Line {
    /// Its records, by chain.
    records: Vec<u64>,
    /// The node that writes it, and in which epoch.
    owner: Option<(usize, Epoch)>,
    /// Epochs that opened, each with the records that its primary had then, by chain.
    openings: BTreeMap<Epoch, Vec<u64>>,
}

impl Line {
    /// Its records, by chain.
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

    /// Whether this node writes it.
    pub fn is_written_by(&self, node: usize) -> bool {
        self.owner.is_some_and(|(owner, _)| owner == node)
    }
}

impl World {
    /// The PostgreSQL of `node` has written: if it is the primary's, the line goes on.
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

    /// The first primary has to go on with this data.
    pub(crate) fn line_begins_with(&mut self, data: &DataDirectory) {
        self.line.records = data.chains();
    }

    /// The directory that the last change of version made the cluster's data, until its lead has put it in place.
    pub(crate) fn sealed_twin(&self) -> Option<&DataDirectory> {
        let lead = self.index_of(&self.truth.upgrade.as_ref()?.primary)?;
        let twin = &self.nodes[lead].disk.twin.as_ref()?.data;
        (Some(twin.system_identifier) == self.truth.system_identifier).then_some(twin)
    }

    /// The twins have become the cluster's data, and the line is theirs.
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

    /// An opening is committed: the history of its primary becomes the cluster's line. The node's data may
    /// be gone by then, or be a copy of another member's, so the line is what the primary opened with.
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
            // Its gate stays closed until its standbys have what it has.
            None if is_its_own => now,
            None => return,
        };
    }

    /// Whether another member has data of the cluster's line.
    pub(crate) fn others_keep_line(&self, node: usize) -> bool {
        (0..self.nodes.len()).any(|other| other != node && self.is_on_line(other))
    }

    /// Whether the data of `node` is on the cluster's line. Data that was promoted by hand since is
    /// not; rewound data is worth nothing without its source; and a running job replaces the data.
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
