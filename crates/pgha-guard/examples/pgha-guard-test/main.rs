//! Helper binary for this crate's tests: guard, release program and a scripted sidecar, in one
//! binary as in production.

mod protocol;

use std::ffi::OsString;
use std::io::{BufRead, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use pgha_core::Epoch;
use pgha_core::lease::TreeDeadlines;
use pgha_guard::{Event, GuardCommand, GuardHandle, GuardOptions, Health, Retire, TakeOver, clock};
use protocol::{Reply, Request};

const RENEW_INTERVAL: Duration = Duration::from_millis(10);

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    let role = args.next().unwrap_or_default();
    match role.to_str() {
        Some("guard") => pgha_guard::guard_main(args, || ()),
        Some("release") => release(args),
        Some("sidecar") => sidecar(args),
        _ => ExitCode::from(2),
    }
}

/// Writes standard input to the file that the tests check. Fails on any argument, because the
/// secret must not be passed that way.
fn release(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let Some(path) = std::env::var_os("PGHA_TEST_RELEASE").map(PathBuf::from) else {
        return ExitCode::from(3);
    };
    let mut note = Vec::new();
    let read = std::io::stdin().read_to_end(&mut note);
    if args.next().is_some() || read.is_err() {
        return ExitCode::from(4);
    }
    if path.with_extension("hang").exists() {
        thread::sleep(Duration::from_secs(3600));
    }
    let part = path.with_extension("part");
    let written = std::fs::write(&part, note).and_then(|()| std::fs::rename(&part, &path));
    if written.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(5)
    }
}

enum Input {
    Event(Event),
    Request(Request),
    End,
}

struct Sidecar {
    options: GuardOptions,
    inputs: Sender<Input>,
    guard: GuardHandle,
    ack_empty: bool,
}

fn sidecar(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let (Some(run_dir), Some(data_dir)) = (args.next(), args.next()) else {
        return ExitCode::from(2);
    };
    pgha_guard::become_subreaper().expect("a subreaper");
    let mut options =
        GuardOptions::new(Path::new(&run_dir), Path::new(&data_dir)).expect("a program");
    options.release_timeout = Duration::from_millis(1500);
    options.watchdog = std::env::var_os("PGHA_TEST_WATCHDOG").map(PathBuf::from);
    let (input, inbox) = channel();
    let requests = input.clone();
    thread::spawn(move || read_requests(&requests));
    let guard = spawn(&options, &input);
    let sidecar = Sidecar {
        options,
        inputs: input,
        guard,
        ack_empty: false,
    };
    sidecar.run(&inbox);
    ExitCode::SUCCESS
}

fn read_requests(input: &Sender<Input>) {
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        let request = serde_json::from_str(&line).expect("a wish");
        input.send(Input::Request(request)).expect("a sidecar");
    }
    input.send(Input::End).expect("a sidecar");
}

fn spawn(options: &GuardOptions, input: &Sender<Input>) -> GuardHandle {
    let input = input.clone();
    let on_event = move |event| drop(input.send(Input::Event(event)));
    let guard = GuardHandle::spawn(options, on_event).expect("a guard");
    reply(&Reply::Guard { pid: guard.pid() });
    guard
}

fn reply(message: &Reply) {
    let mut line = serde_json::to_vec(message).expect("serializable");
    line.push(b'\n');
    let mut out = std::io::stdout().lock();
    out.write_all(&line)
        .and_then(|()| out.flush())
        .expect("a test that listens");
}

impl Sidecar {
    fn run(mut self, inbox: &Receiver<Input>) {
        for input in inbox {
            match input {
                Input::Event(event) => self.handle_event(event),
                Input::Request(request) => self.handle_request(request),
                Input::End => return,
            }
        }
    }

    fn handle_event(&self, event: Event) {
        if let (true, Event::Empty(report) | Event::Halted(report)) = (self.ack_empty, &event) {
            self.send_command(&GuardCommand::Ack {
                epoch: report.epoch,
            });
        }
        reply(&Reply::Event(event));
    }

