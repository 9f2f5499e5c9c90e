use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use super::*;

/// A clock that advances only when it is set.
#[derive(Default)]
struct ManualClock(AtomicU64);

impl ManualClock {
    fn at(millis: u64) -> Arc<Self> {
        let clock = Arc::new(Self::default());
        clock.set(millis);
        clock
    }

    fn set(&self, millis: u64) {
        self.0.store(millis * 1_000_000, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Mono {
        Mono::from_nanos(self.0.load(Ordering::SeqCst))
    }
}

fn setting(epoch: u64, hold_at: u64, close_at: u64) -> GateSetting {
    GateSetting {
        epoch: Epoch(epoch),
        hold_at: Mono::from_millis(hold_at),
        close_at: Mono::from_millis(close_at),
    }
}

fn extend(gate: &Gate, epoch: u64, hold_at: u64, close_at: u64) -> Result<(), GateRefused> {
    let [hold_at, close_at] = [hold_at, close_at].map(Mono::from_millis);
    gate.extend(Epoch(epoch), hold_at, close_at)
}

/// A gate that is open for epoch 1, with a stopped clock.
fn open() -> Gate {
    let gate = Gate::with_clock(ManualClock::at(100));
    gate.set(setting(1, 200, 300)).unwrap();
    gate
}

#[test]
fn starts_closed_and_follows_its_deadlines() {
    let clock = ManualClock::at(100);
    let gate = Gate::with_clock(clock.clone());
    assert!(!gate.is_open() && gate.enter().is_none());
    gate.set(setting(1, 200, 300)).unwrap();
    let permit = gate.enter().unwrap();
    assert!(permit.may_pass());
    clock.set(200);
    assert!(gate.enter().is_none(), "held from hold_at on");
    assert!(!permit.may_pass() && gate.is_open());
    clock.set(300);
    assert!(!permit.may_pass() && !gate.is_open());
}

#[test]
fn final_messages_pass_briefly() {
    let clock = ManualClock::at(100);
    let gate = Gate::with_clock(clock.clone());
    gate.set(setting(1, 200, 1000)).unwrap();
    let permit = gate.enter().unwrap();
    assert!(!permit.may_finish());
    permit.allow_final_messages();
    gate.close();
    assert!(permit.may_finish() && !permit.may_pass());
    clock.set(200);
    assert!(
        !permit.may_finish(),
        "a process that stood still tells nothing late"
    );
}

#[test]
fn sessions_resume_after_a_lapse_but_never_after_a_close() {
    let clock = ManualClock::at(100);
    let gate = Gate::with_clock(clock.clone());
    gate.set(setting(1, 200, 300)).unwrap();
    let permit = gate.enter().unwrap();
    clock.set(300);
    assert!(!permit.may_pass() && !permit.is_closed());
    extend(&gate, 1, 400, 500).unwrap();
    assert!(permit.may_pass());
    gate.close();
    let over = Err(GateRefused::Closed { epoch: Epoch(1) });
    assert_eq!(extend(&gate, 1, 400, 500), over);
    assert_eq!(gate.set(setting(1, 400, 500)), over);
    assert!(!permit.may_pass() && permit.is_closed());
    assert_eq!(gate.setting(), GateSetting::CLOSED);
}

#[test]
fn a_reinstated_primary_keeps_its_sessions_unless_they_were_cut() {
    let gate = open();
    let permit = gate.enter().unwrap();
    gate.suspend(Epoch(1));
    assert!(!permit.may_pass() && !gate.is_open());
    gate.reinstate(setting(2, 200, 300)).unwrap();
    assert!(permit.may_pass());
    assert_eq!(permit.epoch(), Epoch(2));
    gate.close();
    gate.reinstate(setting(3, 200, 300)).unwrap();
    assert!(permit.is_closed() && gate.is_open());
}

#[test]
fn commands_of_other_epochs_are_refused() {
    let gate = Gate::with_clock(ManualClock::at(100));
    gate.set(setting(2, 200, 300)).unwrap();
    let refused = |asked| {
        let (asked, current) = (Epoch(asked), Epoch(2));
        Err(GateRefused::OtherEpoch { asked, current })
    };
    assert_eq!(gate.set(setting(1, 200, 300)), refused(1));
    assert_eq!(extend(&gate, 3, 200, 300), refused(3));
    gate.drain(Epoch(1));
    assert!(gate.may_enter());
    gate.close();
    assert!(gate.set(setting(2, 200, 300)).is_err());
    gate.set(setting(3, 200, 300)).unwrap();
    assert!(gate.is_open());
}

#[test]
fn a_new_epoch_ends_the_sessions_of_the_old() {
    let gate = open();
    let old = gate.enter().unwrap();
    gate.set(setting(2, 200, 300)).unwrap();
    assert!(!old.may_pass() && old.is_closed());
    let new = gate.enter().unwrap();
    assert!(new.may_pass());
}

#[test]
fn a_drain_holds_only_new_sessions() {
    let gate = open();
    let permit = gate.enter().unwrap();
    gate.drain(Epoch(1));
    assert!(gate.enter().is_none() && gate.enter_to_cancel().is_some());
    assert!(permit.is_draining() && permit.may_pass());
}

/// Odd epochs are set with a deadline in the past, even ones with one far ahead; whatever a
/// session reads while they are written, it must never pass for the epoch that is over.
#[test]
fn no_epoch_passes_with_the_deadline_of_another() {
    let clock = ManualClock::at(1000);
    let gate = Arc::new(Gate::with_clock(clock));
    let stop = Arc::new(AtomicBool::new(false));
    let sessions: Vec<_> = (0..4)
        .map(|_| {
            let (gate, stop) = (Arc::clone(&gate), Arc::clone(&stop));
            thread::spawn(move || {
                let mut passed = 0_u64;
                loop {
                    // Read first: the check after the last epoch was set must find it open.
                    let is_last_check = stop.load(Ordering::SeqCst);
                    let cell = gate.cell();
                    if cell.may_pass() {
                        assert_eq!(cell.epoch().0 % 2, 0, "epoch {} passed", cell.epoch());
                        passed += 1;
                    }
                    if let Some(permit) = gate.enter() {
                        assert_eq!(permit.epoch().0 % 2, 0, "epoch {} entered", permit.epoch());
                    }
                    if is_last_check {
                        break;
                    }
                }
                passed
            })
        })
        .collect();
    for epoch in 1..=20_000 {
        let close_at = if epoch % 2 == 0 { 1_000_000 } else { 500 };
        gate.set(setting(epoch, close_at, close_at)).unwrap();
        if epoch % 2 == 0 {
            extend(&gate, epoch, 2_000_000, 2_000_000).unwrap();
        }
    }
    stop.store(true, Ordering::SeqCst);
    for session in sessions {
        assert!(session.join().unwrap() > 0, "a session never passed at all");
    }
}

/// Closing races with extensions: once closed, no extension may open it again.
#[test]
fn an_extension_never_undoes_a_close() {
    for _ in 0..500 {
        let gate = Arc::new(Gate::with_clock(ManualClock::at(1)));
        gate.set(setting(1, 1_000, 1_000)).unwrap();
        let extending = Arc::clone(&gate);
        let extender = thread::spawn(move || {
            let mut deadline = 1_000;
            while extend(&extending, 1, deadline, deadline).is_ok() {
                deadline += 1;
            }
        });
        gate.close();
        assert!(!gate.is_open());
        extender.join().unwrap();
        assert!(!gate.is_open(), "an extension opened a closed gate");
    }
}
