//! P14: a major upgrade keeps every commit, and never confuses a member's data directory with its
//! shadow.

use std::collections::BTreeMap;

use super::Violation;
use crate::{ClusterState, Epoch, MemberName, SystemIdentifier};

/// P14: the data of `epoch` has every `acknowledged` commit of the former data, and none twice.
/// `found` lists its commits, by any key that identifies a commit under both versions.
pub fn check_each_commit_once<T: Ord>(
    epoch: Epoch,
    acknowledged: impl IntoIterator<Item = T>,
    found: impl IntoIterator<Item = T>,
) -> Result<(), Violation> {
    let mut times = BTreeMap::new();
    for commit in found {
        *times.entry(commit).or_insert(0_usize) += 1;
    }
    let acknowledged = acknowledged.into_iter();
    let lost = acknowledged.filter(|it| !times.contains_key(it)).count();
    let twice = times.values().filter(|times| **times > 1).count();
    match (lost, twice) {
        (0, 0) => Ok(()),
        _ => Err(Violation::CommitsChanged { epoch, lost, twice }),
    }
}

/// P14: the new version begins with a replica, if the cluster has two data members. `before` is the
/// state before the cutover, and `whole` the number of members with all WAL of the new data. A
/// rollback needs no replica.
pub fn check_replica_kept(before: &ClusterState, whole: usize) -> Result<(), Violation> {
    let is_rollback = (before.upgrade.as_ref()).is_some_and(|it| it.former.is_some());
    match is_rollback || whole >= before.data_members().count().min(2) {
        true => Ok(()),
        false => Err(Violation::NoReplica {
            epoch: before.epoch.next(),
        }),
    }
}

/// P14: a shadow that `differed` from the primary when the cutover was requested does not take
/// over. `before` is the state before the cutover.
pub fn check_versions_equal(before: &ClusterState, differed: bool) -> Result<(), Violation> {
    let is_compared = (before.upgrade.as_ref()).is_some_and(|it| it.comparison.is_some());
    match is_compared && differed {
        true => Err(Violation::VersionsDiffer {
            epoch: before.epoch.next(),
        }),
        false => Ok(()),
    }
}

/// P14: a member that has applied a cutover neither serves nor reports the former data as the
/// cluster's. `state` is what it has applied, and `data` what it relies on for what it `does`.
pub fn check_retired_data_unused(
    member: &MemberName,
    does: &'static str,
    state: &ClusterState,
    data: SystemIdentifier,
) -> Result<(), Violation> {
    if state.major.is_none() || !state.given_up.contains(&data) {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::RetiredDataUsed { member, does })
}

/// P14: no member deletes its shadow, or writes to it as a shadow, while that is its only directory
/// with the cluster's data. `state` includes every committed entry.
pub fn check_shadow_preserved(
    member: &MemberName,
    does: &'static str,
    state: &ClusterState,
    data: Option<SystemIdentifier>,
    shadow: SystemIdentifier,
) -> Result<(), Violation> {
    if state.system_identifier != Some(shadow) || data == Some(shadow) {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::DataTakenForShadow { member, does })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: SystemIdentifier = SystemIdentifier(1);
    const NEW: SystemIdentifier = SystemIdentifier(2);

    fn upgraded_state() -> ClusterState {
        ClusterState {
            system_identifier: Some(NEW),
            given_up: [OLD].into(),
            major: Some(18),
            ..ClusterState::default()
        }
    }

    #[test]
    fn a_commit_that_is_missing_or_there_twice_breaks_p14() {
        let epoch = Epoch(3);
        let check = |found: &[u8]| check_each_commit_once(epoch, &[1, 2], found);
        let broken = |lost, twice| Err(Violation::CommitsChanged { epoch, lost, twice });
        assert_eq!(check(&[1, 2, 3]), Ok(()));
        assert_eq!(check(&[1, 3]), broken(1, 0));
        assert_eq!(check(&[1, 2, 3, 3]), broken(0, 1));
    }

    #[test]
    fn only_the_former_data_is_barred() {
        let check = |data| {
            check_retired_data_unused(&"n1".into(), "reads", &upgraded_state(), data).is_ok()
        };
        assert_eq!([check(NEW), check(OLD)], [true, false]);
    }

    #[test]
    fn a_shadow_is_preserved_until_it_is_swapped_in() {
        let check = |data, shadow| {
            check_shadow_preserved(&"n1".into(), "deletes", &upgraded_state(), data, shadow).is_ok()
        };
        assert!(!check(Some(OLD), NEW) && !check(None, NEW));
        assert!(check(Some(NEW), OLD) && check(Some(NEW), NEW));
    }
}
