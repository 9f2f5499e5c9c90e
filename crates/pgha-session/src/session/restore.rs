//! Decides whether a session may continue on a new server, and restores it there.

use std::sync::Arc;

use pgha_core::Mono;

use super::{Event, Leave, Phase, Question, Session};
use crate::batch::{Batch, Response};
use crate::functions::Functions;
use crate::history::{Exposure, History, Verdict, XidRange};
use crate::reason::{EndReason, KeepReason, ReplayOutcome};
use crate::relay::Doubt;
use crate::sql::Effects;
use crate::wire::Builtin;

/// Aborts a transaction block, with a line in the server's log that explains why.
const ABORT: &[u8] =
    b"SELECT 'pgha proxy: the transaction of this session was lost with its previous server'::pg_catalog.int4";

impl Session {
    /// Why the session cannot continue on any other connection.
    pub(super) fn obstacle(&self) -> Option<EndReason> {
        // A backend that is terminated while it waits to send a result closes without an error. On
        // a replica, nothing else tells that from a failure.
        let may_be_terminated =
            self.connection.is_congested && self.relay.is_primary == Some(false);
        if self.connection.input.is_forwarding() || may_be_terminated {
            Some(EndReason::PartialMessage)
        } else if self.home.is_none() {
            Some(EndReason::UnknownServer)
        } else {
            let is_unknown = self.relay.doubt() == Some(Doubt::Unknown);
            self.relay
                .state
                .obstacle()
                .or_else(|| is_unknown.then_some(EndReason::CommitUnknown))
        }
    }

    pub(super) fn lose_server(&mut self) {
        if matches!(self.phase, Phase::Passing) {
            return self.close();
        }
        self.fall_back(ReplayOutcome::Interrupted);
        if self.is_attached() {
            // An operator may be stopping the primary in order to stop this very statement.
            let is_planned = matches!(self.phase, Phase::Terminated(_))
                || self.connection.leave == Some(Leave::Required);
            if is_planned && self.relay.is_working_on_primary() {
                self.forbid_repeat();
            }
            if let Some(reason) = self.obstacle() {
                return self.end(reason);
            }
            self.is_interrupted = true;
        }
        self.disconnect();
    }

    pub(super) fn handle_answer(&mut self, question: Question, responses: &[Response]) {
        let first = &responses[0];
        match question {
            Question::Identity => self.handle_identity(responses),
            Question::Functions => {
                let functions = Arc::new(Functions::from_responses(responses, self.is_attached()));
                self.use_functions(&functions, true);
                if responses.iter().all(|it| it.error.is_none()) {
                    self.events.push_back(Event::ReadFunctions(functions));
                }
            }
            Question::HiddenWrites => {
                self.relay.has_hidden_writes =
                    Some(first.error.is_some() || !first.rows.is_empty());
                self.phase = Phase::Relaying;
            }
            Question::State(parts, is_leaving) => {
                self.relay.state.update(parts, first);
                self.relay.state.has_run &= !is_leaving;
                self.last_error = first.error.clone().unwrap_or_default();
                self.phase = Phase::Relaying;
            }
            Question::CommitStatus {
                may_have_lost,
                is_xid_exact,
            } => match first.value() {
                // Everything that the session saw comes before its commit in the WAL.
                Some(b"committed") if is_xid_exact => self.settle(true, false),
                Some(b"aborted") => self.settle(false, may_have_lost),
                _ => self.end(EndReason::CommitUnknown),
            },
            Question::Restore => self.finish_restore(responses),
        }
    }

    /// Answers [`Need::Functions`](super::Need) with what another session began to read at that time.
    /// With `None`, the session reads them itself.
    pub fn provide_functions(&mut self, functions: Option<(Mono, &Arc<Functions>)>) {
        if matches!(self.phase, Phase::AwaitingFunctions) {
            match functions {
                Some((at, functions)) => {
                    self.use_functions(functions, self.server().is_some() && self.received_at < at);
                }
                None => self.ask(Question::Functions, Functions::query(self.is_attached())),
            }
        }
    }

    /// `has_been_idle` since the functions were read, so that its advisory locks are the same.
    fn use_functions(&mut self, functions: &Functions, has_been_idle: bool) {
        let unknowable = match (self.options.trusts_functions, self.is_attached()) {
            (true, _) => Effects::empty(),
            (false, true) => Effects::UNTRACKED,
            (false, false) => Effects::UNTRACKED | Effects::READABLE,
        };
        self.relay.state.note_functions(functions, unknowable);
        if self.is_attached() {
            let holders = functions.lock_holders.as_deref().filter(|_| has_been_idle);
            let (parts, batch) = self.relay.state.read(Some(functions), holders);
            self.ask(Question::State(parts, true), batch);
        } else {
            self.phase = Phase::AwaitingHistory;
        }
    }

