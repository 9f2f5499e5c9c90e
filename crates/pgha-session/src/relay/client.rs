//! The messages from the client.

use std::sync::Arc;

use super::{Doubt, Handled, Pending, Relay, Status};
use crate::reason::EndReason;
use crate::sql::{Changes, Effects, Kind, Summary};
use crate::state::{Statement, significant};
use crate::wire::{BUFFER_BYTES, Fields, Message, Output, STATEMENT_BYTES_MAX, Writer};

const CHANGED_RESULT: &[u8] =
    b"SELECT 'pgha proxy: the result type of a prepared statement has changed'::pg_catalog.int4";
/// The statement behind a further portal counts as unknown.
const PORTALS_MAX: usize = 10_000;

impl Relay {
    pub(crate) fn handle_client(&mut self, message: Message<'_>, out: &mut Output) -> Handled {
        let tag = message.tag();
        if self.request.is_copying {
            // PostgreSQL ignores these during COPY, unless it has already failed.
            if matches!(tag, b'S' | b'H') {
                return Handled::Dropped;
            }
            self.request.is_copying = tag == b'd';
            return self.forward(message, &mut out.server);
        }
        if self.request.is_sent {
            return Handled::Held;
        }
        // PostgreSQL would skip this query. pg8000 waits for its result, because only a failover
        // causes an error that it does not expect. The query may rely on the failed statement.
        let is_own_error = self.request.is_local || self.transaction.is_lost;
        let skips =
            self.request.has_failed || (self.request.is_local && self.request.failure.is_none());
        if matches!(tag, b'Q' | b'F') && is_own_error && skips {
            return Handled::Refused(EndReason::MissingSync);
        }
        if self.request.is_local {
            return self.answer_locally(tag, &mut out.client);
        }
        if self.must_wait(tag) {
            return self.wait(&mut out.server);
        }
        // COPY data may still arrive after an error.
        if matches!(tag, b'd' | b'c' | b'f') || (self.request.has_failed && tag != b'S') {
            return Handled::Dropped;
        }
        if tag == b'H' {
            self.release(&mut out.client);
            self.request.flushed = self.pending.len();
            if !self.pending.is_empty() {
                self.forward(message, &mut out.server);
            }
            return Handled::Dropped;
        }
        if !self.is_busy() && self.status == Status::InBlock && self.transaction.has_written {
            // Sent with the next statement, this saves a round trip at COMMIT.
            self.transaction.has_written = false;
            self.request_xid(true, &mut out.server);
        }
        match self.admit(message, out) {
            Ok(pending) => {
                // Some drivers send a Sync before ROLLBACK, so it fails only once.
                self.request.is_ping =
                    tag == b'S' && !self.is_busy() && self.transaction.owes_error;
                self.request.is_open |= !matches!(tag, b'P' | b'D' | b'C');
                self.request.is_sent = matches!(tag, b'Q' | b'F' | b'S');
                self.request.is_settled &= matches!(tag, b'S' | b'C');
                self.pending.push_back(pending);
                self.forward(message, &mut out.server)
            }
            Err(handled) => handled,
        }
    }

    /// Whether the client may be about to ask for the ID of a new row. PDO frees its statement first.
    pub(crate) fn may_ask_for_inserted_id(&self, next: Option<Message<'_>>) -> bool {
        let Some(next) = next.filter(|it| !matches!(it.tag(), b'C' | b'S')) else {
            return self.has_just_inserted;
        };
        let mut body = next.body();
        let (_portal, name) = (body.string(), body.string());
        let bound = self.state.prepared.get(name).filter(|_| next.tag() == b'B');
        let text = bound.map_or(next.bytes, |it| &it.text);
        let has = |word: &str| {
            text.windows(word.len())
                .any(|it| it.eq_ignore_ascii_case(word.as_bytes()))
        };
        self.has_just_inserted && ["lastval", "currval", "deallocate"].into_iter().any(has)
    }

    /// Whether the meaning of the next message depends on a pending response.
    fn must_wait(&self, tag: u8) -> bool {
        let depends = match self.pending.back() {
            Some(Pending::Reprepare(_)) => true,
            Some(Pending::Execute(summary)) if summary.kind.ends_transaction() => tag != b'S',
            Some(Pending::Execute(summary)) => {
                matches!(summary.kind, Kind::Copy | Kind::Unpredictable)
            }
            _ => false,
        };
        // An error in the extended protocol would make the server skip a Query.
        depends || (matches!(tag, b'Q' | b'F') && self.awaits_response())
    }

    /// Holds the client's message until the pending ones are answered.
    pub(super) fn wait(&mut self, to: &mut Writer) -> Handled {
        if !std::mem::replace(&mut self.is_flushed, true) {
            to.message(b'H', &[]);
        }
        Handled::Held
    }

