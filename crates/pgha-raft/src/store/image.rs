//! The in-memory image of the store. It is small by design (a few entries a minute, compacted by
//! snapshots), so reads touch no disk and cannot fail. It is built from the database records after
//! validating them.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use pgha_core::{Epoch, StoreId};
use serde::{Deserialize, Serialize};

use crate::store::disk::{KeyChange, Record};
use crate::store::record::{self, RecordError};
use crate::types::{Binding, Entry, LogId, Vote};

pub(crate) const HEAD_KEY: &[u8] = b"head";

/// Everything except the entries, in one record, so that the vote, marks and binding are always
/// consistent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The sequence number of the write that stored this record.
    pub sequence: u64,
    pub store_id: StoreId,
    #[serde(default)]
    pub binding: Option<Binding>,
    /// Term and vote (Raft paper, figure 2).
    #[serde(default)]
    pub vote: Option<Vote>,
    /// The newest entry that a snapshot replaced.
    #[serde(default)]
    pub purged: Option<LogId>,
    /// The newest entry known to be committed.
    #[serde(default)]
    pub committed: Option<LogId>,
    #[serde(default)]
    pub adopted_epoch: Epoch,
    /// The newest entry, or the purge mark if no entry is left.
    #[serde(default)]
    pub last: Option<LogId>,
}

impl Head {
    /// The head of a store that was never written to.
    pub(crate) fn new(store_id: StoreId) -> Self {
        Self {
            sequence: 1,
            store_id,
            binding: None,
            vote: None,
            purged: None,
            committed: None,
            adopted_epoch: Epoch::NONE,
            last: None,
        }
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, RecordError> {
        record::encode(HEAD_KEY, self)
    }
}

/// The head record and the log entries.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    pub head: Head,
    pub entries: BTreeMap<u64, Entry>,
}

pub(crate) fn entry_key(index: u64) -> Vec<u8> {
    let mut key = vec![b'e'];
    key.extend(index.to_be_bytes());
    key
}

impl Image {
    /// Whether Raft has written to this store.
    pub(crate) fn has_entries(&self) -> bool {
        let head = &self.head;
        head.vote.is_some() || head.last.is_some() || head.committed.is_some()
    }

    /// Appends entries to the log.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) -> Result<Vec<KeyChange>, RecordError> {
        let encoded = entries
            .iter()
            .map(|entry| {
                let key = entry_key(entry.log_id.index);
                record::encode(&key, entry).map(|value| KeyChange::Put(key, value))
            })
            .collect::<Result<Vec<_>, _>>()?;
        for entry in entries {
            self.head.last = Some(entry.log_id);
            self.entries.insert(entry.log_id.index, entry);
        }
        Ok(encoded)
    }

    /// Removes the entries from `since` onwards, newest first, so that a crash leaves no hole.
    pub(crate) fn truncate(&mut self, since: u64) -> Vec<KeyChange> {
        let removed = self.entries.split_off(&since);
        self.head.last = self.newest();
        removed
            .into_keys()
            .rev()
            .map(|index| KeyChange::Remove(entry_key(index)))
            .collect()
    }

    /// Removes the entries that a snapshot replaced.
    pub(crate) fn purge(&mut self, upto: LogId) -> Vec<KeyChange> {
        let kept = self.entries.split_off(&(upto.index + 1));
        let removed = std::mem::replace(&mut self.entries, kept);
        self.head.purged = self.head.purged.max(Some(upto));
        self.head.last = self.newest();
        removed
            .into_keys()
            .map(|index| KeyChange::Remove(entry_key(index)))
            .collect()
    }

    fn newest(&self) -> Option<LogId> {
        let newest = self.entries.last_key_value().map(|(_, entry)| entry.log_id);
        newest.or(self.head.purged)
    }

    /// Forgets everything about a cluster that was never formed.
    pub(crate) fn unbind(&mut self) -> Vec<KeyChange> {
        let changes = self.truncate(0);
        let sequence = self.head.sequence;
        self.head = Head {
            sequence,
            ..Head::new(self.head.store_id.clone())
        };
        changes
    }

    pub(crate) fn range(&self, indexes: RangeInclusive<u64>) -> Vec<Entry> {
        if indexes.is_empty() {
            return Vec::new();
        }
        self.entries
            .range(indexes)
            .map(|(_, entry)| entry.clone())
            .collect()
    }
}

