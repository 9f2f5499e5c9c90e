//! Quorum recovery: continuing with one member after a permanent loss of quorum.

use super::refusal::{Applied, Refusal};
use super::{ClusterState, Phase, Revoked};
use crate::Level;
use crate::command::Recover;
use crate::journal::{Cause, JournalEntry};
use crate::operation::{Obstacle, Record, RefusalCode, Step, Transition, Update};

impl ClusterState {
    /// Begins a generation in which only the survivor votes, and an epoch in which it becomes
    /// primary. The other members stay known so that they can rejoin, but under new Raft ids,
    /// because their earlier grants and votes are unknown.
    pub(super) fn recover(&mut self, index: u64, recover: &Recover) -> Applied {
        let refused = |why: &str| Refusal::Recovery {
            survivor: recover.survivor.clone(),
            why: why.to_owned(),
        };
        self.expect_data_member(&recover.survivor)?;
        if recover.generation != self.generation.next() {
            return Err(refused("the requested generation is not the next one"));
        }
        if recover.epoch <= self.epoch {
            return Err(refused(
                "the requested epoch is not newer than the current one",
            ));
        }
        let previous = match &self.phase {
            Phase::Primary(record) => Some(record.clone()),
            Phase::Revoked(revoked) => revoked.previous.clone(),
            Phase::Empty | Phase::Bootstrap { .. } => {
                return Err(refused("the cluster never had a primary"));
            }
        };
        let others = self.members.iter();
        let others = others.filter(|(name, _)| **name != recover.survivor);
        self.ruled_out
            .extend(others.map(|(_, member)| member.raft_id));
        self.generation = recover.generation;
        self.epoch = recover.epoch;
        self.handover = None;
        let cause = Cause::QuorumRecovered {
            survivor: recover.survivor.clone(),
            generation: recover.generation,
        };
        self.journal_push(JournalEntry {
            previous_primary: previous.as_ref().map(|record| record.node.clone()),
            ..JournalEntry::new(self.epoch, cause.clone(), recover.at.clone())
        });
        self.phase = Phase::Revoked(Revoked {
            index,
            cause,
            previous,
            target: Some(recover.survivor.clone()),
            reported_flush: recover.reported_flush,
        });
        self.record_recovery(index, recover);
        Ok(())
    }

    /// Ends the running operations, which were planned for other members, and records this one.
    fn record_recovery(&mut self, index: u64, recover: &Recover) {
        if self.level < Level::V0_5 {
            return;
        }
        let interrupt = |record: &Record| {
            let why = Obstacle::new(RefusalCode::Interrupted, "the quorum was lost");
            Update::of(
                record,
                recover.at.clone(),
                Transition::End(record.failure(why)),
                None,
            )
        };
        let mut updates: Vec<_> = self.operations.running().map(interrupt).collect();
        let id = Recover::operation_id(recover.generation);
        let title = format!("quorum recovery on {}", recover.survivor);
        let record = Record {
            members: [recover.survivor.clone()].into(),
            steps: vec![Step::AwaitPrimary],
            ..Record::new(
                id,
                "quorum_recover",
                &title,
                recover.by.clone(),
                recover.at.clone(),
            )
        };
        updates.push(Update::start(record, None));
        for update in updates {
            // None has a change or a lock that could be refused.
            let _applied = self.update_record(index, &update);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::command::{Command, Primary};
    use crate::state::tests::{create, member};
    use crate::{Epoch, Generation, Level, Member, MemberName, Nonce, RaftId, SystemIdentifier};

    /// n1 and n2 with data, n3 a witness; n2 is primary of epoch 2.
    fn cluster() -> ClusterState {
        let mut state = ClusterState::default();
        state.apply(1, &create(1)).unwrap();
        let expected = Epoch::NONE;
        let node = MemberName::from("n2");
        let bootstrap = Command::Bootstrap {
            expected,
            node: node.clone(),
        };
        state.apply(2, &bootstrap).unwrap();
        let made = SystemIdentifier(7);
        let primary = Primary::initial(Epoch(1), node, Nonce(1), made, String::new());
        state.apply(3, &Command::Primary(primary)).unwrap();
        state
    }

    fn recover_command(generation: u64, epoch: u64, survivor: &str) -> Command {
        Command::Recover(Recover {
            by: String::new(),
            generation: Generation(generation),
            epoch: Epoch(epoch),
            survivor: survivor.into(),
            reported_flush: None,
            at: String::new(),
        })
    }

    #[test]
    fn takes_every_other_vote_and_revokes() {
        let mut state = cluster();
        state.apply(9, &recover_command(2, 5, "n1")).unwrap();
        assert_eq!((state.generation, state.epoch), (Generation(2), Epoch(5)));
        assert_eq!(state.ruled_out, BTreeSet::from([RaftId(2), RaftId(3)]));
        let Phase::Revoked(revoked) = &state.phase else {
            panic!("{:?}", state.phase);
        };
        assert_eq!((revoked.index, &revoked.target), (9, &Some("n1".into())));
        assert_eq!(revoked.previous.as_ref().unwrap().node, "n2".into());
        let entry = state.journal.last().unwrap();
        assert_eq!(
            (entry.epoch, entry.cause.code()),
            (Epoch(5), "quorum_recovered")
        );
        let votes = |id| crate::invariant::check_voters(&state, &[RaftId(1), RaftId(id)]);
        assert!(votes(4).is_ok() && votes(2).is_err());
        // A second time, too: the quorum of the new generation may be lost as well.
        state.apply(10, &recover_command(3, 6, "n1")).unwrap();
        assert_eq!(state.generation, Generation(3));
    }

    #[test]
    fn an_excluded_member_rejoins_only_under_a_new_id() {
        let mut state = cluster();
        state.apply(9, &recover_command(2, 5, "n1")).unwrap();
        let returns = |id: u64| Command::PutMember {
            name: "n2".into(),
            replaces: Some(RaftId(2)),
            member: Member {
                store_id: "new".into(),
                ..member(2, id)
            },
            knows: Level::V0_1,
        };
        assert!(state.apply(10, &returns(2)).is_err());
        assert!(state.apply(10, &returns(3)).is_err());
        assert!(state.is_ruled_out(&state.members[&MemberName::from("n2")]));
        state.apply(10, &returns(4)).unwrap();
        assert!(!state.is_ruled_out(&state.members[&MemberName::from("n2")]));
        assert!(state.is_ruled_out(&state.members[&MemberName::from("n3")]));
    }

    #[test]
    fn an_invalid_recovery_changes_nothing() {
        let before = cluster();
        for wrong in [
            recover_command(1, 5, "n1"),
            recover_command(3, 5, "n1"),
            recover_command(2, 1, "n1"),
            recover_command(2, 5, "n3"),
            recover_command(2, 5, "n9"),
        ] {
            let mut state = before.clone();
            assert!(state.apply(9, &wrong).is_err(), "{wrong:?}");
            assert_eq!(state, before);
        }
        let mut empty = ClusterState::default();
        assert!(empty.apply(1, &recover_command(1, 5, "n1")).is_err());
    }
}
