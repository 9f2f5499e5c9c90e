//! The election timer of a follower. Pure: time and random numbers are arguments.

use std::time::Duration;

use pgha_core::Mono;

use crate::clock::HEARTBEAT;
use crate::core::leader_contact::Heard;
use crate::pace::Pace;

/// After this many heartbeats without a message, the member checks whether the leader's port is
/// open.
const SILENT_HEARTBEATS: u32 = 2;
/// Heartbeat intervals between two probes of the leader's port.
const LOOK_HEARTBEATS: u32 = 2;
/// If the leader is known to have exited, the jitter is divided by this. The rest is enough that
/// two members that learn of it together rarely campaign together.
const GONE_SHARE: u32 = 4;

/// Determines when a follower probes the leader or starts an election.
#[derive(Clone, Debug)]
pub(crate) struct Patience {
    /// A random extra delay, chosen again for each candidacy.
    pub extra: Duration,
    /// When the leader's port was last probed.
    pub looked: Option<Mono>,
    /// Do not campaign before this time: the last candidacy failed, or another one is in progress.
    pub not_before: Mono,
    /// Since when a quorum has been reachable. Silence during an outage proves nothing about the
    /// leader.
    pub reached: Mono,
    pub pace: Pace,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Do nothing until then.
    Wait(Mono),
    /// Check whether a process listens on this leader's port.
    Look(u64),
    /// Ask the others whether they would vote for this member.
    Stand,
}

impl Patience {
    pub(crate) fn new(extra: Duration) -> Self {
        Self {
            extra,
            looked: None,
            not_before: Mono::ZERO,
            reached: Mono::ZERO,
            pace: Pace::default(),
        }
    }

    /// Postpones the next campaign to at least `until` plus the jitter.
    pub(crate) fn hold(&mut self, until: Mono) {
        self.not_before = self.not_before.max(until + self.extra);
    }

    /// Returns the next action. A sole voter campaigns immediately.
    pub(crate) fn next(&self, now: Mono, heard: &Heard, alone: bool) -> Next {
        let stand_at = self.stand_at(heard, alone);
        if stand_at <= now {
            return Next::Stand;
        }
        match self.look(heard) {
            Some((leader, at)) if at <= now => Next::Look(leader),
            Some((_, at)) => Next::Wait(at.min(stand_at)),
            None => Next::Wait(stand_at),
        }
    }

    fn stand_at(&self, heard: &Heard, alone: bool) -> Mono {
        if alone {
            return Mono::ZERO;
        }
        let due = match heard.gone {
            Some(since) => since + self.extra / GONE_SHARE,
            None => heard.silent_since().max(self.reached) + self.pace.lease() + self.extra,
        };
        due.max(self.not_before)
    }

    fn look(&self, heard: &Heard) -> Option<(u64, Mono)> {
        let leader = heard.leader.filter(|_| heard.gone.is_none())?;
        let silent = heard.silent_since();
        let late = HEARTBEAT * SILENT_HEARTBEATS + HEARTBEAT / 2;
        let first = silent + self.pace.exchange(late);
        let next = match self.looked.filter(|&looked| looked > silent) {
            Some(looked) => first.max(looked + HEARTBEAT * LOOK_HEARTBEATS),
            None => first,
        };
        Some((leader, next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono::from_millis(millis)
    }

    fn heard(at_ms: u64) -> Heard {
        Heard {
            leader: Some(1),
            at: Some(at(at_ms)),
            deaf_until: Mono::ZERO,
            gone: None,
            commit: None,
        }
    }

    #[test]
    fn looks_when_heartbeats_stop_and_stands_after_the_lease() {
        let mut patience = Patience::new(Duration::from_millis(100));
        let next = |patience: &Patience, now, heard: &Heard| patience.next(at(now), heard, false);
        let quiet = heard(1000);
        assert_eq!(next(&patience, 1000, &quiet), Next::Wait(at(1375)));
        assert_eq!(next(&patience, 1375, &quiet), Next::Look(1));
        patience.looked = Some(at(1376));
        assert_eq!(next(&patience, 1377, &quiet), Next::Wait(at(1676)));
        patience.looked = Some(at(1655));
        assert_eq!(next(&patience, 1660, &quiet), Next::Wait(at(1700)));
        assert_eq!(next(&patience, 1700, &quiet), Next::Stand);
        // A new message restarts the timer.
        assert_eq!(next(&patience, 1700, &heard(1690)), Next::Wait(at(2065)));
    }

    #[test]
    fn a_gone_leader_ends_patience_but_not_the_pause_after_a_failed_candidacy() {
        let mut patience = Patience::new(Duration::from_millis(100));
        let gone = Heard {
            gone: Some(at(1010)),
            ..heard(1000)
        };
        assert_eq!(patience.next(at(1010), &gone, false), Next::Wait(at(1035)));
        assert_eq!(patience.next(at(1035), &gone, false), Next::Stand);
        patience.not_before = at(1200);
        assert_eq!(patience.next(at(1040), &gone, false), Next::Wait(at(1200)));
    }

    #[test]
    fn the_leader_gets_a_whole_lease_after_an_outage() {
        let mut patience = Patience::new(Duration::from_millis(100));
        patience.reached = at(9000);
        assert_eq!(patience.stand_at(&heard(1000), false), at(9700));
        patience.pace.round_trip = Duration::from_millis(300);
        assert_eq!(patience.stand_at(&heard(1000), false), at(10_600));
    }

    #[test]
    fn a_sole_voter_stands_at_once() {
        let patience = Patience::new(Duration::from_millis(100));
        let next = patience.next(at(1), &heard(0), true);
        assert_eq!(next, Next::Stand);
    }
}
