//! The messages from the server.

use std::sync::Arc;

use super::{Doubt, Failure, Pending, Relay, Request, Status};
use crate::batch::column_hash;
use crate::reason::EndReason;
use crate::sql::{Kind, Summary};
use crate::wire::{Message, Writer, number};

const NO_SUCH_SAVEPOINT: &[u8] = b"3B001";
const NO_SUCH_STATEMENT: &[u8] = b"26000";

impl Relay {
    /// Handles any message but a fatal error. Returns whether it was forwarded to the client.
    pub(crate) fn handle_server(
        &mut self,
        message: Message<'_>,
        to: &mut Writer,
    ) -> Result<bool, EndReason> {
        let is_own = self.pending.front().is_some_and(Pending::is_own)
            && !matches!(message.tag(), b'S' | b'A' | b'E');
        if !is_own {
            self.note_result(message);
            self.update_withholding(message, to);
        }
        let is_expected = is_own || self.convert_response(message, to);
        let unflushed = self.pending.len().saturating_sub(self.request.flushed);
        let is_forwarded = match message.tag() {
            b'S' | b'A' => {
                self.state.observe(message);
                true
            }
            b'E' => self.handle_error(message, to)?,
            _ if is_own => {
                self.handle_own_response(message);
                false
            }
            b'N' => true,
            b'I' if self.transaction.is_lost
                && matches!(self.pending.front(), Some(Pending::Query(_))) =>
            {
                self.request.is_ping = true;
                false
            }
            tag => {
                if tag == b'Z' && self.request.is_ping {
                    Failure::RolledBack.write(to);
                    self.transaction.owes_error = false;
                }
                self.request.is_unrepeatable = true;
                self.handle_response(message)?;
                true
            }
        };
        self.request.flushed = self.pending.len().saturating_sub(unflushed);
        match (is_forwarded && is_expected, message.tag()) {
            (true, b'Z') => self.write_ready(to),
            (true, _) => self.pass_on(message.bytes, to),
            (false, _) => {}
        }
        Ok(is_forwarded)
    }

    fn handle_own_response(&mut self, message: Message<'_>) {
        let mut body = message.body();
        match (self.pending.front(), message.tag()) {
            (Some(pending @ (Pending::Own(_) | Pending::Durability(_))), tag @ (b'D' | b'V')) => {
                body.take(if tag == b'D' { 2 } else { 0 });
                match pending {
                    Pending::Own(_) => {
                        self.transaction.xid = body.value().and_then(number);
                        self.transaction.has_unchecked_results &= self.has_xid();
                    }
                    _ => self
                        .state
                        .note_synchronous_commit(body.value().unwrap_or_default()),
                }
                return;
            }
            (Some(Pending::Own(last) | Pending::Durability(last)), tag) if *last == tag => {}
            (Some(Pending::Reprepare(statement)), b'T' | b'n') => {
                self.request.has_changed_result = !statement.confirm(column_hash(message));
            }
            _ => return,
        }
        self.pending.pop_front();
    }

    fn handle_response(&mut self, message: Message<'_>) -> Result<(), EndReason> {
        let mut body = message.body();
        let front = self.pending.front().ok_or(EndReason::ProtocolError)?;
        match (front, message.tag()) {
            (Pending::Query(_) | Pending::Sync, b'Z') => self.finish_request(match body.byte() {
                b'I' => Status::Idle,
                b'T' => Status::InBlock,
                _ => Status::Failed,
            }),
            (Pending::Query(summary), b'C') => {
                self.complete_statement(&Arc::clone(summary), body.string());
                // A simple query commits before its CommandComplete.
                self.request.is_settled |= self
                    .request
                    .doubt
                    .take_if(|it| *it == Doubt::Read)
                    .is_some();
                return Ok(());
            }
            (Pending::Sync, b'C') if self.request.conversion.is_some() => return Ok(()),
            (Pending::Execute(summary), b'C') => {
                self.complete_statement(&Arc::clone(summary), body.string());
            }
            (Pending::Execute(_), b'I' | b's')
            | (Pending::Bind, b'2')
            | (Pending::Close(None), b'3') => {}
            (Pending::Query(_) | Pending::Execute(_), tag) if tag != b'Z' => {
                self.request.is_copying |= tag == b'G';
                return Ok(());
            }
            (Pending::Parse(statement), b'1') => {
                let parsed = &mut self.request.parsed;
                if parsed
                    .get(&statement.name)
                    .is_some_and(|it| Arc::ptr_eq(it, statement))
                {
                    parsed.remove(&statement.name);
                }
                self.state.prepared.insert(Arc::clone(statement));
            }
            (Pending::Close(Some(name)), b'3') => self.state.prepared.remove(name),
            (Pending::Describe { statement, .. }, b't') => {
                if let Some(statement) = statement {
                    statement.parameter_types.get_or_init(|| body.0.to_vec());
                }
                return Ok(());
            }
            (Pending::Describe { statement, .. }, b'T' | b'n') => {
                // The columns of `FETCH` depend on the cursor.
                if let Some(statement) = statement
                    .as_ref()
                    .filter(|it| it.summary.kind == Kind::Atomic)
                {
                    statement.columns.get_or_init(|| column_hash(message));
                }
            }
            _ => return Err(EndReason::ProtocolError),
        }
        self.pending.pop_front();
        // Some drivers prepare a statement without a Sync, and may then stay idle.
        if !self.is_busy() {
            self.request = Request::default();
        }
        Ok(())
    }

