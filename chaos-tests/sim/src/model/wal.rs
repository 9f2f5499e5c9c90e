//! A data directory as a list of WAL records. Each record knows where it was first written, so a
//! comparison of two directories shows forks and losses that PostgreSQL and `pg_rewind` cannot see.

use std::collections::BTreeMap;
use std::sync::Arc;

use pgha_core::continuity::RecoveryEnd;
use pgha_core::lineage::Position;
use pgha_core::{Epoch, ForkId, Lsn, SystemIdentifier, TimelineId};

/// What a record is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// A client's commit.
    Write,
    /// Anything that PostgreSQL writes by itself.
    Background,
    /// The first record of a timeline.
    EndOfRecovery,
    /// The row that distinguishes timelines with the same number.
    ForkRow(Arc<ForkId>),
}

/// One record.
#[derive(Clone, Debug)]
pub struct Record {
    /// Where it ends; it begins where the one before ends.
    pub end: Lsn,
    /// On which timeline it was written.
    pub timeline: TimelineId,
    /// What it is.
    pub kind: RecordKind,
    /// Where it was first written. A commit keeps this under another major version.
    pub origin: u64,
    /// A hash of this record and every one before it, by where they were first written.
    pub chain: u64,
}

impl Record {
    /// Whether it is a client's commit.
    pub fn is_commit(&self) -> bool {
        self.kind == RecordKind::Write
    }
}

/// A slot that the users declared, in one data directory.
#[derive(Clone, Debug)]
pub struct DeclaredSlotState {
    /// Whether it is a logical slot.
    pub logical: bool,
    /// The id assigned when a primary created the slot; copies share it.
    pub id: u64,
    /// Where its consumer resumes.
    pub from: Lsn,
}

/// The contents of a data directory.
#[derive(Clone, Debug)]
pub struct DataDirectory {
    /// The PostgreSQL system identifier.
    pub system_identifier: SystemIdentifier,
    /// Its WAL from the beginning.
    pub wal: Vec<Record>,
    /// The end of the WAL that survives a power loss.
    pub flushed: Lsn,
    /// Timeline of the last checkpoint, as the control file has it.
    pub control_timeline: TimelineId,
    /// End of WAL at that checkpoint.
    pub redo: Lsn,
    /// It was shut down cleanly as a primary.
    pub clean: bool,
    /// It was last written by a primary, as the control file has it.
    pub was_primary: bool,
    /// The highest history file in `pg_wal`.
    pub newest_history: TimelineId,
    /// Replication slots, with the oldest WAL that each keeps.
    pub slots: BTreeMap<String, Lsn>,
    /// The slots that the users declared.
    pub declared: BTreeMap<String, DeclaredSlotState>,
    /// The oldest WAL that is still there.
    pub kept_from: Lsn,
    /// PostgreSQL admits no session before it has replayed the WAL up to here: a rewind copied
    /// pages as new as that.
    pub consistent_at: Lsn,
    /// It was cloned, and PostgreSQL has not accepted connections on it since.
    pub never_replayed: bool,
    /// It was rewound to the primary of this epoch, and PostgreSQL has not admitted a session
    /// since.
    pub rewound: Option<Epoch>,
    /// It was restored from a backup, and has not been promoted.
    pub is_restored: bool,
}

impl DataDirectory {
    /// What `initdb` makes.
    pub fn initialized(system_identifier: SystemIdentifier, origin: u64) -> Self {
        let timeline = TimelineId(1);
        let mut fresh = Self {
            system_identifier,
            wal: Vec::new(),
            flushed: Lsn::ZERO,
            control_timeline: timeline,
            redo: Lsn::ZERO,
            clean: true,
            was_primary: true,
            newest_history: timeline,
            slots: BTreeMap::new(),
            declared: BTreeMap::new(),
            kept_from: Lsn::ZERO,
            consistent_at: Lsn::ZERO,
            never_replayed: false,
            rewound: None,
            is_restored: false,
        };
        fresh.append(0x100_0000, timeline, RecordKind::Background, origin);
        fresh.redo = fresh.end();
        fresh
    }

