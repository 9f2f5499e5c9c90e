//! A client that follows its script regardless of errors, and checks every response.

use std::collections::VecDeque;

use super::ledger::Ledger;
use super::script::{self, Action, REPORTED, Sent};

/// Checks that the session is still usable and has its settings.
const EPILOGUE: &str = "ROLLBACK SHOW+SHOW_NAME";

#[derive(Default)]
pub(super) struct Client {
    pub(super) ledger: Ledger,
    pub(super) responses: Vec<String>,
    /// The SQLSTATEs that the faults so far justify.
    pub(super) excused: Vec<&'static str>,
    pub(super) is_terminated: bool,
    groups: VecDeque<Vec<Sent>>,
    unanswered: VecDeque<Sent>,
    request: Request,
    is_copying: bool,
    reported: Option<String>,
}

/// What has happened since the last ReadyForQuery.
#[derive(Default)]
struct Request {
    error: Option<String>,
    /// The statement that the error answered, and those that were skipped.
    failed: Vec<Action>,
    /// It ran something whose outcome pgha does not promise to find out.
    is_opaque: bool,
    /// Its last statement was a successful commit.
    has_committed: bool,
}

const fn is_commit(action: &Action) -> bool {
    matches!(action, Action::Commit { .. })
}

const fn opens_block(action: &Action) -> bool {
    matches!(action, Action::Begin | Action::Commit { chains: true })
}

