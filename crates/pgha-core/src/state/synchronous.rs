//! Which standbys commits wait for, as the members agree on it.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::refusal::Applied;
use crate::command::{SyncStep, Synchronize};
use crate::settings::{SyncMode, SyncSite};
use crate::sync::{InForce, SyncSet};
use crate::{Member, MemberName, StartKind};

/// The standbys that commits wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Synchronous {
    /// Raft index of the last change.
    pub index: u64,
    /// The set by which commits are acknowledged, and those by which they may have been.
    pub in_force: InForce<MemberName>,
    /// Whether elections must respect the sets in force. Until the first set has been in force
    /// alone, acknowledged commits may be on no standby, and a failover may lose what
    /// `max_lag_on_failover` allows.
    #[serde(rename = "is_promised")]
    pub is_guaranteed: bool,
    /// When commits began to wait for these standbys, by the wall clock of the Raft leader.
    pub since: String,
}

/// What an election has shown. Below feature level 10, the sets take no account of it.
#[derive(Clone, Copy, Default)]
pub(super) struct Election {
    /// How the primary starts, if it is known to have every acknowledged commit.
    pub(super) lossless: Option<StartKind>,
    /// The old primary has failed, and did not report.
    pub(super) is_former_lost: bool,
}

impl Synchronous {
    /// Puts the old primary in the new primary's place among the standbys. A receiver is removed
    /// until it reconnects, which it cannot do before the new primary has opened.
    fn change_primary(
        &mut self,
        index: u64,
        from: Option<&MemberName>,
        to: &MemberName,
        election: Election,
    ) {
        let newest = self.in_force.newest();
        // The next election would need the report of a lost member that is listed.
        let is_omitted = election.is_former_lost && newest.names().len() > newest.count();
        let from = from.filter(|from| *from != to && !newest.lists(from) && !is_omitted);
        let names = newest.names().iter().filter_map(|name| match name == to {
            true => from.cloned(),
            false => Some(name.clone()),
        });
        let names: Vec<_> = names.collect();
        let count = newest.count().min(names.len());
        let set = SyncSet::new(names, count, newest.method()).unwrap_or_else(|_| newest.clone());
        self.in_force = match election.lossless {
            Some(StartKind::Promotion) => self.in_force.at_lossless_promotion(set),
            Some(StartKind::Restart | StartKind::Reinstatement) => self.in_force.replace_step(set),
            Some(StartKind::Initial) | None => self.in_force.at_change_of_primary(set),
        };
        self.index = index;
    }
}

impl ClusterState {
    /// The sets that an election must respect, so that no acknowledged commit is lost (P2).
    pub fn guaranteed_sets(&self) -> Option<&InForce<MemberName>> {
        let synchronous = self.synchronous.as_ref()?;
        synchronous.is_guaranteed.then_some(&synchronous.in_force)
    }

    /// The receiver of WAL outside of the cluster that commits are to wait for.
    pub fn receiver(&self) -> Option<MemberName> {
        let slot = self.settings.synchronous_slot().map(MemberName::from);
        let parameters = &self.settings.postgres_parameters;
        let commit = parameters.get("synchronous_commit").map(String::as_str);
        // A receiver replays nothing, so a `remote_apply` commit would wait forever.
        let slot = slot.filter(|_| commit != Some("remote_apply"));
        // A receiver named like a member would confirm in that member's place.
        slot.filter(|slot| !self.members.contains_key(slot))
    }

    /// Whether a walsender to `name` may affect which commits are acknowledged.
    pub fn may_confirm(&self, name: &MemberName) -> bool {
        let in_force = self.synchronous.as_ref().map(|s| &s.in_force);
        let is_receiver =
            |in_force: &InForce<MemberName>| in_force.receivers().any(|one| one == name);
        self.members.contains_key(name)
            || self.receiver().as_ref() == Some(name)
            || in_force.is_some_and(is_receiver)
    }

    /// The set that the primary should apply.
    pub fn sync_set(&self) -> SyncSet<MemberName> {
        let newest = self.synchronous.as_ref().map(|s| s.in_force.newest());
        newest.cloned().unwrap_or_else(SyncSet::empty)
    }

    pub(super) fn synchronize(&mut self, index: u64, change: &Synchronize) -> Applied {
        self.expect_epoch(change.epoch)?;
        let found = self.synchronous.as_ref().map(|s| s.index);
        if self.primary().is_none() || found != change.from {
            return Err(self.out_of_phase("apply this change to the synchronous standbys"));
        }
        self.synchronous = match &change.step {
            SyncStep::Off => None,
            SyncStep::To(set) => Some(match &self.synchronous {
                Some(synchronous) => Synchronous {
                    index,
                    in_force: synchronous.in_force.replace_step(set.clone()),
                    is_guaranteed: synchronous.is_guaranteed,
                    since: change.at.clone(),
                },
                None => Synchronous {
                    index,
                    in_force: InForce::settled(SyncSet::empty()).replace_step(set.clone()),
                    is_guaranteed: false,
                    since: change.at.clone(),
                },
            }),
            SyncStep::Overridden => self.synchronous.as_ref().map(|synchronous| Synchronous {
                index,
                in_force: synchronous.in_force.overridden(),
                ..synchronous.clone()
            }),
            SyncStep::Done => self.synchronous.as_ref().map(|synchronous| {
                let in_force = synchronous.in_force.done();
                let waits = in_force.newest().count() > 0;
                Synchronous {
                    index,
                    is_guaranteed: synchronous.is_guaranteed || waits,
                    in_force,
                    since: synchronous.since.clone(),
                }
            }),
        };
        Ok(())
    }