    /// Takes a base backup.
    pub fn base_backup(&self) -> Self {
        let mut copy = Self {
            slots: BTreeMap::new(),
            declared: BTreeMap::new(),
            clean: false,
            never_replayed: true,
            is_restored: false,
            ..self.clone()
        };
        // WAL is sent once it is flushed, and no page is on the disk before its WAL.
        copy.lose_unflushed();
        copy
    }

    /// Writes a primary's shutdown checkpoint.
    pub fn stop_cleanly(&mut self, origin: u64) {
        let timeline = self.timeline();
        self.append(120, timeline, RecordKind::Background, origin);
        self.control_timeline = timeline;
        self.redo = self.end();
        self.clean = true;
    }

    /// Whether it holds only what `initdb` wrote.
    pub fn never_served(&self) -> bool {
        self.wal.len() == 1
    }

    /// End of its WAL.
    pub fn end(&self) -> Lsn {
        self.wal.last().map_or(Lsn::ZERO, |record| record.end)
    }

    /// The result of a recovery that ends here. A record's index serves as its transaction ID.
    pub fn recovery_end(&self) -> RecoveryEnd {
        RecoveryEnd {
            lsn: self.end(),
            first_xid: self.wal.len() as u64,
        }
    }

    /// The end of the first `records` records.
    pub fn end_of(&self, records: usize) -> Lsn {
        let last = records.checked_sub(1).and_then(|last| self.wal.get(last));
        last.map_or_else(|| self.end(), |record| record.end)
    }

    /// End of its last record on that timeline, if there is one.
    pub fn end_on(&self, timeline: TimelineId) -> Option<(TimelineId, Lsn)> {
        let on = |record: &&Record| record.timeline == timeline;
        let last = self.wal.iter().rev().find(on)?;
        Some((timeline, last.end))
    }

    /// Timeline of its last record.
    pub fn timeline(&self) -> TimelineId {
        self.wal.last().map_or(TimelineId(1), |r| r.timeline)
    }

    /// A hash of its whole history.
    pub fn chain(&self) -> u64 {
        self.wal.last().map_or(0, |record| record.chain)
    }

    /// The chain hash of every record, which is how the cluster's history is stored.
    pub fn chains(&self) -> Vec<u64> {
        self.wal.iter().map(|record| record.chain).collect()
    }

    /// Writes a record of `bytes`, with everything before it, to the disk; `origin` is never used
    /// twice.
    pub fn append(&mut self, bytes: u64, timeline: TimelineId, kind: RecordKind, origin: u64) {
        self.insert(bytes, timeline, kind, origin);
        self.flush_to(self.end());
    }

    /// Flushes the WAL before `end`. PostgreSQL acknowledges a commit only after that, and
    /// sends no more than that to a standby.
    pub fn flush_to(&mut self, end: Lsn) {
        self.flushed = self.flushed.max(end);
    }

    /// The number of records on disk.
    pub fn flushed_count(&self) -> usize {
        self.wal
            .partition_point(|record| record.end <= self.flushed)
    }

    /// The power is lost, and with it all unflushed WAL. Returns whether there was any.
    pub fn lose_unflushed(&mut self) -> bool {
        let before = self.wal.len();
        self.wal.retain(|record| record.end <= self.flushed);
        self.wal.len() < before
    }

    /// Writes a record that is not on the disk yet.
    pub fn insert(&mut self, bytes: u64, timeline: TimelineId, kind: RecordKind, origin: u64) {
        let chain = mix(self.chain() ^ mix(origin));
        let end = Lsn(self.end().0 + bytes);
        self.clean = false;
        self.wal.push(Record {
            end,
            timeline,
            kind,
            origin,
            chain,
        });
    }

