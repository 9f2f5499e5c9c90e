//! How an epoch is released if the sidecar, the guard or both are killed, or the release program
//! hangs.

use std::time::{Duration, Instant};

use nix::sys::ptrace;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use pgha_core::{Epoch, MemberName};
use pgha_guard::{EmptyCause, Event, GuardCommand, GuardLock, ReleaseOutcome};

use crate::postgres::busy_primary;
use crate::proc::{self, await_that};
use crate::protocol::Request;
use crate::sidecar::Sidecar;
use crate::world::{World, primary, route, secret, standby};

fn await_outcome(sidecar: &Sidecar) -> (Epoch, ReleaseOutcome) {
    sidecar.event("ReleaseFinished", |event| match event {
        Event::ReleaseFinished { epoch, outcome } => Some((epoch, outcome)),
        _ => None,
    })
}

#[test]
fn guard_sends_an_unacknowledged_release_to_the_latest_route() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    sidecar.set_deadline(1, 2000);
    sidecar.start(world.shell("sleep 600", primary(1)));
    let mut new = route();
    new.peers.pop();
    sidecar.send_command(GuardCommand::Route {
        epoch: Epoch(1),
        route: new,
    });
    sidecar.empty(1);
    assert_eq!(await_outcome(&sidecar), (Epoch(1), ReleaseOutcome::Sent));
    let note = world.await_released();
    let names: Vec<MemberName> = note.route.peers.into_iter().map(|peer| peer.name).collect();
    assert_eq!(names, ["n2".into()]);
    sidecar.quit();
}

/// A stalled sidecar may have a commit acknowledgement in a socket, and its gate is still open by
/// its clock when it resumes.
#[test]
fn epoch_of_a_stalled_sidecar_is_released_at_the_deadline() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    sidecar.set_deadline(1, 1500);
    let renewed = Instant::now();
    let shell = sidecar.start(world.shell("sleep 600", primary(1)));
    proc::signal(shell, Signal::SIGKILL);
    sidecar.await_empty();
    await_that("the release", || world.was_released());
    let waited = renewed.elapsed();
    assert!(waited >= Duration::from_millis(1400), "{waited:?}");
    sidecar.quit();
}

/// While one epoch's release hangs, the next tree is started, emptied and proven empty.
#[test]
fn a_hanging_release_program_is_no_part_of_the_tree_and_has_a_deadline() {
    let world = World::new();
    std::fs::write(world.path("released.hang"), "").expect("written");
    let mut sidecar = world.sidecar();
    sidecar.renew(1, 2000);
    sidecar.start(world.shell("sleep 600", primary(1)));
    sidecar.empty(1);
    // Without an acknowledgement, a start leaves the release to the guard at once.
    let shell = sidecar.start(world.shell("sleep 600 & sleep 600", standby(1)));
    let mut program = None;
    await_that("the release program", || {
        program = release_program(sidecar.guard);
        program.is_some()
    });
    let program = program.expect("just seen");
    await_that("both sleepers", || world.living().len() == 3);
    sidecar.empty(1);
    assert_eq!(world.living(), [0; 0]);
    assert!(!proc::is_alive(shell));
    assert!(proc::is_alive(program), "not of the tree");
    assert_eq!(
        await_outcome(&sidecar),
        (Epoch(1), ReleaseOutcome::TimedOut)
    );
    assert!(!proc::is_alive(program));
    assert!(!world.was_released());
    sidecar.quit();
}

/// The guard's child that is the release program.
fn release_program(guard: u32) -> Option<u32> {
    let children = std::fs::read_to_string(format!("/proc/{guard}/task/{guard}/children"));
    let children = children.expect("alive");
    children
        .split_ascii_whitespace()
        .filter_map(|pid| pid.parse().ok())
        .find(|pid: &u32| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).any(|word| word == b"release")
        })
}

/// Linux releases the files of a killed sidecar from the highest number down, and the guard waits
/// for this one.
#[test]
fn the_connection_to_the_guard_has_the_highest_descriptor_of_the_sidecar() {
    let world = World::new();
    let sidecar = world.sidecar();
    let (number, target) = proc::highest_descriptor(sidecar.pid());
    assert!(
        number >= 1000 && target.starts_with("socket:"),
        "{number}: {target}"
    );
    sidecar.quit();
}