    fn handle_request(&mut self, request: Request) {
        match request {
            Request::AckEmpty => self.ack_empty = true,
            Request::Adopt { epoch } => self.adopt(epoch),
            Request::AwaitStall => self.await_stall(),
            Request::Deadline { epoch, in_ms } => {
                let kill_at = clock::now() + Duration::from_millis(in_ms);
                self.guard
                    .board()
                    .set_deadlines(epoch, TreeDeadlines::kill_at(kill_at));
                reply(&Reply::Set { kill_at });
            }
            Request::Lapse {
                epoch,
                expires_in_ms,
            } => {
                let suspend = clock::now();
                let deadlines = TreeDeadlines {
                    suspend,
                    kill: suspend + Duration::from_millis(200),
                    expire: suspend + Duration::from_millis(expires_in_ms),
                };
                self.guard.board().set_deadlines(epoch, deadlines);
            }
            Request::KillAndEmpty => {
                let deadline = clock::now() + Duration::from_secs(10);
                let proof = self.guard.kill_and_empty(deadline);
                reply_with_proof(proof);
            }
            Request::GuardCommand(command) => self.send_command(&command),
            Request::Renew { epoch, for_ms } => self.renew(epoch, Duration::from_millis(for_ms)),
            Request::Respawn => self.guard = spawn(&self.options, &self.inputs),
            Request::TakeOver => self.take_over(),
        }
    }

    fn adopt(&mut self, epoch: Epoch) {
        let adopted = match pgha_guard::adopt(&self.options, epoch) {
            Ok(adopted) => adopted,
            Err(error) => return reply(&Reply::Failed(error.to_string())),
        };
        let postmaster = adopted.standby.pid;
        let input = self.inputs.clone();
        let on_event = move |event| drop(input.send(Input::Event(event)));
        self.guard = GuardHandle::from_adopted(adopted, &self.options, on_event).expect("a guard");
        reply(&Reply::Guard {
            pid: self.guard.pid(),
        });
        reply(&Reply::Adopted { postmaster });
    }

    fn send_command(&self, command: &GuardCommand) {
        if let Err(error) = self.guard.send(command) {
            reply(&Reply::Failed(error.to_string()));
        }
    }

    fn renew(&self, epoch: Epoch, span: Duration) {
        let board = self.guard.board().clone();
        let kill_at = clock::now() + span;
        board.set_deadlines(epoch, TreeDeadlines::kill_at(kill_at));
        reply(&Reply::Set { kill_at });
        // Until the board is at another epoch.
        thread::spawn(move || {
            while board.deadline().is_some_and(|seen| seen.epoch == epoch) {
                board.set_deadlines(epoch, TreeDeadlines::kill_at(clock::now() + span));
                thread::sleep(RENEW_INTERVAL);
            }
        });
    }

    fn await_stall(&self) {
        let deadline = clock::now() + Duration::from_secs(10);
        while clock::now() < deadline {
            let now = clock::now();
            if let Health::Stalled { .. } = self.guard.health(now) {
                let stamp_age_us = micros(now.since(self.guard.board().guard_heartbeat()));
                return reply(&Reply::Stalled { stamp_age_us });
            }
            thread::sleep(Duration::from_millis(1));
        }
        reply(&Reply::Failed("the guard never stalled".to_owned()));
    }

    fn take_over(&self) {
        let options = TakeOver {
            run_dir: self.options.run_dir.clone(),
            scope: self.options.scope().sparing(self.guard.pid()),
            retire: Retire {
                fast: Duration::from_secs(10),
                immediate: Duration::from_secs(2),
            },
            empty_timeout: Duration::from_secs(10),
        };
        match pgha_guard::take_over(&options) {
            Ok(taken) => reply_with_proof(taken.retired.map(|()| taken.proof)),
            Err(error) => reply(&Reply::Failed(error.to_string())),
        }
    }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).expect("short")
}

fn reply_with_proof<E: std::fmt::Display>(proof: Result<pgha_guard::tree::EmptyProof, E>) {
    match proof {
        Ok(proof) => reply(&Reply::Emptied {
            killed: proof.killed,
        }),
        Err(error) => reply(&Reply::Failed(error.to_string())),
    }
}
