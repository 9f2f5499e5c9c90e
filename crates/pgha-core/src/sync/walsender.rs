//! What a walsender does with a confirmation.

use super::set::{Method, SyncSet};
use crate::Lsn;

/// One walsender of the primary, streaming.
#[derive(Clone, Copy, Debug)]
pub struct Walsender<'a, N> {
    /// Its standby.
    pub standby: &'a N,
    /// The configuration that this walsender has read, perhaps not the newest.
    pub set: &'a SyncSet<N>,
    /// How far its standby has confirmed that WAL is on disk.
    pub flushed: Lsn,
}

/// The LSN up to which the walsender at the given index releases waiting commits when its standby
/// confirms. `None` if it does not decide, or too few of the standbys that it counts are connected.
///
/// It takes count and method from its own configuration. Which standbys it counts depends on the
/// priority that each other walsender has set for its own standby, by its own configuration.
pub fn released_by<N: Ord + Clone>(sender: usize, walsenders: &[Walsender<'_, N>]) -> Option<Lsn> {
    let own = walsenders.get(sender)?.set;
    own.priority(walsenders[sender].standby)?;
    let prioritized = walsenders.iter().enumerate().filter_map(|(index, one)| {
        let priority = one.set.priority(one.standby)?;
        Some((priority, index, one.flushed))
    });
    let mut candidates: Vec<_> = prioritized.collect();
    if candidates.len() < own.confirmations() {
        return None;
    }
    match own.method() {
        Method::Quorum => {
            candidates.sort_unstable_by_key(|(_, _, flushed)| std::cmp::Reverse(*flushed));
            Some(candidates[own.count() - 1].2)
        }
        Method::Priority => {
            candidates.sort_unstable();
            candidates.truncate(own.confirmations());
            let chosen = candidates.iter().any(|(_, index, _)| *index == sender);
            let slowest = candidates.iter().map(|(_, _, flushed)| *flushed).min();
            slowest.filter(|_| chosen)
        }
    }
}

/// Whether a primary that was started or promoted may open: as many of the standbys that its `set`
/// lists as a commit waits for have flushed `begun_at`, the end of its recovery.
///
/// Commits that were unconfirmed when the previous primary stopped are in this primary's WAL, and
/// become visible once it opens. If it were lost before any standby has them, the next primary
/// would lack what clients have read.
pub fn may_open<N: Ord + Clone>(
    set: &SyncSet<N>,
    walsenders: &[Walsender<'_, N>],
    begun_at: Lsn,
) -> bool {
    has_enough_flushed(set, walsenders, begun_at)
}

/// Whether as many of the standbys that `set` lists as a commit waits for have flushed WAL up to
/// `end`.
pub(super) fn has_enough_flushed<N: Ord + Clone>(
    set: &SyncSet<N>,
    walsenders: &[Walsender<'_, N>],
    end: Lsn,
) -> bool {
    let has = |one: &&Walsender<'_, N>| set.lists(one.standby) && one.flushed >= end;
    walsenders.iter().filter(has).count() >= set.count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[u8], count: usize, method: Method) -> SyncSet<u8> {
        SyncSet::new(names.to_vec(), count, method).expect("valid")
    }

    #[test]
    fn a_walsender_applies_its_own_count_to_standbys_listed_by_others() {
        let old = set(&[1, 2], 2, Method::Quorum);
        let new = set(&[1, 2, 3], 1, Method::Quorum);
        let one = |standby, set, flushed| Walsender {
            standby,
            set,
            flushed: Lsn(flushed),
        };
        let all = [one(&1, &old, 30), one(&2, &old, 10), one(&3, &new, 20)];
        assert_eq!(released_by(0, &all), Some(Lsn(20)));
        assert_eq!(released_by(2, &all), Some(Lsn(30)));
        let unlisted = [one(&1, &old, 30), one(&3, &old, 20)];
        assert_eq!(released_by(0, &unlisted), None);
        assert_eq!(released_by(1, &unlisted), None);
    }

    #[test]
    fn the_first_of_the_list_are_waited_for() {
        let first = set(&[1, 2, 3], 2, Method::Priority);
        let one = |standby, flushed| Walsender {
            standby,
            set: &first,
            flushed: Lsn(flushed),
        };
        let all = [one(&3, 30), one(&1, 20), one(&2, 10)];
        assert_eq!(released_by(0, &all), None);
        assert_eq!(released_by(1, &all), Some(Lsn(10)));
        assert_eq!(released_by(1, &all[..2]), Some(Lsn(20)));
    }

    #[test]
    fn a_primary_opens_when_enough_of_its_set_have_its_end_of_recovery() {
        let set = set(&[1, 2, 3], 2, Method::Priority);
        let one = |standby, flushed| Walsender {
            standby,
            set: &set,
            flushed: Lsn(flushed),
        };
        assert!(!may_open(&set, &[], Lsn(10)));
        let unlisted = [one(&1, 10), one(&2, 9), one(&4, 10)];
        assert!(!may_open(&set, &unlisted, Lsn(10)));
        assert!(may_open(&set, &[one(&1, 10), one(&3, 11)], Lsn(10)));
        let nobody = SyncSet::new(vec![1], 0, Method::Quorum).expect("valid");
        assert!(may_open(&nobody, &[], Lsn(10)));
    }
}
