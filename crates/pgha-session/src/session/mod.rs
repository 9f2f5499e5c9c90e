//! The life cycle of a session: login, relaying, leaving a server, and restoring on another.

mod connect;
mod forward;
mod replay;
mod restore;

use std::collections::VecDeque;
use std::sync::Arc;

use pgha_core::continuity::ServerId;
use pgha_core::{Lsn, Mono};

use crate::batch::Batch;
use crate::functions::Functions;
use crate::login::{Credentials, Login};
use crate::reason::{EndReason, KeepReason, ReplayOutcome};
use crate::recording::Recording;
use crate::relay::Relay;
use crate::sql::Effects;
use crate::state::Parameters;
use crate::wire::{Output, Reader, Writer};
use replay::Replay;

/// The proxy's options that affect a session.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Refuse servers that do not authenticate by SCRAM with channel binding.
    pub requires_channel_binding: bool,
    /// Try again without TLS if `pg_hba.conf` rejects an encrypted login, like `sslmode=prefer`.
    pub falls_back_to_plaintext: bool,
    /// Assume that functions leave no session state that matters.
    pub trusts_functions: bool,
    /// Run a lost transaction again.
    pub replays: bool,
    /// Move to a new connection at every idle point, for testing.
    pub always_reconnects: bool,
}

/// What a session waits for, besides bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Only bytes.
    Nothing,
    /// A new connection in place of the current one: [`Session::connected`].
    Server,
    /// Whether the server is shutting down: [`Session::resolve_termination`].
    ShutdownCheck,
    /// The functions of its database: [`Session::provide_functions`].
    Functions,
    /// The cluster's history: [`Session::judge`].
    History,
    /// The remaining bytes are to be sent, and both connections closed.
    Close,
}

/// A request to move to another connection at the next idle point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    /// A session that cannot move stays.
    IfPossible,
    /// A session that cannot move is terminated.
    Required,
}

/// What a session reports.
#[derive(Debug)]
pub enum Event {
    /// The client is logged in, and has received this cancel key.
    Started(Vec<u8>),
    /// The session has read the functions of its database, which others can use too. If it is
    /// attached, they suit only attached sessions.
    ReadFunctions(Arc<Functions>),
    /// The session continues on a new connection.
    Kept(KeepReason),
    /// A lost transaction was replayed, or was not. The text names an object that prevented it.
    Replay(ReplayOutcome, Option<String>),
    /// The session was terminated. The text is a detail, and may be empty.
    Ended(EndReason, String),
}

enum Phase {
    Disconnected,
    LoggingIn(Login),
    /// The server answers the proxy's own queries.
    Asking(Question, Batch),
    AwaitingFunctions,
    AwaitingHistory,
    Relaying,
    /// A replication connection, whose bytes are passed on unread.
    Passing,
    /// The server sent this message, because of a shutdown or `pg_terminate_backend`.
    Terminated(Vec<u8>),
    Closed,
}

#[derive(Clone, Copy)]
enum Question {
    Identity,
    Functions,
    HiddenWrites,
    /// Parts of the session's state, and whether the session reads them in order to leave.
    State(Effects, bool),
    CommitStatus {
        may_have_lost: bool,
        is_xid_exact: bool,
    },
    Restore,
}

/// The current server connection.
#[derive(Default)]
struct Connection {
    input: Reader,
    server: Option<ServerId>,
    /// On a replica: its replay position, until [`Session::judge`] has found that too low.
    replayed: Option<Lsn>,
    cancel_key: Vec<u8>,
    /// What the server has reported, until the client is attached.
    parameters: Parameters,
    /// The notices of the login, until the client is attached.
    notices: Writer,
    /// It has the session's state, and serves the client.
    is_attached: bool,
    has_answered: bool,
    /// Whether the primary changes that led to this server allow a replay.
    allows_replay: bool,
    leave: Option<Leave>,
    /// See [`Session::set_grace`].
    has_grace: bool,
    /// The response in progress has filled the client's buffer.
    is_congested: bool,
}

/// The progress of the first login.
#[derive(Default)]
struct Startup {
    has_asked_for_password: bool,
    has_negotiated: bool,
    /// The error with which the server rejected the login over TLS.
    tls_rejection: Option<Vec<u8>>,
}