    fn complete_statement(&mut self, summary: &Summary, tag: &[u8]) {
        if !matches!(summary.kind, Kind::Harmless | Kind::Commit) {
            self.has_just_inserted = tag.starts_with(b"INSERT");
        }
        self.transaction.modes.apply(&summary.changes.modes);
        match (tag, &summary.deallocates) {
            (b"DEALLOCATE ALL" | b"DISCARD ALL", _) => self.state.prepared.remove_all_named(),
            (b"DEALLOCATE", Some(name)) => self.state.prepared.remove(name),
            (b"BEGIN" | b"START TRANSACTION", _) => self.status = Status::InBlock,
            _ => {
                let writes = [b"INSERT", b"UPDATE", b"DELETE"]
                    .iter()
                    .any(|it| tag.starts_with(*it));
                self.transaction.has_written |= writes && !tag.ends_with(b" 0");
            }
        }
        if summary.kind == Kind::RollbackToSavepoint {
            self.status = Status::InBlock;
        } else if summary.kind.ends_transaction() {
            self.status = if summary.opens_block {
                Status::InBlock
            } else {
                Status::Idle
            };
            let modes = std::mem::take(&mut self.transaction).modes;
            if summary.chains {
                self.transaction.modes = modes;
            }
            self.state.end_transaction();
            self.request.doubt.take_if(|it| *it != Doubt::Unknown);
            self.request.is_settled = true;
        }
    }

    fn handle_error(&mut self, message: Message<'_>, to: &mut Writer) -> Result<bool, EndReason> {
        let code = message.field(b'C');
        if code == NO_SUCH_STATEMENT && self.state.prepared.has_missing() {
            return Err(EndReason::PreparedStatement);
        }
        let (mut is_commit, mut is_deallocate) = (false, false);
        match self.pending.front() {
            // After a failed fast-path call, the client's COMMIT would roll back without an error.
            None | Some(Pending::Own(b'Z') | Pending::Durability(b'Z')) => {
                return Err(EndReason::ProtocolError);
            }
            Some(Pending::Parse(statement)) if statement.name.is_empty() => {
                self.state.prepared.remove(b"");
            }
            Some(Pending::Query(it) | Pending::Execute(it)) => {
                (is_commit, is_deallocate) = (it.kind == Kind::Commit, it.deallocates.is_some());
            }
            Some(_) => {}
        }
        self.pending
            .retain(|it| matches!(it, Pending::Query(_) | Pending::Sync | Pending::Own(b'Z')));
        self.status = match self.status == Status::Idle || is_commit {
            true => Status::Idle,
            false => Status::Failed,
        };
        let request = &mut self.request;
        (request.is_open, request.has_failed, request.is_unrepeatable) = (true, true, true);
        (request.is_copying, request.expected) = (false, None);
        request.doubt.take_if(|it| *it != Doubt::Unknown);
        let transaction = &mut self.transaction;
        transaction.is_xid_current = false;
        let failure =
            if transaction.owes_error || (transaction.is_lost && code == NO_SUCH_SAVEPOINT) {
                Failure::RolledBack
            } else if request.has_changed_result {
                Failure::ChangedResult
            } else {
                return Ok(true);
            };
        // Drivers ignore the errors of `DEALLOCATE`.
        transaction.owes_error &= is_deallocate;
        failure.write(to);
        Ok(false)
    }
}
