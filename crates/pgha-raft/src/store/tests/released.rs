//! Stores and snapshots written by released versions open intact, remain usable, and reach the
//! current feature level.

use std::fs::{self, File};
use std::path::Path;

use openraft::storage::RaftStateMachine;
use pgha_core::settings::Preferred;
use pgha_core::{ClusterState, Command, Generation, Level};
use serde_json::{Value, json};

use super::{append, blank, temp_store_path};
use crate::encoding;
use crate::state_machine::StateMachine;
use crate::store::{Store, StoreError, snapshot_file};
use crate::tests::compare::{RELEASES, difference, fixtures};
use crate::tests::copy;

/// The file size of a small sled database. The fixtures omit its trailing zeros.
const DATABASE_BYTES: u64 = 524_287;

/// Copies a fixture store to `dir`, because opening modifies it.
fn copy_fixture(fixture: &Path, dir: &Path) {
    copy(&fixture.join("raft"), dir);
    let log = dir.join("store/log");
    let database = File::options().write(true).open(log.join("db")).unwrap();
    let bytes = database.metadata().unwrap().len();
    database.set_len(bytes.max(DATABASE_BYTES)).unwrap();
    // Git keeps no empty directory.
    fs::create_dir_all(log.join("blobs")).unwrap();
}

/// Returns the store's whole content, and the state that results from it.
async fn content(store: &Store) -> Value {
    let (purged, last) = store.log_bounds();
    let snapshot = store.snapshot();
    let (mut machine, view) = StateMachine::restore(store.clone()).unwrap();
    let snapshot_end = snapshot.as_ref().and_then(|file| file.meta.last_log_id);
    let first = snapshot_end.map_or(0, |snapshot_end| snapshot_end.index + 1);
    if let Some(committed) = store.committed() {
        let entries = store.entries(first..=committed.index);
        machine
            .apply(tokio_stream::iter(
                entries.into_iter().map(|it| Ok((it, None))),
            ))
            .await
            .unwrap();
    }
    let view = view.borrow().clone();
    let voters = store.membership().borrow().clone();
    json!({
        "store_id": store.store_id(),
        "sequence": store.opened_sequence(),
        "binding": store.binding(),
        "vote": store.vote(),
        "adopted_epoch": store.adopted_epoch(),
        "told": store.stored_flush_position(),
        "purged": purged,
        "last": last,
        "committed": store.committed(),
        "voters": voters.voters,
        "previous_voters": voters.previous_voters,
        "snapshot": snapshot.map(|file| json!({
            "meta": file.meta,
            "state": serde_json::from_slice::<Value>(&file.state).unwrap(),
        })),
        "entries": store.entries(0..=u64::MAX),
        "applied_index": view.applied_index(),
        "state": view.state,
    })
}

/// Raises the level as the Raft leader does. Nothing but the level and the election order, which
/// the rise preserves in the settings, may change, and a snapshot must keep the result.
fn assert_reaches_current_level(stored: &ClusterState, name: &str) {
    let mut state = stored.clone();
    for level in [Level::OLDEST, Level::KNOWN] {
        if level > state.level {
            let raise = Command::RaiseLevel {
                expected: state.level,
                level,
                members: state.voting_members(),
            };
            assert_eq!(state.apply(u64::MAX, &raise), Ok(()), "{name}");
        }
    }
    let mut expected = stored.clone();
    expected.level = Level::KNOWN;
    if stored.level < Level::V0_3 && stored.last_primary.is_some() {
        expected.settings.failover_prefer = Preferred::Priority;
        expected.settings.version += 1;
    }
    assert_eq!(state, expected, "{name}");
    let snapshot = encoding::encode(&state).unwrap();
    assert_eq!(encoding::decode(&snapshot).unwrap(), state, "{name}");
}

