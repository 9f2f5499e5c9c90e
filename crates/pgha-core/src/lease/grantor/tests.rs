//! The grantor's rules, one test for each.

use super::*;

fn timing() -> LeaseTiming {
    LeaseTiming::from_millis(1500).expect("valid")
}

fn renewal(epoch: u64, nonce: u64) -> Renewal<u64> {
    Renewal {
        epoch: Epoch(epoch),
        nonce: Nonce(nonce),
        timing: timing(),
        start_wait: Duration::ZERO,
        release_hash: release_hash(&[epoch as u8]),
        flush_lsn: Lsn(epoch * 10),
        membership: 1,
        adopted: Epoch(epoch),
        held: false,
    }
}

fn ready() -> Grantor<u64> {
    let mut grantor = Grantor::started(Epoch(1), None, Some(1), Mono::ZERO, Duration::ZERO);
    grantor.set_caught_up(Duration::ZERO);
    grantor
}

#[test]
fn an_epoch_is_on_disk_before_it_is_granted() {
    let mut grantor = ready();
    assert_eq!(
        grantor.renew(Mono::ZERO, &renewal(2, 1)),
        Answer::AdoptFirst(Epoch(2))
    );
    grantor.adopt(Epoch(2));
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(2, 1)), Answer::Granted);
    assert_eq!(
        grantor.renew(Mono::ZERO, &renewal(1, 1)),
        Answer::Refused(RenewalRefusal::OldEpoch)
    );
}

#[test]
fn a_longer_lease_than_it_knew_at_its_start_is_waited_for() {
    let mut grantor = Grantor::started(Epoch(1), None, Some(1), Mono::ZERO, timing().promise());
    let longer = LeaseTiming::from_millis(60_000).expect("valid");
    grantor.set_caught_up(longer.promise());
    assert_eq!(
        grantor.renew(Mono::from_millis(50_000), &renewal(1, 1)),
        Answer::Refused(RenewalRefusal::StartWait)
    );
    assert_eq!(
        grantor.renew(Mono::from_millis(60_061), &renewal(1, 1)),
        Answer::Granted
    );
}

/// The local holder belongs to the only voter, so no renewal is due.
#[test]
fn an_unlimited_promise_lapses_one_lease_time_after_it_is_limited() {
    let mut grantor = ready();
    assert!(
        !grantor.make_promise_unlimited(Epoch(1)),
        "nothing is promised"
    );
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    assert!(grantor.make_promise_unlimited(Epoch(1)));
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    let late = Mono::from_millis(100_000);
    assert!(grantor.silent_at(Epoch(1), timing()) > Some(late));
    grantor.adopt(Epoch(2));
    assert!(
        !grantor.make_promise_unlimited(Epoch(1)),
        "a later epoch is known"
    );
    let promised = Answer::Refused(RenewalRefusal::Promised);
    assert_eq!(grantor.renew(late, &renewal(2, 2)), promised);
    grantor.limit_promise(late, timing());
    let lapsed = late + timing().promise();
    let before = lapsed - Duration::from_nanos(1);
    assert_eq!(grantor.renew(before, &renewal(2, 2)), promised);
    assert_eq!(grantor.renew(lapsed, &renewal(2, 2)), Answer::Granted);
}

#[test]
fn a_promise_has_to_lapse_or_be_released() {
    let mut grantor = ready();
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    grantor.adopt(Epoch(2));
    let promised = Answer::Refused(RenewalRefusal::Promised);
    assert_eq!(
        grantor.renew(Mono::from_millis(1501), &renewal(2, 2)),
        promised
    );
    let mut lapsed = grantor.clone();
    assert_eq!(
        lapsed.renew(Mono::from_millis(1502), &renewal(2, 2)),
        Answer::Granted
    );
    assert_eq!(grantor.release(Epoch(1), b"guess"), Release::Unfit);
    assert_eq!(
        grantor.renew(Mono::from_millis(2), &renewal(2, 2)),
        promised
    );
    assert_eq!(grantor.release(Epoch(1), &[1]), Release::First);
    assert_eq!(
        grantor.renew(Mono::from_millis(2), &renewal(2, 2)),
        Answer::Granted
    );
}

#[test]
fn the_same_process_may_go_on_under_a_later_epoch() {
    let mut grantor = ready();
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    grantor.adopt(Epoch(2));
    assert_eq!(
        grantor.renew(Mono::from_millis(1), &renewal(2, 1)),
        Answer::Granted
    );
    let old = Answer::Refused(RenewalRefusal::OldEpoch);
    assert_eq!(grantor.renew(Mono::from_millis(2), &renewal(1, 1)), old);
}

