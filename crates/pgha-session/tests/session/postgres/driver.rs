//! Moves one message at a time between a client, a session and PostgreSQL, and injects faults.
//!
//! It reads only when there is nothing to send, so the steps of a run do not depend on timing.

use std::sync::Arc;

use pgha_core::Mono;
use pgha_core::continuity::Retained;
use pgha_session::{Event, Functions, Leave, Need, Options, ReplayOutcome, Session};

use super::client::Client;
use super::script::SCHEMA;
use super::server::{Connection, Server};
use crate::mock::Cluster;
use crate::wire;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The new primary has every commit.
    Failover,
    /// It lacks the commit in flight, and has committed another transaction with the same ID.
    LostCommit,
    /// It is not known which commits it has.
    AsyncFailover,
    /// A switchover that does not wait for the session.
    Shutdown,
    Leave,
    Cancel,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// Each with the number of steps since the previous one.
    pub(super) faults: Vec<(usize, Fault)>,
    /// The most bytes that the session receives at once.
    pub(super) chunk: Option<usize>,
    /// The client does not send while the session is restored or reads its state.
    pub(super) is_client_slow: bool,
    pub(super) always_reconnects: bool,
    pub(super) replays: bool,
}

pub(super) struct Report {
    /// The reasons why the session was kept or terminated.
    pub(super) outcomes: Vec<&'static str>,
    pub(super) replays: Vec<ReplayOutcome>,
    pub(super) responses: Vec<String>,
    pub(super) has_unused_faults: bool,
}

pub(super) struct Database {
    server: Server,
    admin: Connection,
    functions: Option<Arc<Functions>>,
}

impl Database {
    pub(super) fn start() -> Self {
        let server = Server::start();
        let mut admin = server.log_in();
        admin.query(SCHEMA);
        Self {
            server,
            admin,
            functions: None,
        }
    }

    /// Returns the responses to a script without a session in between.
    pub(super) fn run_directly(&mut self, script: &str) -> Vec<String> {
        let (mut client, mut connection) = (Client::new(script), self.server.log_in());
        while let Some(bytes) = client.send() {
            connection.send(&bytes);
            while client.is_waiting() {
                client.receive(&connection.receive());
            }
        }
        client.responses
    }

    /// Runs a script through a session, and compares the database with the client's ledger.
    pub(super) fn run(&mut self, script: &str, plan: Plan) -> Report {
        self.admin.query("DELETE FROM ledger");
        let options = Options {
            always_reconnects: plan.always_reconnects,
            replays: plan.replays,
            ..Options::default()
        };
        let mut run = Run {
            trace: vec![format!("{script}: {plan:?}")],
            database: self,
            plan,
            session: Session::new(&wire::startup(), options),
            cluster: Cluster::formed(),
            client: Client::new(script),
            unsent: Vec::new(),
            connection: None,
            cancel_key: Vec::new(),
            is_identified: false,
            is_started: false,
            outcomes: Vec::new(),
            replays: Vec::new(),
        };
        while run.step() {}
        run.connection.take().map(Connection::close);
        assert_eq!(run.client.is_terminated, run.session.need() == Need::Close);
        run.client
            .ledger
            .check_rows(run.database.admin.query("SELECT id FROM ledger"));
        Report {
            outcomes: run.outcomes.clone(),
            replays: run.replays.clone(),
            responses: run.client.responses.clone(),
            has_unused_faults: !run.plan.faults.is_empty(),
        }
    }
}

struct Run<'a> {
    database: &'a mut Database,
    plan: Plan,
    session: Session,
    cluster: Cluster,
    client: Client,
    unsent: Vec<u8>,
    connection: Option<Connection>,
    cancel_key: Vec<u8>,
    is_identified: bool,
    is_started: bool,
    outcomes: Vec<&'static str>,
    replays: Vec<ReplayOutcome>,
    /// Printed if a check fails.
    trace: Vec<String>,
}

