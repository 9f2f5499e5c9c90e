//! With corrupt files the store either opens with all its content or is quarantined. It never opens
//! with less.

use std::fs;
use std::path::{Path, PathBuf};

use super::{append, binding, log_id, save_snapshot, temp_store_path};
use crate::store::pieces::PIECE_BYTES;
use crate::store::{Store, StoreError};
use crate::tests::copy;
use crate::types::{Entry, Vote};
use openraft::EntryPayload;
use pgha_core::{Command, Epoch};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Everything that a store must preserve.
#[derive(Debug, PartialEq)]
struct Content {
    store_id: String,
    vote: Option<Vote>,
    entries: Vec<Entry>,
    log_bounds: (Option<crate::types::LogId>, Option<crate::types::LogId>),
    epoch: Epoch,
    bound: bool,
    snapshot: Option<Vec<u8>>,
}

fn content(store: &Store) -> Content {
    Content {
        store_id: store.store_id().0,
        vote: store.vote(),
        entries: store.entries(0..=u64::MAX),
        log_bounds: store.log_bounds(),
        epoch: store.adopted_epoch(),
        bound: store.binding().is_some(),
        snapshot: store.snapshot().map(|file| file.state.clone()),
    }
}

/// Builds an entry. Every fourth is stored in pieces, which can be corrupted individually.
fn entry(term: u64, index: u64) -> Entry {
    let pieces = if index.is_multiple_of(4) {
        index as usize / 4 % 3 + 1
    } else {
        0
    };
    let epoch = Epoch(index);
    // Make all pieces distinct, so that a mix-up is detected.
    let why =
        (0..pieces * PIECE_BYTES / 8).map(|at| format!("{:08}", index as usize * 10_000 + at));
    Entry {
        log_id: log_id(term, index),
        payload: match pieces {
            0 => EntryPayload::Blank,
            _ => EntryPayload::Normal(Command::HandoverEnd {
                epoch,
                why: why.collect(),
            }),
        },
    }
}

