//! Keeps the results of autocommit statements from the client until they have committed.
//!
//! PostgreSQL has them in its send buffer meanwhile, and drivers rely on that: many report success
//! at CommandComplete. The proxy receives them earlier, because it asks for the transaction's ID.

use super::{Doubt, Pending, Relay, Status};
use crate::sql::Work;
use crate::state::PreparedStatements;
use crate::wire::{Message, Reader, SERVER_BUFFER_BYTES, Writer};

const WRITE_RESULT_BYTES_MAX: usize = 1 << 20;

pub(super) struct Withheld {
    responses: Writer,
    /// The statements that the client knows of.
    prepared: PreparedStatements,
}

impl Relay {
    /// Starts or stops withholding before `next`, a message for the client, is handled.
    pub(super) fn update_withholding(&mut self, next: Message<'_>, to: &mut Writer) {
        let front = self.pending.front();
        let may_withhold = match (front, next.tag()) {
            _ if next.missing > 0 || self.request.flushed > 0 => false,
            // The client already has these.
            _ if self.holds_commits => false,
            // PostgreSQL empties its buffer for these.
            (_, b'E' | b'G' | b'Z') | (Some(Pending::Execute(_)), b'N') => false,
            (Some(Pending::Execute(it)), _) => !it.opens_block && !it.kind.ends_transaction(),
            (Some(Pending::Query(_)), _) => false,
            _ => true,
        };
        let is_uncommitted_result = matches!(front, Some(Pending::Execute(_)))
            && self.status == Status::Idle
            && self.transaction.has_work
            && self.request.doubt != Some(Doubt::Read)
            && self.is_primary != Some(false);
        // The rows of a slow query must not arrive much later than from PostgreSQL.
        let limit = match self.state.work.contains(Work::WRITE) {
            true => WRITE_RESULT_BYTES_MAX,
            false => SERVER_BUFFER_BYTES,
        };
        let is_full = |it: &Withheld| it.responses.bytes().len() >= limit;
        if !may_withhold || self.withheld.as_ref().is_some_and(is_full) {
            self.release(to);
        }
        if may_withhold && is_uncommitted_result {
            self.withheld.get_or_insert_with(|| Withheld {
                responses: Writer::default(),
                prepared: self.state.prepared.clone(),
            });
        }
    }

    pub(super) fn pass_on(&mut self, response: &[u8], to: &mut Writer) {
        self.withheld
            .as_mut()
            .map_or(to, |it| &mut it.responses)
            .raw(response);
    }

    pub(super) fn release(&mut self, to: &mut Writer) {
        if let Some(withheld) = self.withheld.take() {
            to.raw(withheld.responses.bytes());
        }
    }

    /// Forgets the results of a transaction that was lost. Returns true if there were any.
    pub(super) fn discard(&mut self, to: &mut Writer) -> bool {
        let Some(withheld) = self.withheld.take() else {
            return false;
        };
        self.state.prepared = withheld.prepared;
        let mut responses = Reader::default();
        responses.push(withheld.responses.bytes());
        while let Ok(Some(message)) = responses.peek() {
            // The session's state counts these as reported.
            if message.tag() == b'S' {
                to.raw(message.bytes);
            }
            responses.consume(false);
        }
        true
    }
}
