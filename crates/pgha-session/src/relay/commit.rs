//! Makes sure that the outcome of a commit could be reported without the server's response.

use super::{Doubt, Failure, Handled, Pending, Relay, Status, Transaction};
use crate::reason::EndReason;
use crate::wire::{Builtin, EXECUTE_RESPONSES, Output, Writer};

const CURRENT_XID: &[u8] = b"/* pgha proxy */ SELECT pg_catalog.pg_current_xact_id_if_assigned()";
/// After this many reads, one catalog query costs less than holding further ones.
const HELD_READS_MAX: u8 = 8;

impl Relay {
    pub(crate) const fn should_ask_for_hidden_writes(&self) -> bool {
        self.has_hidden_writes.is_none() && self.held_reads >= HELD_READS_MAX
    }

    /// Prepares the Sync that commits an implicit transaction.
    pub(super) fn prepare_autocommit(&mut self, to: &mut Writer) -> Result<(), Handled> {
        // node-postgres sends a Flush before each Sync, although it waits for the end of the request.
        let statements = self
            .pending
            .iter()
            .filter(|it| matches!(it, Pending::Execute(_)));
        if statements.count() == 1 {
            self.request.flushed = 0;
        }
        let is_read = self.transaction.has_work && self.state.has_only_plain_reads();
        if is_read && self.has_hidden_writes == Some(false) && !self.is_repeating {
            self.request.doubt.get_or_insert(Doubt::Read);
        }
        self.prepare_commit(false, to)
    }

    /// Holds a commit until its transaction's ID is known.
    pub(super) fn prepare_commit(
        &mut self,
        is_simple: bool,
        to: &mut Writer,
    ) -> Result<(), Handled> {
        let is_needed = self.transaction.has_work && self.is_primary != Some(false);
        if !is_needed || self.request.doubt.is_some() {
            return Ok(());
        }
        self.request_xid(is_simple, to);
        if !self.pending.iter().all(|it| it.acknowledgment().is_some()) {
            return Err(self.wait(to));
        }
        if self.must_not_write && self.transaction.xid.is_some() {
            self.request.doubt = Some(Doubt::Unknown);
            return Err(Handled::Refused(EndReason::CommitUnknown));
        }
        if self.holds_commits {
            return Err(Handled::Held);
        }
        if self.status == Status::Idle && self.state.has_only_plain_reads() {
            match self.transaction.xid {
                Some(_) => self.has_hidden_writes = Some(true),
                None => self.held_reads = self.held_reads.saturating_add(1),
            }
        }
        self.request.is_unrepeatable = true;
        if self.transaction.xid.is_some() {
            self.request.commits_writes = true;
            self.request_durability(is_simple, to);
        }
        self.request.doubt = Some(match self.is_primary {
            Some(_) => Doubt::Commit(self.transaction.xid),
            None => Doubt::Unknown,
        });
        Ok(())
    }

    /// Asks whether the commit that follows will wait for the standbys. This needs no round trip.
    fn request_durability(&mut self, uses_fast_path: bool, to: &mut Writer) {
        if uses_fast_path {
            to.call(Builtin::CurrentSetting, &[b"synchronous_commit"]);
            self.pending.push_back(Pending::Durability(b'Z'));
        } else {
            to.execute(b"/* pgha proxy */ SHOW synchronous_commit", &[]);
            self.pending
                .extend(EXECUTE_RESPONSES.map(Pending::Durability));
        }
    }

    /// Asks for the transaction's ID unless it is known. The cheaper fast-path call is possible
    /// only inside a block and between requests.
    pub(super) fn request_xid(&mut self, uses_fast_path: bool, to: &mut Writer) {
        let transaction = &mut self.transaction;
        if transaction.xid.is_some() || transaction.is_xid_current || self.is_primary != Some(true)
        {
            return;
        }
        transaction.is_xid_current = true;
        if uses_fast_path {
            to.call(Builtin::CurrentXactIdIfAssigned, &[]);
            self.pending.push_back(Pending::Own(b'Z'));
            self.is_flushed = true;
        } else {
            self.execute(CURRENT_XID, to);
        }
    }

    pub(super) fn execute(&mut self, sql: &[u8], to: &mut Writer) {
        to.execute(sql, &[]);
        self.pending.extend(EXECUTE_RESPONSES.map(Pending::Own));
        self.is_flushed = false;
    }

    /// Fails the commit of a lost transaction. The server would end its aborted transaction without
    /// an error.
    pub(super) fn refuse_commit(&mut self, is_simple: bool, out: &mut Output) -> Handled {
        if !self.pending.is_empty() {
            return self.wait(&mut out.server);
        }
        Failure::RolledBack.write(&mut out.client);
        self.execute(b"ROLLBACK", &mut out.server);
        (self.status, self.transaction) = (Status::Idle, Transaction::default());
        let request = &mut self.request;
        (request.is_open, request.has_failed, request.is_unrepeatable) = (true, true, true);
        request.expected = None;
        if is_simple {
            request.is_sent = true;
            out.server.message(b'S', &[]);
            self.pending.push_back(Pending::Sync);
        }
        Handled::Dropped
    }
}
