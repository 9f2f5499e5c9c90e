//! The election timer of a follower. Pure: time and random numbers are arguments.

use std::time::Duration;

use pgha_core::Mono;

use crate::clock::HEARTBEAT_INTERVAL;
use crate::core::leader_contact::ContactState;
use crate::pace::Pace;

/// After this many heartbeats without a message, the member checks whether the leader's port is
/// open.
const SILENT_HEARTBEATS: u32 = 2;
/// Heartbeat intervals between two probes of the leader's port.
const PROBE_HEARTBEATS: u32 = 2;
/// If the leader is known to have exited, the jitter is divided by this. The rest is enough that
/// two members that learn of it together rarely campaign together.
const GONE_JITTER_DIVISOR: u32 = 4;

/// Determines when a follower probes the leader or starts an election.
#[derive(Clone, Debug)]
pub(crate) struct ElectionTimer {
    /// A random extra delay, chosen again for each candidacy.
    pub jitter: Duration,
    /// When the leader's port was last probed.
    pub last_probe: Option<Mono>,
    /// Do not campaign before this time: the last candidacy failed, or another one is in progress.
    pub not_before: Mono,
    /// Since when a quorum has been reachable. Silence during an outage proves nothing about the
    /// leader.
    pub quorum_reachable_since: Mono,
    pub pace: Pace,
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimerAction {
    /// Do nothing until then.
    Wait(Mono),
    /// Check whether a process listens on this leader's port.
    ProbeLeader(u64),
    /// Ask the others whether they would vote for this member.
    Campaign,
}

impl ElectionTimer {
    pub(crate) fn new(jitter: Duration) -> Self {
        Self {
            jitter,
            last_probe: None,
            not_before: Mono::ZERO,
            quorum_reachable_since: Mono::ZERO,
            pace: Pace::default(),
        }
    }

    /// Postpones the next campaign to at least `until` plus the jitter.
    pub(crate) fn postpone(&mut self, until: Mono) {
        self.not_before = self.not_before.max(until + self.jitter);
    }

    /// Returns the next action. A sole voter campaigns immediately.
    pub(crate) fn next(
        &self,
        now: Mono,
        contact: &ContactState,
        is_sole_voter: bool,
    ) -> TimerAction {
        let campaign_at = self.campaign_at(contact, is_sole_voter);
        if campaign_at <= now {
            return TimerAction::Campaign;
        }
        match self.next_probe(contact) {
            Some((leader, at)) if at <= now => TimerAction::ProbeLeader(leader),
            Some((_, at)) => TimerAction::Wait(at.min(campaign_at)),
            None => TimerAction::Wait(campaign_at),
        }
    }

    fn campaign_at(&self, contact: &ContactState, is_sole_voter: bool) -> Mono {
        if is_sole_voter {
            return Mono::ZERO;
        }
        let due = match contact.gone {
            Some(since) => since + self.jitter / GONE_JITTER_DIVISOR,
            None => {
                contact.silent_since().max(self.quorum_reachable_since)
                    + self.pace.lease()
                    + self.jitter
            }
        };
        due.max(self.not_before)
    }

    fn next_probe(&self, contact: &ContactState) -> Option<(u64, Mono)> {
        let leader = contact.leader.filter(|_| contact.gone.is_none())?;
        let silent = contact.silent_since();
        let late = HEARTBEAT_INTERVAL * SILENT_HEARTBEATS + HEARTBEAT_INTERVAL / 2;
        let first = silent + self.pace.request_timeout(late);
        let next = match self.last_probe.filter(|&probed| probed > silent) {
            Some(probed) => first.max(probed + HEARTBEAT_INTERVAL * PROBE_HEARTBEATS),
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

    fn contact_at(at_ms: u64) -> ContactState {
        ContactState {
            leader: Some(1),
            at: Some(at(at_ms)),
            listening_since: Mono::ZERO,
            gone: None,
            commit: None,
        }
    }

    #[test]
    fn probes_when_heartbeats_stop_and_campaigns_after_lease() {
        let mut timer = ElectionTimer::new(Duration::from_millis(100));
        let next = |timer: &ElectionTimer, now, contact: &ContactState| {
            timer.next(at(now), contact, false)
        };
        let quiet = contact_at(1000);
        assert_eq!(next(&timer, 1000, &quiet), TimerAction::Wait(at(1375)));
        assert_eq!(next(&timer, 1375, &quiet), TimerAction::ProbeLeader(1));
        timer.last_probe = Some(at(1376));
        assert_eq!(next(&timer, 1377, &quiet), TimerAction::Wait(at(1676)));
        timer.last_probe = Some(at(1655));
        assert_eq!(next(&timer, 1660, &quiet), TimerAction::Wait(at(1700)));
        assert_eq!(next(&timer, 1700, &quiet), TimerAction::Campaign);
        // A new message restarts the timer.
        assert_eq!(
            next(&timer, 1700, &contact_at(1690)),
            TimerAction::Wait(at(2065))
        );
    }

    #[test]
    fn leader_exit_skips_lease_but_not_backoff() {
        let mut timer = ElectionTimer::new(Duration::from_millis(100));
        let gone = ContactState {
            gone: Some(at(1010)),
            ..contact_at(1000)
        };
        assert_eq!(
            timer.next(at(1010), &gone, false),
            TimerAction::Wait(at(1035))
        );
        assert_eq!(timer.next(at(1035), &gone, false), TimerAction::Campaign);
        timer.not_before = at(1200);
        assert_eq!(
            timer.next(at(1040), &gone, false),
            TimerAction::Wait(at(1200))
        );
    }

    #[test]
    fn the_leader_gets_a_whole_lease_after_an_outage() {
        let mut timer = ElectionTimer::new(Duration::from_millis(100));
        timer.quorum_reachable_since = at(9000);
        assert_eq!(timer.campaign_at(&contact_at(1000), false), at(9700));
        timer.pace.round_trip = Duration::from_millis(300);
        assert_eq!(timer.campaign_at(&contact_at(1000), false), at(10_600));
    }

    #[test]
    fn sole_voter_campaigns_immediately() {
        let timer = ElectionTimer::new(Duration::from_millis(100));
        let next = timer.next(at(1), &contact_at(0), true);
        assert_eq!(next, TimerAction::Campaign);
    }
}