    pub(super) fn change_synchronous_primary(
        &mut self,
        index: u64,
        from: Option<&MemberName>,
        to: &MemberName,
        election: Election,
    ) {
        if let Some(synchronous) = &mut self.synchronous {
            synchronous.change_primary(index, from, to, election);
        }
    }

    /// Why commits could not wait for as many replicas as the settings ask for, whichever member is
    /// the primary.
    pub fn standby_shortage(&self) -> Option<String> {
        let settings = &self.settings;
        if settings.sync_mode == SyncMode::Async {
            return None;
        }
        let able = self
            .data_members()
            .filter(|(_, member)| member.can_be_sync_standby());
        let able: Vec<_> = able.collect();
        let site = match settings.sync_site {
            SyncSite::Other => " in another site",
            SyncSite::Same if settings.sync_mode == SyncMode::Strict => " in the same site",
            // The site is only a preference.
            SyncSite::Same | SyncSite::Auto | SyncSite::Any => "",
        };
        let beside = |primary: &MemberName| {
            let counts = |(name, member): &&(&MemberName, &Member)| {
                *name != primary
                    && !member.cascades(primary)
                    && (site.is_empty() || self.is_wanted_site(primary, member))
            };
            able.iter().filter(counts).count() as u64
        };
        let promotable = self
            .data_members()
            .filter(|(_, m)| m.no_failover_reason().is_none());
        let least = promotable.map(|(name, _)| (beside(name), name)).min()?;
        let (others, primary) = least;
        (others < settings.sync_count).then(|| {
            format!(
                "sync.mode = {} with sync.count = {} needs more standbys than the {others} that \
                 would be available{site} with {primary} as primary",
                settings.sync_mode.as_str(),
                settings.sync_count
            )
        })
    }

    /// Whether `member` is where `sync.site` wants the standbys of `primary`.
    fn is_wanted_site(&self, primary: &MemberName, member: &Member) -> bool {
        let is_same = self.site_of(primary) == Some(&member.tags.site);
        match self.settings.sync_site {
            SyncSite::Any => true,
            SyncSite::Other => !is_same,
            SyncSite::Same => is_same,
            SyncSite::Auto => !is_same || !self.is_site_aware(),
        }
    }

    /// The members that commits of `primary` may wait for, highest priority first.
    pub(crate) fn eligible_standbys(
        &self,
        primary: &MemberName,
        is_caught_up: impl Fn(&MemberName) -> bool,
    ) -> Vec<&MemberName> {
        let counts = |(name, member): &(&MemberName, &Member)| {
            *name != primary && member.can_be_sync_standby()
        };
        let mut eligible: Vec<_> = self.data_members().filter(counts).collect();
        eligible.sort_by_key(|(name, member)| (Reverse(member.priority), *name));
        // A cascading replica that has fallen back to the primary leaves again, so it is the last resort.
        let direct = eligible
            .iter()
            .filter(|(name, it)| !it.cascades(primary) && is_caught_up(name));
        let is_short = (direct.count() as u64) < self.settings.sync_count;
        eligible.retain(|(name, it)| !it.cascades(primary) || (is_short && is_caught_up(name)));
        let is_wanted = |(_, member): &(_, &Member)| self.is_wanted_site(primary, member);
        let ready = eligible
            .iter()
            .filter(|it| is_wanted(it) && is_caught_up(it.0))
            .count() as u64;
        // Better a standby in the wrong site than none.
        let suffices = match (self.settings.sync_site, self.settings.sync_mode) {
            (SyncSite::Auto, _) => ready >= self.settings.sync_count,
            (_, SyncMode::Strict) => eligible.iter().any(is_wanted),
            (_, SyncMode::Sync | SyncMode::Async) => ready > 0,
        };
        eligible.retain(|it| !suffices || is_wanted(it));
        eligible.into_iter().map(|(name, _)| name).collect()
    }

