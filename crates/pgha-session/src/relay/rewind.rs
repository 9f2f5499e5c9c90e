//! The relay's part in a replay.

use super::{Doubt, Pending, Relay, Status};
use crate::reason::ReplayOutcome;
use crate::recording::Recording;
use crate::sql::Kind;
use crate::state::PreparedStatements;
use crate::wire::{Message, Writer};

/// The command tags of reads that take a snapshot.
const SNAPSHOT_TAGS: [&[u8]; 4] = [b"SELECT", b"DECLARE", b"COPY", b"CALL"];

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

    /// Records a message from the server that answers a statement of the client.
    pub(super) fn note_result(&mut self, message: Message<'_>) {
        let Some(Pending::Execute(summary) | Pending::Query(summary)) = self.pending.front() else {
            return;
        };
        let transaction = &mut self.transaction;
        transaction.has_unchecked_results |= matches!(
            summary.kind,
            Kind::Atomic | Kind::Utility | Kind::Copy | Kind::Unpredictable
        );
        let has_tag = |tag: &&[u8]| message.body().0.starts_with(tag);
        transaction.has_snapshot |= matches!(message.tag(), b'C' | b's')
            && (summary.kind == Kind::Atomic || SNAPSHOT_TAGS.iter().any(has_tag));
    }

    /// Whether a statement that has returned results may have written or locked a row.
    pub(crate) fn has_unchecked_results(&self) -> bool {
        self.transaction.has_unchecked_results && self.is_primary != Some(false)
    }

    pub(crate) const fn has_xid(&self) -> bool {
        self.transaction.xid.is_some()
    }

    /// Between the requests of a block, asks whether it has only read. The client does not wait.
    pub(crate) fn check_results(&mut self, to: &mut Writer) {
        let transaction = &self.transaction;
        // The call must not take the first snapshot: `LOCK` and `SET TRANSACTION` come before it.
        let can_ask = self.status == Status::InBlock && !self.is_busy() && transaction.has_snapshot;
        if can_ask && transaction.has_unchecked_results && !transaction.has_written {
            self.request_xid(true, to);
        }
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
