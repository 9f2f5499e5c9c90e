//! Logs in on a new connection, and finds out which server it leads to.

use pgha_core::Lsn;
use pgha_core::continuity::ServerId;

use super::{Connection, Event, Phase, Question, Session};
use crate::batch::{Batch, Response};
use crate::login::{CLEARTEXT, Encryption, Login, LoginError, UNSUPPORTED_METHOD};
use crate::reason::EndReason;
use crate::scram::Password;
use crate::wire::{BUFFER_BYTES, Builtin, Message, Writer, number};

/// PostgreSQL counts microseconds from the year 2000.
const POSTGRES_EPOCH_MICROS: i64 = 946_684_800_000_000;

impl Session {
    /// Whether the next connection should use TLS if the server offers it.
    pub const fn allows_tls(&self) -> bool {
        self.allows_tls
    }

    /// Answers [`Need::Server`](super::Need) with a new connection.
    pub fn connected(&mut self, encryption: Option<Encryption>) {
        if matches!(self.phase, Phase::Disconnected) {
            (self.connection, self.out.server) = (Connection::default(), Writer::default());
            self.out.server.raw(&self.credentials.startup);
            self.phase = Phase::LoggingIn(Login::new(
                encryption,
                self.options.requires_channel_binding,
            ));
        }
    }

    /// Records why no connection could be made, as a detail for [`Self::end`].
    pub fn connection_failed(&mut self, why: String) {
        self.last_error = why;
    }

    pub(super) fn take_password(&mut self) {
        let has_asked = self
            .startup
            .as_ref()
            .is_some_and(|it| it.has_asked_for_password);
        if !has_asked || self.credentials.password.is_some() || matches!(self.phase, Phase::Closed)
        {
            return;
        }
        match self.input.peek() {
            Ok(Some(message)) if message.tag() == b'p' && message.bytes.len() < BUFFER_BYTES => {
                self.credentials.password = Some(Password::new(message.body().string()));
                self.input.consume(false);
            }
            Ok(None) => {}
            _ => self.refuse("08P01", "expected a password response of less than 64 KiB"),
        }
    }

    /// Answers an authentication request. Returns false if that has to wait or has failed.
    pub(super) fn authenticate(&mut self, request: Message<'_>) -> bool {
        let Phase::LoggingIn(login) = &mut self.phase else {
            return true;
        };
        let result = login.respond(request.body(), &mut self.credentials, &mut self.out.server);
        match (result, &mut self.startup) {
            (Ok(()), _) => return true,
            (Err(LoginError::NeedsPassword), Some(startup)) => {
                if !std::mem::replace(&mut startup.has_asked_for_password, true) {
                    self.out.client.message(b'R', &[&CLEARTEXT.to_be_bytes()]);
                    // The client may have sent its password without waiting.
                    self.take_password();
                    return self.credentials.password.is_some() && self.authenticate(request);
                }
            }
            (Err(LoginError::NeedsPassword), None) => {
                let why = "The new server requires a password, and the first one did not.";
                self.end_with(EndReason::LoginFailed, why.to_owned());
            }
            (Err(LoginError::Refused(why)), Some(_)) => self.refuse("28000", &why),
            (Err(LoginError::Refused(why)), None) => self.end_with(EndReason::LoginFailed, why),
        }
        false
    }

    pub(super) fn continue_login(&mut self, message: Message<'_>) {
        let Phase::LoggingIn(login) = &self.phase else {
            return;
        };
        match message.tag() {
            _ if message.missing > 0 => self.end(EndReason::ProtocolError),
            b'R' => {}
            b'v' => {
                if let Some(startup) = &mut self.startup
                    && !std::mem::replace(&mut startup.has_negotiated, true)
                {
                    self.out.client.raw(message.bytes);
                }
            }
            b'N' if self.connection.notices.is_full() => {}
            b'N' => self.connection.notices.raw(message.bytes),
            b'K' => self.connection.cancel_key = message.body().0.to_vec(),
            b'E' => self.handle_rejection(
                message,
                login.encryption.is_some() && !login.is_authenticated,
            ),
            b'Z' if login.is_authenticated => match self.credentials.is_replication() {
                true => self.start(Phase::Passing),
                false => self.identify(),
            },
            _ => self.end(EndReason::ProtocolError),
        }
    }