#[test]
fn the_sidecar_of_a_primary_is_killed() {
    let (world, mut sidecar, _, mut clients) = busy_primary(4);
    let guard = sidecar.guard;
    sidecar.kill();
    let note = world.await_released();
    let runs = |pid: &u32| proc::can_run(*pid);
    assert_eq!(world.living().into_iter().find(runs), None, "too early");
    assert_eq!((note.epoch, &note.secret), (Epoch(1), &secret(1)));
    assert_eq!(note.cause, EmptyCause::SidecarGone);
    assert_eq!(note.route, route());
    assert!(note.seen_to_fenced_us <= note.seen_to_empty_us);
    assert!(
        note.seen_to_empty_us < 200_000,
        "{} us",
        note.seen_to_empty_us
    );
    await_that("the guard to leave", || !proc::is_alive(guard));
    assert!(!world.run_dir().join("guard.pid").exists());
    assert!(!world.run_dir().join("guard.sock").exists());
    GuardLock::try_take(&world.lock_path()).expect("free");
    clients.await_exit();
}

/// Starts a primary's tree of two processes, and traces the child. Like a process that waits for its
/// disk, it does not stop, and its parent does not learn of its exit until the tracer allows it.
fn traced_child(world: &World, sidecar: &mut Sidecar) -> Pid {
    sidecar.renew(1, 2000);
    let shell = sidecar.start(world.shell("sleep 600 & exec sleep 600", primary(1)));
    await_that("both sleepers", || world.living().len() == 2);
    let child = world.living().into_iter().find(|pid| *pid != shell);
    let child = child.expect("one of two");
    let traced = Pid::from_raw(child.cast_signed());
    ptrace::seize(traced, ptrace::Options::empty()).expect("a descendant");
    traced
}

#[test]
fn a_requested_stop_reveals_the_secret_only_once_the_tree_is_empty() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    let traced = traced_child(&world, &mut sidecar);
    sidecar.send_command(GuardCommand::Empty { epoch: Epoch(1) });
    sidecar.event("Stuck", |event| {
        matches!(event, Event::Stuck { .. }).then_some(())
    });
    waitpid(traced, None).expect("its end");
    assert_eq!(sidecar.await_empty().secret, Some(secret(1)));
    assert!(!world.was_released());
}

#[test]
fn a_process_that_does_not_stop_delays_the_release_until_it_has_exited() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    let traced = traced_child(&world, &mut sidecar);
    sidecar.kill();
    await_that("the kill", || world.living().is_empty());
    std::thread::sleep(Duration::from_millis(200));
    assert!(!world.was_released(), "released too early");
    waitpid(traced, None).expect("its end");
    assert_eq!(world.await_released().secret, secret(1));
    await_that("the guard to leave", || !proc::is_alive(sidecar.guard));
}

#[test]
fn the_guard_is_killed_and_the_sidecar_empties_what_it_left() {
    let (world, mut sidecar, postmaster, mut clients) = busy_primary(4);
    let backends = world.busy_backends();
    // Stopped, so that it is certain to be left over.
    proc::signal(backends[0], Signal::SIGSTOP);
    proc::signal(sidecar.guard, Signal::SIGKILL);
    let status = sidecar.await_gone();
    assert!(status.contains("signal: 9"), "{status}");
    await_that("the kernel to kill the postmaster", || {
        !proc::is_alive(postmaster)
    });
    assert!(proc::is_alive(backends[0]));
    GuardLock::try_take(&world.lock_path()).expect_err("the leftover holds the lock");
    sidecar.request(&Request::KillAndEmpty);
    assert!(sidecar.await_emptied() >= 1);
    assert_eq!(world.living(), [0; 0]);
    assert_eq!(
        proc::state(backends[0]),
        None,
        "adopted, killed and reaped by the sidecar"
    );
    clients.await_exit();
    // And a new guard can start where the old one ended, for a new epoch.
    sidecar.request(&Request::Respawn);
    let mut sidecar = sidecar.await_ready();
    sidecar.renew(2, 1200);
    sidecar.start(world.postgres(primary(2)));
    world.await_postgres();
    sidecar.signal_postmaster(2, pgha_guard::PostmasterSignal::Fast);
    sidecar.await_empty();
    assert_eq!(world.cluster_state(), "shut down");
    sidecar.quit();
}

#[test]
fn both_are_killed_and_the_next_sidecar_empties() {
    let (world, mut sidecar, _, mut clients) = busy_primary(4);
    // Stopped, so that it cannot see the postmaster's death and leave by itself.
    let backends = world.busy_backends();
    proc::signal(backends[0], Signal::SIGSTOP);
    // Kill the guard first, or it would empty the tree.
    proc::signal(sidecar.guard, Signal::SIGKILL);
    sidecar.kill();
    assert!(proc::is_alive(backends[0]));
    let mut next = world.sidecar();
    next.request(&Request::TakeOver);
    assert!(next.await_emptied() >= 1);
    assert_eq!(world.living(), [0; 0]);
    clients.await_exit();
    assert!(!world.was_released(), "nobody could prove anything in time");
    next.quit();
}