#[test]
fn only_the_secret_of_an_epoch_releases_it_however_often() {
    let mut grantor = ready();
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    assert_eq!(grantor.release(Epoch(1), &[1]), Release::First);
    assert_eq!(grantor.release(Epoch(1), &[1]), Release::Again);
    assert_eq!(grantor.release(Epoch(1), b"guess"), Release::Unfit);
    assert_eq!(grantor.release(Epoch(0), b"guess"), Release::Unfit);
    grantor.adopt(Epoch(2));
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(2, 2)), Answer::Granted);
    assert_eq!(grantor.release(Epoch(1), &[1]), Release::Again);
    assert_eq!(grantor.release(Epoch(1), &[2]), Release::Unfit);
    assert!(!grantor.is_released(Epoch(2)));
}

#[test]
fn an_implausible_epoch_is_refused() {
    let mut grantor = ready();
    let unbelievable = Answer::Refused(RenewalRefusal::Unbelievable);
    let mut reported = renewal(1, 1);
    reported.adopted = Epoch(u64::MAX);
    assert_eq!(grantor.renew(Mono::ZERO, &reported), unbelievable);
    let mut far = renewal(1, 1);
    far.epoch = Epoch(EPOCH_JUMP_MAX + 2);
    assert_eq!(grantor.renew(Mono::ZERO, &far), unbelievable);
    // A member that was away learns from its log how far the others are.
    grantor.record_named_epoch(Epoch(2), Mono::ZERO);
    assert_eq!(
        grantor.renew(Mono::ZERO, &far),
        Answer::AdoptFirst(far.epoch)
    );
}

#[test]
fn a_late_renewal_of_a_released_epoch_is_dead() {
    let mut grantor = ready();
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    assert_eq!(grantor.release(Epoch(1), &[1]), Release::First);
    assert_eq!(
        grantor.renew(Mono::from_millis(1), &renewal(1, 1)),
        Answer::Refused(RenewalRefusal::Dead)
    );
    assert!(grantor.is_released(Epoch(1)));
    assert!(!grantor.is_released(Epoch(2)));
}

#[test]
fn an_epoch_belongs_to_one_process() {
    let mut grantor = ready();
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    let later = Mono::from_millis(60_000);
    assert_eq!(
        grantor.renew(later, &renewal(1, 2)),
        Answer::Refused(RenewalRefusal::Dead)
    );
}

#[test]
fn a_started_voter_waits_for_promises_it_has_forgotten() {
    let mut grantor = Grantor::started(Epoch(1), None, Some(1), Mono::ZERO, timing().promise());
    grantor.set_caught_up(timing().promise());
    let wait = Answer::Refused(RenewalRefusal::StartWait);
    assert_eq!(grantor.renew(Mono::from_millis(1501), &renewal(1, 1)), wait);
    assert_eq!(
        grantor.renew(Mono::from_millis(1502), &renewal(1, 1)),
        Answer::Granted
    );
}

#[test]
fn nothing_is_granted_before_the_log_is_known() {
    let mut grantor = Grantor::started(Epoch(1), None, Some(1), Mono::ZERO, Duration::ZERO);
    let refused = Answer::Refused(RenewalRefusal::CatchingUp);
    assert_eq!(
        grantor.renew(Mono::from_millis(9000), &renewal(1, 1)),
        refused
    );
}

#[test]
fn after_a_membership_change_only_the_current_holder_is_renewed() {
    let mut grantor = ready();
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), Answer::Granted);
    grantor.set_membership(2, Mono::from_millis(10), timing().promise());
    let old = Answer::Refused(RenewalRefusal::Membership);
    assert_eq!(grantor.renew(Mono::from_millis(11), &renewal(1, 1)), old);
    let mut same = renewal(1, 1);
    same.membership = 2;
    same.held = true;
    assert_eq!(grantor.renew(Mono::from_millis(12), &same), Answer::Granted);
    assert_eq!(grantor.release(Epoch(1), &[1]), Release::First);
    grantor.adopt(Epoch(2));
    let mut other = renewal(2, 2);
    other.membership = 2;
    let wait = Answer::Refused(RenewalRefusal::StartWait);
    assert_eq!(grantor.renew(Mono::from_millis(13), &other), wait);
    assert_eq!(
        grantor.renew(Mono::from_millis(1512), &other),
        Answer::Granted
    );
}

