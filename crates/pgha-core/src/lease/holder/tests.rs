//! What a holder counts, and when it is over.

use super::*;

fn quorums(ids: &[u64]) -> Quorums {
    Quorums::new([ids.iter().copied().map(RaftId).collect()])
}

fn holder() -> LeaseHolder<u64> {
    let timing = LeaseTiming::from_millis(1500).expect("valid");
    LeaseHolder::new(
        RaftId(1),
        Epoch(1),
        Nonce(7),
        timing,
        1,
        quorums(&[1, 2, 3]),
    )
}

#[test]
fn counts_from_the_send_and_not_from_the_answer() {
    let mut holder = holder();
    let send = holder.send(Mono::from_millis(100)).expect("collecting");
    holder.record_grant(RaftId(1), send, Mono::from_millis(101));
    assert_eq!(holder.hold(Mono::from_millis(101)), Hold::Collecting);
    holder.record_grant(RaftId(2), send, Mono::from_millis(900));
    let Hold::Held(deadlines) = holder.hold(Mono::from_millis(901)) else {
        panic!("not held")
    };
    assert_eq!(deadlines.close, Mono::from_millis(1100));
}

const fn at(ms: u64) -> Mono {
    Mono::from_millis(ms)
}

/// Sends a renewal at `sent`, which these voters grant at `answered`.
fn renew(holder: &mut LeaseHolder<u64>, sent: u64, voters: &[u64], answered: u64) {
    let send = holder.send(at(sent)).expect("not over");
    for id in voters {
        holder.record_grant(RaftId(*id), send, at(answered));
    }
}

#[test]
fn a_lapsed_lease_is_held_again_with_a_fresh_quorum_only() {
    let mut holder = holder();
    renew(&mut holder, 0, &[1, 2], 1);
    assert_eq!(holder.hold(at(1000)), Hold::Lapsed);
    renew(&mut holder, 150, &[1, 2], 5000);
    assert_eq!(holder.hold(at(5000)), Hold::Lapsed, "an old renewal");
    renew(&mut holder, 20_000, &[1], 20_001);
    assert_eq!(holder.hold(at(20_001)), Hold::Lapsed, "no quorum");
    renew(&mut holder, 20_050, &[1, 3], 20_051);
    assert!(holder.is_held(at(21_049)));
    let gap = holder.last_gap().expect("renewals were overdue");
    assert_eq!((gap.ended, gap.length.as_millis()), (at(20_051), 20_050));
}

#[test]
fn a_lapsed_holder_gives_up_after_30_seconds() {
    let mut holder = holder();
    renew(&mut holder, 0, &[1, 2], 1);
    assert_eq!(holder.hold(at(30_999)), Hold::Lapsed);
    assert_eq!(holder.hold(at(31_000)), Hold::Over);
    assert_eq!(holder.send(at(31_001)), None);
}

#[test]
fn traffic_is_held_three_intervals_after_the_answer_and_before_the_lapse() {
    for (answered, hold) in [(1, 451), (300, 750), (900, 1000)] {
        let mut holder = holder();
        renew(&mut holder, 0, &[1, 2], answered);
        assert_eq!(holder.deadlines().map(|it| it.hold), Some(at(hold)));
        assert_eq!(holder.next_renewal_in(at(hold - 1)).as_millis(), 150);
        assert_eq!(holder.next_renewal_in(at(hold)).as_millis(), 50);
    }
}

#[test]
fn a_new_lease_time_applies_to_later_renewals_only() {
    let lease = |ms| LeaseTiming::from_millis(ms).expect("valid");
    let close = |holder: &LeaseHolder<u64>| holder.deadlines().map(|it| it.close);
    let mut holder = holder();
    renew(&mut holder, 0, &[1, 2], 1);
    let under_way = holder.send(at(150)).expect("held");
    holder.set_timing(lease(15_000), at(151));
    holder.record_grant(RaftId(1), under_way, at(152));
    holder.record_grant(RaftId(2), under_way, at(152));
    assert_eq!(close(&holder), Some(at(1000)), "the voters promised 1.5 s");
    renew(&mut holder, 200, &[1, 2], 201);
    assert_eq!(close(&holder), Some(at(10_200)));
    holder.set_timing(lease(1500), at(300));
    assert_eq!(close(&holder), Some(at(1300)));
}

#[test]
fn learners_are_asked_once_the_lease_is_held() {
    let mut holder = holder();
    let members = || (1..=4).map(RaftId);
    assert_eq!(
        holder.renewal_targets(members(), Mono::ZERO),
        quorums(&[1, 2, 3]).voters()
    );
    let send = holder.send(Mono::ZERO).expect("collecting");
    holder.record_grant(RaftId(1), send, Mono::ZERO);
    assert_eq!(holder.renewal_targets(members(), Mono::ZERO).len(), 3);
    holder.record_grant(RaftId(2), send, Mono::ZERO);
    assert_eq!(holder.renewal_targets(members(), Mono::ZERO).len(), 4);
    assert_eq!(
        holder
            .renewal_targets(members(), Mono::from_millis(1000))
            .len(),
        3
    );
}

#[test]
fn a_newer_epoch_ends_it_at_once() {
    let mut holder = holder();
    let send = holder.send(Mono::ZERO).expect("collecting");
    holder.record_grant(RaftId(1), send, Mono::ZERO);
    holder.record_grant(RaftId(2), send, Mono::ZERO);
    holder.observe_epoch(Epoch(1));
    assert!(matches!(holder.hold(Mono::ZERO), Hold::Held(_)));
    holder.observe_epoch(Epoch(2));
    assert_eq!(holder.hold(Mono::ZERO), Hold::Superseded);
    assert_eq!(holder.send(Mono::ZERO), None);
}