/// A store with a history: many writes, a truncation, a snapshot, a purge, several openings.
async fn build(path: &Path) -> Content {
    for opening in 0..4_u64 {
        let store = Store::open(path).unwrap();
        if opening == 0 {
            store.bind(binding("c1", 1)).await.unwrap();
        }
        let term = opening + 1;
        store.save_vote(Vote::new_committed(term, 1)).await.unwrap();
        store.adopt_epoch(Epoch(term)).await.unwrap();
        let next = store.log_bounds().1.map_or(0, |last| last.index + 1);
        for index in next..next + 40 {
            append(&store, vec![entry(term, index)]).await.unwrap();
        }
        store.truncate(next + 35).await.unwrap();
        store.save_committed(Some(log_id(term, next + 30)));
        if opening == 2 {
            let state = br#"{"cluster":"main"}"#;
            save_snapshot(&store, log_id(term, next + 20), state).await;
            store.purge(log_id(term, next + 10)).await.unwrap();
        }
    }
    content(&Store::open(path).unwrap())
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if fs::metadata(&path).unwrap().len() > 0 {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns a generator with a new seed for each run, which is shown if a test fails.
pub(super) fn seeded_rng() -> StdRng {
    let seed = std::env::var("PGHA_TEST_SEED")
        .map_or_else(|_| rand::random(), |text| text.parse().unwrap());
    println!("PGHA_TEST_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

#[derive(Debug, Clone, Copy)]
enum Corruption {
    FlipBit,
    ZeroSector,
    Truncate,
    TruncateLastWrites,
    Delete,
}

fn corrupt(path: &Path, kind: Corruption, random: &mut StdRng) {
    let mut bytes = fs::read(path).unwrap();
    // The holes of sparse files have nothing to corrupt.
    let used = bytes
        .iter()
        .rposition(|&byte| byte != 0)
        .map_or(1, |last| last + 1);
    let at = random.random_range(0..used);
    match kind {
        Corruption::FlipBit => bytes[at] ^= 1 << random.random_range(0..8),
        Corruption::ZeroSector => {
            let start = at / 512 * 512;
            let end = (start + 512).min(bytes.len());
            bytes[start..end].fill(0);
        }
        Corruption::Truncate => bytes.truncate(at),
        Corruption::TruncateLastWrites => bytes.truncate(used - used.min(at % 600 + 1)),
        Corruption::Delete => return fs::remove_file(path).unwrap(),
    }
    fs::write(path, bytes).unwrap();
}

/// Opens a corrupted copy. Returns true if it is intact, and false if it was quarantined with all
/// its files.
fn check(path: &Path, expected: &Content, what: &str) -> bool {
    // A panic aborts the sidecar, which is then restarted.
    let mut starts = (0..4).map(|_| std::panic::catch_unwind(|| Store::open(path)));
    match starts.find_map(Result::ok).expect(what) {
        Ok(store) => {
            assert_eq!(&content(&store), expected, "{what}");
            true
        }
        Err(StoreError::Quarantined { moved_to, .. }) => {
            assert!(!path.exists(), "{what}");
            assert_eq!(
                Store::quarantined_dirs(path),
                vec![moved_to.clone()],
                "{what}"
            );
            assert!(moved_to.join("store").is_dir(), "{what}");
            false
        }
        Err(other) => panic!("{what}: {other}"),
    }
}

/// Corrupts copies of a store, each in the file that `pick` chooses.
async fn corrupt_copies(
    trials: usize,
    kinds: &[Corruption],
    pick: impl Fn(&Path, &mut StdRng) -> PathBuf,
) {
    let dir = tempfile::tempdir().unwrap();
    let original = dir.path().join("original");
    let expected = build(&original).await;
    assert!(expected.entries.len() > 50, "{}", expected.entries.len());
    let mut random = seeded_rng();
    for kind in kinds {
        let mut opened = 0;
        for trial in 0..trials {
            let corrupted = dir.path().join(format!("{kind:?}-{trial}"));
            copy(&original, &corrupted);
            let file = pick(&corrupted, &mut random);
            corrupt(&file, *kind, &mut random);
            let name = file.strip_prefix(&corrupted).unwrap().display();
            opened += usize::from(check(&corrupted, &expected, &format!("{kind:?} in {name}")));
        }
        println!("{kind:?}: {opened} of {trials} opened whole, the others were moved aside");
    }
}

#[tokio::test]
async fn opens_intact_or_is_quarantined() {
    use Corruption::{Delete, FlipBit, Truncate, TruncateLastWrites, ZeroSector};
    let kinds = [FlipBit, ZeroSector, Truncate, TruncateLastWrites, Delete];
    let any_file = |corrupted: &Path, random: &mut StdRng| {
        let mut files = files(&corrupted.join("store"));
        files.swap_remove(random.random_range(0..files.len()))
    };
    corrupt_copies(40, &kinds, any_file).await;
}

#[tokio::test]
async fn corrupt_data_file_opens_intact_or_is_quarantined() {
    use Corruption::{FlipBit, TruncateLastWrites, ZeroSector};
    let kinds = [FlipBit, ZeroSector, TruncateLastWrites];
    corrupt_copies(60, &kinds, |corrupted, _| corrupted.join("store/log/db")).await;
}

/// The database opens with no sign that its newest writes are lost. Only the file `tip` reveals it.
#[tokio::test]
async fn stale_database_copy_is_quarantined() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft");
    drop(Store::open(&path).unwrap());
    let older = dir.path().join("older");
    copy(&path.join("store/log"), &older);
    let store = Store::open(&path).unwrap();
    store.save_vote(Vote::new(9, 1)).await.unwrap();
    let old_id = store.store_id();
    drop(store);
    fs::remove_dir_all(path.join("store/log")).unwrap();
    copy(&older, &path.join("store/log"));

    let error = Store::open(&path).unwrap_err();
    assert!(matches!(error, StoreError::Quarantined { .. }), "{error}");
    let text = error.to_string();
    assert!(
        text.contains("was flushed to disk") && text.contains("Restart this member"),
        "{text}"
    );

    // The next start creates a store with a new id, and finds the quarantined one.
    let store = Store::open(&path).unwrap();
    assert_ne!(store.store_id(), old_id);
    assert!(!store.has_entries());
    assert_eq!(Store::quarantined_dirs(&path).len(), 1);
}

#[test]
fn repeated_crashes_while_opening_count_as_corruption() {
    let (_dir, path) = temp_store_path();
    drop(Store::open(&path).unwrap());
    fs::write(path.join("store/opening"), "2").unwrap();
    drop(Store::open(&path).unwrap());
    assert!(!path.join("store/opening").exists());
    fs::write(path.join("store/opening"), "3").unwrap();
    let error = Store::open(&path).unwrap_err();
    assert!(matches!(error, StoreError::Quarantined { .. }), "{error}");
}

#[tokio::test]
async fn the_last_attempt_after_crashes_does_not_read_the_index() {
    let (_dir, path) = temp_store_path();
    // A longer log may be unreadable without its index, and is then quarantined.
    let store = Store::open(&path).unwrap();
    store.save_vote(Vote::new_committed(1, 1)).await.unwrap();
    append(&store, vec![entry(1, 0), entry(1, 1)])
        .await
        .unwrap();
    let expected = content(&store);
    drop(store);
    for (crashes, is_set_aside) in [("1", false), ("2", true)] {
        fs::write(path.join("store/opening"), crashes).unwrap();
        assert!(check(&path, &expected, crashes));
        let is_index = |file: &PathBuf| file.to_string_lossy().contains("broken-snap.");
        assert_eq!(files(&path).iter().any(is_index), is_set_aside);
    }
}