impl Run<'_> {
    /// Returns false at the end of the script or the session.
    fn step(&mut self) -> bool {
        self.deliver_output();
        match self.session.need() {
            Need::Close => return false,
            Need::Server => self.connect(),
            Need::ShutdownCheck => self.session.resolve_termination(true),
            Need::Functions => self
                .session
                .provide_functions(self.database.functions.as_ref().map(|it| (Mono::ZERO, it))),
            Need::History => {
                self.session.judge(&self.cluster.history);
                assert_ne!(self.session.need(), Need::History);
            }
            Need::Nothing => match self.due_fault() {
                Some(fault) => self.inject(fault),
                None => return self.transfer(),
            },
        }
        true
    }

    fn deliver_output(&mut self) {
        while let Some(message) = wire::first(self.session.for_client()) {
            if self.is_started {
                self.trace
                    .push(format!("to client: {}", message.escape_ascii()));
                self.client.receive(message);
            }
            self.session.sent_to_client(message.len());
        }
        while let Some(event) = self.session.next_event() {
            match event {
                Event::Started(_) => self.is_started = true,
                Event::ReadFunctions(_) if self.session.is_attached() => {}
                Event::ReadFunctions(functions) => self.database.functions = Some(functions),
                Event::Replay(outcome, _) => {
                    self.trace.push(format!("replay: {outcome:?}"));
                    self.replays.push(outcome);
                }
                Event::Kept(reason) => self.outcomes.push(reason.code()),
                Event::Ended(reason, _) => self.outcomes.push(reason.code()),
            }
        }
    }

    fn connect(&mut self) {
        if let Some(left) = self.connection.take() {
            left.close();
            self.cluster.promote(Retained::All, None);
        }
        (self.connection, self.is_identified) = (Some(self.database.server.connect()), false);
        self.session.connected(None);
    }

    fn transfer(&mut self) -> bool {
        let (session, connection) = (&mut self.session, self.connection.as_mut().unwrap());
        if let Some(message) = wire::first(session.for_server()) {
            self.trace
                .push(format!("to server: {}", message.escape_ascii()));
            connection.send(message);
            session.sent_to_server(message.len());
            return true;
        }
        let chunk = self.plan.chunk.unwrap_or(usize::MAX);
        let is_busy = !session.is_attached() || session.is_asking() || session.is_replaying();
        if self.is_started && !(is_busy && self.plan.is_client_slow) {
            self.unsent.extend(self.client.send().unwrap_or_default());
            if !self.unsent.is_empty() {
                session.receive_from_client(
                    self.unsent.drain(..chunk.min(self.unsent.len())).as_slice(),
                );
                return true;
            }
        }
        if !is_busy && !self.client.is_waiting() {
            return false;
        }
        let mut message = connection.receive();
        if message[0] == b'K' {
            self.cancel_key = message[5..].to_vec();
        } else if message[0] == b'V' && !std::mem::replace(&mut self.is_identified, true) {
            // This makes the one server appear as the cluster's current primary.
            message = self.cluster.start_time();
        }
        self.trace
            .push(format!("from server: {}", message.escape_ascii()));
        for bytes in message.chunks(chunk) {
            session.receive_from_server(bytes, Mono::ZERO);
        }
        true
    }

    fn due_fault(&mut self) -> Option<Fault> {
        if !self.is_started || self.client.is_in_epilogue() {
            return None;
        }
        let (steps, _) = self.plan.faults.first_mut()?;
        if *steps > 0 {
            *steps -= 1;
            return None;
        }
        Some(self.plan.faults.remove(0).1)
    }

    fn inject(&mut self, fault: Fault) {
        self.trace.push(format!("fault: {fault:?}"));
        match fault {
            Fault::Leave => self.session.set_leave(Some(Leave::Required)),
            // A key is not sent on, because its effect would depend on timing.
            Fault::Cancel => match self.session.cancel() {
                Some(key) => assert_eq!(key, self.cancel_key),
                None => self.client.excused.push("57014"),
            },
            Fault::Shutdown => self.cut(fault, Retained::All),
            Fault::Failover | Fault::LostCommit => self.cut(fault, Retained::Synchronous),
            Fault::AsyncFailover => self.cut(fault, Retained::Unknown),
        }
    }

    fn cut(&mut self, fault: Fault, retained: Retained) {
        let unread = self.connection.take().unwrap().close();
        let admin = &mut self.database.admin;
        let mut xids = admin.query("SELECT pg_snapshot_xmax(pg_current_snapshot())");
        // A commit that has survived one failover is no longer in flight.
        if fault == Fault::LostCommit && self.session.is_attached() {
            let kept = self.client.ledger.acknowledged_rows();
            xids.extend(admin.query(&format!(
                "DELETE FROM ledger WHERE id <> ALL (ARRAY{kept:?}::int[]) RETURNING xid"
            )));
        }
        self.cluster.promote(retained, xids.into_iter().min());
        self.client.excused.push("40001");
        if fault == Fault::Shutdown {
            self.session
                .receive_from_server(&wire::shutdown_error(), Mono::ZERO);
        } else {
            let torn_header = unread.get(..3).unwrap_or_default();
            self.session.receive_from_server(torn_header, Mono::ZERO);
            self.session.server_lost();
        }
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.trace.join("\n"));
        }
    }
}
