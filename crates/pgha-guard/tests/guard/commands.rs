//! Refused commands, the guard's resource usage, and what its children must not inherit.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use pgha_core::Epoch;
use pgha_guard::{GuardCommand, GuardLock, PostmasterSignal, Refusal, StartRole, clock};

use crate::postgres::with_postgres;
use crate::proc::{self, await_that};
use crate::protocol::Request;
use crate::world::{World, primary, standby};

fn start(world: &World, role: StartRole) -> GuardCommand {
    world.shell("sleep 600", role)
}

#[test]
fn primary_needs_an_unexpired_lease_for_its_epoch() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    let refused = |refusal: Refusal, board: u64| match refusal {
        Refusal::LeaseNotHeld {
            epoch, board_epoch, ..
        } => {
            assert_eq!((epoch, board_epoch), (Epoch(3), Epoch(board)));
        }
        other => panic!("{other}"),
    };
    refused(sidecar.refusal_of(start(&world, primary(3))), 0);
    sidecar.set_deadline(2, 5000);
    refused(sidecar.refusal_of(start(&world, primary(3))), 2);
    sidecar.set_deadline(3, 0);
    refused(sidecar.refusal_of(start(&world, primary(3))), 3);
    sidecar.set_deadline(4, 5000);
    refused(sidecar.refusal_of(start(&world, primary(3))), 4);
    assert_eq!(world.living(), [0; 0], "nothing was started");
    assert!(
        GuardLock::try_take(&world.lock_path()).is_ok(),
        "nothing is held"
    );
    sidecar.quit();
}

#[test]
fn stale_epochs_are_refused() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    sidecar.request(&Request::AckEmpty);
    sidecar.renew(5, 2000);
    let shell = sidecar.start(start(&world, primary(5)));
    let stale = Refusal::Stale {
        epoch: Epoch(4),
        seen: Epoch(5),
    };
    assert_eq!(sidecar.refusal_of(start(&world, standby(4))), stale);
    assert_eq!(
        sidecar.refusal_of(GuardCommand::Empty { epoch: Epoch(4) }),
        stale
    );
    sidecar.signal_postmaster(4, PostmasterSignal::Immediate);
    assert_eq!(sidecar.await_refusal(), stale);
    assert_eq!(
        sidecar.refusal_of(start(&world, standby(5))),
        Refusal::AlreadyRunning { epoch: Epoch(5) }
    );
    assert_eq!(
        sidecar.refusal_of(GuardCommand::Quit),
        Refusal::TreeNotEmpty
    );
    assert!(proc::is_alive(shell));

    sidecar.empty(5);
    assert_eq!(
        sidecar.refusal_of(start(&world, primary(5))),
        Refusal::Used { epoch: Epoch(5) }
    );
    assert_eq!(
        sidecar.refusal_of(GuardCommand::Empty { epoch: Epoch(5) }),
        Refusal::NotRunning
    );
    // As a standby it may come back under the same epoch.
    sidecar.start(start(&world, standby(5)));
    sidecar.empty(5);
    sidecar.quit();
}

#[test]
fn failed_start_is_refused_and_frees_the_lock() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    let held = world.hold_lock();
    match sidecar.refusal_of(start(&world, standby(1))) {
        Refusal::Locked(message) => assert!(message.contains("guard.lock"), "{message}"),
        other => panic!("{other}"),
    }
    drop(held);
    let mut command = start(&world, standby(1));
    if let GuardCommand::Start(start) = &mut command {
        start.program = "/nonexistent/postgres".into();
    }
    match sidecar.refusal_of(command) {
        Refusal::Spawn { program, error } => {
            assert!(
                program.ends_with("postgres") && error.contains("No such file"),
                "{error}"
            );
        }
        other => panic!("{other}"),
    }
    GuardLock::try_take(&world.lock_path()).expect("free again");
    sidecar.quit();
}

#[test]
fn a_tree_gets_the_given_environment_and_nothing_else() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    let script =
        "env; ls -l /proc/self/fd | grep -c -e socket: -e memfd; kill -l $(grep -c x /dev/null);
        grep -e SigBlk /proc/self/status; exit 7";
    sidecar.start(world.shell(script, standby(1)));
    let report = sidecar.await_empty();
    assert_eq!(report.epoch, Epoch(1));
    let log = fs::read_to_string(world.path("log")).expect("written");
    assert!(log.contains("PATH=/usr/bin:/bin"), "{log}");
    assert!(
        !log.contains("PGHA_TEST"),
        "the guard's own environment: {log}"
    );
    assert!(
        log.lines().any(|line| line == "3"),
        "the library, the board and the inbox, and none of the guard's sockets: {log}"
    );
    assert!(
        log.contains("SigBlk:\t0000000000000000"),
        "no signal blocked: {log}"
    );
    let mode = fs::metadata(world.path("log"))
        .expect("there")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    sidecar.quit();
}

#[test]
fn a_guard_with_a_sidecar_does_not_stop_for_a_service_manager() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    let shell = sidecar.start(start(&world, standby(1)));
    for signal in [
        Signal::SIGTERM,
        Signal::SIGINT,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ] {
        proc::signal(sidecar.guard, signal);
    }
    // Commands are handled after signals, so a reply shows that the signals were processed.
    assert_eq!(
        sidecar.refusal_of(GuardCommand::Quit),
        Refusal::TreeNotEmpty
    );
    assert!(proc::is_alive(shell));
    sidecar.empty(1);
    sidecar.quit();
}

#[test]
fn a_guard_is_small_and_idle() {
    let (world, mut sidecar, _) = with_postgres(primary(1));
    let ticks_before = proc::cpu_ticks(sidecar.guard);
    let began = clock::now();
    let busy = began + std::time::Duration::from_secs(2);
    await_that("two seconds of a lease", || clock::now() > busy);
    let ticks = proc::cpu_ticks(sidecar.guard) - ticks_before;
    let private_kb = proc::private_kb(sidecar.guard);
    println!(
        "guard of a primary: {private_kb} kB private, {ticks} ticks of 10 ms in 2 s, memory lock {:?}",
        sidecar.memory_lock
    );
    assert!(private_kb < 2048, "{private_kb} kB");
    assert!(ticks <= 2, "{ticks} ticks of 10 ms in 2 s: 1 %");
    sidecar.signal_postmaster(1, PostmasterSignal::Fast);
    sidecar.await_empty();
    assert_eq!(world.cluster_state(), "shut down");
    sidecar.quit();
}
