//! The current code recognises the marker files that released versions left next to a data
//! directory.

use std::fs;
use std::path::Path;

use pgha_core::Epoch;
use pgha_core::discarded::DiscardedWal;
use pgha_data::existing::detach_from_cluster;
use pgha_data::{Marker, discarded_wal, restored, rewound_to, shadow_directory, swap};
use serde_json::Value;

use compare::{RELEASES, difference, fixtures};

#[path = "../../../../fixtures/compare.rs"]
mod compare;

/// A marker keeps PostgreSQL from starting and gets a broken directory re-cloned. A rollout in the
/// middle of a job must not make the directory seem intact.
#[test]
fn released_job_marker_is_read_unchanged() {
    let paths = RELEASES.map(|release| fixtures(release).join("marks/job-markers.jsonl"));
    let markers = paths.map(|path| fs::read_to_string(path).expect("there"));
    assert!(markers.iter().all(|text| !text.is_empty()));
    let dir = tempfile::tempdir().expect("made");
    for line in markers.concat().lines() {
        fs::write(dir.path().join("job.marker"), line).expect("written");
        assert!(Marker::exists(dir.path()).expect("looked for"), "{line}");
        let marker = Marker::read(dir.path()).unwrap_or_else(|error| panic!("{line}: {error}"));
        let marker = marker.expect("it stands");
        let present = serde_json::to_value(&marker).expect("written");
        let released: Value = serde_json::from_str(line).expect("JSON");
        if let Some(difference) = difference(&released, &present, "marker") {
            panic!("{line}\nis read differently: {difference}");
        }
    }
}

#[test]
fn released_rewind_marker_is_found() {
    let marks: &Path = &fixtures("0.1.0").join("marks");
    assert_eq!(rewound_to(marks).expect("read"), Some(Epoch(1 << 40)));
}

#[test]
fn released_restore_and_clone_markers_are_found() {
    for release in &RELEASES[4..] {
        let marks = fixtures(release).join("marks");
        assert!(restored::is_installed(&marks));
        assert!(marks.join(swap::COPIED_FILE).exists());
    }
}

#[test]
fn released_summaries_of_discarded_wal_are_read_unchanged() {
    let list = |release: &&str| {
        let saved = discarded_wal::list(&fixtures(release).join("member/discarded-wal"));
        assert!(!saved.is_empty(), "{release}");
        saved
    };
    for (_, directory) in RELEASES[4..].iter().flat_map(list) {
        let text = fs::read_to_string(directory.join("summary.json")).expect("there");
        let summary: DiscardedWal = serde_json::from_str(&text).expect("read");
        let present = serde_json::to_value(summary).expect("written");
        let released: Value = text.parse().expect("JSON");
        assert_eq!(difference(&released, &present, "summary"), None);
    }
}

#[test]
fn the_old_data_of_a_released_major_upgrade_is_found() {
    let data = fixtures("0.3.0").join("member/postgres");
    assert_eq!(
        shadow_directory::directories(&data),
        [shadow_directory::directory(&data)]
    );
    assert_eq!(
        shadow_directory::major_version(&shadow_directory::directory(&data)),
        Some(15)
    );
}

#[test]
fn a_restore_keeps_released_settings_except_those_sized_for_the_host() {
    for release in &RELEASES[1..] {
        let dir = tempfile::tempdir().expect("made");
        let managed = fixtures(release).join("member/postgres/pgha.conf");
        fs::copy(managed, dir.path().join("pgha.conf")).expect("copied");
        let conf = dir.path().join("postgresql.conf");
        fs::write(&conf, "").expect("written");
        detach_from_cluster(dir.path(), &[]).expect("converted");
        let text = fs::read_to_string(conf).expect("read");
        assert!(text.contains("shared_buffers = '32MB'"), "{text}");
        assert!(!text.contains("effective_cache_size"), "{text}");
    }
}
