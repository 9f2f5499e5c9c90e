//! The sets of synchronous standbys in force: one, or more while a change goes through.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::set::SyncSet;
use super::walsender::{Walsender, has_enough_flushed};
use crate::Lsn;

/// The set by which commits may be acknowledged, and during a change those before it too.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InForce<N> {
    before: Vec<SyncSet<N>>,
    newest: SyncSet<N>,
    /// After a promotion that kept every commit: the sets of `before` that the promoted member has
    /// used itself. Feature level 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    since_promotion: Option<Vec<SyncSet<N>>>,
}

/// The change is larger than a step, or another one is not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "another change to the synchronous standbys is in progress, or this one changes more than one \
     thing: make one change at a time"
)]
pub struct NotOneStep;

impl<N: Ord + Clone> InForce<N> {
    /// One set, on which every walsender acts.
    pub const fn settled(set: SyncSet<N>) -> Self {
        Self {
            before: Vec::new(),
            newest: set,
            since_promotion: None,
        }
    }

    /// The sets after a change of primary. Commits of the old primary were acknowledged by any set
    /// that was in force, those of the new one are by `to`. All stay in force until the promotion
    /// point is safe by [`InForce::is_done`] too.
    ///
    /// The primary may be lost in the middle of a step, and the next one before its promotion point
    /// is safe. So there may be more than two sets.
    pub fn at_change_of_primary(&self, to: SyncSet<N>) -> Self {
        Self {
            since_promotion: None,
            ..self.replace_step(to)
        }
    }

    /// The sets after the promotion of a member that has every acknowledged commit.
    pub fn at_lossless_promotion(&self, to: SyncSet<N>) -> Self {
        Self {
            since_promotion: Some(Vec::new()),
            ..self.replace_step(to)
        }
    }

    /// The sets that may have acknowledged a commit after the last promotion point.
    pub fn since_promotion(&self) -> Self {
        let before = self.since_promotion.as_ref().unwrap_or(&self.before);
        Self {
            before: before.clone(),
            ..self.done()
        }
    }

    /// Begins a step. It has to be committed before PostgreSQL is configured for it.
    pub fn begin(&self, to: SyncSet<N>) -> Result<Self, NotOneStep> {
        if !self.before.is_empty() || !to.is_one_step_from(&self.newest) {
            return Err(NotOneStep);
        }
        Ok(self.replace_step(to))
    }

    /// Replaces an unfinished step, whose standbys may be gone. All earlier sets stay in force, so
    /// that an election needs enough reports from their union, as after a change of primary.
    pub fn replace_step(&self, to: SyncSet<N>) -> Self {
        let with_newest = |sets: &Vec<SyncSet<N>>| {
            let added = Some(&self.newest).filter(|it| !sets.contains(it));
            sets.iter().chain(added).cloned().collect()
        };
        Self {
            before: with_newest(&self.before),
            newest: to,
            since_promotion: self.since_promotion.as_ref().map(with_newest),
        }
    }

    /// The sets after the primary has run with an unknown one, which may have waited for no standby.
    pub fn overridden(&self) -> Self {
        let unknown = self.replace_step(SyncSet::empty());
        unknown.replace_step(self.newest.clone())
    }

    /// Whether a step is under way.
    pub const fn is_changing(&self) -> bool {
        !self.before.is_empty()
    }

    /// The newest set, for which PostgreSQL is to be configured.
    pub const fn newest(&self) -> &SyncSet<N> {
        &self.newest
    }

    /// Completes the step. Call only after [`InForce::is_done`].
    pub fn done(&self) -> Self {
        Self::settled(self.newest.clone())
    }