#[test]
fn a_shortened_lease_does_not_shorten_the_promise() {
    let mut grantor = ready();
    let mut long = renewal(1, 1);
    long.timing = LeaseTiming::from_millis(10_000).expect("valid");
    assert_eq!(grantor.renew(Mono::ZERO, &long), Answer::Granted);
    assert_eq!(
        grantor.renew(Mono::from_millis(1), &renewal(1, 1)),
        Answer::Granted
    );
    grantor.adopt(Epoch(2));
    let promised = Answer::Refused(RenewalRefusal::Promised);
    assert_eq!(
        grantor.renew(Mono::from_millis(10_009), &renewal(2, 2)),
        promised
    );
}

#[test]
fn silence_counts_from_the_receipt_or_from_knowing_the_epoch() {
    let mut grantor = ready();
    assert_eq!(grantor.silent_at(Epoch(1), timing()), None);
    grantor.record_named_epoch(Epoch(1), Mono::ZERO);
    assert_eq!(
        grantor.silent_at(Epoch(1), timing()),
        Some(Mono::from_nanos(2_626_500_000))
    );
    assert_eq!(
        grantor.renew(Mono::from_millis(10), &renewal(1, 1)),
        Answer::Granted
    );
    assert_eq!(
        grantor.silent_at(Epoch(1), timing()),
        Some(Mono::from_millis(1135))
    );
    assert_eq!(grantor.flush_lsn(Epoch(1)), Some(Lsn(10)));
    assert_eq!(grantor.flush_lsn(Epoch(2)), None);
}

/// The holder's renewals arrive, but the answers are lost or late.
#[test]
fn a_holder_that_renews_but_stays_lapsed_counts_as_silent() {
    let mut grantor = ready();
    let mut held = renewal(1, 1);
    held.held = true;
    assert_eq!(grantor.renew(Mono::ZERO, &held), Answer::Granted);
    for (epoch, first_ms) in [(1, 1000), (2, 5000)] {
        grantor.adopt(Epoch(epoch));
        for ms in [first_ms, first_ms + 900] {
            let answer = grantor.renew(Mono::from_millis(ms), &renewal(epoch, 1));
            assert_eq!(answer, Answer::Granted);
        }
        let silent_at = Mono::from_millis(first_ms) + timing().silent_after();
        assert_eq!(grantor.silent_at(Epoch(epoch), timing()), Some(silent_at));
    }
}

/// This voter may have restarted, and cannot know whether the holder ever had its lease.
#[test]
fn a_holder_that_was_never_seen_with_a_lease_counts_as_silent() {
    let mut grantor = ready();
    for ms in [0, 900, 1800] {
        let answer = grantor.renew(Mono::from_millis(ms), &renewal(1, 1));
        assert_eq!(answer, Answer::Granted);
    }
    let silent_at = Mono::ZERO + timing().silent_after();
    assert_eq!(grantor.silent_at(Epoch(1), timing()), Some(silent_at));
}

/// A holder renews by the lease time that it began with. Measured against a shorter one that was
/// set since, it would be revoked between two renewals.
#[test]
fn a_shorter_lease_does_not_make_its_holder_silent() {
    let mut grantor = ready();
    let mut long = renewal(1, 1);
    long.timing = LeaseTiming::from_millis(30_000).expect("valid");
    assert_eq!(grantor.renew(Mono::ZERO, &long), Answer::Granted);
    let silent_at = grantor.silent_at(Epoch(1), timing()).expect("promised");
    assert_eq!(silent_at, Mono::ZERO + long.timing.silent_after());
    assert!(silent_at > Mono::ZERO + long.timing.renew_interval() * 3);
}

/// P3 is measured against the flush LSN, and a voter that restarts under a live primary should
/// learn it at once.
#[test]
fn a_refused_renewal_still_records_the_flush_lsn() {
    let mut grantor = Grantor::started(Epoch(1), None, Some(1), Mono::ZERO, timing().promise());
    grantor.set_caught_up(timing().promise());
    let known = |grantor: &Grantor<u64>, epoch| {
        let of = Epoch(epoch);
        (
            grantor.remembers(of),
            grantor.flush_lsn(of),
            grantor.has_promised(of),
        )
    };
    assert_eq!(
        known(&grantor, 1),
        (false, None, false),
        "it may have forgotten"
    );
    let wait = Answer::Refused(RenewalRefusal::StartWait);
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(1, 1)), wait);
    assert_eq!(
        known(&grantor, 1),
        (false, Some(Lsn(10)), false),
        "it may be reported more"
    );
    grantor.adopt(Epoch(2));
    assert_eq!(known(&grantor, 1), (true, Some(Lsn(10)), false));
    assert_eq!(known(&grantor, 2), (false, None, false));
    grantor.adopt(Epoch(3));
    assert_eq!(
        known(&grantor, 2),
        (false, None, false),
        "it may have been named before this voter was one"
    );
    grantor.set_settled(Epoch(1));
    assert_eq!(
        known(&grantor, 2),
        (true, None, false),
        "it never granted that"
    );
    // The voter cannot know what another membership granted.
    grantor.set_membership(2, Mono::ZERO, timing().promise());
    grantor.set_settled(Epoch(3));
    assert_eq!(known(&grantor, 2), (false, None, false));
}

