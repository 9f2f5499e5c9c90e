//! Fencing: the whole tree is killed in time, and the report is accurate. The watchdog, here a
//! pipe, is armed before a primary starts and stopped only once its tree is empty.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use nix::libc::O_NONBLOCK;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use pgha_core::{Epoch, Mono};
use pgha_guard::{EmptyCause, EmptyReport, Event, PostmasterStatus, Refusal, clock};

use crate::postgres::busy_primary;
use crate::proc::{self, Watch, await_that, living_in};
use crate::protocol::{Reply, Request};
use crate::world::{World, primary, secret, standby};

/// From the fault until nothing is left (M5 measured 40 ms).
const EMPTY_WITHIN: Duration = Duration::from_millis(200);

fn empty_at(report: &EmptyReport) -> Mono {
    report.seen_at + Duration::from_micros(report.seen_to_empty_us)
}

/// Asserts that the guard reported an empty tree promptly, and that no process was alive
/// afterwards.
fn assert_report_accurate(world: &World, watch: Watch, killed_at: Mono, report: &EmptyReport) {
    assert_eq!(world.living(), [0; 0], "alive after Empty");
    let last_seen = watch.last_seen();
    println!(
        "{}: fenced {} us, empty {} us after it was seen; seen alive last {:?} after the fault",
        report.cause,
        report.seen_to_fenced_us,
        report.seen_to_empty_us,
        last_seen.since(killed_at),
    );
    assert!(
        last_seen < empty_at(report),
        "alive after it was called empty"
    );
    assert!(
        last_seen < killed_at + EMPTY_WITHIN,
        "{:?}",
        last_seen.since(killed_at)
    );
    assert!(empty_at(report) < killed_at + EMPTY_WITHIN);
}

#[test]
fn busy_backend_dies_with_its_postmaster() {
    let (world, sidecar, postmaster, mut clients) = busy_primary(1);
    let watch = Watch::over(world.data_dir());
    let killed_at = clock::now();
    proc::signal(postmaster, Signal::SIGKILL);
    let status = sidecar.event("PostmasterExited", |event| match event {
        Event::PostmasterExited { pid, status, .. } => Some((pid, status)),
        Event::Empty(_) => panic!("empty before the postmaster's end was seen"),
        _ => None,
    });
    assert_eq!(status, (postmaster, PostmasterStatus::Killed(9)));
    let halted = sidecar.await_halted();
    assert_eq!((halted.epoch, halted.secret), (Epoch(1), Some(secret(1))));
    let report = sidecar.await_empty();
    assert_report_accurate(&world, watch, killed_at, &report);
    assert_eq!(report.cause, EmptyCause::PostmasterExited);
    assert_eq!(report.secret, None, "released twice");
    clients.await_exit();
    sidecar.quit();
    assert!(!world.was_released(), "the sidecar took the release over");
}

#[test]
fn a_stopped_backend_dies_too() {
    let (world, sidecar, postmaster, mut clients) = busy_primary(2);
    let backends = world.busy_backends();
    proc::signal(backends[0], Signal::SIGSTOP);
    await_that("a stopped backend", || {
        proc::state(backends[0]).is_some_and(|it| it.0 == 'T')
    });
    let watch = Watch::over(world.data_dir());
    let killed_at = clock::now();
    proc::signal(postmaster, Signal::SIGKILL);
    let report = sidecar.await_empty();
    assert_report_accurate(&world, watch, killed_at, &report);
    clients.await_exit();
    sidecar.quit();
}

#[test]
fn sixteen_busy_backends_die_on_request() {
    let (world, mut sidecar, _, mut clients) = busy_primary(16);
    assert_eq!(world.busy_backends().len(), 16);
    let watch = Watch::over(world.data_dir());
    let killed_at = clock::now();
    let report = sidecar.empty(1);
    assert_report_accurate(&world, watch, killed_at, &report);
    assert_eq!(report.cause, EmptyCause::Requested);
    clients.await_exit();
    sidecar.quit();
}

#[test]
fn a_frozen_sidecar_does_not_outlive_its_lease() {
    let (world, mut sidecar, _, mut clients) = busy_primary(4);
    // From here on, each renewal extends the deadline by only half a second.
    sidecar.set_deadline(2, 500);
    sidecar.renew(2, 500);
    sidecar.assume(2);
    let watch = Watch::over(world.data_dir());
    proc::signal(sidecar.pid(), Signal::SIGSTOP);
    let frozen_at = clock::now();
    let note = world.await_released();
    assert_eq!(
        living_in(&world.data_dir()).len(),
        0,
        "released before empty"
    );
    assert_eq!((note.epoch, note.cause), (Epoch(2), EmptyCause::Deadline));
    proc::signal(sidecar.pid(), Signal::SIGCONT);
    let report = sidecar.await_empty();
    assert_eq!(report.cause, EmptyCause::Deadline);
    let deadline = frozen_at + Duration::from_millis(500);
    assert_report_accurate(&world, watch, deadline, &report);
    // The last renewal was sent some milliseconds before the freeze.
    assert!(
        report.seen_at + Duration::from_millis(200) > deadline,
        "killed before its time"
    );
    clients.await_exit();
}

#[test]
fn a_guard_that_was_frozen_past_the_deadline_kills_at_once() {
    let (world, mut sidecar, _, mut clients) = busy_primary(4);
    let deadline = sidecar.set_deadline(2, 300);
    sidecar.assume(2);
    proc::signal(sidecar.guard, Signal::SIGSTOP);
    await_that("the deadline", || clock::now() > deadline);
    let watch = Watch::over(world.data_dir());
    let resumed_at = clock::now();
    proc::signal(sidecar.guard, Signal::SIGCONT);
    let report = sidecar.await_empty();
    assert_eq!(report.cause, EmptyCause::Deadline);
    assert_report_accurate(&world, watch, resumed_at, &report);
    clients.await_exit();
    sidecar.quit();
}