impl Client {
    pub(super) fn new(script: &str) -> Self {
        let groups = script::parse(script)
            .chain(script::parse(EPILOGUE))
            .collect();
        Self {
            groups,
            ..Self::default()
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.unanswered.is_empty() && !self.is_copying
    }

    pub(super) fn is_in_epilogue(&self) -> bool {
        self.groups.is_empty()
    }

    /// The next messages, unless the client is waiting or has finished.
    pub(super) fn send(&mut self) -> Option<Vec<u8>> {
        if self.is_waiting() {
            return None;
        }
        let group = self.groups.pop_front()?;
        let bytes = group.iter().flat_map(|it| it.bytes.clone()).collect();
        self.unanswered
            .extend(group.into_iter().filter(|it| !b"Hdc".contains(&it.tag())));
        self.is_copying = false;
        self.skip_after_error();
        Some(bytes)
    }

    pub(super) fn receive(&mut self, message: &[u8]) {
        assert!(!self.is_terminated, "a message after FATAL");
        self.responses.push(message.escape_ascii().to_string());
        self.note_opaque_statements();
        let (tag, body) = (message[0], &message[5..]);
        let text = String::from_utf8_lossy(body);
        let field = |prefix| text.split('\0').find_map(|it| it.strip_prefix(prefix));
        match tag {
            b'S' if text.starts_with(REPORTED) => {
                self.reported = text.split('\0').nth(1).map(Into::into);
            }
            b'S' if text.starts_with("TimeZone") => {}
            b'N' => {}
            b'E' if field('V') == Some("FATAL") => self.is_terminated = true,
            b'E' => self.handle_error(field('C').unwrap()),
            b'Z' => self.handle_ready(body[0]),
            _ => self.handle_result(tag, body),
        }
    }

    fn current_request(&self) -> impl Iterator<Item = &Sent> {
        let end = self
            .unanswered
            .iter()
            .position(|it| b"QS".contains(&it.tag()));
        self.unanswered
            .iter()
            .take(end.map_or(usize::MAX, |it| it + 1))
    }

    /// The documented cases of 08007.
    fn note_opaque_statements(&mut self) {
        let is_autocommit = !self.ledger.is_in_block;
        let ends = |it: &Action| is_commit(it) || *it == Action::Rollback;
        let is_opaque = self.current_request().any(|sent| match &sent.actions[..] {
            // Without its Parse, the session may not know what a Bind runs.
            _ if sent.bytes[5..].starts_with(b"\0s\0") => !self.ledger.is_parsed,
            all @ [_, _, ..] if all.iter().any(ends) => true,
            [Action::Begin | Action::Commit { .. } | Action::Rollback, ..] => false,
            [Action::Utility(_) | Action::Notify | Action::Savepoint] => is_autocommit,
            [Action::Insert(_) | Action::Show(_)] => false,
            _ => is_autocommit && sent.tag() == b'Q',
        });
        self.request.is_opaque |= is_opaque || self.ledger.open.contains(&Action::Notify);
    }

    fn handle_result(&mut self, tag: u8, body: &[u8]) {
        assert_eq!(self.request.error, None, "a result after an error");
        let sent = self.unanswered.front_mut().expect("an unanswered message");
        if sent.tag() != b'C' {
            self.request.has_committed = body == b"COMMIT\0";
        }
        match (sent.tag(), tag) {
            (b'Q', b'C') => return self.ledger.complete(sent.actions.remove(0), body),
            (b'Q', b'T') | (b'D', b't') => return,
            (b'Q' | b'E', b'D') => {
                if let Action::Show(name) = sent.actions[0] {
                    assert_eq!(
                        String::from_utf8_lossy(&body[6..]),
                        self.ledger.setting(name)
                    );
                }
                return;
            }
            (b'Q' | b'E', b'G') => {
                self.is_copying = true;
                // A Sync during COPY has no response.
                return self.unanswered.truncate(1);
            }
            (b'E', b'C') | (b'C', b'3') => self.ledger.complete(sent.actions[0], body),
            (b'P', b'1') if sent.bytes[5] != 0 => {
                (self.ledger.is_prepared, self.ledger.is_parsed) = (true, true);
            }
            (b'P', b'1') | (b'B', b'2') | (b'D', b'T' | b'n') => {}
            _ => panic!(
                "{} does not answer {}",
                char::from(tag),
                sent.bytes.escape_ascii()
            ),
        }
        self.unanswered.pop_front();
    }

    fn handle_error(&mut self, code: &str) {
        let unanswered: Vec<_> = self
            .current_request()
            .flat_map(|it| it.actions.clone())
            .collect();
        let is_cleanup =
            |it: &Sent| it.tag() == b'C' || (b"QS".contains(&it.tag()) && it.actions.is_empty());
        let is_settled = self.request.has_committed && self.current_request().all(is_cleanup);
        let ledger = &mut self.ledger;
        let is_justified = match code {
            "08007" => self.request.is_opaque,
            "40001" if is_settled => false,
            "25P01" => !ledger.is_in_block,
            "25P02" => ledger.is_aborted,
            "2D000" => ledger.is_in_block,
            "26000" => !ledger.is_prepared,
            "42P05" => ledger.is_prepared,
            "3B001" => !ledger.open.contains(&Action::Savepoint),
            "0A000" | "22012" | "23505" => true,
            _ => self.excused.contains(&code),
        };
        assert!(is_justified, "unexpected error {code}");
        // A Query commits after its last statement has run, but before it is answered.
        if code == "23505" && unanswered == [Action::Deallocate] {
            ledger.complete(Action::Deallocate, b"");
        }
        let earlier = self.request.error.replace(code.to_owned());
        if code == "08007" {
            ledger
                .in_doubt
                .extend(ledger.open.iter().chain(&unanswered));
            ledger.end_transaction(false);
        } else {
            assert_eq!(earlier, None, "a second error in one request");
            assert!(!self.unanswered.is_empty(), "an error without a request");
        }
        self.request.failed = unanswered;
        self.is_copying = false;
        self.skip_after_error();
    }

    fn skip_after_error(&mut self) {
        let is_skipped = |it: &Sent| !b"QS".contains(&it.tag());
        while self.request.error.is_some() && self.unanswered.front().is_some_and(is_skipped) {
            self.unanswered.pop_front();
        }
    }

    fn handle_ready(&mut self, status: u8) {
        let sent = self
            .unanswered
            .pop_front()
            .expect("a request for ReadyForQuery");
        assert!(b"QS".contains(&sent.tag()), "early ReadyForQuery");
        let (request, ledger) = (std::mem::take(&mut self.request), &mut self.ledger);
        match request.error.as_deref() {
            Some("08007") => return,
            None => assert_eq!(sent.actions, [], "statements without a response"),
            Some(code) => {
                let (failed, is_lost) = (&request.failed, code == "40001");
                // Only a failed commit ends a block. Otherwise, the rest would run as autocommit.
                if failed.first().is_some_and(is_commit) && status == b'I' {
                    ledger.is_in_block = false;
                } else if is_lost && failed.iter().any(opens_block) {
                    ledger.is_in_block |= failed[0] == Action::Begin || status == b'E';
                }
                // Drivers ignore an error of DEALLOCATE, so the next statement gets it again.
                let is_deferred =
                    is_lost && failed.first() == Some(&Action::Deallocate) && status == b'T';
                ledger.is_aborted = ledger.is_in_block && !is_deferred;
                ledger.is_lost |= is_lost;
            }
        }
        assert_eq!(
            char::from(status),
            char::from(ledger.status()),
            "transaction status"
        );
        if !ledger.is_in_block {
            ledger.end_transaction(request.error.is_none());
        }
        if self.groups.is_empty() && self.unanswered.is_empty() {
            assert_eq!(request.error, None, "the session is unusable");
            assert_eq!(
                self.reported.as_deref().unwrap_or("0"),
                ledger.setting(REPORTED)
            );
        }
    }
}
