//! The files that released versions wrote into a repository are read without loss.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::repository::cluster_file::{self, ClusterFile};
use crate::repository::damage::{self, Damage};
use crate::repository::owner_file::{self, OwnerRecord};
use compare::{RELEASES, difference, fixtures};

#[path = "../../../../fixtures/compare.rs"]
mod compare;

fn assert_read_unchanged<T: DeserializeOwned + Serialize>(name: &str, releases: &[&str]) {
    for release in releases {
        let bytes = std::fs::read(fixtures(release).join("repository").join(name)).unwrap();
        let released: Value = serde_json::from_slice(&bytes).unwrap();
        let present = serde_json::to_value(serde_json::from_slice::<T>(&bytes).unwrap()).unwrap();
        assert_eq!(difference(&released, &present, name), None, "{release}");
    }
}

#[test]
fn the_owner_and_the_cluster_are_known() {
    assert_read_unchanged::<OwnerRecord>(owner_file::FILE, &RELEASES[4..]);
    assert_read_unchanged::<ClusterFile>(cluster_file::FILE, &RELEASES[4..]);
}

#[test]
fn corrupt_backups_stay_known() {
    assert_read_unchanged::<Damage>(damage::FILE, &RELEASES[5..]);
}
