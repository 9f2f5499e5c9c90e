//! Arbitrary input, slow peers, long messages and held requests, without PostgreSQL.

use std::cell::Cell;

use pgha_core::Mono;
use pgha_session::{EndReason, Event, KeepReason, Leave, Need, Options, Session};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::harness::{self, Rig};
use crate::wire::{extended, message};

const BUFFER_BYTES: usize = 64 << 10;
const MIB: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
enum Sender {
    Client,
    Server,
}

impl Sender {
    /// Returns false if the session accepts no more bytes.
    fn offer(self, session: &mut Session, bytes: &[u8]) -> bool {
        match self {
            Self::Client if session.wants_client_bytes() => session.receive_from_client(bytes),
            Self::Server if session.wants_server_bytes() => {
                session.receive_from_server(bytes, Mono::ZERO);
            }
            _ => return false,
        }
        true
    }

    fn take_forwarded(self, session: &mut Session) -> Vec<u8> {
        let bytes = match self {
            Self::Client => session.for_server().to_vec(),
            Self::Server => session.for_client().to_vec(),
        };
        match self {
            Self::Client => session.sent_to_server(bytes.len()),
            Self::Server => session.sent_to_client(bytes.len()),
        }
        bytes
    }

    /// A session that expects a message of this type.
    fn session(self, tag: u8) -> Session {
        let mut rig = Rig::new(Options::default());
        rig.settle();
        if matches!(self, Self::Server) || tag == b'd' {
            // The mock server never completes this statement.
            rig.session.receive_from_client(&message(b'Q', "COPY\0"));
            rig.settle();
        }
        rig.session
    }
}

#[test]
fn arbitrary_input_causes_no_panic_or_endless_exchange() {
    let restores = Cell::new(0);
    let result = crate::runner(1000).run(&vec(any::<u8>(), 0..300), |input| {
        let events = harness::run(&input);
        restores.update(|sum| {
            sum + events
                .iter()
                .filter(|it| matches!(it, Event::Kept(KeepReason::Replayed)))
                .count()
        });
        Ok(())
    });
    result.unwrap();
    assert!(
        restores.get() > 0,
        "the mock server cannot restore a session and replay its transaction"
    );
}

#[test]
fn a_peer_that_does_not_read_stops_the_sender() {
    for (sender, tags) in [(Sender::Client, b"QPBESd"), (Sender::Server, b"DdNACT")] {
        for (tag, size) in tags
            .iter()
            .flat_map(|tag| [20, 200_000, 17 * MIB].map(|it| (*tag, it)))
        {
            let stream = message(tag, vec![0; size]).repeat(MIB.div_ceil(size));
            let mut session = sender.session(tag);
            let accepted = stream
                .chunks(4096)
                .take_while(|it| sender.offer(&mut session, it));
            let accepted: usize = accepted.map(<[u8]>::len).sum();
            // Only messages below the streaming limits are buffered whole.
            let limit = 3 * BUFFER_BYTES + if size < MIB { size } else { 0 };
            assert!(accepted <= limit, "{sender:?} {tag} {size}: {accepted}");
            assert!(!sender.take_forwarded(&mut session).is_empty());
        }
    }
}

#[test]
fn messages_around_the_streaming_limits_pass_unchanged() {
    let content = (0..251).collect::<Vec<u8>>().repeat(18 * MIB / 251);
    for (sender, tag, limit) in [
        (Sender::Client, b'Q', 16 * MIB),
        (Sender::Client, b'P', 16 * MIB),
        (Sender::Client, b'B', MIB),
        (Sender::Client, b'd', MIB),
        (Sender::Server, b'D', MIB),
        (Sender::Server, b'N', MIB),
    ] {
        for (size, chunk) in [(limit, 8192), (limit + 1, 4099), (limit + MIB, 100_000)] {
            // A second Query would wait for the response to the first.
            let count = if tag == b'Q' { 1 } else { 2 };
            let stream = message(tag, &content[..size - 5]).repeat(count);
            let (mut session, mut rest) = (sender.session(tag), &stream[..]);
            for bytes in stream.chunks(chunk) {
                assert!(sender.offer(&mut session, bytes), "{tag} {size}: stalled");
                let forwarded = sender.take_forwarded(&mut session);
                rest = rest.strip_prefix(&forwarded[..]).expect("unchanged bytes");
            }
            assert!(rest.is_empty(), "{tag} {size}: incomplete");
        }
    }
}

#[test]
fn no_error_is_written_into_a_partly_forwarded_row() {
    let mut session = Sender::Server.session(b'D');
    let part = &message(b'D', vec![0; 2 * MIB])[..2 * BUFFER_BYTES];
    session.receive_from_server(part, Mono::ZERO);
    session.server_lost();
    assert!(session.for_client() == part);
    let last = std::iter::from_fn(|| session.next_event()).last();
    assert!(matches!(
        last,
        Some(Event::Ended(EndReason::PartialMessage, _))
    ));
}

#[test]
fn held_requests_of_any_size_are_dropped_with_their_client() {
    for (tag, size, count) in [
        (b'Q', 8, 1),
        (b'Q', 70_000, 1),
        (b'B', 3 * MIB, 1),
        (b'Q', 8, 50_000),
    ] {
        let mut session = Sender::Client.session(tag);
        session.set_leave(Some(Leave::Required));
        for bytes in message(tag, vec![0; size]).repeat(count).chunks(4096) {
            assert!(Sender::Client.offer(&mut session, bytes));
        }
        assert_eq!(session.need(), Need::Server);
        assert!(session.wants_client_bytes(), "{count} of {size} bytes");
        session.client_closed();
        assert_eq!(session.need(), Need::Close);
    }
}

#[test]
fn held_requests_have_a_limit() {
    let mut session = Sender::Client.session(b'B');
    session.set_leave(Some(Leave::Required));
    let request = message(b'B', vec![0; MIB - 5]);
    for _ in 0..=256 {
        assert_eq!(session.need(), Need::Server);
        session.receive_from_client(&request);
    }
    assert!(String::from_utf8_lossy(session.for_client()).contains("256 MiB"));
}

#[test]
fn a_cancel_does_not_separate_a_held_begin_from_its_statements() {
    let insert = [extended(b"INSERT").concat(), message(b'S', "")].concat();
    let transaction = [message(b'Q', "BEGIN\0"), insert.clone()].concat();
    let large = [extended(&vec![b' '; MIB]).concat(), message(b'S', "")].concat();
    for (held, need) in [
        (insert, Need::Server),
        (large, Need::Server),
        (transaction, Need::Close),
    ] {
        let mut session = Sender::Client.session(held[0]);
        session.set_leave(Some(Leave::Required));
        session.receive_from_client(&held);
        assert_eq!(session.cancel(), None);
        let response = String::from_utf8_lossy(session.for_client());
        assert!(response.contains("C57014"));
        assert_eq!(session.need(), need);
        assert_eq!(session.is_client_waiting(), need == Need::Close);
    }
}
