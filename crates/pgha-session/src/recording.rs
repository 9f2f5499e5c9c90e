//! What a replay needs of a transaction: its requests, and a hash of what the client has received.

use std::collections::VecDeque;

use pgha_core::Mono;
use ring::digest::{Context, SHA256};

use crate::reason::ReplayOutcome;
use crate::state::PreparedStatements;
use crate::wire::{Fields, Message};

const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The length and hash of a stream of responses.
pub(crate) struct Transcript {
    pub(crate) length: usize,
    hash: Context,
}

impl Default for Transcript {
    fn default() -> Self {
        Self {
            length: 0,
            hash: Context::new(&SHA256),
        }
    }
}

impl Transcript {
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        self.hash.update(bytes);
    }
}

impl PartialEq for Transcript {
    fn eq(&self, other: &Self) -> bool {
        self.hash.clone().finish().as_ref() == other.hash.clone().finish().as_ref()
    }
}

/// Requests whose results the client has received, at least in part.
pub(crate) struct Step {
    /// Where they end in the recorded requests.
    pub(crate) end: usize,
    /// When the results arrived. `None` for plain reads, whose order no other session can notice.
    pub(crate) answered_at: Option<Mono>,
}

/// The place of the next of these steps among those of all sessions.
pub(crate) fn position(steps: &VecDeque<Step>) -> Option<Mono> {
    steps.iter().find_map(|it| it.answered_at)
}

/// Whether some responses show that a statement has run.
fn has_result(responses: &[u8]) -> bool {
    let mut rest = Fields(responses);
    while !rest.0.is_empty() {
        if !b"123GSTZnt".contains(&rest.byte()) {
            return true;
        }
        let length = usize::try_from(rest.int()).unwrap_or(0);
        rest.take(length.saturating_sub(4));
    }
    false
}

#[derive(Default)]
pub(crate) struct Recording {
    /// As of the start of the transaction.
    pub(crate) prepared: PreparedStatements,
    pub(crate) requests: Vec<u8>,
    pub(crate) responses: Transcript,
    pub(crate) steps: VecDeque<Step>,
    /// Why the recording has stopped.
    pub(crate) refusal: Option<ReplayOutcome>,
}

impl Recording {
    pub(crate) fn refused(outcome: ReplayOutcome) -> Self {
        Self {
            refusal: Some(outcome),
            ..Self::default()
        }
    }

    pub(crate) fn add_request(&mut self, message: Message<'_>) {
        if self.requests.len() + message.bytes.len() + message.missing > REQUEST_BYTES_MAX {
            *self = Self::refused(ReplayOutcome::TooLarge);
        } else if self.refusal.is_none() {
            self.requests.extend_from_slice(message.bytes);
        }
    }

    pub(crate) fn add_responses(&mut self, bytes: &[u8], answered_at: Option<Mono>) {
        if self.refusal.is_some() {
            return;
        }
        self.responses.append(bytes);
        if has_result(bytes) {
            let end = self.requests.len();
            let extends =
                |it: &Step| it.end == end || (it.answered_at, answered_at) == (None, None);
            if self.steps.back().is_some_and(extends) {
                self.steps.pop_back();
            }
            self.steps.push_back(Step { end, answered_at });
        }
    }
}
