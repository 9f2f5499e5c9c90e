use super::*;

fn at(second: u64) -> Mono {
    Mono::from_millis(1_000_000 + second * 1000)
}

const WORKS: DiskIo = DiskIo {
    flushed_in: Some(Duration::from_secs(1)),
    pending: None,
};

fn pending(second: u64) -> DiskIo {
    DiskIo {
        pending: Some((at(second), "no answer".to_owned())),
        ..WORKS
    }
}

/// Ticks once a second, and returns the state after the last tick.
fn ticks(health: &mut Health, seconds: std::ops::RangeInclusive<u64>, io: &DiskIo) -> DiskState {
    seconds.for_each(|second| health.tick(at(second), false, io));
    health.disk()
}

#[test]
fn a_stall_begins_and_ends_unsteady() {
    let health = &mut Health::default();
    assert_eq!(ticks(health, 0..=0, &DiskIo::default()), DiskState::Unknown);
    assert_eq!(ticks(health, 1..=1, &WORKS), DiskState::Working);
    assert_eq!(ticks(health, 2..=6, &pending(2)), DiskState::Working);
    assert_eq!(ticks(health, 7..=11, &pending(2)), DiskState::Unsteady);
    assert_eq!(ticks(health, 12..=12, &pending(2)), DiskState::Hung);
    let back = WORKS;
    assert_eq!(ticks(health, 13..=21, &back), DiskState::Unsteady);
    assert_eq!(ticks(health, 22..=22, &back), DiskState::Working);
}

#[test]
fn wal_hangs_only_while_it_is_awaited_and_stands_still() {
    for (is_awaited, step, expected) in [
        (true, 0, DiskState::Hung),
        (true, 8, DiskState::Working),
        (false, 0, DiskState::Working),
    ] {
        let mut health = Health::default();
        for second in 0..=10 {
            health.record_wal_flush(Lsn(second * step), is_awaited, at(second));
            health.tick(at(second), false, &WORKS);
        }
        assert_eq!(health.disk(), expected, "{is_awaited} {step}");
    }
}

#[test]
fn a_pause_or_a_suspension_restarts_every_clock() {
    for is_pause in [true, false] {
        let health = &mut Health::default();
        let observe = |health: &mut Health, second| {
            health.record_wal_flush(Lsn(8), true, at(second));
            health.record_login(Some("no memory".to_owned()), at(second));
        };
        observe(health, 0);
        health.record_progress(None, at(0));
        health.tick(at(0), false, &WORKS);
        for second in (1..20).filter(|_| !is_pause) {
            health.tick(at(second), true, &WORKS);
        }
        observe(health, 20);
        health.tick(at(20), !is_pause, &WORKS);
        assert_eq!(health.disk(), DiskState::Working);
        assert_eq!(health.login_problem(), None);
        assert!(health.has_advanced_within(Duration::from_secs(5), at(24)));
        assert!(!health.is_silent_too_long(at(0), true, at(30)));
        assert!(health.is_silent_too_long(at(0), true, at(31)));
        assert_eq!(ticks(health, 21..=29, &pending(0)), DiskState::Unsteady);
        assert_eq!(ticks(health, 30..=30, &pending(0)), DiskState::Hung);
    }
}

#[test]
fn a_stalled_disk_explains_the_silence_of_a_primary() {
    let health = &mut Health::default();
    ticks(health, 0..=30, &pending(2));
    assert!(health.is_silent_too_long(at(0), false, at(30)));
    assert!(!health.is_silent_too_long(at(0), true, at(30)));
    ticks(health, 31..=41, &WORKS);
    assert!(!health.is_silent_too_long(at(0), true, at(40)));
    assert!(health.is_silent_too_long(at(0), true, at(41)));
}

/// A frozen PostgreSQL fails the test logins too, and cannot shut down cleanly.
#[test]
fn failing_logins_explain_errors_of_the_probe_but_not_timeouts() {
    let health = &mut Health::default();
    health.record_login(Some("no response".to_owned()), at(0));
    ticks(health, 0..=11, &WORKS);
    assert!(health.is_silent_too_long(at(0), true, at(11)));
    health.record_probe_error(at(11));
    assert!(!health.is_silent_too_long(at(0), true, at(11)));
}

#[test]
fn one_good_login_ends_a_streak_of_failures() {
    let mut health = Health::default();
    for second in 0..=16 {
        assert_eq!(health.login_problem(), None, "{second}");
        health.record_login((second != 5).then(|| "no memory".to_owned()), at(second));
    }
    assert_eq!(health.login_problem(), Some("no memory"));
}
