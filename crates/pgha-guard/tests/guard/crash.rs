//! A crashed primary's epoch ends before its processes have exited, but not while one can run.

use std::time::Duration;

use nix::sys::signal::Signal;
use pgha_guard::{EmptyCause, Event};

use crate::postgres::with_postgres;
use crate::proc::{self, await_that};
use crate::protocol::Request;
use crate::world::{World, primary, secret};

/// Twice as many as exit by themselves.
const SESSIONS: usize = 32;

#[test]
fn backends_leave_their_exit_to_the_guard() {
    for kills_postmaster in [false, true] {
        let (world, sidecar, postmaster) = with_postgres(primary(1));
        let (mut clients, backends) = world.start_waiting_clients(SESSIONS);
        proc::signal(sidecar.guard, Signal::SIGSTOP);
        let victim = if kills_postmaster {
            postmaster
        } else {
            backends[0]
        };
        proc::signal(victim, Signal::SIGKILL);
        clients.await_exit();
        let left = backends.iter().filter(|pid| proc::is_alive(**pid)).count();
        proc::signal(sidecar.guard, Signal::SIGCONT);
        assert!(left >= SESSIONS / 2 - 1, "only {left} backends have waited");

        let halted = sidecar.await_halted();
        assert_eq!(halted.cause, EmptyCause::PostmasterExited);
        assert_eq!(halted.secret, Some(secret(1)));
        if !kills_postmaster {
            // The postmaster was still waiting for its children.
            sidecar.event("PostmasterExited", |event| {
                matches!(event, Event::PostmasterExited { .. }).then_some(())
            });
        }
        sidecar.await_empty();
        assert_eq!(world.living(), [0; 0]);
        sidecar.quit();
    }
}

/// Such processes stand for the programs of `archive_command` and `COPY`.
#[test]
fn no_descendant_writes_after_the_halt() {
    let world = World::new();
    let mut sidecar = world.sidecar();
    sidecar.request(&Request::AckEmpty);
    sidecar.renew(1, 2000);
    let script = "for _ in $(seq 200); do sleep 600 & done
                  (setsid sh -c 'while :; do echo >>written; done' & wait) & wait";
    let shell = sidecar.start(world.shell(script, primary(1)));
    let written = || std::fs::metadata(world.data_dir().join("written")).map_or(0, |it| it.len());
    await_that("a write", || written() > 0);
    proc::signal(shell, Signal::SIGKILL);
    sidecar.await_halted();
    let before = written();
    // The guard's kills must not be what ends the writes.
    proc::signal(sidecar.guard, Signal::SIGSTOP);
    std::thread::sleep(Duration::from_millis(100));
    proc::signal(sidecar.guard, Signal::SIGCONT);
    sidecar.await_empty();
    assert_eq!(written(), before);
    assert_eq!(world.living(), [0; 0]);
    sidecar.quit();
}
