//! Separates a simple autocommit query from its commit, so that the commit can be held. The client
//! gets the responses of a simple query.
//!
//! DML runs in a transaction block, because the extended protocol drops the rows that a rule selects.
//! A `SELECT` runs in the extended protocol, because some functions of extensions refuse a block.

use std::sync::Arc;

use super::{Doubt, Handled, Pending, Relay};
use crate::sql::{Effects, Kind, Summary, Work};
use crate::wire::{Message, Output, Writer};

#[derive(Default)]
pub(super) struct Conversion {
    is_in_block: bool,
    /// The message that commits or rolls back was sent.
    is_ended: bool,
    /// The CommandComplete message, which a simple query gets only after its commit.
    completion: Vec<u8>,
}

impl Relay {
    pub(super) fn should_convert(&self, summary: &Summary) -> bool {
        summary.kind == Kind::Atomic
            && !summary.has_parameters
            && self.is_idle()
            && self.is_primary == Some(true)
            && (self.is_repeating || !summary.is_plain_read())
    }

    pub(super) fn convert(
        &mut self,
        text: &[u8],
        summary: Summary,
        out: &mut Output,
    ) -> Result<(), Handled> {
        self.run(&summary, false, out)?;
        self.state.prepared.remove(b"");
        let is_in_block = summary.changes.work.contains(Work::WRITE)
            || summary.changes.effects.contains(Effects::EXECUTE);
        let (statement, to) = (Pending::Execute(Arc::new(summary)), &mut out.server);
        if is_in_block {
            to.message(b'Q', &[b"BEGIN /* pgha proxy */\0"]);
            to.message(b'Q', &[text, b"\0"]);
            self.pending
                .extend([Pending::Own(b'Z'), statement, Pending::Own(b'Z')]);
        } else {
            to.message(b'P', &[b"\0", text, &[0; 3]]);
            to.message(b'B', &[&[0; 8]]);
            to.close_statement(b"");
            to.message(b'D', &[b"P\0"]);
            to.message(b'E', &[&[0; 5]]);
            self.pending.push_back(statement);
        }
        self.request.conversion = Some(Conversion {
            is_in_block,
            ..Conversion::default()
        });
        (self.request.is_open, self.request.is_sent, self.is_flushed) = (true, true, false);
        Ok(())
    }

    pub(crate) fn owes_commit(&self) -> bool {
        self.request
            .conversion
            .as_ref()
            .is_some_and(|it| !it.is_ended)
    }

    /// Ends the transaction of a converted query, once its commit is prepared.
    pub(crate) fn send_owed_commit(&mut self, to: &mut Writer) -> Result<(), Handled> {
        let Some(Conversion {
            is_in_block,
            is_ended: false,
            ..
        }) = self.request.conversion
        else {
            return Ok(());
        };
        // In an aborted block, asking for the ID would log another error.
        if is_in_block && !self.pending.is_empty() {
            return Err(Handled::Held);
        }
        if !self.request.has_failed {
            self.prepare_commit(is_in_block, to)?;
        }
        match (is_in_block, self.request.has_failed) {
            (true, false) => to.message(b'Q', &[b"COMMIT /* pgha proxy */\0"]),
            (true, true) => to.message(b'Q', &[b"ROLLBACK /* pgha proxy */\0"]),
            (false, _) => to.message(b'S', &[]),
        }
        self.pending.push_back(Pending::Sync);
        self.request.conversion.get_or_insert_default().is_ended = true;
        Ok(())
    }

    /// Returns false for a response that a simple query does not get, or not yet.
    pub(super) fn convert_response(&mut self, message: Message<'_>, to: &mut Writer) -> bool {
        let Some(conversion) = &mut self.request.conversion else {
            return true;
        };
        match (message.tag(), self.pending.front()) {
            (b'C', Some(Pending::Execute(_))) => conversion.completion = message.bytes.to_vec(),
            // If `BEGIN` has failed, the statement commits on its own.
            (b'E', Some(Pending::Own(b'Z'))) => self.request.doubt = Some(Doubt::Unknown),
            (b'E', _) => conversion.completion.clear(),
            (b'S' | b'A' | b'Z', Some(Pending::Sync)) => self.complete_conversion(to),
            _ => {}
        }
        !matches!(message.tag(), b'1' | b'2' | b'3' | b'n' | b'C')
    }

    pub(super) fn complete_conversion(&mut self, to: &mut Writer) {
        if let Some(conversion) = &mut self.request.conversion {
            let completion = std::mem::take(&mut conversion.completion);
            self.pass_on(&completion, to);
        }
    }
}