    /// What PostgreSQL shows once it has replayed all of it.
    pub fn position(&self) -> Position {
        let rows = self.wal.iter().filter_map(|record| match &record.kind {
            RecordKind::ForkRow(id) => Some((record.timeline, ForkId::clone(id))),
            RecordKind::Write | RecordKind::Background | RecordKind::EndOfRecovery => None,
        });
        let changes = self.wal.windows(2);
        let changes = changes.filter(|pair| pair[0].timeline != pair[1].timeline);
        Position {
            timeline: self.timeline(),
            end: self.end(),
            fork_ids: rows.collect(),
            left: changes
                .map(|pair| (pair[0].timeline, pair[0].end))
                .collect(),
        }
    }

    /// What PostgreSQL shows after it has replayed this many records: the end of what it
    /// received, and the rest from the replayed records.
    pub fn position_replayed(&self, records: usize) -> Position {
        let mut shown = self.clone();
        shown.wal.truncate(records);
        Position {
            end: self.end(),
            ..shown.position()
        }
    }

    /// Where its WAL leaves `timeline`; `None` if it ends on that timeline or never was on it.
    pub fn switch_point(&self, timeline: TimelineId) -> Option<Lsn> {
        let after = self.wal.iter().position(|r| r.timeline > timeline)?;
        self.wal[..after]
            .last()
            .filter(|last| last.timeline == timeline)
            .map(|last| last.end)
    }

    /// Whether any of its records was written on `timeline`.
    pub fn has_timeline(&self, timeline: TimelineId) -> bool {
        self.wal.iter().any(|record| record.timeline == timeline)
    }

    /// The index of the record that begins at `lsn`.
    pub fn index_at(&self, lsn: Lsn) -> Option<usize> {
        if lsn == Lsn::ZERO {
            return Some(0);
        }
        let found = self.wal.binary_search_by(|record| record.end.cmp(&lsn));
        found.ok().map(|index| index + 1)
    }
}

fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Why a receiver cannot stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttachError {
    /// Its timeline is not in the other's history.
    Timeline,
    /// It is past the point where the other left its timeline, or ahead of the other.
    Ahead,
    /// There is no record boundary where it ends.
    Boundary,
    /// The WAL that comes next was removed.
    Removed,
}

impl DataDirectory {
    /// Where a receiver with this data resumes in `upstream`, by what PostgreSQL compares: timeline
    /// numbers and record boundaries.
    pub fn attach(&self, upstream: &Self) -> Result<usize, AttachError> {
        let (timeline, end) = (self.timeline(), self.end());
        if !upstream.has_timeline(timeline) {
            return Err(AttachError::Timeline);
        }
        let left = upstream
            .switch_point(timeline)
            .unwrap_or_else(|| upstream.end());
        if end > left {
            return Err(AttachError::Ahead);
        }
        if end < upstream.kept_from {
            return Err(AttachError::Removed);
        }
        upstream.index_at(end).ok_or(AttachError::Boundary)
    }

    /// Whether this WAL is a prefix of that of `upstream`.
    pub fn is_prefix_of(&self, upstream: &Self) -> bool {
        self.wal.len() <= upstream.wal.len()
            && self
                .wal
                .last()
                .is_none_or(|last| upstream.wal[self.wal.len() - 1].chain == last.chain)
    }

    /// The last position that this and `other` have in common, in truth.
    pub fn common_with(&self, other: &Self) -> Lsn {
        let equal = |index: &usize| self.wal[*index].chain == other.wal[*index].chain;
        let both = self.wal.len().min(other.wal.len());
        let count = (0..both).take_while(equal).count();
        self.wal[..count].last().map_or(Lsn::ZERO, |r| r.end)
    }

    /// The last position that this and `other` have in common as `pg_rewind` finds it, and its
    /// timeline: from the numbers and ends of timelines alone.
    pub fn common_by_history(&self, other: &Self) -> (TimelineId, Lsn) {
        let mut common = (TimelineId::default(), Lsn::ZERO);
        for record in self.wal.iter().rev() {
            let timeline = record.timeline;
            if other.has_timeline(timeline) {
                let ours = self.switch_point(timeline).unwrap_or_else(|| self.end());
                let theirs = other.switch_point(timeline).unwrap_or_else(|| other.end());
                common = (timeline, ours.min(theirs));
                break;
            }
        }
        common
    }
}