    fn handle_rejection(&mut self, error: Message<'_>, may_be_due_to_tls: bool) {
        let text = error.error_text();
        match (error.field(b'C'), &mut self.startup) {
            // An established session also waits for a free connection slot.
            (b"57P01" | b"57P02" | b"57P03", _) | (b"53300", None) => {
                self.last_error = text;
                self.disconnect();
            }
            (_, None) => self.end_with(EndReason::LoginFailed, text),
            (b"28000" | b"F0000", Some(_)) if text.contains("client certificate") => {
                self.refuse("28000", &format!("{text}: {UNSUPPORTED_METHOD}"));
            }
            (b"28000", Some(startup))
                if may_be_due_to_tls && self.options.falls_back_to_plaintext =>
            {
                startup.tls_rejection = Some(error.bytes.to_vec());
                self.allows_tls = false;
                self.disconnect();
            }
            (code, Some(startup)) => {
                let first = startup
                    .tls_rejection
                    .as_deref()
                    .filter(|_| code == b"28000");
                self.out.client.raw(first.unwrap_or(error.bytes));
                self.close();
            }
        }
    }

    pub(super) fn identify(&mut self) {
        let mut batch = Batch::default();
        batch.call(Builtin::PostmasterStartTime, &[]);
        batch.call(Builtin::IsInRecovery, &[]);
        batch.call(Builtin::CurrentSetting, &[b"synchronous_commit"]);
        // A new session has no position to compare, but tests that it may ask for its ID.
        match self.startup {
            Some(_) => batch.call(Builtin::CurrentXactIdIfAssigned, &[]),
            None => batch.call(Builtin::LastWalReplayLsn, &[]),
        }
        self.ask(Question::Identity, batch);
    }

    pub(super) fn handle_identity(&mut self, responses: &[Response]) {
        let error = responses.iter().find_map(|it| it.error.clone());
        if let (None, [started, in_recovery, commits, replayed]) = (&error, responses) {
            let started = started.value().and_then(number);
            self.connection.server = started.map(|micros| ServerId {
                started_at: POSTGRES_EPOCH_MICROS.wrapping_add_unsigned(micros),
                is_primary: in_recovery.value() == Some(&[0]),
            });
            self.connection.replayed = Some(Lsn(replayed.value().and_then(number).unwrap_or(0)));
            self.relay
                .state
                .note_synchronous_commit(commits.value().unwrap_or_default());
        }
        if self.startup.is_some() {
            self.start(Phase::Relaying);
        } else if self.connection.server.is_none() {
            self.end_with(EndReason::UnknownServer, error.unwrap_or_default());
        } else if self.relay.state.has_run {
            self.phase = Phase::AwaitingFunctions;
        } else {
            self.phase = Phase::AwaitingHistory;
        }
    }

    /// Completes the client's login. Until now, another server could have taken over unnoticed.
    fn start(&mut self, phase: Phase) {
        self.startup = None;
        self.home = self.connection.server;
        self.out.client.message(b'R', &[&[0; 4]]);
        self.out.client.raw(self.connection.notices.bytes());
        self.attach(phase);
        self.out
            .client
            .message(b'K', &[&self.connection.cancel_key]);
        self.out.client.message(b'Z', &[b"I"]);
        self.events
            .push_back(Event::Started(self.connection.cancel_key.clone()));
    }

    /// Hands the connection to the client.
    pub(super) fn attach(&mut self, phase: Phase) {
        let parameters = std::mem::take(&mut self.connection.parameters);
        self.relay.state.announce(&parameters, &mut self.out.client);
        self.relay.is_primary = self.home.map(|server| server.is_primary);
        self.connection.notices = Writer::default();
        self.connection.is_attached = true;
        self.last_error = String::new();
        self.phase = phase;
    }
}
