//! Drives a test sidecar in its own process.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;

use nix::sys::signal::Signal;
use pgha_core::{Epoch, Mono};
use pgha_guard::{EmptyReport, Event, GuardCommand, PostmasterSignal, Refusal, clock};

use crate::proc::{self, TEST_TIMEOUT};
use crate::protocol::{Reply, Request};
use crate::world::assume;

pub(crate) struct Sidecar {
    process: Child,
    stdin: Option<ChildStdin>,
    inbox: Receiver<Reply>,
    pub(crate) guard: u32,
    pub(crate) memory_lock: Result<(), String>,
}

impl Sidecar {
    pub(crate) fn run(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("a sidecar");
        let stdin = process.stdin.take();
        let stdout = process.stdout.take().expect("piped");
        let (outbox, inbox) = channel();
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let reply = serde_json::from_str(&line).expect("a word of the protocol");
                if outbox.send(reply).is_err() {
                    return;
                }
            }
        });
        Self {
            process,
            stdin,
            inbox,
            guard: 0,
            memory_lock: Ok(()),
        }
    }

    pub(crate) fn await_ready(mut self) -> Self {
        self.guard = self.receive("a guard", |reply| match reply {
            Reply::Guard { pid } => Some(pid),
            _ => None,
        });
        self.memory_lock = self.event("Ready", |event| match event {
            Event::Ready { memory_lock, .. } => Some(memory_lock),
            _ => None,
        });
        self
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(crate) fn request(&mut self, request: &Request) {
        let mut line = serde_json::to_vec(request).expect("serializable");
        line.push(b'\n');
        let stdin = self.stdin.as_mut().expect("a sidecar that listens");
        stdin.write_all(&line).expect("a sidecar that listens");
    }

    pub(crate) fn send_command(&mut self, command: GuardCommand) {
        self.request(&Request::GuardCommand(Box::new(command)));
    }

    /// Sends a start command, and returns the postmaster's process id.
    pub(crate) fn start(&mut self, command: GuardCommand) -> u32 {
        self.send_command(command);
        self.event("Started", |event| match event {
            Event::Started { pid, .. } => Some(pid),
            Event::Refused { command, why } => panic!("{command} was refused: {why}"),
            _ => None,
        })
    }

    pub(crate) fn empty(&mut self, epoch: u64) -> EmptyReport {
        let epoch = Epoch(epoch);
        self.send_command(GuardCommand::Empty { epoch });
        self.await_empty()
    }

    /// Makes the running tree this epoch's primary.
    pub(crate) fn assume(&mut self, epoch: u64) {
        self.send_command(assume(epoch));
        self.event("Assumed", |event| {
            matches!(event, Event::Assumed { .. }).then_some(())
        });
    }

    pub(crate) fn signal_postmaster(&mut self, epoch: u64, signal: PostmasterSignal) {
        let epoch = Epoch(epoch);
        self.send_command(GuardCommand::Signal { epoch, signal });
    }

    /// The first reply that `pick` accepts.
    pub(crate) fn receive<T>(&self, what: &str, mut pick: impl FnMut(Reply) -> Option<T>) -> T {
        let deadline = clock::now() + TEST_TIMEOUT;
        let mut others = Vec::new();
        loop {
            let left = deadline.since(clock::now());
            match self.inbox.recv_timeout(left) {
                Ok(reply) => {
                    others.push(format!("{reply:?}"));
                    if let Some(picked) = pick(reply) {
                        return picked;
                    }
                }
                Err(RecvTimeoutError::Timeout) => panic!("no {what}, but {others:?}"),
                Err(RecvTimeoutError::Disconnected) => panic!("no {what}: gone after {others:?}"),
            }
        }
    }

    pub(crate) fn event<T>(&self, what: &str, mut pick: impl FnMut(Event) -> Option<T>) -> T {
        self.receive(what, |reply| match reply {
            Reply::Event(event) => pick(event),
            Reply::Failed(message) => panic!("no {what}: {message}"),
            _ => None,
        })
    }

    pub(crate) fn await_empty(&self) -> EmptyReport {
        self.event("Empty", |event| match event {
            Event::Empty(report) => Some(report),
            _ => None,
        })
    }

    pub(crate) fn await_halted(&self) -> EmptyReport {
        self.event("Halted", |event| match event {
            Event::Halted(report) => Some(report),
            Event::Empty(_) => panic!("empty without having halted"),
            _ => None,
        })
    }

    pub(crate) fn refusal_of(&mut self, command: GuardCommand) -> Refusal {
        self.send_command(command);
        self.await_refusal()
    }

    pub(crate) fn await_refusal(&self) -> Refusal {
        self.event("Refused", |event| match event {
            Event::Refused { why, .. } => Some(why),
            _ => None,
        })
    }

    pub(crate) fn await_gone(&self) -> String {
        self.event("GuardGone", |event| match event {
            Event::GuardGone { status } => Some(status),
            _ => None,
        })
    }

    /// Adopts the guard that another sidecar left, and returns its postmaster's pid.
    pub(crate) fn adopt(&mut self, epoch: u64) -> Result<u32, String> {
        let epoch = Epoch(epoch);
        self.request(&Request::Adopt { epoch });
        let mut guard = self.guard;
        let outcome = self.receive("Adopted", |reply| match reply {
            Reply::Guard { pid } => {
                guard = pid;
                None
            }
            Reply::Adopted { postmaster } => Some(Ok(postmaster)),
            Reply::Failed(message) => Some(Err(message)),
            _ => None,
        });
        self.guard = guard;
        outcome
    }

    pub(crate) fn await_emptied(&self) -> usize {
        self.receive("Emptied", |reply| match reply {
            Reply::Emptied { killed } => Some(killed),
            Reply::Failed(message) => panic!("not emptied: {message}"),
            _ => None,
        })
    }

    /// Keeps the deadline this far away, for as long as the sidecar runs.
    pub(crate) fn renew(&mut self, epoch: u64, for_ms: u64) -> Mono {
        let epoch = Epoch(epoch);
        self.request(&Request::Renew { epoch, for_ms });
        self.await_set()
    }

    pub(crate) fn set_deadline(&mut self, epoch: u64, in_ms: u64) -> Mono {
        let epoch = Epoch(epoch);
        self.request(&Request::Deadline { epoch, in_ms });
        self.await_set()
    }

    fn await_set(&self) -> Mono {
        self.receive("a deadline", |reply| match reply {
            Reply::Set { kill_at } => Some(kill_at),
            _ => None,
        })
    }

    pub(crate) fn kill(&mut self) {
        proc::signal(self.pid(), Signal::SIGKILL);
        self.process.wait().expect("our child");
    }

    /// Makes the guard exit, as a sidecar does after stopping PostgreSQL.
    pub(crate) fn quit(mut self) {
        self.send_command(GuardCommand::Quit);
        let status = self.await_gone();
        assert_eq!(status, "exit status: 0");
    }
}

impl Drop for Sidecar {
    /// Leaves nothing behind, also after a failed assertion.
    fn drop(&mut self) {
        for pid in [self.pid(), self.guard] {
            if proc::state(pid).is_some_and(|(_, name)| name.starts_with("pgha-guard")) {
                proc::signal(pid, Signal::SIGKILL);
            }
        }
        let _ = self.process.wait();
    }
}