/// Tries every way to escape: a new session, an orphan, another directory, ignored signals, being
/// stopped and deep nesting.
#[test]
fn no_process_escapes() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    let script = "
        trap '' TERM INT QUIT HUP
        setsid sleep 600 &
        (setsid sh -c 'sleep 600 & sleep 600' &) &
        sh -c 'sh -c \"sh -c \\\"sleep 600; true\\\"; true\"; true' &
        sh -c 'kill -STOP $$; sleep 600' &
        (cd / && exec sh -c 'echo $$ > \"$0\"; exec sleep 600' \"$0\" ) &
        (while :; do sleep 0.01 & done) &
        sleep 600"
        .replace(
            "\"$0\"",
            &format!("'{}'", world.path("elsewhere").display()),
        );
    let shell = sidecar.start(world.shell(&script, standby(1)));
    await_that("a large tree", || world.living().len() > 12);
    await_that("one elsewhere", || world.path("elsewhere").exists());
    let mut elsewhere = None;
    await_that("its number", || {
        let written = std::fs::read_to_string(world.path("elsewhere"));
        elsewhere = written.ok().and_then(|pid| pid.trim().parse::<u32>().ok());
        elsewhere.is_some()
    });
    let elsewhere = elsewhere.expect("just read");
    assert!(proc::is_alive(shell) && proc::is_alive(elsewhere));
    let report = sidecar.empty(1);
    assert_eq!(world.living(), [0; 0]);
    assert!(!proc::is_alive(elsewhere));
    assert_eq!(report.secret, None, "a standby has no secret");
    sidecar.quit();
}

#[test]
fn a_stalled_guard_is_seen_and_replaced_by_force() {
    let (world, mut sidecar, _, mut clients) = busy_primary(4);
    let guard = sidecar.guard;
    sidecar.request(&Request::AwaitStall);
    proc::signal(guard, Signal::SIGSTOP);
    let age = sidecar.receive("a stall", |reply| match reply {
        Reply::Stalled { stamp_age_us } => Some(stamp_age_us),
        Reply::Failed(message) => panic!("{message}"),
        _ => None,
    });
    assert!(
        (500_000..1_500_000).contains(&age),
        "L/3 is 500 ms, judged after {age} us"
    );
    sidecar.request(&Request::KillAndEmpty);
    sidecar.await_emptied();
    assert_eq!(world.living(), [0; 0]);
    assert!(!proc::is_alive(guard));
    clients.await_exit();
}

/// The bytes written to the watchdog since the last call.
pub(crate) fn read_watchdog(pipe: &mut File) -> String {
    let mut bytes = [0; 64];
    let count = pipe.read(&mut bytes).unwrap_or_default();
    String::from_utf8_lossy(&bytes[..count]).into_owned()
}

pub(crate) fn with_watchdog() -> (World, File) {
    let world = World::new();
    nix::unistd::mkfifo(&world.watchdog(), Mode::S_IRWXU).expect("a pipe");
    let mut options = OpenOptions::new();
    let options = options.read(true).custom_flags(O_NONBLOCK);
    let pipe = options.open(world.watchdog()).expect("open");
    world.chown_to_postgres(&world.watchdog());
    (world, pipe)
}

#[test]
fn watchdog_is_armed_for_a_primary_and_stopped_once_empty() {
    let (world, mut pipe) = with_watchdog();
    let mut sidecar = world.sidecar();
    sidecar.request(&Request::AckEmpty);
    let pid = sidecar.start(world.shell("exec sleep 600", standby(1)));
    assert_eq!(read_watchdog(&mut pipe), "", "a standby is not watched");
    proc::signal(pid, Signal::SIGKILL);
    sidecar.await_empty();

    sidecar.renew(2, 1200);
    let pid = sidecar.start(world.shell("exec sleep 600", primary(2)));
    assert_eq!(read_watchdog(&mut pipe), ".");
    proc::signal(pid, Signal::SIGKILL);
    sidecar.await_empty();
    await_that("a device that is stopped", || {
        read_watchdog(&mut pipe) == "V"
    });
    sidecar.quit();
}

#[test]
fn watchdog_of_a_dead_guard_is_stopped_once_proven_empty() {
    let (world, mut pipe) = with_watchdog();
    let mut sidecar = world.sidecar();
    sidecar.renew(1, 1200);
    sidecar.start(world.shell("exec sleep 600", primary(1)));
    assert_eq!(read_watchdog(&mut pipe), ".");
    proc::signal(sidecar.guard, Signal::SIGKILL);
    sidecar.await_gone();
    assert_eq!(
        read_watchdog(&mut pipe),
        "",
        "a guard that dies stops nothing"
    );
    sidecar.request(&Request::KillAndEmpty);
    sidecar.await_emptied();
    assert_eq!(read_watchdog(&mut pipe), "V");
}

#[test]
fn no_primary_starts_if_the_watchdog_cannot_be_armed() {
    let (world, pipe) = with_watchdog();
    // A pipe without a reader cannot be opened.
    drop(pipe);
    let mut sidecar = world.sidecar();
    sidecar.renew(1, 1200);
    let refusal = sidecar.refusal_of(world.shell("exec sleep 600", primary(1)));
    assert!(matches!(refusal, Refusal::Watchdog { .. }), "{refusal}");
    assert_eq!(world.living(), [0; 0]);
    sidecar.start(world.shell("exec sleep 600", standby(1)));
}
