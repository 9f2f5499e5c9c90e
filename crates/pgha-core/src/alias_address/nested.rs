//! A hierarchy of client sets, any two of which are disjoint or nested.

use std::ops::Range;

use ipnet::IpNet;

/// A set that sorts directly before its subsets.
pub(super) trait Set: Ord {
    /// Whether all of `other` is in it.
    fn includes(&self, other: &Self) -> bool;
}

impl Set for IpNet {
    fn includes(&self, other: &Self) -> bool {
        self.contains(other)
    }
}

/// A reversed host name, so that a domain suffix becomes a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostName(String);

impl HostName {
    /// The name of one host.
    pub(super) fn exact(name: &str) -> Self {
        let reversed = name.chars().rev().map(|c| c.to_ascii_lowercase());
        // The terminator keeps longer names from matching.
        Self(reversed.chain(['\0']).collect())
    }

    /// The host name pattern of a rule. A leading dot makes it a suffix.
    pub(super) fn pattern(name: &str) -> Self {
        let mut pattern = Self::exact(name);
        if name.starts_with('.') {
            pattern.0.pop();
        }
        pattern
    }
}

impl Set for HostName {
    fn includes(&self, other: &Self) -> bool {
        other.0.starts_with(&self.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Nested<T> {
    sets: Vec<T>,
    /// The index of each set's smallest superset.
    enclosing: Vec<Option<usize>>,
    /// The index after each set's last subset.
    ends: Vec<usize>,
}

impl<T: Set> Nested<T> {
    pub(super) fn new(mut sets: Vec<T>) -> Self {
        sets.sort_unstable();
        sets.dedup();
        let (mut enclosing, mut ends) = (vec![None; sets.len()], vec![sets.len(); sets.len()]);
        let mut open: Vec<usize> = Vec::new();
        for (at, set) in sets.iter().enumerate() {
            while let Some(last) = open.pop_if(|last| !sets[*last].includes(set)) {
                ends[last] = at;
            }
            enclosing[at] = open.last().copied();
            open.push(at);
        }
        Self {
            sets,
            enclosing,
            ends,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.sets.len()
    }

    /// The smallest set that includes `one`.
    pub(super) fn enclosing(&self, one: &T) -> Option<usize> {
        let before = self.sets.partition_point(|set| set <= one);
        let mut at = before.checked_sub(1);
        while let Some(found) = at.filter(|at| !self.sets[*at].includes(one)) {
            at = self.enclosing[found];
        }
        at
    }

    /// The index range of a set and all its subsets.
    pub(super) fn subtree(&self, set: &T) -> Option<Range<usize>> {
        let at = self.sets.binary_search(set).ok()?;
        Some(at..self.ends[at])
    }
}