    /// Answers [`Need::History`](super::Need). If the need remains, call this again a little later.
    pub fn judge(&mut self, history: &History) {
        let (Phase::AwaitingHistory, Some(old), Some(new)) =
            (&self.phase, self.home, self.server())
        else {
            return;
        };
        let Some(replayed) = self.connection.replayed else {
            return self.identify();
        };
        // The old backend may still be committing, or may have been terminated on purpose.
        if self.is_interrupted && old.is_primary && !history.is_superseded(old) {
            return self.end(EndReason::ConnectionLost);
        }
        let exposure = Exposure {
            server: old,
            answered_at: self.answered_at,
            commits_asynchronously: self.relay.state.commits_asynchronously(),
        };
        match history.judge(&exposure, new, replayed) {
            Verdict::Wait => self.connection.replayed = new.is_primary.then_some(replayed),
            Verdict::Unrelated => self.end(EndReason::UnknownServer),
            Verdict::Descends {
                may_have_lost,
                xids,
                allows_replay,
            } => {
                self.connection.allows_replay = allows_replay;
                self.resolve_commit(may_have_lost, xids);
            }
        }
        self.advance();
    }

    fn resolve_commit(&mut self, may_have_lost: bool, xids: XidRange) {
        let effects = self.relay.state.uncommitted;
        match self.relay.doubt() {
            None => self.settle(false, may_have_lost),
            Some(Doubt::Read) if self.relay.state.work.only_reads() => {
                self.settle(false, may_have_lost);
            }
            Some(Doubt::Commit(Some(xid))) if xid >= xids.lost_from => {
                self.settle(false, may_have_lost);
            }
            Some(Doubt::Commit(Some(xid))) => {
                let mut batch = Batch::default();
                batch.call(Builtin::XactStatus, &[xid.to_string().as_bytes()]);
                let is_xid_exact = xids.is_exact;
                self.ask(
                    Question::CommitStatus {
                        may_have_lost,
                        is_xid_exact,
                    },
                    batch,
                );
            }
            // Both outcomes are true of a transaction that changed only its session, if anything.
            Some(Doubt::Commit(None)) if self.relay.state.work.ends_before_commit() => {
                self.settle(
                    !may_have_lost && !effects.intersects(Effects::READABLE),
                    may_have_lost,
                );
            }
            Some(_) => self.end_in_doubt(),
        }
    }

    fn end_in_doubt(&mut self) {
        let cause = self.relay.state.blocker.as_ref();
        let detail = cause.map(|it| format!("The transaction may have used {it}."));
        self.end_with(EndReason::CommitUnknown, detail.unwrap_or_default());
    }

    /// Reports the outcome of the request in flight, and starts to restore the session.
    fn settle(&mut self, has_committed: bool, may_have_lost: bool) {
        if has_committed {
            self.relay.confirm_commit(&mut self.out.client);
            (self.outcome, self.answered_at) = (KeepReason::Committed, self.received_at);
        } else if self.relay.may_have_committed_remotely() {
            return self.end_in_doubt();
        } else if let Some(reason) = may_have_lost
            .then_some(EndReason::PossibleDataLoss)
            .or_else(|| self.obstacle())
        {
            if self.relay.deny_commit() {
                self.last_error = "The last transaction was rolled back.".to_owned();
            }
            return self.end(reason);
        }
        self.relay.state.has_run = false;
        self.replay_or_roll_back();
        if let Some(reason) = self.obstacle() {
            return self.end(reason);
        }
        (self.home, self.is_interrupted) = (self.server(), false);
        let mut batch = self.relay.state.restore(&self.connection.parameters);
        if self.relay.is_in_block() {
            // The server then rejects the rest of the transaction, as after any error.
            batch
                .requests
                .execute(self.relay.begin_statement().as_bytes(), &[]);
            // An error reverts the modes that `BEGIN` has set, but not inherited ones.
            batch.requests.execute(b"COMMIT AND CHAIN", &[]);
            batch.requests.execute(ABORT, &[]);
        }
        batch.sync();
        self.ask(Question::Restore, batch);
    }

    fn finish_restore(&mut self, responses: &[Response]) {
        let Some((last, state)) = responses.split_last() else {
            return;
        };
        let expected = if self.relay.is_in_block() { b'E' } else { b'I' };
        match self.relay.state.confirm(state) {
            Ok(()) if last.status == expected => {
                self.attach(Phase::Relaying);
                if self.is_replaying() {
                    // The client may have received nothing.
                    return self.record_responses(self.out.client.bytes().len());
                }
                self.events
                    .push_back(Event::Kept(std::mem::take(&mut self.outcome)));
            }
            Ok(()) => self.end(EndReason::RestoreFailed),
            Err(error) => self.end_with(EndReason::RestoreFailed, error),
        }
    }
}