    fn forward(&mut self, message: Message<'_>, to: &mut Writer) -> Handled {
        let request = &mut self.request;
        request.is_unrepeatable |= request.messages.len() + message.bytes.len() >= BUFFER_BYTES;
        if !request.is_unrepeatable {
            request.messages.extend_from_slice(message.bytes);
        }
        self.is_flushed = message.tag() == b'H';
        to.raw(message.bytes);
        Handled::Forwarded
    }

    fn answer_locally(&mut self, tag: u8, to: &mut Writer) -> Handled {
        let expects_response = !matches!(tag, b'H' | b'd' | b'c' | b'f');
        let failure = self.request.failure.take_if(|_| expects_response);
        if let Some(failure) = failure {
            failure.write(to);
            self.request.has_failed = true;
        }
        if tag == b'S' || (failure.is_some() && matches!(tag, b'Q' | b'F')) {
            self.finish_locally(to);
        }
        Handled::Dropped
    }

    /// Records a message that is about to be forwarded, or returns what happens to it instead.
    fn admit(&mut self, message: Message<'_>, out: &mut Output) -> Result<Pending, Handled> {
        let mut body = message.body();
        Ok(match message.tag() {
            b'P' => {
                // The text of each unanswered Parse is in memory.
                if self.pending.is_empty() {
                    self.request.parsed_bytes = 0;
                } else if self.request.parsed_bytes > STATEMENT_BYTES_MAX {
                    return Err(self.wait(&mut out.server));
                }
                self.request.parsed_bytes += message.bytes.len();
                let (name, text) = (body.string(), body.string());
                let summary = self.state.analyze(message, name, text);
                let statement = Arc::new(Statement::new(name, text, body.0, summary));
                self.request
                    .parsed
                    .insert(statement.name.clone(), Arc::clone(&statement));
                Pending::Parse(statement)
            }
            b'B' => {
                let portal = significant(body.string());
                let statement = self.statement(body.string(), &mut out.server)?;
                self.transaction.portals.remove(portal);
                if let Some(statement) = statement {
                    self.note_bound_names(&statement.summary.changes, body);
                    if self.transaction.portals.len() < PORTALS_MAX {
                        self.transaction.portals.insert(portal.to_vec(), statement);
                    } else {
                        self.state.note(&statement.summary.changes);
                    }
                }
                Pending::Bind
            }
            b'D' => {
                let is_portal = body.byte() == b'P';
                let statement = match is_portal {
                    true => self.portal(body.string()).cloned(),
                    false => self.statement(body.string(), &mut out.server)?,
                };
                Pending::Describe {
                    statement,
                    is_portal,
                }
            }
            b'C' => {
                let (is_portal, name) = (body.byte() == b'P', significant(body.string()));
                if is_portal {
                    self.transaction.portals.remove(name);
                }
                Pending::Close((!is_portal).then(|| name.to_vec()))
            }
            b'E' => {
                let summary = match self.portal(body.string()) {
                    Some(statement) => Arc::clone(&statement.summary),
                    None => Arc::new(Summary::opaque(Kind::Unpredictable, Effects::EXECUTE)),
                };
                self.run(&summary, false, out)?;
                Pending::Execute(summary)
            }
            b'S' => {
                if self.expected_status() == Status::Idle && !self.is_ending_transaction() {
                    self.prepare_autocommit(&mut out.server)?;
                }
                Pending::Sync
            }
            b'Q' => {
                let text = body.string();
                let summary = self.state.analyze(message, b"", text);
                if self.should_convert(&summary)
                    && body.0.is_empty()
                    && message.bytes.ends_with(&[0])
                {
                    self.convert(text, summary, out)?;
                    return Err(Handled::Dropped);
                }
                self.run(&summary, true, out)?;
                self.state.prepared.remove(b"");
                Pending::Query(Arc::new(summary))
            }
            // A FunctionCall. The server terminates the session for any other message.
            _ => {
                let summary = Summary::opaque(Kind::Atomic, Effects::empty());
                self.run(&summary, true, out)?;
                Pending::Query(Arc::new(summary))
            }
        })
    }

    fn is_ending_transaction(&self) -> bool {
        let last = self.pending.back();
        self.request.has_failed
            || matches!(last, Some(Pending::Execute(it)) if it.kind.ends_transaction())
    }

    fn portal(&self, name: &[u8]) -> Option<&Arc<Statement>> {
        self.transaction.portals.get(significant(name))
    }