async fn assert_opens_intact(release: &str, name: &str) {
    let fixture = fixtures(release).join("stores").join(name);
    let name = &format!("{release}/{name}");
    let (_dir, path) = temp_store_path();
    copy_fixture(&fixture, &path);
    let released = fs::read(fixture.join("content.json")).unwrap();
    let released: Value = serde_json::from_slice(&released).unwrap();

    let store = Store::open(&path).unwrap_or_else(|error| panic!("{name}: {error}"));
    let present = content(&store).await;
    if let Some(difference) = difference(&released, &present, name) {
        panic!("the store is read differently: {difference}");
    }
    let state = serde_json::from_value(present["state"].clone()).unwrap();
    assert_reaches_current_level(&state, name);

    // Append to the store; both old and new entries must survive a restart.
    let (_, last) = store.log_bounds();
    let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term + 1, last.index + 1));
    append(&store, vec![blank(term, index)]).await.unwrap();
    let before = content(&store).await;
    drop(store);
    let store = Store::open(&path).unwrap_or_else(|error| panic!("{name}, again: {error}"));
    let mut after = content(&store).await;
    after["sequence"] = before["sequence"].clone();
    assert_eq!(after, before, "{name}");
    assert_eq!(
        store.log_bounds().1.map(|last| last.index),
        Some(index),
        "{name}"
    );
}

#[tokio::test]
async fn a_released_log_of_every_command_opens() {
    assert_opens_intact("0.1.0", "every-command").await;
}

#[tokio::test]
async fn a_released_log_that_was_cut_opens() {
    for name in ["cut", "snapshot-only", "new"] {
        assert_opens_intact("0.1.0", name).await;
    }
}

#[tokio::test]
async fn the_stores_of_released_members_open() {
    for name in ["member-n1", "member-n2", "member-n3"] {
        assert_opens_intact("0.1.0", name).await;
    }
}

#[tokio::test]
async fn the_stores_of_later_releases_open() {
    for release in &RELEASES[1..] {
        assert_opens_intact(release, "member-n1").await;
        assert_opens_intact(release, "snapshot-only").await;
    }
}

/// Every field of the state, and every variant in it.
#[test]
fn released_snapshots_are_understood() {
    let snapshots =
        RELEASES.map(|release| fs::read_dir(fixtures(release).join("snapshots")).unwrap());
    for entry in snapshots.into_iter().flatten() {
        let dir = entry.unwrap().path();
        let name = dir.to_str().unwrap();
        let file = snapshot_file::read(&dir)
            .unwrap_or_else(|error| panic!("{name}: {error}"))
            .expect("it is there");
        let state: ClusterState =
            serde_json::from_slice(&file.state).unwrap_or_else(|error| panic!("{name}: {error}"));
        // As text, so that the reading of the file itself is not taken for granted.
        let text = fs::read_to_string(dir.join("snapshot")).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        let [_, meta, released] = lines[..] else {
            panic!("{name} has {} lines", lines.len());
        };
        let present = json!({ "meta": file.meta, "state": state });
        let released: Value =
            serde_json::from_str(&format!(r#"{{"meta":{meta},"state":{released}}}"#)).unwrap();
        if let Some(difference) = difference(&released, &present, name) {
            panic!("the snapshot is read differently: {difference}");
        }
        assert_reaches_current_level(&state, name);
    }
}

/// Releases counted every death while opening, which is no evidence of corruption.
#[test]
fn released_crash_counts_quarantine_no_store() {
    let released = fixtures("0.1.0");
    for crashes in 1..=3 {
        let (_dir, path) = temp_store_path();
        copy_fixture(&released.join("stores/new"), &path);
        let count = fs::read(released.join(format!("marks/opening-{crashes}"))).unwrap();
        fs::write(path.join("store/opening"), count).unwrap();
        Store::open(&path).unwrap();
        assert!(!path.join("store/opening").exists());
    }
}

/// Its votes belong to a generation that has ended.
#[test]
fn a_store_that_a_released_version_ruled_out_stays_closed() {
    let released = fixtures("0.1.0");
    let (_dir, path) = temp_store_path();
    copy_fixture(&released.join("stores/member-n1"), &path);
    let mark = fs::read(released.join("marks/ruled-out")).unwrap();
    fs::write(path.join("ruled-out"), mark).unwrap();
    let refused = Store::open(&path).unwrap_err();
    let ruled_out = matches!(
        &refused,
        StoreError::RuledOut { generation, .. } if *generation == Generation(12)
    );
    assert!(ruled_out, "{refused}");
    assert_eq!(Store::ruled_out_by(&path), Some(Generation(12)));
}