    /// Whether `primary` has the standbys that the mode requires, and at least one.
    pub(crate) fn has_standbys(
        &self,
        primary: &MemberName,
        is_caught_up: impl Fn(&MemberName) -> bool,
    ) -> bool {
        let eligible = self.eligible_standbys(primary, &is_caught_up).into_iter();
        let count = eligible.filter(|it| is_caught_up(it)).count() as u64;
        count
            >= match self.settings.sync_mode {
                SyncMode::Strict => self.settings.sync_count,
                SyncMode::Sync | SyncMode::Async => 1,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Epoch;
    use crate::state::tests::record;
    use crate::sync::Method;

    fn set(names: &[&str], count: usize) -> SyncSet<MemberName> {
        let names = names.iter().map(|name| MemberName::from(*name)).collect();
        SyncSet::new(names, count, Method::Quorum).expect("valid")
    }

    fn with_primary(node: &str) -> ClusterState {
        ClusterState {
            epoch: Epoch(1),
            phase: crate::Phase::Primary(record(node)),
            ..ClusterState::default()
        }
    }

    fn change(state: &ClusterState, step: SyncStep) -> Synchronize {
        Synchronize {
            epoch: state.epoch,
            from: state.synchronous.as_ref().map(|s| s.index),
            step,
            at: String::new(),
        }
    }

    #[test]
    fn the_guarantee_begins_once_a_set_was_in_force_alone() {
        let mut state = with_primary("n1");
        let begins = change(&state, SyncStep::To(set(&["n2", "n3"], 1)));
        state.synchronize(5, &begins).expect("it begins");
        assert_eq!(
            state.guaranteed_sets(),
            None,
            "commits of before are on no standby"
        );
        assert!(state.synchronize(5, &begins).is_err(), "it is under way");
        let done = change(&state, SyncStep::Done);
        state.synchronize(6, &done).expect("it is done");
        assert_eq!(
            state.guaranteed_sets().map(InForce::reports_needed),
            Some(Some(2))
        );
        // Without a standby the guarantee stays: only the last primary has every commit.
        let alone = change(&state, SyncStep::To(set(&["n2", "n3"], 0)));
        state.synchronize(7, &alone).expect("it begins");
        let done = change(&state, SyncStep::Done);
        state.synchronize(6, &done).expect("it is done");
        assert_eq!(
            state.guaranteed_sets().map(InForce::reports_needed),
            Some(None)
        );
        let off = change(&state, SyncStep::Off);
        state.synchronize(9, &off).expect("it ends");
        assert_eq!(state.synchronous, None);
    }

    #[test]
    fn a_cascading_replica_is_a_standby_only_if_it_streams_from_the_primary_and_is_needed() {
        let mut state = with_primary("n1");
        for (id, name) in (1..).zip(["n1", "n2", "n3"]) {
            let (kind, id) = (crate::MemberKind::Data, crate::RaftId(id));
            let mut member = Member::new(kind, id, name.into(), Default::default());
            member.tags.replicate_from = (name == "n3").then(|| "n2".into());
            state.members.insert(name.into(), member);
        }
        for (primary, caught_up, is_eligible) in [
            ("n1", &["n2", "n3"][..], false),
            ("n1", &[], false),
            ("n1", &["n3"], true),
            ("n2", &[], true),
        ] {
            let eligible =
                state.eligible_standbys(&primary.into(), |it| caught_up.contains(&it.as_str()));
            assert_eq!(
                eligible.contains(&&"n3".into()),
                is_eligible,
                "{caught_up:?}"
            );
        }
    }

    /// A receiver cannot connect before the new primary has opened.
    #[test]
    fn no_new_primary_waits_for_a_receiver() {
        let mut state = with_primary("n1");
        let standbys = SyncSet::new(vec!["n2".into()], 1, Method::Priority).expect("valid");
        let received = standbys.with_receiver("wal".into()).expect("valid");
        let begins = change(&state, SyncStep::To(received));
        state.synchronize(5, &begins).expect("it begins");
        let done = change(&state, SyncStep::Done);
        state.synchronize(6, &done).expect("it is done");
        assert_eq!(
            state.guaranteed_sets().map(InForce::reports_needed),
            Some(Some(1))
        );
        state.change_synchronous_primary(8, Some(&"n1".into()), &"n2".into(), Election::default());
        assert_eq!(state.sync_set().receiver(), None);
        assert!(
            state.may_confirm(&"wal".into()),
            "its walsender may still judge"
        );
    }

    #[test]
    fn the_old_primary_takes_the_place_of_the_new_one() {
        let mut state = with_primary("n1");
        let begins = change(&state, SyncStep::To(set(&["n2", "n3"], 1)));
        state.synchronize(5, &begins).expect("it begins");
        let done = change(&state, SyncStep::Done);
        state.synchronize(6, &done).expect("it is done");
        state.change_synchronous_primary(8, Some(&"n1".into()), &"n2".into(), Election::default());
        assert_eq!(state.sync_set(), set(&["n1", "n3"], 1));
        // Until n1 or n3 has what n2 had, a commit may be on n2 alone.
        let in_force = state.guaranteed_sets().expect("it stays promised");
        assert_eq!((in_force.names().len(), in_force.count()), (3, 1));
        state.change_synchronous_primary(8, Some(&"n2".into()), &"n2".into(), Election::default());
        assert_eq!(state.sync_set(), set(&["n1", "n3"], 1), "it starts again");
    }
}
