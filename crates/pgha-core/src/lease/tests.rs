//! Holders and grantors together, while the membership changes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use crate::{Epoch, Lsn, Mono, Nonce, RaftId};

const OLD: u64 = 10;
const NEW: u64 = 11;

fn quorums(ids: &[u64]) -> Quorums {
    Quorums::new([ids.iter().copied().map(RaftId).collect()])
}

/// The grantors 1 to 4, all with the old membership.
struct Voters(BTreeMap<u64, Grantor<u64>>);

impl Voters {
    fn new() -> Self {
        let grantor = || {
            let mut grantor =
                Grantor::started(Epoch(1), None, Some(OLD), Mono::ZERO, Duration::ZERO);
            grantor.set_caught_up(Duration::ZERO);
            grantor
        };
        Self((1..=4).map(|id| (id, grantor())).collect())
    }

    /// One renewal, answered at once by whomever it reaches.
    fn renew(
        &mut self,
        now: Mono,
        holder: &mut LeaseHolder<u64>,
        membership: u64,
        reached: &[u64],
    ) {
        let Some(send) = holder.send(now) else { return };
        let renewal = Renewal {
            epoch: holder.epoch(),
            nonce: holder.nonce(),
            timing: holder.timing(),
            start_wait: Duration::ZERO,
            release_hash: release_hash(&[1]),
            flush_lsn: Lsn(0),
            membership,
            adopted: holder.epoch(),
            held: false,
        };
        for id in reached {
            let grantor = self.0.get_mut(id).expect("a voter");
            let mut answer = grantor.renew(now, &renewal);
            if let Answer::AdoptFirst(epoch) = answer {
                grantor.adopt(epoch);
                answer = grantor.renew(now, &renewal);
            }
            if answer == Answer::Granted {
                holder.record_grant(RaftId(*id), send, now);
            }
        }
    }
}

/// The voters change from 1, 2, 3 to 1, 2, 4. The holder 1 acknowledges the change to the Raft
/// leader 2, and is then partitioned off with 3. Returns when both holders held the lease, if ever,
/// and whether the new holder ever did.
fn change_of_voters(informed: &[u64]) -> (Option<Mono>, bool) {
    let timing = LeaseTiming::from_millis(1500).expect("valid");
    let mut voters = Voters::new();
    let mut old = LeaseHolder::new(
        RaftId(1),
        Epoch(1),
        Nonce(1),
        timing,
        OLD,
        quorums(&[1, 2, 3]),
    );
    let mut new = LeaseHolder::new(
        RaftId(2),
        Epoch(2),
        Nonce(2),
        timing,
        NEW,
        quorums(&[1, 2, 4]),
    );
    let (mut both, mut new_held) = (None, false);
    for ms in (0..4000).step_by(50) {
        let now = Mono::from_millis(ms);
        if ms == 200 {
            for id in informed {
                let grantor = voters.0.get_mut(id).expect("a voter");
                grantor.set_membership(NEW, now, timing.promise());
            }
        }
        // The old holder does not know of the change, and still renews under the old membership.
        let reached: &[u64] = if ms < 200 { &[1, 2, 3] } else { &[1, 3] };
        voters.renew(now, &mut old, OLD, reached);
        if ms >= 1000 {
            voters.renew(now, &mut new, NEW, &[2, 4]);
        }
        let holds = |holder: &mut LeaseHolder<u64>| matches!(holder.hold(now), Hold::Held(_));
        let new_holds = holds(&mut new);
        new_held |= new_holds;
        if holds(&mut old) && new_holds {
            both = both.or(Some(now));
        }
    }
    (both, new_held)
}

#[test]
fn a_voter_never_grants_under_an_older_membership() {
    assert_eq!(change_of_voters(&[1, 2, 4]), (None, true));
    // Control: a grantor that learns of the change later than the Raft leader grants to both.
    let (both, _) = change_of_voters(&[2, 4]);
    assert!(both.is_some(), "the test does not see two holders");
}

/// Of five voters, 3 holds a lease that was doubled while 1 (the old Raft leader) and 5 were
/// partitioned off. Then 5 restarts and catches up from 1, so it assumes the shorter lease.
#[test]
fn a_restarted_voter_honours_the_start_wait_of_the_next_holder() {
    let [short, long] = [1500, 3000].map(|ms| LeaseTiming::from_millis(ms).expect("valid"));
    let grantor = |wait| {
        let mut grantor = Grantor::started(Epoch(1), None, Some(OLD), Mono::ZERO, wait);
        grantor.set_caught_up(wait);
        grantor
    };
    let mut grantors: BTreeMap<u64, Grantor<u64>> =
        (1..=5).map(|id| (id, grantor(Duration::ZERO))).collect();
    let mut old = LeaseHolder::new(
        RaftId(3),
        Epoch(1),
        Nonce(1),
        long,
        OLD,
        quorums(&[1, 2, 3, 4, 5]),
    );
    let renewal = |epoch: u64, start_wait| Renewal {
        epoch: Epoch(epoch),
        nonce: Nonce(epoch),
        timing: long,
        start_wait,
        release_hash: release_hash(&[1]),
        flush_lsn: Lsn(0),
        membership: OLD,
        adopted: Epoch(epoch),
        held: false,
    };
    let begin = Mono::from_millis(10_000);
    let send = old.send(begin).expect("collecting");
    for id in [3, 4, 5] {
        let granted = grantors.get_mut(&id).expect("a voter");
        assert_eq!(
            granted.renew(begin, &renewal(1, long.promise())),
            Answer::Granted
        );
        old.record_grant(RaftId(id), send, begin);
    }
    let mut started = Grantor::started(Epoch(1), None, Some(OLD), begin, short.promise());
    started.set_caught_up(short.promise());
    // The next epoch's holder asks the three voters that never granted, or have forgotten it.
    let late = Mono::from_millis(11_600);
    assert!(matches!(old.hold(late), Hold::Held(_)));
    let asked = |start_wait| {
        let mut grantor = started.clone();
        grantor.adopt(Epoch(2));
        grantor.renew(late, &renewal(2, start_wait))
    };
    let wait = Answer::Refused(RenewalRefusal::StartWait);
    assert_eq!(asked(long.promise()), wait);
    // Control: by its own settings, 5 would cast the third vote beside 1 and 2.
    assert_eq!(asked(Duration::ZERO), Answer::Granted);
}

#[test]
fn the_proposed_lease_leaves_time_to_fence_every_session() {
    let timing = |lease_ms| LeaseTiming::from_millis(lease_ms).expect("valid");
    assert_eq!(timing(1500).lease_ms_needed(6000), None);
    for sessions in (6300..200_000).step_by(100) {
        let needed = timing(1500).lease_ms_needed(sessions).expect("too many");
        assert_eq!(timing(needed).lease_ms_needed(sessions), None);
    }
}
