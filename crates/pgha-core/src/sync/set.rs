//! A set of synchronous standbys.

use std::collections::BTreeSet;
use std::fmt::Debug;

use serde::{Deserialize, Serialize};

/// How PostgreSQL chooses among the listed standbys.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// `ANY count (...)`: whichever confirm first.
    #[default]
    Quorum,
    /// `FIRST count (...)`: the first of the list that are connected.
    Priority,
}

/// What `synchronous_standby_names` lists. `N` names a standby.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SyncSet<N> {
    names: Vec<N>,
    count: usize,
    method: Method,
    /// A receiver of WAL that is no member. It confirms before all standbys, and can neither report
    /// nor take over.
    #[serde(skip_serializing_if = "Option::is_none")]
    receiver: Option<N>,
}

/// A set that PostgreSQL could never satisfy, or that has a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyncSetError {
    /// No commit would ever be acknowledged.
    #[error(
        "sync.count {count} exceeds the number of listed standbys ({names}): list more, or lower sync.count"
    )]
    TooMany {
        /// How many a commit would wait for.
        count: usize,
        /// How many are listed.
        names: usize,
    },
    /// The same name, listed twice.
    #[error("a standby is listed twice: remove the duplicate")]
    Twice,
}

impl<N: Ord + Clone> Default for SyncSet<N> {
    fn default() -> Self {
        Self::empty()
    }
}

impl<N: Ord + Clone> SyncSet<N> {
    /// No commit waits for any standby.
    pub const fn empty() -> Self {
        Self {
            names: Vec::new(),
            count: 0,
            method: Method::Quorum,
            receiver: None,
        }
    }

    /// `names` in the order of their priority; `count` of them are waited for. With a count of 0 no
    /// commit waits.
    pub fn new(mut names: Vec<N>, count: usize, method: Method) -> Result<Self, SyncSetError> {
        if method == Method::Quorum {
            // A quorum is unordered, so sort to make equal sets compare equal.
            names.sort_unstable();
        }
        if names.iter().collect::<BTreeSet<_>>().len() < names.len() {
            return Err(SyncSetError::Twice);
        }
        if count > names.len() {
            let names = names.len();
            return Err(SyncSetError::TooMany { count, names });
        }
        Ok(Self {
            names,
            count,
            method,
            receiver: None,
        })
    }

    /// Adds `receiver`, which every commit also waits for while it is connected. This forces the
    /// priority method, because any `count + 1` confirmations could all come from standbys.
    pub fn with_receiver(self, receiver: N) -> Result<Self, SyncSetError> {
        if self.lists(&receiver) {
            return Err(SyncSetError::Twice);
        }
        Ok(Self {
            method: Method::Priority,
            receiver: Some(receiver),
            ..self
        })
    }

    /// This set without its receiver.
    #[must_use]
    pub fn without_receiver(&self) -> Self {
        Self {
            receiver: None,
            ..self.clone()
        }
    }

    /// The receiver of WAL that commits wait for beside the standbys.
    pub const fn receiver(&self) -> Option<&N> {
        self.receiver.as_ref()
    }

    /// How many confirmations PostgreSQL waits for: those of `count` standbys, and that of the
    /// receiver.
    pub fn confirmations(&self) -> usize {
        self.count + usize::from(self.receiver.is_some())
    }

    /// The minimum number of standbys among the confirmations of a commit, while walsenders may
    /// know of `receivers` receivers. A walsender that uses this set counts those by the priorities
    /// of their own walsenders.
    pub(super) fn confirming_standbys(&self, receivers: usize) -> usize {
        let least = self.confirmations().saturating_sub(receivers);
        // With the priority method a walsender releases only what its own peer has confirmed, and
        // here every peer is a standby.
        let own = self.receiver.is_none() && self.method == Method::Priority && self.count > 0;
        least.max(usize::from(own))
    }

    /// All standbys that are listed, in the order of their priority.
    pub fn names(&self) -> &[N] {
        &self.names
    }

    /// How many a commit waits for.
    pub const fn count(&self) -> usize {
        self.count
    }

    /// How they are chosen.
    pub const fn method(&self) -> Method {
        self.method
    }

    /// Whether `name` is listed.
    pub fn lists(&self, name: &N) -> bool {
        self.names.contains(name)
    }

    /// Whether every commit waits for `name`, and not for others in its place.
    pub fn always_waits_for(&self, name: &N) -> bool {
        let waited_for = match self.method {
            Method::Quorum if self.count < self.names.len() => 0,
            Method::Quorum | Method::Priority => self.count,
        };
        self.names[..waited_for].contains(name)
    }

    /// The priority that a walsender with this configuration gives to its own standby: the lower,
    /// the earlier it is chosen. `None`: it does not count.
    pub fn priority(&self, name: &N) -> Option<usize> {
        // PostgreSQL cannot list standbys without waiting for one, so it gets an empty list.
        if self.confirmations() == 0 {
            return None;
        }
        let mut listed = self.receiver.iter().chain(&self.names);
        let at = listed.position(|listed| listed == name)?;
        match self.method {
            Method::Quorum => Some(1),
            Method::Priority => Some(at + 1),
        }
    }

    /// Whether every standby that is listed here is listed in `other` too.
    pub fn is_within(&self, other: &Self) -> bool {
        self.names.iter().all(|name| other.lists(name))
    }

    /// Whether this set differs from `from` by at most one change: the count, added or removed
    /// names, the priorities and method, or an added or removed receiver.
    pub fn is_one_step_from(&self, from: &Self) -> bool {
        let kept = |of: &Self, with: &Self| -> Vec<N> {
            let kept = of.names.iter().filter(|name| with.lists(name));
            kept.cloned().collect()
        };
        let nested = self.is_within(from) || from.is_within(self);
        let names = self.names.len() != from.names.len();
        let count = self.count != from.count;
        let choice = self.method != from.method || kept(self, from) != kept(from, self);
        let receiver = match (&self.receiver, &from.receiver) {
            (Some(new), Some(old)) if new != old => 2,
            (new, old) => usize::from(new != old),
        };
        nested && usize::from(names) + usize::from(count) + usize::from(choice) + receiver <= 1
    }
}