/// One client's session.
pub struct Session {
    options: Options,
    credentials: Credentials,
    /// `None` once the client is logged in.
    startup: Option<Startup>,
    allows_tls: bool,
    phase: Phase,
    input: Reader,
    out: Output,
    connection: Connection,
    relay: Relay,
    recording: Option<Box<Recording>>,
    replay: Option<Box<Replay>>,
    /// The server that has everything that the session wrote and read.
    home: Option<ServerId>,
    /// The connection to `home` broke, so its backend may have been terminated or may still run.
    is_interrupted: bool,
    outcome: KeepReason,
    /// When the server's last bytes arrived, and when the last ones for the client did.
    received_at: Mono,
    answered_at: Mono,
    last_error: String,
    is_client_gone: bool,
    /// The client has canceled requests that the proxy cannot fail, and still waits for them.
    has_canceled_requests: bool,
    is_shutting_down: bool,
    events: VecDeque<Event>,
}

impl Session {
    /// Starts a session for a client's StartupMessage.
    pub fn new(startup: &[u8], options: Options) -> Self {
        let mut session = Self {
            options,
            credentials: Credentials {
                startup: startup.to_vec(),
                password: None,
            },
            startup: Some(Startup::default()),
            allows_tls: true,
            phase: Phase::Disconnected,
            input: Reader::default(),
            out: Output::default(),
            connection: Connection::default(),
            relay: Relay::default(),
            recording: None,
            replay: None,
            home: None,
            is_interrupted: false,
            outcome: KeepReason::Idle,
            received_at: Mono::ZERO,
            answered_at: Mono::ZERO,
            last_error: String::new(),
            is_client_gone: false,
            has_canceled_requests: false,
            is_shutting_down: false,
            events: VecDeque::new(),
        };
        if startup.get(4..6) != Some(&[0, 3]) {
            session.refuse(
                "0A000",
                "unsupported frontend protocol: pgha proxy supports version 3",
            );
        }
        session
    }

    /// What the session waits for.
    pub fn need(&self) -> Need {
        match self.phase {
            Phase::Disconnected => Need::Server,
            Phase::AwaitingFunctions => Need::Functions,
            Phase::AwaitingHistory => Need::History,
            Phase::Terminated(_) => Need::ShutdownCheck,
            Phase::Closed => Need::Close,
            Phase::LoggingIn(_) | Phase::Asking(..) | Phase::Relaying | Phase::Passing => {
                Need::Nothing
            }
        }
    }

    /// Whether [`Self::next_event`] has something to report.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Takes the oldest unreported event.
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// A parameter of the startup message, such as `user`; empty if it is absent.
    pub fn parameter(&self, name: &str) -> &[u8] {
        self.credentials.parameter(name).unwrap_or_default()
    }

    /// The server of the current connection, once it is known.
    pub const fn server(&self) -> Option<ServerId> {
        self.connection.server
    }

    /// The server whose connection broke, until the session has found a successor.
    pub fn lost_server(&self) -> Option<ServerId> {
        self.home.filter(|_| self.is_interrupted)
    }

    /// Whether a server connection has the session's state and serves the client.
    pub const fn is_attached(&self) -> bool {
        self.connection.is_attached
    }

    /// Whether the server is answering the proxy's own queries.
    pub const fn is_asking(&self) -> bool {
        matches!(self.phase, Phase::Asking(..))
    }

    /// Whether the client waits for a response.
    pub fn is_client_waiting(&self) -> bool {
        !self.input.is_empty() || self.relay.is_busy() || self.is_replaying()
    }

    /// When the last response for the client arrived.
    pub const fn answered_at(&self) -> Mono {
        self.answered_at
    }

    /// Asks the session to leave its current connection, or withdraws the request.
    pub fn set_leave(&mut self, leave: Option<Leave>) {
        self.connection.leave = leave;
        self.advance();
    }

    /// While this is set, a session does not leave between an `INSERT` and a query for the ID of the
    /// new row: `lastval` and `currval` work only on the same connection.
    pub const fn set_grace(&mut self, has_grace: bool) {
        self.connection.has_grace = has_grace;
    }

