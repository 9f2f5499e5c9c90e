//! Moves bytes between the client and the server, and acts at the idle points in between.

use pgha_core::Mono;

use super::{Event, Leave, Phase, Question, Session};
use crate::functions::Functions;
use crate::reason::EndReason;
use crate::relay::Handled;
use crate::wire::{Malformed, Message, SERVER_BUFFER_BYTES};

/// Limits the input of a session that waits for a server.
const HELD_BYTES_MAX: usize = 256 << 20;

/// Why the server closes the connection.
enum Closing {
    /// It has crashed, or its member stops it.
    ServerLost,
    /// A fast shutdown or `pg_terminate_backend`.
    Signal,
    /// It will report success for a commit that no standby has confirmed.
    UnconfirmedCommit,
    /// Any other fatal error, such as a timeout.
    Error,
}

/// Classifies by the name of the reporting routine, because the text may be translated.
fn closing(message: Message<'_>) -> Option<Closing> {
    if !matches!(message.tag(), b'E' | b'N') {
        return None;
    }
    match (
        message.field(b'V'),
        message.field(b'C'),
        message.field(b'R'),
    ) {
        (b"FATAL", b"57P01", b"ProcessInterrupts") | (_, b"57P01", b"SyncRepWaitForLSN") => {
            Some(Closing::Signal)
        }
        (b"WARNING", _, b"SyncRepWaitForLSN") => Some(Closing::UnconfirmedCommit),
        (b"PANIC", ..) | (b"FATAL", b"57P01" | b"57P02", _) | (.., b"quickdie") => {
            Some(Closing::ServerLost)
        }
        (b"FATAL", ..) => Some(Closing::Error),
        _ => None,
    }
}

impl Session {
    /// Whether more bytes may be read from the client.
    pub fn wants_client_bytes(&self) -> bool {
        // Only the end of the input shows that a client has given up on its held requests.
        let has_room = self.input.wants_more() && !self.out.server.is_full();
        !self.is_client_gone && (has_room || (self.startup.is_none() && self.holds_requests()))
    }

    /// Whether the client's requests wait in the proxy.
    pub(super) fn holds_requests(&self) -> bool {
        !self.is_attached() || self.is_replaying()
    }

    /// Whether more bytes may be read from the server.
    pub fn wants_server_bytes(&self) -> bool {
        self.has_connection()
            && self.connection.input.wants_more()
            && !(matches!(self.phase, Phase::Relaying | Phase::Passing)
                && self.out.client.is_full())
    }

    pub(super) const fn has_connection(&self) -> bool {
        !matches!(
            self.phase,
            Phase::Disconnected | Phase::Terminated(_) | Phase::Closed
        )
    }

    /// Handles bytes from the client.
    pub fn receive_from_client(&mut self, bytes: &[u8]) {
        self.input.push(bytes);
        if self.input.bytes().len() > HELD_BYTES_MAX {
            self.end(EndReason::TooMuchInput);
        }
        self.advance();
    }

    /// Handles bytes from the server, which arrived no later than `now`.
    pub fn receive_from_server(&mut self, bytes: &[u8], now: Mono) {
        self.received_at = now;
        self.connection.input.push(bytes);
        self.advance();
    }

    /// The bytes to send to the client.
    pub fn for_client(&self) -> &[u8] {
        let bytes = self.out.client.bytes();
        // Saves a write, and a wakeup of the client.
        let waits = self.relay.is_autocommitting() && !matches!(self.phase, Phase::Closed);
        if waits && bytes.len() < SERVER_BUFFER_BYTES {
            &[]
        } else {
            bytes
        }
    }

    /// The bytes to send to the server.
    pub fn for_server(&self) -> &[u8] {
        self.out.server.bytes()
    }

    /// Removes sent bytes from [`Self::for_client`].
    pub fn sent_to_client(&mut self, count: usize) {
        self.out.client.advance(count);
    }

    /// Removes sent bytes from [`Self::for_server`].
    pub fn sent_to_server(&mut self, count: usize) {
        self.out.server.advance(count);
    }

    /// The client sends no more. What it has sent is still forwarded, but not to a new server.
    pub fn client_closed(&mut self) {
        self.is_client_gone = true;
        self.advance();
    }

