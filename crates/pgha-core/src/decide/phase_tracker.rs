//! Tracks when this member applied the states from which decisions measure timeouts. Shared by the
//! daemon and the simulator.

use crate::decide::AppliedTimes;
use crate::{ClusterState, Command, Epoch, Mono, Phase};

/// The last observed epoch, phase, handover and settings version, and when each was applied.
#[derive(Clone, Debug, Default)]
pub struct PhaseTracker {
    since: AppliedTimes,
    epoch: Epoch,
    phase: u64,
    opened: Option<Epoch>,
    handover: u64,
    settings: u64,
    quorums: crate::lease::Quorums,
    /// The epoch that the last Revoke proposed here was to end, and when it was proposed.
    revoke: Option<(Epoch, Mono)>,
}

impl PhaseTracker {
    /// The times from which a decision measures timeouts.
    pub const fn since(&self) -> AppliedTimes {
        self.since
    }

    /// Records that this member proposes `command`.
    pub fn record_proposal(&mut self, command: &Command, now: Mono) {
        if let Some(revoke) = command.revoke() {
            self.revoke = Some((revoke.expected, now));
        }
    }

    /// Observes the voters.
    pub fn update_voters(&mut self, raft: &super::RaftView, now: Mono) {
        if self.quorums != raft.quorums {
            let before = std::mem::replace(&mut self.quorums, raft.quorums.clone());
            self.since.voters = (!before.voters().is_empty()).then_some(now);
        }
    }

    /// Observes the applied state. Returns true if a new phase has begun.
    pub fn update(&mut self, state: &ClusterState, now: Mono) -> bool {
        if self.epoch != state.epoch {
            self.epoch = state.epoch;
            self.since.epoch = now;
            let own = self.revoke.filter(|(ended, _)| ended.next() == state.epoch);
            self.since.proposed = own.map(|(_, at)| at);
        }
        let opened = state.last_primary.as_ref().map(|it| it.epoch);
        if self.opened != opened {
            self.opened = opened;
            self.since.opened = now;
        }
        let handover = state.handover.as_ref().map_or(0, |handover| handover.index);
        if self.handover != handover {
            self.handover = handover;
            self.since.handover = now;
        }
        if self.settings != state.settings.version {
            self.settings = state.settings.version;
            self.since.settings = now;
        }
        let phase = phase_number(&state.phase);
        let begins = self.phase != phase;
        if begins {
            self.phase = phase;
            self.since.phase = now;
        }
        begins
    }
}

/// A unique number for each phase. [`AppliedTimes::phase`] is reset when it changes.
const fn phase_number(phase: &Phase) -> u64 {
    match phase {
        Phase::Empty => 0,
        Phase::Bootstrap { .. } => 1,
        Phase::Revoked(revoked) => revoked.index << 2 | 2,
        Phase::Primary(record) => record.index << 2 | 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Revoke;
    use crate::journal::Cause;

    fn revoke(expected: Epoch) -> Command {
        Command::Revoke(Revoke {
            expected,
            cause: Cause::HolderRestarted,
            leader: "n1".into(),
            at: String::new(),
            steps: Vec::new(),
        })
    }

    #[test]
    fn a_proposal_counts_for_the_epoch_that_it_began_and_no_other() {
        let [proposed, applied, later] = [10, 20, 30].map(Mono::from_millis);
        let mut state = ClusterState::default();
        let mut tracker = PhaseTracker::default();
        tracker.record_proposal(&revoke(state.epoch), proposed);
        assert_eq!(tracker.since().proposed, None, "it is not committed yet");
        state.epoch = state.epoch.next();
        tracker.update(&state, applied);
        assert_eq!(tracker.since().proposed, Some(proposed));
        assert_eq!(tracker.since().epoch, applied);
        state.epoch = state.epoch.next();
        tracker.update(&state, later);
        assert_eq!(tracker.since().proposed, None, "somebody else's");
    }
}
