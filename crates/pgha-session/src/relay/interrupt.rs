//! Answers a request in place of a server that is gone.

use super::{Doubt, Failure, Pending, Relay, Request, Status, Transaction};
use crate::reason::{EndReason, KeepReason};
use crate::sql::{Modes, Work};
use crate::wire::{Message, Writer};

impl Relay {
    /// Gives the client the responses to a commit that turned out to have succeeded.
    pub(crate) fn confirm_commit(&mut self, to: &mut Writer) {
        self.acknowledge(to);
        self.release(to);
        self.complete_conversion(to);
        (self.request.doubt, self.request.is_settled) = (None, true);
        self.state.end_transaction();
    }

    /// Answers the pending messages around a successful commit.
    fn acknowledge(&mut self, to: &mut Writer) {
        self.pending
            .retain(|it| !matches!(it, Pending::Durability(_)));
        while let Some(pending) = self.pending.front() {
            let mut response = Writer::default();
            match (pending.acknowledgment(), pending) {
                (Some(tag), _) => response.message(tag, &[]),
                (None, Pending::Execute(_) | Pending::Query(_)) if self.request.doubt.is_some() => {
                    response.message(b'C', &[b"COMMIT\0"]);
                }
                (None, _) => break,
            }
            let message = Message {
                bytes: response.bytes(),
                missing: 0,
            };
            if self.handle_server(message, to).is_err() {
                break;
            }
        }
    }

    /// Answers a commit whose outcome stays unknown. This is an ordinary error: some drivers drop
    /// the SQLSTATE of a fatal one, and Go's lib/pq runs the statement again.
    pub(crate) fn report_doubt(&self, detail: &str, to: &mut Writer) {
        let is_ping = self.doubt() != Some(Doubt::Unknown)
            && self.transaction.xid.is_none()
            && self.state.work.is_empty();
        if self.doubt().is_some() && !is_ping {
            // SQLAlchemy discards a connection whose error begins like this.
            let text = "terminating connection because it is unknown whether the transaction has committed";
            to.error("ERROR", EndReason::CommitUnknown.sqlstate(), text, detail);
            if self.request.is_sent {
                to.message(b'Z', &[&[Status::Idle as u8]]);
            }
        }
    }

    /// Records that a commit in flight has not succeeded. Returns true if there was one.
    pub(crate) fn deny_commit(&mut self) -> bool {
        self.request
            .doubt
            .take()
            .is_some_and(|it| it != Doubt::Read)
    }

    /// Fails whatever was in progress, which is known not to have committed. A request that had no
    /// effect goes into `repeated` instead.
    pub(crate) fn roll_back(&mut self, repeated: &mut Vec<u8>, to: &mut Writer) -> KeepReason {
        if self.request.is_local {
            return KeepReason::Idle;
        }
        if self.request.is_settled {
            self.acknowledge(to);
        }
        let is_waiting = self.discard(to) || self.awaits_response();
        let (mut opens_block, mut modes) = (false, self.transaction.modes);
        for pending in self.pending.drain(..) {
            if let Pending::Execute(summary) | Pending::Query(summary) = pending {
                opens_block |= summary.opens_block;
                modes.apply(&summary.changes.modes);
            }
        }
        let mut request = std::mem::take(&mut self.request);
        // A view may have made a plain read do more.
        let work = self.state.work;
        request.is_unrepeatable |= !self.is_in_block()
            && self.is_primary != Some(false)
            && self.transaction.has_work
            && (!work.only_reads() || work.contains(Work::UNLOGGED));
        let fails = request.is_unrepeatable && !request.has_failed && !request.is_settled;
        let is_in_block = match request.doubt {
            Some(Doubt::Commit(_)) => false,
            // The rest of a transaction must not run as autocommit statements.
            _ => self.is_in_block() || (fails && opens_block),
        };
        if request.doubt == Some(Doubt::Unknown) && request.is_unrepeatable {
            // Only on a replica, where nothing but session state can have been committed.
            self.state.end_transaction();
        }
        self.state.forget_transaction();
        let is_unaware = self.status == Status::InBlock || self.transaction.owes_error;
        self.transaction = Transaction {
            is_lost: is_in_block,
            owes_error: is_in_block && is_unaware && !fails,
            modes: if is_in_block { modes } else { Modes::default() },
            ..Transaction::default()
        };
        self.status = if is_in_block {
            Status::Failed
        } else {
            Status::Idle
        };
        if !request.is_unrepeatable {
            self.is_repeating |= !request.messages.is_empty();
            self.must_not_write |= request.doubt == Some(Doubt::Read);
            *repeated = request.messages;
        } else {
            if fails && is_waiting {
                Failure::RolledBack.write(to);
            }
            if request.is_sent {
                self.finish_locally(to);
            } else if fails || request.has_failed {
                // A client that expects no response would take an error for a notice.
                self.fail_locally((fails && !is_waiting).then_some(Failure::RolledBack));
            } else if is_in_block {
                // The Sync after a successful `COMMIT AND CHAIN` is no ping.
                self.request = request;
            }
        }
        if fails || is_in_block {
            KeepReason::RolledBack
        } else {
            KeepReason::Idle
        }
    }

    /// Cancels the next request, which has not reached a server. That aborts its transaction.
    pub(crate) fn cancel_held_request(&mut self) {
        if self.is_in_block() {
            (self.status, self.transaction.owes_error) = (Status::Failed, false);
        }
        self.fail_locally(Some(Failure::Canceled));
    }

    /// Skips the client's messages up to Sync, after answering the first one with `failure`.
    fn fail_locally(&mut self, failure: Option<Failure>) {
        self.request = Request {
            is_open: true,
            is_local: true,
            failure,
            ..Request::default()
        };
    }
}