    /// The client can no longer receive.
    pub fn client_failed(&mut self) {
        self.sent_to_client(usize::MAX);
        self.close();
    }

    /// The server connection broke, or was abandoned.
    pub fn server_lost(&mut self) {
        if self.has_connection() {
            self.lose_server();
            self.advance();
        }
    }

    /// Answers [`Need::ShutdownCheck`](super::Need). Unless the server is known to be shutting
    /// down, an administrator may have terminated the session, and it stays terminated.
    pub fn resolve_termination(&mut self, is_shutdown: bool) {
        let Phase::Terminated(bytes) = &mut self.phase else {
            return;
        };
        let bytes = std::mem::take(bytes);
        match is_shutdown {
            true => self.lose_server(),
            false => self.pass_on_termination(Message {
                bytes: &bytes,
                missing: 0,
            }),
        }
        self.advance();
    }

    fn pass_on_termination(&mut self, message: Message<'_>) {
        let answers_client = self.is_attached() || self.relay.doubt().is_none();
        if message.tag() == b'E' && message.missing == 0 && answers_client {
            self.out.client.raw(message.bytes);
            self.events
                .push_back(Event::Ended(EndReason::Terminated, message.error_text()));
            self.phase = Phase::Closed;
        } else {
            self.end_with(EndReason::Terminated, message.error_text());
        }
    }

    pub(super) fn advance(&mut self) {
        self.take_password();
        while self.has_connection() && self.process_server_message() {}
        if matches!(self.phase, Phase::Passing) {
            self.connection.input.forward_all(&mut self.out.client);
            self.input.forward_all(&mut self.out.server);
        }
        while !matches!(self.phase, Phase::Closed) && self.process_client_message() {}
        self.has_canceled_requests &= self.is_client_waiting();
        if self.has_canceled_requests && self.holds_requests() && self.relay.doubt().is_none() {
            self.end(EndReason::Canceled);
        }
        if self.is_client_gone {
            let has_more = matches!(self.input.peek(), Ok(Some(next)) if next.tag() != b'X');
            // A client that gave up on a held statement may already be retrying it elsewhere.
            if !(has_more || self.relay.owes_commit()) || self.holds_requests() {
                self.close();
            }
        }
    }

    /// Returns true if it has consumed a message.
    fn process_server_message(&mut self) -> bool {
        let start = self.out.client.bytes().len();
        self.connection.input.continue_message(&mut self.out.client);
        self.record_responses(start);
        let message = match self.connection.input.peek() {
            _ if matches!(self.phase, Phase::Passing) => return false,
            Ok(Some(message)) => message,
            Ok(None) => return false,
            Err(Malformed) => {
                self.end(EndReason::ProtocolError);
                return false;
            }
        };
        let closing = closing(message);
        let is_for_client = matches!(self.phase, Phase::Relaying)
            || (self.connection.is_attached && matches!(message.tag(), b'S' | b'A'));
        if closing.is_some() || !is_for_client {
            // Copied, because handling it may replace the connection.
            let (bytes, missing) = (message.bytes.to_vec(), message.missing);
            return self.process_own_message(
                Message {
                    bytes: &bytes,
                    missing,
                },
                closing,
            );
        }
        let start = self.out.client.bytes().len();
        match self.relay.handle_server(message, &mut self.out.client) {
            Ok(is_forwarded) => {
                if is_forwarded {
                    self.answered_at = self.received_at;
                    self.connection.has_answered = true;
                }
                self.connection.input.consume(is_forwarded);
                self.connection.is_congested = self.relay.is_busy()
                    && (self.connection.is_congested || self.out.client.is_full());
                self.record_responses(start);
            }
            Err(reason) => {
                let detail = (message.tag() == b'E').then(|| message.error_text());
                self.end_with(reason, detail.unwrap_or_default());
            }
        }
        true
    }

