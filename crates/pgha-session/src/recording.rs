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
    /// The server has not confirmed that the statements behind these responses only read.
    pub(crate) may_show_writes: bool,
}

impl Default for Transcript {
    fn default() -> Self {
        Self {
            length: 0,
            hash: Context::new(&SHA256),
            may_show_writes: false,
        }
    }
}

impl Transcript {
    /// `is_unchecked` is [`Relay::has_unchecked_results`](crate::relay::Relay). Such results count
    /// only once the client gets them, and the relay may withhold them.
    pub(crate) fn append(&mut self, bytes: &[u8], is_unchecked: bool) {
        self.may_show_writes = is_unchecked && (self.may_show_writes || !bytes.is_empty());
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
}