    /// Terminates the session at its next idle point.
    pub fn shut_down(&mut self) {
        self.is_shutting_down = true;
        self.advance();
    }

    /// Handles a cancel request. Returns the key to send to the server, if the statement is there.
    pub fn cancel(&mut self) -> Option<&[u8]> {
        self.cancel_replay();
        if self.is_client_waiting() {
            self.forbid_repeat();
        }
        // Of several requests, the first may be the `BEGIN` or `SET ROLE` that the others rely on.
        let is_alone =
            self.input.is_empty() || (!self.relay.is_sent() && self.input.has_one_request());
        // Only an error on the server could abort a transaction that is still open there.
        let is_held = self.relay.is_idle() || !(self.is_attached() || self.relay.is_busy());
        let is_passing = matches!(self.phase, Phase::Passing);
        self.has_canceled_requests |= !is_alone && !is_passing;
        if self.is_attached() && (self.relay.forward_cancel() || is_passing) {
            return Some(&self.connection.cancel_key);
        }
        if is_held && self.input.has_one_request() {
            self.relay.cancel_held_request();
        }
        self.advance();
        None
    }

    /// Keeps the request in flight and its transaction from running again.
    fn forbid_repeat(&mut self) {
        self.relay.forbid_repeat();
        if let Some(recording) = &mut self.recording {
            **recording = Recording::refused(ReplayOutcome::Interrupted);
        }
    }

    /// Terminates the session now, with an error that names the reason.
    pub fn end(&mut self, reason: EndReason) {
        let detail = match reason {
            EndReason::FunctionState => {
                let name = self.relay.state.suspect.as_deref().unwrap_or_default();
                format!("Function: {name}. See the option --trust-functions of pgha proxy.")
            }
            EndReason::Timeout if self.last_error.is_empty() && self.need() == Need::Server => "no member has reported a primary; check `pgha-ctl status`, and that pgha proxy can \
                 reach the health check port of every member".to_owned(),
_ => std::mem::take(&mut self.last_error),
        };
        self.end_with(reason, detail);
    }

    fn end_with(&mut self, reason: EndReason, detail: String) {
        if matches!(self.phase, Phase::Closed) {
            return;
        }
        if self.startup.is_some() {
            let why = if detail.is_empty() {
                reason.text()
            } else {
                &detail
            };
            // A member's own refusal starts the same way.
            const PREFIX: &str = "pgha cannot serve this connection now: ";
            return self.refuse("57P03", &[PREFIX, why.trim_start_matches(PREFIX)].concat());
        }
        if self.replay.take().is_some() {
            self.events
                .push_back(Event::Replay(ReplayOutcome::Interrupted, None));
        }
        // An error in the middle of a message would be read as its content.
        if !self.connection.input.is_forwarding() && !matches!(self.phase, Phase::Passing) {
            let text = format!("terminating connection because {}", reason.text());
            self.relay.report_doubt(&text, &mut self.out.client);
            self.out
                .client
                .error("FATAL", reason.sqlstate(), &text, &detail);
        }
        self.events.push_back(Event::Ended(reason, detail));
        self.close();
    }

    /// Rejects a client that is not logged in yet.
    fn refuse(&mut self, sqlstate: &str, text: &str) {
        self.out.client.error("FATAL", sqlstate, text, "");
        self.close();
    }

    fn close(&mut self) {
        self.log_out();
        self.phase = Phase::Closed;
    }

    fn log_out(&mut self) {
        let is_logged_in = matches!(
            self.phase,
            Phase::Relaying | Phase::Asking(..) | Phase::AwaitingFunctions | Phase::AwaitingHistory
        );
        if is_logged_in && !self.input.is_forwarding() {
            self.out.server.message(b'X', &[]);
        }
    }

    /// Gives up the current connection.
    fn disconnect(&mut self) {
        self.log_out();
        self.input.discard_rest();
        self.connection = Connection::default();
        self.phase = Phase::Disconnected;
    }

    fn ask(&mut self, question: Question, mut batch: Batch) {
        self.out
            .server
            .raw(std::mem::take(&mut batch.requests).bytes());
        self.phase = Phase::Asking(question, batch);
    }
}