    /// Handles a message that is meant for the proxy. Returns true if it was consumed.
    fn process_own_message(&mut self, message: Message<'_>, closing: Option<Closing>) -> bool {
        if message.tag() == b'R' && !self.authenticate(message) {
            return false;
        }
        self.connection.input.consume(false);
        match (&mut self.phase, closing) {
            (_, None) if message.tag() == b'S' => {
                let mut body = message.body();
                self.connection
                    .parameters
                    .insert(body.string().to_vec(), body.string().to_vec());
            }
            (Phase::LoggingIn(_), _) => self.continue_login(message),
            (_, Some(Closing::Signal)) if self.connection.server.is_some() => {
                self.phase = Phase::Terminated(message.bytes.to_vec());
            }
            (_, Some(Closing::Signal)) if !self.connection.is_attached => self.lose_server(),
            (_, Some(Closing::ServerLost)) => self.lose_server(),
            (_, Some(Closing::Signal | Closing::Error)) => self.pass_on_termination(message),
            (_, Some(Closing::UnconfirmedCommit)) => {
                self.end_with(EndReason::CommitUnknown, message.error_text());
            }
            (Phase::Asking(question, batch), None) => {
                batch.receive(message);
                if batch.is_complete() {
                    let (question, responses) = (*question, std::mem::take(&mut batch.responses));
                    self.handle_answer(question, &responses);
                }
            }
            (_, None) => {}
        }
        true
    }

    /// Returns true if it has consumed a message.
    fn process_client_message(&mut self) -> bool {
        self.input.continue_message(&mut self.out.server);
        if self.startup.is_some() || matches!(self.phase, Phase::Passing) {
            return false;
        }
        if matches!(self.phase, Phase::Relaying)
            && let Err(Handled::Refused(reason)) = self.relay.send_owed_commit(&mut self.out.server)
        {
            self.end(reason);
        }
        if matches!(self.phase, Phase::Relaying) && self.may_replay() && !self.input.is_forwarding()
        {
            self.relay.check_results(&mut self.out.server);
        }
        if self.is_replaying() {
            return self.continue_replay();
        }
        if self.relay.is_idle() && !self.input.is_forwarding() {
            self.act_while_idle();
        }
        let can_answer = matches!(self.phase, Phase::Relaying) || self.relay.is_local();
        match self.input.peek() {
            Ok(Some(message)) if message.tag() == b'X' => {
                if !self.relay.awaits_response() {
                    self.close();
                }
            }
            Ok(Some(message)) if can_answer => {
                if self.options.replays && self.relay.is_idle() {
                    self.recording = Some(Box::new(self.relay.start_recording()));
                }
                let start = self.out.client.bytes().len();
                match self.relay.handle_client(message, &mut self.out) {
                    Handled::Held => {}
                    Handled::Refused(reason) => self.end(reason),
                    handled => {
                        if let Some(recording) = &mut self.recording {
                            recording.add_request(message);
                        }
                        self.input.consume(handled == Handled::Forwarded);
                        self.record_responses(start);
                        return true;
                    }
                }
            }
            Ok(_) => {}
            Err(Malformed) => self.end(EndReason::ProtocolError),
        }
        false
    }

    fn may_ask_for_inserted_id(&self) -> bool {
        let next = self.input.peek().unwrap_or_default();
        self.connection.has_grace && self.relay.may_ask_for_inserted_id(next)
    }

    fn act_while_idle(&mut self) {
        if self.is_shutting_down {
            return self.end(EndReason::ProxyShutdown);
        }
        if !matches!(self.phase, Phase::Relaying) {
            return;
        }
        let is_forced = self.options.always_reconnects && self.connection.has_answered;
        let leave = self
            .connection
            .leave
            .or_else(|| is_forced.then_some(Leave::IfPossible));
        let leaves = leave.is_some_and(|it| it == Leave::Required || self.obstacle().is_none())
            && !self.may_ask_for_inserted_id();
        if leaves && self.relay.state.has_run {
            self.phase = Phase::AwaitingFunctions;
        } else if self.relay.state.needs_reading() && self.home.is_some() {
            let (parts, batch) = self.relay.state.read(None, None);
            self.ask(Question::State(parts, false), batch);
        } else if leaves {
            match self.obstacle() {
                Some(reason) => self.end(reason),
                None => self.disconnect(),
            }
        } else if self.relay.should_ask_for_hidden_writes() {
            self.ask(Question::HiddenWrites, Functions::query_hidden_writes());
        }
    }
}