/// The log names an epoch, then makes this member a voter; it stores both before it reads either.
/// Others may have granted that epoch by the membership before.
#[test]
fn a_voter_does_not_vouch_for_epochs_from_before_it_joined() {
    let mut grantor = ready();
    grantor.set_settled(Epoch(1));
    grantor.set_membership(2, Mono::ZERO, timing().promise());
    grantor.adopt(Epoch(3));
    assert!(!grantor.remembers(Epoch(2)), "the log is not read so far");
    grantor.set_settled(Epoch(2));
    assert!(!grantor.remembers(Epoch(2)));
    grantor.adopt(Epoch(4));
    assert!(grantor.remembers(Epoch(3)));
}

/// The process has been running for a long time when it joins, so its startup wait is over.
#[test]
fn the_first_membership_also_starts_a_wait() {
    let wait = timing().promise();
    let mut grantor: Grantor<u64> = Grantor::started(Epoch(1), None, None, Mono::ZERO, wait);
    grantor.set_caught_up(wait);
    let joined = Mono::from_millis(60_000);
    grantor.set_membership(1, joined, wait);
    let refused = Answer::Refused(RenewalRefusal::StartWait);
    assert_eq!(grantor.renew(joined, &renewal(1, 1)), refused);
    assert_eq!(
        grantor.renew(joined + wait, &renewal(1, 1)),
        Answer::Granted
    );
}

/// After a power loss on all nodes, a failover can rely on the stored position (P3).
#[test]
fn a_stored_flush_lsn_survives_a_restart() {
    let reported = Some((Epoch(2), Lsn(7)));
    let grantor = Grantor::started(Epoch(3), reported, Some(1), Mono::ZERO, timing().promise());
    assert_eq!(grantor.reported(), reported);
    assert_eq!(grantor.flush_lsn(Epoch(2)), Some(Lsn(7)));
    assert!(grantor.remembers(Epoch(2)));
    assert!(!grantor.remembers(Epoch(3)), "it may have heard of that");
    assert!(!grantor.remembers(Epoch(1)), "newer words took its place");
}

/// A grant to a holder that was only collecting proves nothing, because another may hold a lease
/// that is unknown here. The majorities change with the voters, so both could hold one.
#[test]
fn a_collecting_holder_waits_after_a_membership_change() {
    let mut grantor = ready();
    grantor.adopt(Epoch(2));
    assert_eq!(grantor.renew(Mono::ZERO, &renewal(2, 1)), Answer::Granted);
    let wait = timing().promise();
    grantor.set_membership(2, Mono::ZERO, wait);
    let under_new = |epoch, held| Renewal {
        membership: 2,
        held,
        ..renewal(epoch, 1)
    };
    let refused = Answer::Refused(RenewalRefusal::StartWait);
    assert_eq!(grantor.renew(Mono::ZERO, &under_new(2, false)), refused);
    // A lease that is held is the only one.
    let held = grantor.clone().renew(Mono::ZERO, &under_new(2, true));
    assert_eq!(held, Answer::Granted);
    let later = Mono::ZERO + wait;
    assert_eq!(grantor.renew(later, &under_new(2, false)), Answer::Granted);
}

/// The holder may never have got the previous epoch's lease, so its grants under the old membership
/// give it no advantage.
#[test]
fn a_reelected_holder_waits_after_a_membership_change() {
    let wait = timing().promise();
    for epoch in [3, 4] {
        let mut grantor = ready();
        grantor.adopt(Epoch(2));
        assert_eq!(grantor.renew(Mono::ZERO, &renewal(2, 1)), Answer::Granted);
        grantor.adopt(Epoch(epoch));
        grantor.set_membership(2, Mono::ZERO, wait);
        let asked = Renewal {
            membership: 2,
            ..renewal(epoch, 1)
        };
        let refused = Answer::Refused(RenewalRefusal::StartWait);
        assert_eq!(grantor.renew(Mono::ZERO, &asked), refused, "{epoch}");
        let later = Mono::ZERO + wait;
        assert_eq!(grantor.renew(later, &asked), Answer::Granted, "{epoch}");
    }
}
