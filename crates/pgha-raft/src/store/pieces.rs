//! Splits large values into pieces.
//!
//! sled keeps up to sixteen adjacent keys in one page, writes whole pages, and moves a page above
//! 128 KiB to a separate file that it never syncs. Adjacent acknowledged entries of a few KiB were
//! therefore lost on power failure, so no stored value may be larger than a piece.

use std::collections::BTreeMap;

use super::disk::{KeyChange, Record};

/// A page has at most twenty keys (it may hold a few more than the number at which sled splits it).
/// With values of at most this size it stays far below 128 KiB.
pub(crate) const PIECE_BYTES: usize = 4096;
/// The keys of second and later pieces begin with this byte; no other key does.
const PREFIX: u8 = b'p';
const NUMBER_BYTES: usize = 2;

/// Tracks which keys have more than one piece.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    /// The highest piece number of each key, plus one.
    counts: BTreeMap<Vec<u8>, u16>,
}

impl Pieces {
    /// Splits a change into database changes. These also remove surplus pieces of an older, longer
    /// value, which would otherwise be appended to the new one.
    pub(crate) fn split(&mut self, change: KeyChange) -> Vec<KeyChange> {
        let (key, value) = match change {
            KeyChange::Put(key, value) => (key, Some(value)),
            KeyChange::Remove(key) => (key, None),
        };
        let before = self.counts.remove(&key).unwrap_or(1);
        let Some(value) = value else {
            let others = (1..before).map(|number| KeyChange::Remove(piece_key(&key, number)));
            return others.chain([KeyChange::Remove(key.clone())]).collect();
        };
        let mut changes = Vec::new();
        let mut after = 0;
        // An empty value is one piece too.
        let pieces = std::iter::once(&value[..value.len().min(PIECE_BYTES)])
            .chain(value.chunks(PIECE_BYTES).skip(1));
        for piece in pieces {
            changes.push(KeyChange::Put(piece_key(&key, after), piece.to_vec()));
            after += 1;
        }
        changes.extend((after..before).map(|number| KeyChange::Remove(piece_key(&key, number))));
        if after > 1 {
            self.counts.insert(key, after);
        }
        changes
    }

    /// Reassembles the records. Pieces whose first piece is missing are left over from an
    /// unfinished write, and are ignored. The record's checksum detects any other missing piece.
    pub(crate) fn join(&mut self, stored: Vec<Record>) -> Vec<Record> {
        self.counts.clear();
        let mut whole = BTreeMap::new();
        let mut later = Vec::new();
        for (key, value) in stored {
            match piece_number(&key) {
                None => drop(whole.insert(key, value)),
                Some((of, number)) => later.push((of.to_vec(), number, value)),
            }
        }
        // The pieces are sorted by key, and so by number.
        for (of, number, piece) in later {
            let value: Option<&mut Vec<u8>> = whole.get_mut(&of);
            let count = self.counts.entry(of).or_insert(1);
            if let Some(value) = value
                && *count == number
            {
                value.extend(piece);
            }
            *count = number.saturating_add(1);
        }
        whole.into_iter().collect()
    }
}

fn piece_key(key: &[u8], number: u16) -> Vec<u8> {
    if number == 0 {
        return key.to_vec();
    }
    [&[PREFIX], key, &number.to_be_bytes()[..]].concat()
}

fn piece_number(stored: &[u8]) -> Option<(&[u8], u16)> {
    let rest = stored.strip_prefix(&[PREFIX])?;
    let (key, number) = rest.split_last_chunk::<NUMBER_BYTES>()?;
    Some((key, u16::from_be_bytes(*number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Stored = BTreeMap<Vec<u8>, Vec<u8>>;

    fn apply(stored: &mut Stored, changes: Vec<KeyChange>) {
        for change in changes {
            match change {
                KeyChange::Put(key, value) => drop(stored.insert(key, value)),
                KeyChange::Remove(key) => drop(stored.remove(&key)),
            }
        }
    }

    fn value(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|byte| (byte % 251) as u8).collect()
    }

    proptest::proptest! {
        #[test]
        fn values_of_any_size_round_trip(
            writes in proptest::collection::vec((0_u64..4, proptest::option::of(0_usize..20_000)), 0..12),
            reopened in proptest::collection::vec(proptest::bool::ANY, 12),
        ) {
            let (mut pieces, mut stored, mut wanted) = (Pieces::default(), Stored::new(), Stored::new());
            for ((index, bytes), reopened) in writes.into_iter().zip(reopened) {
                let key = [b"e", &index.to_be_bytes()[..]].concat();
                let change = match bytes {
                    Some(bytes) => KeyChange::Put(key, value(bytes)),
                    None => KeyChange::Remove(key),
                };
                apply(&mut wanted, vec![change.clone()]);
                apply(&mut stored, pieces.split(change));
                proptest::prop_assert!(stored.values().all(|piece| piece.len() <= PIECE_BYTES));
                if reopened {
                    pieces = Pieces::default();
                }
                let read = pieces.join(stored.clone().into_iter().collect());
                proptest::prop_assert_eq!(read, wanted.clone().into_iter().collect::<Vec<_>>());
            }
            let all: Vec<_> = wanted.into_keys().map(KeyChange::Remove).collect();
            for change in all {
                apply(&mut stored, pieces.split(change));
            }
            proptest::prop_assert!(stored.is_empty());
        }
    }

    /// A value never mixes two writes: the next write removes what an unfinished one left.
    #[test]
    fn orphaned_pieces_are_ignored_and_removed() {
        let key = b"e1".to_vec();
        let mut stored = Stored::new();
        let long = KeyChange::Put(key.clone(), value(3 * PIECE_BYTES));
        apply(&mut stored, Pieces::default().split(long));
        stored.remove(&key);
        let mut pieces = Pieces::default();
        assert_eq!(pieces.join(stored.clone().into_iter().collect()), []);
        apply(
            &mut stored,
            pieces.split(KeyChange::Put(key.clone(), value(5))),
        );
        assert_eq!(stored.into_iter().collect::<Vec<_>>(), [(key, value(5))]);
    }
}
