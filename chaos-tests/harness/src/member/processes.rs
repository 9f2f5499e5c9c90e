//! Finds, kills, freezes and thaws the processes of a member.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::Member;
use crate::process::{self, Process};

/// How PostgreSQL titles a session of the superuser that came over TCP: name, database, address.
const BACKEND_TITLE: &str = ": postgres postgres 1";
/// A process that waits for disk I/O stops only when the I/O completes.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);

/// Which processes of a member a fault is aimed at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    /// The daemon.
    Sidecar,
    /// The postmaster's parent.
    Guard,
    /// The first process of PostgreSQL.
    Postmaster,
    /// PostgreSQL as a whole: its first process and all others.
    Postgres,
    /// One of PostgreSQL's processes that serves a session.
    Backend,
    /// All processes of the member.
    Node,
}

/// A fault found none of the processes that it is aimed at.
#[derive(Debug, thiserror::Error)]
#[error("{member} has no running {part:?}")]
pub struct NoSuchProcess {
    member: String,
    part: Component,
}

impl Member {
    /// PostgreSQL's processes, also the orphaned ones.
    pub fn postgres_processes(&self) -> Vec<Process> {
        process::in_directory(&self.postgres_directory())
    }

    /// PostgreSQL's processes of a kind, by their title: `walreceiver`, `checkpointer` ...
    pub fn backends(&self, kind: &str) -> Vec<Process> {
        let all = self.postgres_processes().into_iter();
        all.filter(|process| process.command.contains(kind))
            .collect()
    }

    /// Sidecar, guard, PostgreSQL and whatever else they started.
    pub fn processes(&self) -> Vec<Process> {
        let recorded = [self.sidecar_pid(), self.guard_pid()];
        let mut found = process::with_descendants(
            &recorded
                .into_iter()
                .flatten()
                .filter(|pid| self.is_ours(*pid))
                .collect::<Vec<_>>(),
        );
        for other in self
            .postgres_processes()
            .into_iter()
            .chain(self.named_in_command())
        {
            if !found.iter().any(|known| known.pid == other.pid) {
                found.push(other);
            }
        }
        found
    }

    /// A pid file outlives its process, and the pid may have been reused.
    fn is_ours(&self, pid: i32) -> bool {
        let started = self
            .sidecar
            .as_ref()
            .is_some_and(|child| i64::from(child.id()) == i64::from(pid));
        started || Process::of(pid).is_some_and(|process| process.command.contains("pgha"))
    }

    fn named_in_command(&self) -> Vec<Process> {
        let directory = format!("{}/", self.directory.display());
        process::running()
            .into_iter()
            .filter(|process| format!("{}/", process.command).contains(&directory))
            .filter(|process| process.pid.unsigned_abs() != std::process::id())
            .collect()
    }

    /// Returns the processes of a component. Fails with [`NoSuchProcess`] if there are none,
    /// because the fault would have no effect.
    pub fn processes_of(&self, part: Component) -> anyhow::Result<Vec<Process>> {
        // A component that has exited has no pid, or a stale one.
        let one = |pid: anyhow::Result<i32>| pid.ok().and_then(Process::of).into_iter().collect();
        let found: Vec<Process> = match part {
            Component::Sidecar => one(self.sidecar_pid()),
            Component::Guard => one(self.guard_pid()),
            Component::Postmaster => one(self.postmaster_pid()),
            Component::Postgres => self.postgres_processes(),
            Component::Backend => self.backends(BACKEND_TITLE).into_iter().take(1).collect(),
            Component::Node => self.processes(),
        };
        let alive: Vec<Process> = found.into_iter().filter(Process::is_running).collect();
        if alive.is_empty() {
            let member = self.name.clone();
            return Err(NoSuchProcess { member, part }.into());
        }
        Ok(alive)
    }

    /// Sends SIGKILL to a component. A whole node is frozen first so that, as in a power failure,
    /// no process reacts to the death of another.
    pub fn kill(&mut self, part: Component) -> anyhow::Result<()> {
        if part == Component::Node {
            self.freeze(part)?;
        }
        process::signal_all(&self.processes_of(part)?, Signal::SIGKILL);
        if matches!(part, Component::Node | Component::Sidecar) {
            self.reap();
        }
        Ok(())
    }

    /// Sends SIGSTOP to a component until a scan finds all its processes stopped: one forked
    /// between scan and signal would keep running. On error no process is left stopped.
    pub fn freeze(&self, part: Component) -> anyhow::Result<()> {
        let end = Instant::now() + FREEZE_TIMEOUT;
        while Instant::now() < end {
            let mut running = self.processes_of(part)?;
            running.retain(|process| !process.is_stopped());
            if running.is_empty() {
                return Ok(());
            }
            process::signal_all(&running, Signal::SIGSTOP);
            std::thread::sleep(Duration::from_millis(1));
        }
        let _gone = self.thaw(part);
        anyhow::bail!("not all of {part:?} of {} stands still", self.name)
    }

    /// Sends SIGCONT to a component. PostgreSQL comes first: the guard may suspend it as soon as it
    /// runs, and would kill it for a later SIGCONT.
    pub fn thaw(&self, part: Component) -> anyhow::Result<()> {
        let postgres = self.postgres_processes();
        let mut processes = self.processes_of(part)?;
        processes.sort_by_key(|process| !postgres.iter().any(|own| own.pid == process.pid));
        process::signal_all(&processes, Signal::SIGCONT);
        Ok(())
    }
}

#[cfg(test)]
impl NoSuchProcess {
    pub(crate) fn example() -> Self {
        Self {
            member: "n1".to_owned(),
            part: Component::Guard,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::Account;
    use crate::options::Addresses;
    use crate::scratch::Scratch;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Forks continuously, like a postmaster with short-lived clients.
    const FORKS: &[u8] = b"#!/bin/sh\nfor n in $(seq 1000); do sleep 30 & done\nwait\n";

    #[test]
    fn a_process_forked_during_a_freeze_is_stopped_too() -> anyhow::Result<()> {
        let account = Account::detect()?;
        let scratch = Scratch::new(&account)?;
        let program = scratch.path().join("pgha");
        account.write_file(&program, FORKS, 0o755)?;
        for round in 0..5 {
            let directory = scratch.path().join(format!("n{round}"));
            let at = Addresses::in_namespace(0);
            let mut member = Member::new("n1", directory, at, Vec::new(), &program, &account, None);
            member.start()?;
            let sidecar = member.sidecar_pid()?;
            let process_count = || process::with_descendants(&[sidecar]).len();
            let begun = Instant::now();
            while process_count() < 5 {
                anyhow::ensure!(begun.elapsed() < TIMEOUT, "it does not fork");
            }
            member.freeze(Component::Node)?;
            let frozen = process_count();
            std::thread::sleep(Duration::from_millis(50));
            let all = process::with_descendants(&[sidecar]);
            assert_eq!(all.len(), frozen);
            let run_on = all.iter().find(|process| !process.is_stopped());
            assert_eq!(run_on, None);
        }
        Ok(())
    }
}
