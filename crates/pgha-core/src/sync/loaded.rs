//! Infers which set each walsender uses, from what PostgreSQL shows.

use super::set::SyncSet;

/// A set that a running PostgreSQL has loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedSet<N> {
    /// The set.
    pub set: SyncSet<N>,
    /// When the postmaster had certainly read it, by PostgreSQL's clock in microseconds.
    pub at: i64,
}

/// The observable state of a walsender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalsenderStatus<'a, N> {
    /// Its standby.
    pub standby: &'a N,
    /// The priority that it gives to that standby; `None` where the standby does not count.
    pub priority: Option<usize>,
    /// When it began, by the clock of [`LoadedSet::at`].
    pub since: i64,
}

/// The set that the walsender may be using, among the loaded ones (oldest first). Returns the
/// newest only if that is certain: a walsender reloads at its own pace, and shows only its own
/// standby's priority.
pub fn effective_set<'g, N: Ord + Clone>(
    loaded: &'g [LoadedSet<N>],
    status: &WalsenderStatus<'_, N>,
) -> Option<&'g SyncSet<N>> {
    let (newest, older) = loaded.split_last()?;
    // A walsender is a child of the postmaster, and begins with what that has read.
    if status.since >= newest.at {
        return Some(&newest.set);
    }
    let read_before_it_began = older.iter().rposition(|one| one.at <= status.since);
    let possible = &older[read_before_it_began.unwrap_or(0)..];
    let effect = |set: &SyncSet<N>| {
        let priority = set.priority(status.standby);
        (
            priority,
            priority.map(|_| (set.confirmations(), set.method())),
        )
    };
    let stale = possible.iter().rev().find(|one| {
        one.set.priority(status.standby) == status.priority
            && effect(&one.set) != effect(&newest.set)
    });
    match stale {
        Some(stale) => Some(&stale.set),
        None if newest.set.priority(status.standby) == status.priority => Some(&newest.set),
        // Its priority matches no set that it can have read, so a change is in progress.
        None => possible.last().map(|one| &one.set),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Method;
    use super::*;

    fn loaded_sets(sets: &[(&[u8], usize)]) -> Vec<LoadedSet<u8>> {
        let set = |(names, count): &(&[u8], usize)| {
            SyncSet::new(names.to_vec(), *count, Method::Quorum).expect("valid")
        };
        let numbered = sets.iter().map(set).zip(1..);
        numbered
            .map(|(set, at)| LoadedSet { set, at: at * 10 })
            .collect()
    }

    fn walsender_status(
        standby: &u8,
        priority: Option<usize>,
        since: i64,
    ) -> WalsenderStatus<'_, u8> {
        WalsenderStatus {
            standby,
            priority,
            since,
        }
    }

    #[test]
    fn a_priority_that_changes_proves_what_was_read() {
        let loaded = loaded_sets(&[(&[1], 1), (&[1, 2], 1)]);
        let acts = |status: WalsenderStatus<'_, u8>| {
            effective_set(&loaded, &status) == Some(&loaded[1].set)
        };
        assert!(
            !acts(walsender_status(&2, None, 15)),
            "it has not read the file yet"
        );
        assert!(acts(walsender_status(&2, Some(1), 15)));
        assert!(
            acts(walsender_status(&1, Some(1), 15)),
            "both sets mean the same to it"
        );
    }

    #[test]
    fn a_list_without_a_count_needs_no_new_walsender() {
        let loaded = loaded_sets(&[(&[], 0), (&[1, 2], 0), (&[1, 2], 1)]);
        for (newest, priority) in [(1, None), (2, Some(1))] {
            let status = walsender_status(&1, priority, 15);
            assert_eq!(
                effective_set(&loaded[..=newest], &status),
                Some(&loaded[newest].set)
            );
        }
    }

    #[test]
    fn a_count_shows_only_in_a_walsender_that_began_later() {
        let loaded = loaded_sets(&[(&[1, 2], 2), (&[1, 2], 1)]);
        let acts = |status: WalsenderStatus<'_, u8>| {
            effective_set(&loaded, &status) == Some(&loaded[1].set)
        };
        assert!(!acts(walsender_status(&1, Some(1), 19)));
        assert!(acts(walsender_status(&1, Some(1), 20)));
    }

    #[test]
    fn sets_replaced_before_a_walsender_began_do_not_count() {
        let loaded = loaded_sets(&[(&[1, 2], 2), (&[1], 1), (&[1, 2], 1)]);
        let acts = |status: WalsenderStatus<'_, u8>| {
            effective_set(&loaded, &status) == Some(&loaded[2].set)
        };
        assert!(acts(walsender_status(&1, Some(1), 25)));
        assert!(
            !acts(walsender_status(&1, Some(1), 15)),
            "it may count two still"
        );
        assert_eq!(
            effective_set::<u8>(&[], &walsender_status(&1, None, 5)),
            None
        );
    }
}
