//! The next sidecar adopts a standby's guard while PostgreSQL keeps running.

use std::io::Read;
use std::os::unix::net::{UnixListener, UnixStream};

use nix::sys::signal::Signal;
use pgha_core::Epoch;
use pgha_guard::{AdoptError, EmptyCause, GuardCommand, GuardOptions, PostmasterSignal, Retire};

use crate::postgres::with_postgres;
use crate::proc::{self, await_that};
use crate::protocol::Request;
use crate::sidecar::Sidecar;
use crate::world::{World, primary, secret, standby};

const SCRIPT: &str = "sleep 600 & wait";

/// A shell that runs as a standby without a sidecar.
fn orphaned_standby(world: &World) -> (Sidecar, u32) {
    let mut sidecar = world.sidecar();
    let postmaster = sidecar.start(world.shell(SCRIPT, standby(4)));
    sidecar.kill();
    (sidecar, postmaster)
}

#[test]
fn survives_successive_sidecars_and_accepts_their_commands() {
    let (world, mut first, postmaster) = with_postgres(standby(4));
    first.kill();
    let guard = first.guard;
    let mut last = world.sidecar();
    assert_eq!(last.adopt(5), Ok(postmaster));
    assert_eq!(last.guard, guard);
    last.kill();
    let mut next = world.sidecar();
    assert_eq!(next.adopt(5), Ok(postmaster));
    assert_eq!(world.query("SELECT pg_is_in_recovery()"), "t");
    next.signal_postmaster(4, PostmasterSignal::Fast);
    assert!(
        next.await_refusal()
            .to_string()
            .contains("epoch 4 was superseded")
    );
    next.signal_postmaster(5, PostmasterSignal::Fast);
    next.await_empty();
    assert_eq!(world.cluster_state(), "shut down in recovery");
    next.start(world.postgres(standby(5)));
    next.empty(5);
    next.send_command(GuardCommand::Quit);
    next.await_gone();
    await_that("the guard to leave", || !proc::is_alive(guard));
}

#[test]
fn enforces_the_deadlines_of_its_new_sidecar() {
    let world = World::new();
    let (_first, postmaster) = orphaned_standby(&world);
    let mut next = world.sidecar();
    assert_eq!(next.adopt(4), Ok(postmaster));
    let deadline = next.set_deadline(5, 800);
    next.assume(5);
    let report = next.await_empty();
    assert_eq!(report.cause, EmptyCause::Deadline);
    assert!(report.seen_at >= deadline);
    assert_eq!(report.secret, Some(secret(5)));
    assert_eq!(world.living(), [0; 0]);
}

#[test]
fn exit_is_seen_by_a_sidecar_that_is_not_its_parent() {
    let world = World::new();
    let (first, postmaster) = orphaned_standby(&world);
    let mut next = world.sidecar();
    assert_eq!(next.adopt(4), Ok(postmaster));
    proc::signal(first.guard, Signal::SIGKILL);
    next.await_gone();
    next.request(&Request::KillAndEmpty);
    next.await_emptied();
    assert_eq!(world.living(), [0; 0]);
    next.request(&Request::Respawn);
    let mut next = next.await_ready();
    next.start(world.shell(SCRIPT, standby(4)));
    // A stalled guard is killed too.
    next.kill();
    let mut last = world.sidecar();
    last.adopt(4).expect("adopted");
    proc::signal(last.guard, Signal::SIGSTOP);
    last.request(&Request::KillAndEmpty);
    last.await_emptied();
    assert_eq!(world.living(), [0; 0]);
}

#[test]
fn refused_sidecar_can_still_retire_the_guard() {
    let world = World::new();
    let mut first = world.sidecar();
    let postmaster = first.start(world.shell(SCRIPT, standby(4)));
    let mut next = world.sidecar();
    let why = next.adopt(4).expect_err("its sidecar lives");
    assert!(why.contains("another sidecar"), "{why}");
    first.kill();
    let why = next.adopt(3).expect_err("it lost its store");
    assert!(why.contains("epoch 3 was superseded"), "{why}");
    assert!(proc::is_alive(postmaster));
    next.request(&Request::TakeOver);
    next.await_emptied();
    assert_eq!(world.living(), [0; 0]);
    let why = next.adopt(4).expect_err("nothing is left");
    assert!(why.contains("no guard"), "{why}");
}

#[test]
fn a_primary_is_not_adopted() {
    let world = World::new();
    let mut first = world.sidecar();
    first.renew(5, 1200);
    first.start(world.shell(SCRIPT, primary(5)));
    let mut next = world.sidecar();
    next.adopt(5).expect_err("its sidecar lives");
    first.kill();
    next.adopt(5).expect_err("it is ended, and released");
    assert_eq!(world.await_released().epoch, Epoch(5));
    assert_eq!(world.living(), [0; 0]);
}

/// Release 0.1.0 hangs up on every unknown request.
#[test]
fn guard_that_hangs_up_is_detected_immediately() {
    let world = World::new();
    let listener = UnixListener::bind(world.run_dir().join(pgha_guard::SOCKET)).expect("free");
    let guard = std::thread::spawn(move || {
        let (mut caller, _) = listener.accept().expect("a caller");
        let _ = caller.read(&mut [0; 16]);
    });
    let options = GuardOptions::new(&world.run_dir(), &world.data_dir()).expect("a program");
    let began = std::time::Instant::now();
    let refused = pgha_guard::adopt(&options, Epoch(4)).err();
    assert!(matches!(refused, Some(AdoptError::HungUp)), "{refused:?}");
    assert!(began.elapsed() < std::time::Duration::from_millis(500));
    guard.join().expect("no panic");
}

/// A request from a later version gets a refusal, and the connection stays usable.
#[test]
fn unknown_request_is_answered() {
    let world = World::new();
    let (first, _) = orphaned_standby(&world);
    let mut caller = UnixStream::connect(world.run_dir().join(pgha_guard::SOCKET)).expect("there");
    send(&mut caller, r#"{"lend": {"for_ms": 3}}"#);
    let answer = receive(&mut caller);
    assert!(answer.contains(r#""order":"lend""#), "{answer}");
    assert!(answer.contains("unknown"), "{answer}");
    // With a field that this version does not know.
    let retire = Retire {
        fast: std::time::Duration::from_secs(1),
        immediate: std::time::Duration::from_secs(1),
    };
    let mut retire = serde_json::to_value(retire).expect("serializable");
    retire["politely"] = true.into();
    send(&mut caller, &retire.to_string());
    await_that("the guard to leave", || !proc::is_alive(first.guard));
    assert_eq!(world.living(), [0; 0]);
}

fn send(to: &mut UnixStream, text: &str) {
    use std::io::Write as _;
    let length = u32::try_from(text.len()).expect("short").to_be_bytes();
    to.write_all(&[&length, text.as_bytes()].concat())
        .expect("heard");
}

fn receive(from: &mut UnixStream) -> String {
    let mut length = [0; 4];
    from.read_exact(&mut length).expect("an answer");
    let mut text = vec![0; u32::from_be_bytes(length) as usize];
    from.read_exact(&mut text).expect("whole");
    String::from_utf8(text).expect("JSON")
}
