//! A session on PostgreSQL that a test drives step by step.

use std::sync::Arc;

use pgha_core::Mono;
use pgha_core::continuity::Retained;
use pgha_session::{Event, Functions, Need, Options, Session};

use super::server::{Connection, Server};
use crate::mock::Cluster;
use crate::wire::{self, message};

pub(super) fn simple(sql: &str) -> Vec<u8> {
    message(b'Q', format!("{sql}\0"))
}

pub(super) fn extended(sql: &str) -> Vec<u8> {
    [wire::extended(sql.as_bytes()).concat(), message(b'S', "")].concat()
}

pub(super) struct Dialogue<'a> {
    pub(super) session: Session,
    pub(super) cluster: Cluster,
    /// The codes of the session's events.
    pub(super) events: Vec<&'static str>,
    /// The object that prevented the last replay.
    pub(super) blocker: Option<String>,
    /// The functions that the session has read, or that it gets in place of reading them.
    pub(super) functions: Option<(Mono, Arc<Functions>)>,
    pub(super) now: Mono,
    /// Whether the session gets `functions`.
    pub(super) shares_functions: bool,
    server: &'a Server,
    connection: Option<Connection>,
    is_identified: bool,
    /// Like `D(1) C(SELECT 1) Z(I)`.
    responses: Vec<String>,
}

impl<'a> Dialogue<'a> {
    pub(super) fn new(server: &'a Server, options: Options) -> Self {
        let mut this = Self {
            session: Session::new(&wire::startup(), options),
            cluster: Cluster::formed(),
            events: Vec::new(),
            blocker: None,
            functions: None,
            now: Mono::ZERO,
            shares_functions: false,
            server,
            connection: None,
            is_identified: false,
            responses: Vec::new(),
        };
        this.finish();
        this
    }

    /// Runs simple queries, and returns the responses to the last one.
    pub(super) fn run(&mut self, statements: &[&str]) -> String {
        statements
            .iter()
            .fold(String::new(), |_, sql| self.request(&simple(sql)))
    }

    pub(super) fn request(&mut self, bytes: &[u8]) -> String {
        self.session.receive_from_client(bytes);
        self.finish()
    }

    /// Sends a request, and loses the server after `steps`. Returns false if it was answered before.
    pub(super) fn cut_during(&mut self, request: &[u8], steps: usize) -> bool {
        self.session.receive_from_client(request);
        for _ in 0..steps {
            self.step();
        }
        self.session
            .is_client_waiting()
            .then(|| self.cut())
            .is_some()
    }

    /// Like [`Self::cut_during`], and returns the responses.
    pub(super) fn interrupt(&mut self, request: &[u8], steps: usize) -> Option<String> {
        self.cut_during(request, steps).then(|| self.finish())
    }

    /// Loses the server, with whatever has not been exchanged yet.
    pub(super) fn cut(&mut self) {
        self.connection.take().map(Connection::close);
        let next_xid = self
            .server
            .log_in()
            .query("SELECT pg_snapshot_xmax(pg_current_snapshot())");
        self.cluster
            .promote(Retained::Synchronous, Some(next_xid[0]));
        self.session.server_lost();
    }

    /// Returns the responses once the session has nothing more to do.
    pub(super) fn finish(&mut self) -> String {
        while self.step() {}
        std::mem::take(&mut self.responses).join(" ")
    }

    pub(super) fn fail_over(&mut self) -> String {
        self.cut();
        self.finish()
    }

    /// Meets one need, sends what is due, or receives one message.
    pub(super) fn step(&mut self) -> bool {
        self.collect();
        let session = &mut self.session;
        match (session.need(), &mut self.connection) {
            (Need::Server, connection) => {
                connection
                    .replace(self.server.connect())
                    .map(Connection::close);
                self.is_identified = false;
                session.connected(None);
            }
            (Need::Functions, _) => {
                let shared = self.functions.as_ref().filter(|_| self.shares_functions);
                session.provide_functions(shared.map(|(at, functions)| (*at, functions)));
            }
            (Need::History, _) => session.judge(&self.cluster.history),
            (Need::Nothing, Some(connection)) if !session.for_server().is_empty() => {
                connection.send(session.for_server());
                session.sent_to_server(usize::MAX);
            }
            (Need::Nothing, Some(connection))
                if !session.is_attached() || session.is_asking() || session.is_client_waiting() =>
            {
                let mut message = connection.receive();
                if message[0] == b'V' && !std::mem::replace(&mut self.is_identified, true) {
                    message = self.cluster.start_time();
                }
                session.receive_from_server(&message, self.now);
            }
            _ => return false,
        }
        true
    }

    fn collect(&mut self) {
        while let Some(message) = wire::first(self.session.for_client()) {
            let text = String::from_utf8_lossy(&message[5..]);
            let content = match message[0] {
                b'C' | b'Z' | b'I' => Some(text.trim_end_matches('\0')),
                b'D' => str::from_utf8(&message[11..]).ok(),
                b'E' => text.split('\0').find_map(|it| it.strip_prefix('C')),
                _ => None,
            };
            self.responses
                .extend(content.map(|it| format!("{}({it})", char::from(message[0]))));
            self.session.sent_to_client(message.len());
        }
        while let Some(event) = self.session.next_event() {
            match event {
                Event::Kept(reason) => self.events.push(reason.code()),
                Event::Ended(reason, _) => self.events.push(reason.code()),
                Event::Replay(outcome, blocker) => {
                    self.events.push(outcome.code());
                    self.blocker = blocker;
                }
                Event::ReadFunctions(functions) => self.functions = Some((self.now, functions)),
                Event::Started(_) => {}
            }
        }
    }
}

impl Drop for Dialogue<'_> {
    fn drop(&mut self) {
        self.connection.take().map(Connection::close);
    }
}
