//! Interprets arbitrary bytes as messages and events for a session. Shared with the fuzz target.
//!
//! The session must not panic, exchange messages endlessly, or break the framing of its output.

use pgha_core::Mono;
use pgha_core::continuity::Retained;
use pgha_session::{EndReason, Event, Leave, Need, Options, Session};

use crate::mock::{Backend, Cluster};
use crate::wire::{self, message, value};

const SQL: &str = "BEGIN|BEGIN|COMMIT|COMMIT|ROLLBACK|INSERT|INSERT|SELECT f(|COPY|CALL|DO $$|$$|;|\
    AND CHAIN|TO a|SET a.b = 1|SET|LOCAL|RESET|DISCARD ALL|PREPARE a|EXECUTE|DEALLOCATE a|LISTEN|\
    NOTIFY|CREATE TEMP|pg_advisory_lock(|set_config(|$1,|'a.b',|true)|E'\\|'|\"|/*|::pg_catalog.int4";
const BODIES: &str = "|Sa\0|P\0|\0a\0\0\0\0\x01\0\0\0\x03a.b\0\0|\0\0\0\0\0|I|T|E|COMMIT\0|\
    client_encoding\0SJIS\0|standard_conforming_strings\0off\0|VERROR\0C26000\0\0|VFATAL\0C57P02\0\0|\
    VFATAL\0C28000\0\0|VWARNING\0RSyncRepWaitForLSN\0\0|\0\0\0\x05salt|\0\0\0\x0aSCRAM-SHA-256\0\0";
const COLUMNS: &str =
    "setting|prepared|held|listen|a|a.b|f|r|plpgsql|role|statement_timeout|PREPARE a";
const STEPS_MAX: usize = 100_000;

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::from(self.byte()) % choices.len()]
    }

    fn raw(&mut self) -> &'a [u8] {
        let count = usize::from(self.byte() % 32).min(self.0.len());
        self.0.split_off(..count).unwrap()
    }

    /// One of the `|`-separated choices, or raw bytes.
    fn text(&mut self, choices: &'static str) -> &'a [u8] {
        let choice = choices.split('|').nth(usize::from(self.byte() % 40));
        choice.map_or_else(|| self.raw(), str::as_bytes)
    }

    fn sql(&mut self) -> Vec<u8> {
        let count = self.pick(&[1, 1, 1, 2, 4, 8]);
        (0..count)
            .map(|_| self.text(SQL))
            .collect::<Vec<_>>()
            .join(&b' ')
    }

    fn client_bytes(&mut self) -> Vec<u8> {
        match self.byte() {
            0..80 => message(b'Q', [self.sql(), vec![0]].concat()),
            80..140 => wire::extended(&self.sql()).concat(),
            140..200 => message(b'S', ""),
            200..215 => message(b'P', [b"a\0", &self.sql()[..], &[0; 3]].concat()),
            215..254 => message(self.pick(b"BBCDEEFHPXcdfp"), self.text(BODIES)),
            254.. => self.raw().to_vec(),
        }
    }

    fn server_bytes(&mut self) -> Vec<u8> {
        match self.byte() {
            0..60 => wire::shutdown_error(),
            60..240 => message(self.pick(b"123ACDEEGIKNRSSTVZnstv"), self.text(BODIES)),
            240.. => self.raw().to_vec(),
        }
    }

    fn row(&mut self) -> Vec<u8> {
        let second = match self.byte() % 2 {
            0 => self.text(COLUMNS).to_vec(),
            _ => self.sql(),
        };
        let columns = [self.text(COLUMNS), &second, self.text(COLUMNS), b"u", b""].map(value);
        let count = self.pick(&[3, 4, 5]);
        message(
            b'D',
            [vec![0, count], columns[..count.into()].concat()].concat(),
        )
    }
}

/// A session with a mock server.
pub(crate) struct Rig {
    pub(crate) session: Session,
    cluster: Cluster,
    backend: Backend,
    responses: Vec<u8>,
}

impl Rig {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            session: Session::new(&wire::startup(), options),
            cluster: Cluster::formed(),
            backend: Backend::default(),
            responses: Vec::new(),
        }
    }

    /// Runs until the session waits for its client.
    pub(crate) fn settle(&mut self) {
        assert!((0..STEPS_MAX).any(|_| !self.step()), "endless exchange");
    }

    /// Moves one message or meets one need. Returns false if there is nothing to do.
    fn step(&mut self) -> bool {
        let session = &mut self.session;
        while let Some(message) = wire::first(session.for_client()) {
            session.sent_to_client(message.len());
        }
        match session.need() {
            Need::Close => return false,
            Need::Server => {
                (self.backend, self.responses) = Default::default();
                session.connected(None);
            }
            Need::ShutdownCheck => {
                self.cluster.promote(Retained::All, None);
                session.resolve_termination(true);
            }
            Need::Functions => session.provide_functions(None),
            Need::History => {
                session.judge(&self.cluster.history);
                return session.need() != Need::History;
            }
            Need::Nothing => {
                if let Some(request) = wire::first(session.for_server()) {
                    self.responses
                        .extend(self.backend.respond(request, &self.cluster));
                    session.sent_to_server(request.len());
                } else if let Some(size) = wire::size(&self.responses) {
                    session
                        .receive_from_server(self.responses.drain(..size).as_slice(), Mono::ZERO);
                } else {
                    return false;
                }
            }
        }
        true
    }

    fn apply(&mut self, input: &mut Input<'_>) {
        let session = &mut self.session;
        match input.byte() {
            0..90 if session.wants_client_bytes() => {
                session.receive_from_client(&input.client_bytes());
            }
            90..150 => self.settle(),
            150..200 => (0..=input.byte() % 16).for_each(|_| _ = self.step()),
            200..215 => {
                let retained =
                    input.pick(&[Retained::All, Retained::Synchronous, Retained::Unknown]);
                self.cluster
                    .promote(retained, input.pick(&[None, Some(100), Some(101)]));
                session.server_lost();
            }
            215..225 => session.set_leave(input.pick(&[
                None,
                Some(Leave::IfPossible),
                Some(Leave::Required),
            ])),
            225..232 => _ = session.cancel(),
            232..240 => self.backend.rows.extend(input.row()),
            240..250 if session.wants_server_bytes() => {
                session.receive_from_server(&input.server_bytes(), Mono::ZERO);
            }
            250..253 => self.backend.is_replica = true,
            253.. => match input.byte() % 6 {
                0 => session.server_lost(),
                1 => session.resolve_termination(false),
                2 => session.shut_down(),
                3 => session.client_closed(),
                4 => session.client_failed(),
                _ => session.end(input.pick(EndReason::ALL)),
            },
            _ => {}
        }
    }
}

/// Returns the events of the session.
pub(crate) fn run(bytes: &[u8]) -> Vec<Event> {
    let mut input = Input(bytes);
    let flags = input.byte();
    let mut rig = Rig::new(Options {
        trusts_functions: flags & 1 != 0,
        always_reconnects: flags & 2 != 0,
        replays: flags & 4 != 0,
        ..Options::default()
    });
    while !input.0.is_empty() && rig.session.need() != Need::Close {
        rig.apply(&mut input);
    }
    rig.settle();
    let events: Vec<_> = std::iter::from_fn(|| rig.session.next_event()).collect();
    let ends = events
        .iter()
        .filter(|it| matches!(it, Event::Ended(..)))
        .count();
    assert!(
        ends <= usize::from(rig.session.need() == Need::Close),
        "{events:?}"
    );
    events
}