    /// Whether the primary acts on the newest set: every walsender has read it, and so has the
    /// checkpointer. `checkpointer` is the set that the checkpointer has read.
    ///
    /// Backends wait for a confirmation only if the checkpointer signals that there are synchronous
    /// standbys. Until it has reloaded, commits that no standby has are acknowledged, whatever the
    /// walsenders require.
    pub fn is_applied(&self, walsenders: &[Walsender<'_, N>], checkpointer: &SyncSet<N>) -> bool {
        let newest = &self.newest;
        checkpointer == newest && walsenders.iter().all(|one| one.set == newest)
    }

    /// Whether the step may end: the primary acts on the newest set ([`InForce::is_applied`]), and
    /// as many members of that set as a commit waits for have flushed `written`. That is the end of
    /// the primary's WAL, read *after* the primary acted on the set.
    ///
    /// The second condition protects earlier commits. A commit that was acknowledged by standbys of
    /// the old set may be on none of the new one, and a promotion that asks only the new set would
    /// lose it.
    pub fn is_done(
        &self,
        walsenders: &[Walsender<'_, N>],
        checkpointer: &SyncSet<N>,
        written: Lsn,
    ) -> bool {
        self.is_applied(walsenders, checkpointer)
            && has_enough_flushed(&self.newest, walsenders, written)
    }

    /// All standbys whose confirmation may have counted for a commit.
    pub fn names(&self) -> BTreeSet<&N> {
        self.sets().flat_map(SyncSet::names).collect()
    }

    /// The minimum number of [`InForce::names`] that have each acknowledged commit.
    pub fn count(&self) -> usize {
        let receivers: BTreeSet<_> = self.receivers().collect();
        let counts = self
            .sets()
            .map(|set| set.confirming_standbys(receivers.len()));
        counts.min().unwrap_or_default()
    }

    /// The receivers outside of the cluster whose confirmation may have counted for a commit.
    pub fn receivers(&self) -> impl Iterator<Item = &N> {
        self.sets().filter_map(SyncSet::receiver)
    }

    fn sets(&self) -> impl Iterator<Item = &SyncSet<N>> {
        self.before.iter().chain([&self.newest])
    }

    /// How many of [`InForce::names`] have to report before the best of them is certain to have
    /// every acknowledged commit. `None`: commits waited for no standby, so no number of reports is
    /// enough.
    ///
    /// Asking for enough reports from each set is not equivalent if names and count both differ. A
    /// walsender with one set's low count also counts standbys that only the other set lists, by
    /// the priorities of their walsenders. Many members of both sets may therefore lack its commit.
    pub fn reports_needed(&self) -> Option<usize> {
        let count = self.count();
        (count > 0).then(|| self.names().len() - count + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Method;
    use super::*;

    fn set(names: &[u8], count: usize) -> SyncSet<u8> {
        SyncSet::new(names.to_vec(), count, Method::Quorum).expect("valid")
    }

    #[test]
    fn a_step_is_done_once_applied_and_its_standbys_have_caught_up() {
        let (old, new) = (set(&[1, 2], 1), set(&[2], 1));
        let step = InForce::settled(old.clone()).begin(new.clone());
        let step = step.expect("one step");
        let one = |standby, set, flushed| Walsender {
            standby,
            set,
            flushed: Lsn(flushed),
        };
        let acting = [one(&1, &new, 20), one(&2, &new, 20)];
        assert!(step.is_done(&acting, &new, Lsn(20)));
        let behind = [one(&1, &new, 20), one(&2, &new, 10)];
        assert!(!step.is_done(&behind, &new, Lsn(20)), "1 is not listed");
        let mixed = [one(&1, &old, 20), one(&2, &new, 20)];
        assert!(!step.is_applied(&mixed, &new));
        assert!(!step.is_done(&mixed, &new, Lsn(20)));
    }

    #[test]
    fn leaving_async_mode_waits_for_the_checkpointer() {
        let (nobody, new) = (set(&[2], 0), set(&[2], 1));
        let step = InForce::settled(nobody.clone()).begin(new.clone());
        let step = step.expect("one step");
        let all = [Walsender {
            standby: &2,
            set: &new,
            flushed: Lsn(20),
        }];
        assert!(!step.is_applied(&all, &nobody), "backends do not wait yet");
        assert!(!step.is_done(&all, &nobody, Lsn(20)));
        assert!(step.is_done(&all, &new, Lsn(20)));
    }
}
