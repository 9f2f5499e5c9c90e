//! Infers which set each walsender uses, from what PostgreSQL shows.

use super::set::SyncSet;

/// A set that a running PostgreSQL has loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given<N> {
    /// The set.
    pub set: SyncSet<N>,
    /// When the postmaster had certainly read it, by PostgreSQL's clock in microseconds.
    pub at: i64,
}

/// The observable state of a walsender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown<'a, N> {
    /// Its standby.
    pub standby: &'a N,
    /// The priority that it gives to that standby; `None` where the standby does not count.
    pub priority: Option<usize>,
    /// When it began, by the clock of [`Given::at`].
    pub since: i64,
}

/// The set that the walsender may be using, among the loaded ones (oldest first). Returns the
/// newest only if that is certain: a walsender reloads at its own pace, and shows only its own
/// standby's priority.
pub fn acts_on<'g, N: Ord + Clone>(
    given: &'g [Given<N>],
    shown: &Shown<'_, N>,
) -> Option<&'g SyncSet<N>> {
    let (newest, older) = given.split_last()?;
    // A walsender is a child of the postmaster, and begins with what that has read.
    if shown.since >= newest.at {
        return Some(&newest.set);
    }
    let read_before_it_began = older.iter().rposition(|one| one.at <= shown.since);
    let possible = &older[read_before_it_began.unwrap_or(0)..];
    let judges = |set: &SyncSet<N>| {
        let priority = set.priority(shown.standby);
        (
            priority,
            priority.map(|_| (set.confirmations(), set.method())),
        )
    };
    let stale = possible.iter().rev().find(|one| {
        one.set.priority(shown.standby) == shown.priority && judges(&one.set) != judges(&newest.set)
    });
    match stale {
        Some(stale) => Some(&stale.set),
        None if newest.set.priority(shown.standby) == shown.priority => Some(&newest.set),
        // Its priority matches no set that it can have read, so a change is in progress.
        None => possible.last().map(|one| &one.set),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Method;
    use super::*;

    fn given(sets: &[(&[u8], usize)]) -> Vec<Given<u8>> {
        let set = |(names, count): &(&[u8], usize)| {
            SyncSet::new(names.to_vec(), *count, Method::Quorum).expect("valid")
        };
        let numbered = sets.iter().map(set).zip(1..);
        numbered
            .map(|(set, at)| Given { set, at: at * 10 })
            .collect()
    }

    fn shows(standby: &u8, priority: Option<usize>, since: i64) -> Shown<'_, u8> {
        Shown {
            standby,
            priority,
            since,
        }
    }

    #[test]
    fn a_priority_that_changes_proves_what_was_read() {
        let given = given(&[(&[1], 1), (&[1, 2], 1)]);
        let acts = |shown: Shown<'_, u8>| acts_on(&given, &shown) == Some(&given[1].set);
        assert!(!acts(shows(&2, None, 15)), "it has not read the file yet");
        assert!(acts(shows(&2, Some(1), 15)));
        assert!(
            acts(shows(&1, Some(1), 15)),
            "both sets mean the same to it"
        );
    }

    #[test]
    fn a_count_shows_only_in_a_walsender_that_began_later() {
        let given = given(&[(&[1, 2], 2), (&[1, 2], 1)]);
        let acts = |shown: Shown<'_, u8>| acts_on(&given, &shown) == Some(&given[1].set);
        assert!(!acts(shows(&1, Some(1), 19)));
        assert!(acts(shows(&1, Some(1), 20)));
    }

    #[test]
    fn what_was_replaced_before_it_began_does_not_count() {
        let given = given(&[(&[1, 2], 2), (&[1], 1), (&[1, 2], 1)]);
        let acts = |shown: Shown<'_, u8>| acts_on(&given, &shown) == Some(&given[2].set);
        assert!(acts(shows(&1, Some(1), 25)));
        assert!(!acts(shows(&1, Some(1), 15)), "it may count two still");
        assert_eq!(acts_on::<u8>(&[], &shows(&1, None, 5)), None);
    }
}