/// Why the records fail validation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ImageError {
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The records may each be intact, but contradict each other.
    #[error("{0}")]
    Inconsistent(String),
}

fn inconsistent<T>(why: impl Into<String>) -> Result<T, ImageError> {
    Err(ImageError::Inconsistent(why.into()))
}

/// Checks all records against each other, the file `tip` and the snapshot. Entries outside of the
/// range that the head names are leftovers of an unfinished write, which was never acknowledged.
pub(crate) fn from_records(
    records: Vec<Record>,
    durable_sequence: Option<u64>,
    snapshot: Option<LogId>,
) -> Result<Image, ImageError> {
    let (head, entries) = decode(records)?;
    let Some(durable_sequence) = durable_sequence else {
        return inconsistent("both halves of the file `tip` are corrupt");
    };
    if head.sequence < durable_sequence {
        let found = head.sequence;
        return inconsistent(format!(
            "write {durable_sequence} was flushed to disk, but the newest write found is {found}"
        ));
    }
    let indexes = indexes(&head);
    check_entries(&head, &entries, indexes.start, indexes.end)?;
    check_marks(&head, snapshot)?;
    Ok(Image { head, entries })
}

fn indexes(head: &Head) -> Range<u64> {
    // A corrupt mark may hold the maximum index, so saturate.
    let next_index = |mark: Option<LogId>| mark.map_or(0, |mark| mark.index.saturating_add(1));
    next_index(head.purged)..next_index(head.last)
}

fn decode(records: Vec<Record>) -> Result<(Head, BTreeMap<u64, Entry>), ImageError> {
    let Some((key, value)) = records.iter().find(|(key, _)| key == HEAD_KEY) else {
        return inconsistent("the record `head` is missing");
    };
    let head: Head = record::decode(key, value)?;
    let mut entries = BTreeMap::new();
    for (key, value) in records.into_iter().filter(|(key, _)| key != HEAD_KEY) {
        let Some(index) = entry_index(&key) else {
            return inconsistent(format!("unknown record `{}`", record::describe_key(&key)));
        };
        if !indexes(&head).contains(&index) {
            continue;
        }
        let entry: Entry = record::decode(&key, &value)?;
        if entry.log_id.index != index {
            return inconsistent(format!(
                "the record of entry {index} holds entry {}",
                entry.log_id
            ));
        }
        entries.insert(index, entry);
    }
    Ok((head, entries))
}

fn entry_index(key: &[u8]) -> Option<u64> {
    let index = key.strip_prefix(b"e")?;
    Some(u64::from_be_bytes(index.try_into().ok()?))
}

fn check_entries(
    head: &Head,
    entries: &BTreeMap<u64, Entry>,
    first: u64,
    end: u64,
) -> Result<(), ImageError> {
    let mut before = head.purged;
    for index in first..end {
        let Some(Entry { log_id: entry, .. }) = entries.get(&index) else {
            return inconsistent(format!("entry {index} is missing"));
        };
        if let Some(before) = before.filter(|before| before.leader_id > entry.leader_id) {
            return inconsistent(format!(
                "entry {entry} follows entry {before} of a later leader"
            ));
        }
        before = Some(*entry);
    }
    if before != head.last {
        let expected = head.last;
        return inconsistent(format!(
            "the last entry is {before:?}, expected {expected:?}"
        ));
    }
    Ok(())
}

fn check_marks(head: &Head, snapshot: Option<LogId>) -> Result<(), ImageError> {
    if let Some(purged) = head.purged
        && snapshot.is_none_or(|snapshot| snapshot.index < purged.index)
    {
        return inconsistent(format!(
            "entries up to {purged} were replaced by a snapshot, but the snapshot ends at {snapshot:?}"
        ));
    }
    let end = head.last.max(snapshot);
    match head.committed {
        Some(committed) if end.is_none_or(|end| end.index < committed.index) => inconsistent(
            format!("entry {committed} is committed, but the log ends at {end:?}"),
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
