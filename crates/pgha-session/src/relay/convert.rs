//! Runs a simple query in the extended protocol, where its commit is a separate message that can
//! be held. The client gets the responses of a simple query.

use std::sync::Arc;

use super::{Handled, Pending, Relay};
use crate::sql::{Kind, Summary};
use crate::wire::{Message, Output, Writer};

#[derive(Default)]
pub(super) struct Conversion {
    has_sent_sync: bool,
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
        out.server.message(b'P', &[b"\0", text, &[0; 3]]);
        out.server.message(b'B', &[&[0; 8]]);
        out.server.close_statement(b"");
        out.server.message(b'D', &[b"P\0"]);
        out.server.message(b'E', &[&[0; 5]]);
        self.state.prepared.remove(b"");
        self.pending.push_back(Pending::Execute(Arc::new(summary)));
        self.request.conversion = Some(Conversion::default());
        (self.request.is_open, self.request.is_sent, self.is_flushed) = (true, true, false);
        Ok(())
    }

    pub(crate) fn owes_sync(&self) -> bool {
        self.request
            .conversion
            .as_ref()
            .is_some_and(|it| !it.has_sent_sync)
    }

    /// Sends the Sync of a converted query, once its commit is prepared.
    pub(crate) fn send_owed_sync(&mut self, to: &mut Writer) -> Result<(), Handled> {
        if self.owes_sync() {
            if !self.request.has_failed {
                self.prepare_commit(false, to)?;
            }
            to.message(b'S', &[]);
            self.pending.push_back(Pending::Sync);
            self.request
                .conversion
                .get_or_insert_default()
                .has_sent_sync = true;
        }
        Ok(())
    }

    /// Returns false for a response that a simple query does not get, or not yet.
    pub(super) fn convert_response(&mut self, message: Message<'_>, to: &mut Writer) -> bool {
        let Some(conversion) = &mut self.request.conversion else {
            return true;
        };
        match (message.tag(), self.pending.front()) {
            (b'C', _) => conversion.completion = message.bytes.to_vec(),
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