    /// Looks up a statement, and prepares it first if the server lacks it.
    fn statement(
        &mut self,
        name: &[u8],
        to: &mut Writer,
    ) -> Result<Option<Arc<Statement>>, Handled> {
        let parsed = self.request.parsed.get(significant(name));
        match parsed.or_else(|| self.state.prepared.get(name)).cloned() {
            Some(statement) if statement.is_missing() => {
                if !self.pending.is_empty() {
                    // A pending message may close the statement.
                } else if self.request.has_changed_result {
                    // Only an error on the server aborts the transaction.
                    self.execute(CHANGED_RESULT, to);
                } else if !self.state.prepared.can_repeat(&statement) {
                    return Err(Handled::Refused(EndReason::PreparedStatement));
                } else {
                    statement.write(to);
                    self.pending.push_back(Pending::Reprepare(statement));
                    self.is_flushed = false;
                }
                Err(self.wait(to))
            }
            statement => Ok(statement),
        }
    }

    /// Gives `DEALLOCATE` an empty statement to remove, if the server lacks the real one.
    fn prepare_deallocation(&mut self, name: &[u8], to: &mut Writer) -> Result<(), Handled> {
        let is_missing = self
            .state
            .prepared
            .get(name)
            .is_some_and(|it| it.is_missing());
        if !is_missing || std::mem::take(&mut self.request.has_placeholder) {
            return Ok(());
        }
        if self.pending.is_empty() {
            to.close_statement(name);
            to.message(b'P', &[name, &[0; 4]]);
            self.pending.extend(b"31".map(Pending::Own));
            (self.request.has_placeholder, self.is_flushed) = (true, false);
        }
        Err(self.wait(to))
    }

    /// Records the settings that `set_config($1, ...)` changes with these Bind values.
    fn note_bound_names(&mut self, changes: &Changes, mut bind: Fields<'_>) {
        if changes.name_parameters.is_empty() {
            return;
        }
        let formats = bind.count();
        bind.take(formats * 2);
        let mut bound = Changes::default();
        for number in 1..=bind.count() {
            let name = bind.value().unwrap_or_default();
            for (_, is_local) in changes
                .name_parameters
                .range((number, false)..=(number, true))
            {
                bound.add_setting(name, *is_local);
                // The name lies beyond the buffered part of a long message.
                if bind.0.is_empty() {
                    bound.add_computed_setting(*is_local);
                }
            }
        }
        self.state.note(&bound);
    }

    /// Records a statement that is about to run, from a Query if `is_simple`.
    pub(super) fn run(
        &mut self,
        summary: &Summary,
        is_simple: bool,
        out: &mut Output,
    ) -> Result<(), Handled> {
        if summary.commits_first && self.transaction.is_lost {
            return Err(self.refuse_commit(is_simple, out));
        }
        if summary.chains && self.transaction.is_lost && self.transaction.modes.is_unknown {
            return Err(Handled::Refused(EndReason::UnknownState));
        }
        if let Some(name) = &summary.deallocates {
            self.prepare_deallocation(name, &mut out.server)?;
        }
        let status = self.expected_status();
        let is_autocommit = status == Status::Idle && !summary.opens_block;
        let may_commit_unseen = match summary.kind {
            Kind::Unpredictable => true,
            Kind::Utility | Kind::Copy => is_autocommit,
            Kind::Atomic => is_autocommit && is_simple,
            // A Query also commits the extended-protocol statements before it.
            _ => is_simple && status == Status::Idle && self.transaction.has_work,
        };
        let is_read = is_autocommit && summary.is_plain_read();
        if may_commit_unseen && self.holds_commits {
            return Err(Handled::Held);
        }
        self.transaction.is_recorded &=
            (is_read || !may_commit_unseen) && summary.kind != Kind::Rollback;
        if may_commit_unseen {
            let is_only_read = is_read && self.is_idle() && !self.is_repeating;
            self.request.doubt = Some(if is_only_read {
                Doubt::Read
            } else {
                Doubt::Unknown
            });
        }
        match summary.kind {
            Kind::Commit if status != Status::Failed => {
                self.prepare_commit(is_simple, &mut out.server)?;
            }
            Kind::Commit | Kind::Rollback | Kind::RollbackToSavepoint | Kind::Harmless => {}
            Kind::Atomic | Kind::Utility | Kind::Copy | Kind::Unpredictable => {
                self.transaction.has_work = true;
                self.transaction.is_xid_current = false;
                let may_write = !is_read && self.is_primary != Some(false);
                self.request.is_unrepeatable |= may_write || self.is_repeating;
            }
        }
        if summary.opens_block || summary.kind == Kind::RollbackToSavepoint {
            self.request.expected = Some(Status::InBlock);
        } else if summary.kind.ends_transaction() {
            self.request.expected = Some(Status::Idle);
        }
        self.state.note(&summary.changes);
        if self.request.doubt == Some(Doubt::Unknown) {
            self.state.note_unchecked_commit();
        }
        Ok(())
    }
}
