//! A tree whose lease has lapsed is suspended entirely, resumes with its sessions, and is killed if
//! it does not stay suspended.

use std::time::Duration;

use nix::sys::signal::Signal;
use pgha_core::Epoch;
use pgha_guard::{EmptyCause, Event, clock};

use crate::fencing::{read_watchdog, with_watchdog};
use crate::postgres::{Clients, busy_primary};
use crate::proc::{self, await_that};
use crate::protocol::Request;
use crate::sidecar::Sidecar;
use crate::world::{World, primary};

const LONG_MS: u64 = 600_000;

fn is_stopped(world: &World) -> bool {
    let is_stopped = |pid: &u32| proc::state(*pid).is_some_and(|(state, _)| state == 'T');
    let living = world.living();
    !living.is_empty() && living.iter().all(is_stopped)
}

fn lapse(world: &World, sidecar: &mut Sidecar, epoch: u64, expires_in_ms: u64) {
    let epoch = Epoch(epoch);
    sidecar.request(&Request::Lapse {
        epoch,
        expires_in_ms,
    });
    sidecar.event("Suspended", |event| {
        matches!(event, Event::Suspended { .. }).then_some(())
    });
    await_that("a stopped tree", || is_stopped(world));
}

/// A primary of epoch 2 with four busy sessions, suspended.
fn suspended(expires_in_ms: u64) -> (World, Sidecar, u32, Clients) {
    let (world, mut sidecar, postmaster, clients) = busy_primary(4);
    sidecar.set_deadline(2, LONG_MS);
    sidecar.assume(2);
    lapse(&world, &mut sidecar, 2, expires_in_ms);
    (world, sidecar, postmaster, clients)
}

#[test]
fn a_renewal_or_a_later_epoch_resumes_the_same_sessions() {
    let (world, mut sidecar, _, _clients) = suspended(LONG_MS);
    let stopped = world.living();
    let resumed = |event| matches!(event, Event::Resumed { .. }).then_some(());
    sidecar.request(&Request::Deadline {
        epoch: Epoch(2),
        in_ms: LONG_MS,
    });
    sidecar.event("Resumed", resumed);
    assert_eq!(world.busy_backends().len(), 4);

    lapse(&world, &mut sidecar, 2, LONG_MS);
    sidecar.set_deadline(3, LONG_MS);
    std::thread::sleep(Duration::from_millis(100));
    assert!(
        is_stopped(&world),
        "the lease of epoch 3 is not this tree's yet"
    );
    sidecar.assume(3);
    let backends = world.busy_backends();
    assert!(backends.len() == 4 && backends.iter().all(|pid| stopped.contains(pid)));
    assert!(!world.was_released());
    sidecar.empty(3);
}

#[test]
fn a_suspended_tree_is_killed_at_its_limit() {
    let (world, sidecar, _, mut clients) = suspended(3000);
    assert_eq!(sidecar.await_empty().cause, EmptyCause::Deadline);
    assert_eq!(world.living(), [0; 0]);
    clients.await_exit();
}

#[test]
fn a_process_that_is_continued_from_outside_kills_the_tree() {
    let (world, sidecar, postmaster, mut clients) = suspended(LONG_MS);
    let deadline = clock::now() + Duration::from_millis(200);
    await_that("the deadline", || clock::now() > deadline);
    let child = world.living().into_iter().find(|pid| *pid != postmaster);
    proc::signal(child.expect("a child"), Signal::SIGCONT);
    assert_eq!(sidecar.await_empty().cause, EmptyCause::Escaped);
    assert_eq!(world.living(), [0; 0]);
    clients.await_exit();
}

#[test]
fn sidecar_death_kills_and_releases_a_suspended_tree() {
    let (world, mut sidecar, _, mut clients) = suspended(LONG_MS);
    sidecar.kill();
    assert_eq!(world.await_released().cause, EmptyCause::SidecarGone);
    clients.await_exit();
}

#[test]
fn guard_death_resumes_no_process() {
    let (world, mut sidecar, postmaster, mut clients) = suspended(LONG_MS);
    proc::signal(sidecar.guard, Signal::SIGKILL);
    sidecar.await_gone();
    await_that("the postmaster's end", || !proc::is_alive(postmaster));
    assert!(is_stopped(&world));
    sidecar.request(&Request::KillAndEmpty);
    sidecar.await_emptied();
    clients.await_exit();
}

/// Simulates an `archive_command` that uploads with several threads.
#[test]
fn every_thread_of_a_child_is_stopped_and_the_watchdog_is_fed() {
    let (world, mut pipe) = with_watchdog();
    let mut sidecar = world.sidecar();
    sidecar.set_deadline(1, LONG_MS);
    let writes = "import threading, time\n\
                  def write():\n while True: open('written', 'a').write('.'); time.sleep(0.001)\n\
                  threading.Thread(target=write).start()";
    let script = format!("setsid python3 -c \"{writes}\" & wait");
    sidecar.start(world.shell(&script, primary(1)));
    let written = || std::fs::read(world.data_dir().join("written")).map_or(0, |it| it.len());
    await_that("a write", || written() > 0);
    lapse(&world, &mut sidecar, 1, LONG_MS);
    read_watchdog(&mut pipe);
    let before = written();
    await_that("a fed device", || read_watchdog(&mut pipe) == ".");
    assert_eq!(written(), before);
    sidecar.empty(1);
}

/// Counts the guard's reads, which unlike its time do not depend on the machine.
#[test]
fn thousands_of_processes_are_signalled_before_they_are_inspected() {
    const PROCESSES: usize = 5000;
    let world = World::new();
    let mut sidecar = world.sidecar();
    sidecar.set_deadline(1, LONG_MS);
    // Subshells that wait for a pipe start faster than programs.
    let script =
        format!("mkfifo pipe; for i in $(seq {PROCESSES}); do read x <pipe & done; : >ready; wait");
    sidecar.start(world.shell(&script, primary(1)));
    await_that("all processes", || world.data_dir().join("ready").exists());
    let path = format!("/proc/{}/io", sidecar.guard);
    let reads = || {
        let text = std::fs::read_to_string(&path).expect("the guard runs");
        let count = text.lines().find_map(|line| line.strip_prefix("syscr: "));
        count
            .and_then(|it| it.parse::<usize>().ok())
            .expect("a count")
    };
    let before = reads();
    let epoch = Epoch(1);
    sidecar.request(&Request::Lapse {
        epoch,
        expires_in_ms: LONG_MS,
    });
    let guard = sidecar.guard;
    sidecar.event("Suspended", |event| {
        matches!(event, Event::Suspended { .. }).then_some(())
    });
    proc::signal(guard, Signal::SIGSTOP);
    let used = reads() - before;
    await_that("a stopped tree", || is_stopped(&world));
    proc::signal(guard, Signal::SIGCONT);
    assert!(used < 5 * PROCESSES, "{used} reads");
    sidecar.empty(1);
}
