//! Marks beside a data directory that released versions left: the present code finds them standing.

use std::fs;
use std::path::Path;

use pgha_core::Epoch;
use pgha_postgres::{Marker, rewound_to};
use serde_json::Value;

#[path = "../../../../fixtures/compare.rs"]
mod compare;

use compare::{difference, fixtures};

/// PostgreSQL is not started while it stands, and a broken directory is cloned: an upgrade in the
/// middle of a job must not make the directory look whole.
#[test]
fn a_released_job_marker_stands_and_says_the_same() {
    let markers = fixtures("0.1.0").join("marks/job-markers.jsonl");
    let dir = tempfile::tempdir().expect("made");
    let mut count = 0;
    for line in fs::read_to_string(markers).expect("there").lines() {
        fs::write(dir.path().join("job.marker"), line).expect("written");
        assert!(Marker::stands(dir.path()).expect("looked for"), "{line}");
        let marker = Marker::read(dir.path()).unwrap_or_else(|error| panic!("{line}: {error}"));
        let marker = marker.expect("it stands");
        let present = serde_json::to_value(&marker).expect("written");
        let released: Value = serde_json::from_str(line).expect("JSON");
        if let Some(difference) = difference(&released, &present, "marker") {
            panic!("{line}\nis read differently: {difference}");
        }
        count += 1;
    }
    // Three kinds of job, of a whole or a broken directory: begun, with its process, staged.
    assert_eq!(count, 18);
}

#[test]
fn a_released_note_of_a_rewind_is_found() {
    let marks: &Path = &fixtures("0.1.0").join("marks");
    assert_eq!(rewound_to(marks).expect("read"), Some(Epoch(1 << 40)));
}