/// The answer that 3 gave by the membership before proves nothing in this one.
#[test]
fn an_answer_counts_in_the_membership_that_it_was_asked_under() {
    let mut holder = holder();
    let early = holder.send(Mono::ZERO).expect("collecting");
    holder.record_grant(RaftId(1), early, Mono::ZERO);
    holder.set_membership(2, quorums(&[1, 3]), Mono::ZERO);
    holder.record_grant(RaftId(3), early, Mono::ZERO);
    assert_eq!(holder.hold(Mono::ZERO), Hold::Collecting);
    let send = holder.send(Mono::ZERO).expect("collecting");
    holder.record_grant(RaftId(3), send, Mono::ZERO);
    assert_eq!(holder.hold(Mono::ZERO), Hold::Collecting);
    holder.record_grant(RaftId(1), send, Mono::ZERO);
    assert!(matches!(holder.hold(Mono::ZERO), Hold::Held(_)));
}

#[test]
fn a_held_lease_survives_a_membership_change_until_it_lapses() {
    let mut holder = holder();
    let first = holder.send(Mono::ZERO).expect("collecting");
    for id in 1..=2 {
        holder.record_grant(RaftId(id), first, Mono::ZERO);
    }
    let held = holder.deadlines();
    holder.set_membership(2, quorums(&[1, 3]), Mono::ZERO);
    assert_eq!(holder.deadlines(), held);
    assert!(holder.is_held(Mono::from_millis(999)));
    let second = holder.send(Mono::from_millis(999)).expect("held");
    holder.record_grant(RaftId(1), second, Mono::from_millis(999));
    assert_eq!(holder.deadlines(), held, "3 has not answered");
    let mut renewed = holder.clone();
    renewed.record_grant(RaftId(3), second, Mono::from_millis(999));
    assert!(renewed.is_held(Mono::from_millis(1998)));
    // Nor does a change of quorums within the same membership cut the lease short.
    renewed.set_membership(2, quorums(&[1, 3, 4, 5]), Mono::from_millis(999));
    assert!(renewed.is_held(Mono::from_millis(1998)));
    assert_eq!(holder.hold(Mono::from_millis(1000)), Hold::Lapsed);
}

/// Another member can become primary only after this one has stored that it votes.
#[test]
fn the_lease_of_a_sole_voter_is_limited_once_another_joins() {
    let late = Mono::from_millis(100_000);
    let mut holder = holder();
    holder.set_membership(2, quorums(&[1]), Mono::ZERO);
    assert_eq!(
        holder.hold(late),
        Hold::Collecting,
        "not without its own promise"
    );
    let send = holder.send(Mono::ZERO).expect("collecting");
    holder.record_grant(RaftId(1), send, Mono::ZERO);
    assert_eq!(holder.hold(late), Hold::Held(Deadlines::NEVER));
    let mut grown = holder.clone();
    grown.set_membership(3, quorums(&[1, 2]), late);
    let close = Mono::from_millis(101_000);
    assert!(grown.is_held(close - Duration::from_millis(1)));
    assert_eq!(grown.hold(close), Hold::Lapsed);
    // The same membership, which is not applied yet.
    let mut unsettled = holder.clone();
    unsettled.set_membership(2, Quorums::new([1, 2].map(|id| [RaftId(id)].into())), late);
    assert_eq!(unsettled.hold(close), Hold::Lapsed);
    holder.observe_epoch(Epoch(2));
    assert_eq!(holder.hold(late), Hold::Superseded);
}

/// The lease is unlimited only if the holder itself is the sole voter.
#[test]
fn the_lease_ends_where_another_member_is_the_only_voter() {
    let mut holder = holder();
    holder.set_membership(2, quorums(&[2]), Mono::ZERO);
    let send = holder.send(Mono::ZERO).expect("collecting");
    for id in 1..=2 {
        holder.record_grant(RaftId(id), send, Mono::ZERO);
    }
    assert!(holder.is_held(Mono::from_millis(999)));
    assert_eq!(holder.hold(Mono::from_millis(1000)), Hold::Lapsed);
}

proptest::proptest! {
    #[test]
    fn rebasing_preserves_the_lease(
        before in proptest::collection::vec((0u64..6, 0u64..4), 0..12),
        after in proptest::collection::vec((0u64..6, 0u64..4), 0..12),
        is_alone in proptest::bool::ANY,
    ) {
        let voters = quorums(if is_alone { &[1] } else { &[1, 2, 3] });
        let run = |holder: &mut LeaseHolder<u64>, mut now: Mono, steps: &[(u64, u64)]| {
            let mut seen = Vec::new();
            for (halves, by) in steps {
                now = now + Duration::from_millis(halves * 250);
                let held = matches!(holder.hold(now), Hold::Held(_));
                seen.push((held, holder.hold(now) == Hold::Lapsed));
                if *by == 0 {
                    holder.set_membership(*halves, voters.clone(), now);
                } else if let Some(send) = holder.send(now) {
                    holder.record_grant(RaftId(*by), send, now);
                }
            }
            (seen, now)
        };
        let mut holder = holder();
        holder.set_membership(0, voters.clone(), Mono::ZERO);
        let (_, now) = run(&mut holder, Mono::from_millis(10_000), &before);
        let to = Mono::from_millis(90_000);
        let mut moved = holder.rebased(now, to);
        let (expected, _) = run(&mut holder, now, &after);
        proptest::prop_assert_eq!(run(&mut moved, to, &after).0, expected);
    }
}
