//! Adoption is refused unless every precondition holds.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use pgha_core::{Generation, Mono};

use super::*;
use crate::frame::{self, FrameReader};
use crate::guard::Primary;
use crate::guard::channel::Wake;
use crate::guard::emptying::Emptying;
use crate::guard::setup::Options;
use crate::message::EmptyCause;
use crate::take_over::Retire;
use crate::{LeaseBoard, PrimaryEpoch, ReleaseRoute, Secret};

const EPOCH: Epoch = Epoch(4);
const WATCHDOG: &str = "/nowhere/watchdog";

/// The guard of a standby whose sidecar is gone. No process belongs to it.
fn orphaned_guard() -> Guard {
    let options = Options {
        control_fd: 0,
        board_fd: 0,
        run_dir: "/nowhere".into(),
        lock_path: "/nowhere/lock".into(),
        release_program: "/nowhere/pgha".into(),
        ack_wait: Duration::ZERO,
        release_timeout: Duration::ZERO,
        watchdog: Some(WATCHDOG.into()),
    };
    let (control, _) = UnixStream::pair().expect("made");
    let control = Channel::new(control).expect("made");
    let board = LeaseBoard::create().expect("made");
    let mut guard = Guard::new(options, board, control, Wake::new().expect("made"));
    guard.control = None;
    guard.phase = Phase::Running;
    guard.role = Role::Standby(EPOCH);
    guard.highest_epoch = EPOCH;
    // No signal is sent in these tests, and none would find a process.
    guard.postmaster = Some(u32::MAX);
    guard.started = ("/data".into(), Mono::from_millis(7));
    guard
}

fn adopt_request() -> Adopt {
    Adopt {
        data_dir: "/data".into(),
        epoch: EPOCH,
        watchdog: Some(WATCHDOG.into()),
        library: pgha_board::VERSION,
    }
}

/// A caller's connection, and the caller's end of it.
fn caller() -> (Channel, UnixStream) {
    let (ours, theirs) = UnixStream::pair().expect("made");
    (Channel::new(ours).expect("made"), theirs)
}

fn receive(theirs: &mut UnixStream) -> Event {
    let mut frames = FrameReader::default();
    let mut bytes = [0; 4096];
    let count = theirs.read(&mut bytes).expect("an answer");
    frames.push(&bytes[..count]);
    let event = frames.next().expect("well formed").expect("whole");
    event.expect("an event")
}

/// The refusal of an otherwise adoptable guard after one fault is applied.
fn refusal(fault: impl FnOnce(&mut Guard)) -> Refusal {
    let mut guard = orphaned_guard();
    fault(&mut guard);
    let (channel, mut theirs) = caller();
    let before = guard.control.is_some();
    assert!(guard.handle_adoption(channel, &adopt_request()).is_some());
    assert_eq!(guard.control.is_some(), before, "nothing has changed");
    match receive(&mut theirs) {
        Event::Refused { command, why } if command == "adopt" => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn orphaned_standby_is_adopted() {
    let mut guard = orphaned_guard();
    let (channel, mut theirs) = caller();
    assert!(guard.handle_adoption(channel, &adopt_request()).is_none());
    let Event::Adopted(standby) = receive(&mut theirs) else {
        panic!("refused");
    };
    assert_eq!((standby.pid, standby.epoch), (u32::MAX, EPOCH));
    assert_eq!(standby.since, Mono::from_millis(7));
    // A command from a later version must not close the connection, which would kill a primary's
    // tree.
    let frame = frame::encode(&serde_json::json!({"lend": {"epoch": 4}}));
    theirs.write_all(&frame.expect("fits")).expect("sent");
    guard.handle_commands();
    let Event::Refused { command, why } = receive(&mut theirs) else {
        panic!("not answered");
    };
    assert_eq!(command, "lend");
    assert!(matches!(why, Refusal::Unknown { .. }), "{why}");
    assert!(guard.control.is_some());
}

type Fault = fn(&mut Guard);

#[test]
fn each_unmet_precondition_refuses_adoption() {
    let faults: [(Fault, Refusal); 10] = [
        (
            |guard| guard.control = Some(caller().0),
            Refusal::SidecarLives,
        ),
        (
            |guard| {
                guard.postmaster = None;
                guard.retire(Retire {
                    fast: Duration::from_secs(600),
                    immediate: Duration::ZERO,
                });
            },
            Refusal::Leaving,
        ),
        (
            |guard| guard.phase = Phase::Emptying(Emptying::new(EmptyCause::Requested, Mono::ZERO)),
            Refusal::BeingEmptied,
        ),
        (|guard| guard.phase = Phase::Idle, Refusal::NotRunning),
        (|guard| guard.postmaster = None, Refusal::NotRunning),
        (
            |guard| {
                guard.role = Role::Primary(Primary {
                    tenure: PrimaryEpoch {
                        epoch: EPOCH,
                        secret: Secret::new([0; 32]),
                        route: route(),
                    },
                    deadlines: pgha_core::lease::Deadlines::NEVER.into(),
                    was_standby: true,
                });
            },
            Refusal::WasPrimary { epoch: EPOCH },
        ),
        (
            |guard| guard.ended_epoch = EPOCH,
            Refusal::WasPrimary { epoch: EPOCH },
        ),
        (
            |guard| guard.started.0 = "/other".into(),
            Refusal::AnotherDirectory {
                runs_in: "/other".into(),
            },
        ),
        // The sidecar has lost its store.
        (
            |guard| guard.highest_epoch = Epoch(5),
            Refusal::Stale {
                epoch: EPOCH,
                seen: Epoch(5),
            },
        ),
        (
            |guard| guard.options.watchdog = None,
            Refusal::WatchdogChanged,
        ),
    ];
    for (fault, why) in faults {
        assert_eq!(refusal(fault), why);
    }
}

fn route() -> ReleaseRoute {
    ReleaseRoute {
        cluster_id: "c".into(),
        generation: Generation(1),
        holder: "n1".into(),
        peers: Vec::new(),
    }
}

#[test]
fn sidecar_with_another_library_is_refused() {
    let request = Adopt {
        library: 0,
        ..adopt_request()
    };
    let refused = orphaned_guard().check_adoption(&request);
    assert_eq!(refused, Err(Refusal::OtherLibrary));
}

#[test]
fn unknown_reason_still_decodes_as_a_refusal() {
    let text = r#"{"refused": {"order": "adopt", "why": {"too_late": {"by_ms": 3}}}}"#;
    let event: Event = serde_json::from_str(text).expect("an event");
    assert!(
        matches!(&event, Event::Refused { why: Refusal::Other(why), .. } if why.contains("too_late")),
        "{event:?}"
    );
}
