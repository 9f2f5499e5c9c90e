//! The relay's part in a replay.

use super::{Doubt, Relay, Status};
use crate::reason::ReplayOutcome;
use crate::recording::Recording;
use crate::state::PreparedStatements;
use crate::wire::Writer;

impl Relay {
    /// Starts to record the transaction that the client's next message begins.
    pub(crate) fn start_recording(&mut self) -> Recording {
        self.transaction.is_recorded = true;
        match self.is_repeating {
            true => Recording::refused(ReplayOutcome::Interrupted),
            false => Recording {
                prepared: self.state.prepared.clone(),
                ..Recording::default()
            },
        }
    }

    /// The relay as it was before the open transaction, unless that must not run again.
    pub(crate) fn rewound(&self, prepared: PreparedStatements) -> Result<Self, ReplayOutcome> {
        if let Some(outcome) = self.state.work.refusal() {
            return Err(outcome);
        } else if !self.transaction.is_recorded {
            return Err(ReplayOutcome::NotRecorded);
        }
        Ok(Self {
            state: self.state.rewound(prepared),
            is_primary: self.is_primary,
            is_repeating: true,
            must_not_write: self.request.doubt == Some(Doubt::Read),
            holds_commits: true,
            ..Self::default()
        })
    }

    /// Whether a request of the proxy's own would run in the open transaction, and not end it.
    pub(crate) fn accepts_own_request(&self) -> bool {
        self.status == Status::InBlock && self.pending.is_empty() && !self.request.has_failed
    }

    /// Makes the server send what it has yet to answer. Returns false if it waits for the client.
    pub(crate) fn request_responses(&mut self, to: &mut Writer) -> bool {
        let has_more = !self.pending.is_empty() && !self.request.is_copying;
        if has_more && !self.request.is_sent {
            self.wait(to);
        }
        has_more
    }
}
