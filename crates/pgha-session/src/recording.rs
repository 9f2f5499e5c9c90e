//! What a replay needs of a transaction: its requests, and a hash of what the client has received.

use ring::digest::{Context, SHA256};

use crate::reason::ReplayOutcome;
use crate::state::PreparedStatements;
use crate::wire::Message;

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

#[derive(Default)]
pub(crate) struct Recording {
    /// As of the start of the transaction.
    pub(crate) prepared: PreparedStatements,
    pub(crate) requests: Vec<u8>,
    pub(crate) responses: Transcript,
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

    pub(crate) fn add_responses(&mut self, bytes: &[u8]) {
        if self.refusal.is_none() {
            self.responses.append(bytes);
        }
    }
}
