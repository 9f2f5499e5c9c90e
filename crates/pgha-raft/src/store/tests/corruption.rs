//! With corrupt files the store either opens with all its content or is quarantined. It never opens
//! with less.

use std::fs;
use std::path::{Path, PathBuf};

use super::{append, binding, log_id, save_snapshot, temp_store_path};
use crate::store::panics::PanicCounter;
use crate::store::pieces::PIECE_BYTES;
use crate::store::{Store, StoreError};
use crate::tests::copy;
use crate::types::{Entry, Vote};
use openraft::EntryPayload;
use pgha_core::{Command, Epoch};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Everything that a store must preserve.
#[derive(Debug, PartialEq)]
pub(super) struct Content {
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
pub(super) fn check(path: &Path, expected: &Content, what: &str) -> bool {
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
fn repeated_panics_while_opening_count_as_corruption() {
    let (_dir, path) = temp_store_path();
    let panic_while_opening = |times| {
        for _ in 0..times {
            let _counter = PanicCounter::start(&path.join("store")).unwrap();
            std::panic::catch_unwind(|| panic!("as the database may")).unwrap_err();
        }
    };
    drop(Store::open(&path).unwrap());
    for _ in 0..2 {
        panic_while_opening(2);
        drop(Store::open(&path).unwrap());
    }
    panic_while_opening(3);
    let error = Store::open(&path).unwrap_err();
    assert!(matches!(error, StoreError::Quarantined { .. }), "{error}");
}

/// The store's newest index file.
fn index_file(path: &Path) -> PathBuf {
    let is_index = |file: &PathBuf| file.to_string_lossy().contains("/snap.");
    files(path).into_iter().rfind(is_index).unwrap()
}

/// Builds a store with a history, which the database cannot open without its index.
pub(super) async fn build_dependent_on_index(path: &Path) -> Content {
    build(path).await;
    for round in 0..100 {
        let store = Store::open(path).unwrap();
        let next = store.log_bounds().1.unwrap().index + 1;
        for index in next..next + 8 {
            append(&store, vec![entry(4, index)]).await.unwrap();
        }
        save_snapshot(&store, log_id(4, next), b"{}").await;
        store.purge(log_id(4, next)).await.unwrap();
        let expected = content(&store);
        drop(store);
        let trial = path.with_extension(round.to_string());
        copy(path, &trial);
        fs::remove_file(index_file(&trial)).unwrap();
        if !check(&trial, &expected, "without an index") {
            return expected;
        }
    }
    panic!("the database never needed its index");
}

#[tokio::test]
async fn an_index_that_is_needed_is_not_set_aside_after_panics() {
    let (_dir, path) = temp_store_path();
    let expected = build_dependent_on_index(&path).await;
    fs::write(path.join("store/panics"), "2").unwrap();
    assert!(check(&path, &expected, "after two panics"));
}

#[tokio::test]
async fn a_failed_repair_of_the_index_leaves_the_data_as_it_was() {
    let (_dir, path) = temp_store_path();
    let expected = build_dependent_on_index(&path).await;
    fs::write(index_file(&path), "broken").unwrap();
    let before = fs::read(path.join("store/log/db")).unwrap();
    assert!(!check(&path, &expected, "with a broken index"));
    let after = fs::read(Store::quarantined_dirs(&path)[0].join("store/log/db")).unwrap();
    assert!(after == before, "the data file was changed");
}

/// Builds a short log, whose index is broken and can be rebuilt.
pub(super) async fn build_with_broken_index(path: &Path) -> Content {
    let store = Store::open(path).unwrap();
    append(&store, vec![entry(1, 0), entry(1, 1)])
        .await
        .unwrap();
    let expected = content(&store);
    drop(store);
    fs::write(index_file(path), "broken").unwrap();
    expected
}
