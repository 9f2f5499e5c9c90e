//! Forwards the client's requests and tracks what each one has done so far.
//!
//! A *request* is a Query or FunctionCall, or the messages up to a Sync. Only one is in flight at a
//! time, and the message that commits is held until the transaction's ID is known. So at any
//! moment, at most one commit has an unknown outcome, and its ID can be looked up later. Plain reads
//! are not held: the new server's catalog shows whether they can have written.

mod client;
mod commit;
mod convert;
mod interrupt;
mod rewind;
mod server;
mod withhold;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::reason::EndReason;
use crate::sql::{Kind, Modes, Summary, Work};
use crate::state::{State, Statement};
use crate::wire::Writer;
use convert::Conversion;
use withhold::Withheld;

/// The transaction status in ReadyForQuery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
enum Status {
    #[default]
    Idle = b'I',
    InBlock = b'T',
    Failed = b'E',
}

/// What became of a client's message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handled {
    Forwarded,
    Dropped,
    /// It has to be offered again after the next response.
    Held,
    /// The session has to end.
    Refused(EndReason),
}

/// A commit that was sent and not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The commit of the transaction with this ID, or of one that had written nothing.
    Commit(Option<u64>),
    /// Plain reads were committed without asking for their ID.
    Read,
    /// Anything may have committed.
    Unknown,
}

/// An error that the proxy reports in the server's place.
#[derive(Clone, Copy)]
enum Failure {
    RolledBack,
    Canceled,
    ChangedResult,
}

impl Failure {
    fn write(self, to: &mut Writer) {
        match self {
            Self::RolledBack => to.error(
                "ERROR",
                "40001",
                "the transaction was rolled back because the session moved to another server",
                "pgha proxy has restored the session. Retry the transaction.",
            ),
            // Drivers recognize the routine, and prepare the statement again.
            Self::ChangedResult => to.message(
                b'E',
                &[
                    b"SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0",
                    b"RRevalidateCachedQuery\0\0",
                ],
            ),
            Self::Canceled => to.error(
                "ERROR",
                "57014",
                "canceling statement due to user request",
                "",
            ),
        }
    }
}

/// A message that the server has yet to answer.
enum Pending {
    Parse(Arc<Statement>),
    Bind,
    Describe {
        statement: Option<Arc<Statement>>,
        is_portal: bool,
    },
    Execute(Arc<Summary>),
    /// With the name, if it closes a statement.
    Close(Option<Vec<u8>>),
    /// A Query or FunctionCall.
    Query(Arc<Summary>),
    Sync,
    /// The proxy's own message, which a response of this type completes. Any value in the response
    /// is the transaction's ID.
    Own(u8),
    /// Likewise, but the value is that of `synchronous_commit`.
    Durability(u8),
    /// The proxy prepares a statement that the server lacks.
    Reprepare(Arc<Statement>),
}

impl Pending {
    const fn is_own(&self) -> bool {
        matches!(
            self,
            Self::Own(_) | Self::Durability(_) | Self::Reprepare(_)
        )
    }

    /// The type of the response, if that has no content and so is known in advance.
    fn acknowledgment(&self) -> Option<u8> {
        match self {
            Self::Parse(_) => Some(b'1'),
            Self::Bind => Some(b'2'),
            Self::Close(_) => Some(b'3'),
            Self::Describe {
                statement: Some(statement),
                is_portal: true,
            } => (statement.summary.kind == Kind::Commit).then_some(b'n'),
            _ => None,
        }
    }
}

/// The request in progress.
#[derive(Default)]
struct Request {
    /// It did more than prepare, describe or close, so it lasts until ReadyForQuery.
    is_open: bool,
    /// Its last message was sent.
    is_sent: bool,
    /// The client has received an error. Messages up to Sync are skipped.
    has_failed: bool,
    /// It is an empty query or a lone Sync, which succeeds even in an aborted transaction.
    is_ping: bool,
    /// The server knows nothing of it, so the proxy answers its Sync.
    is_local: bool,
    /// The answer to the client's next message.
    failure: Option<Failure>,
    /// Its last statement ended the transaction and was answered.
    is_settled: bool,
    /// How many of the pending messages precede the client's last Flush.
    flushed: usize,
    /// The server expects COPY data.
    is_copying: bool,
    /// The transaction status if all messages sent so far succeed. `None` if it is unchanged.
    expected: Option<Status>,
    doubt: Option<Doubt>,
    conversion: Option<Conversion>,
    /// Its messages, while they can be sent again.
    messages: Vec<u8>,
    /// It may have written, is too large, or the client has part of its response.
    is_unrepeatable: bool,
    /// The statements of Parse messages that are not answered yet.
    parsed: BTreeMap<Vec<u8>, Arc<Statement>>,
    parsed_bytes: usize,
    /// The server has an empty statement for the held `DEALLOCATE`.
    has_placeholder: bool,
    /// The held message uses a statement whose columns differ from those that the client knows.
    has_changed_result: bool,
    /// A cancel request was forwarded for it.
    was_canceled: bool,
    /// It has sent the commit of a transaction that wrote.
    commits_writes: bool,
}

/// The open transaction, explicit or implicit.
#[derive(Default)]
struct Transaction {
    /// It ran a statement that may write.
    has_work: bool,
    /// A command tag has shown that it wrote rows.
    has_written: bool,
    xid: Option<u64>,
    /// Its ID was requested after its last statement.
    is_xid_current: bool,
    /// A statement has returned results since the server last said that there is no ID.
    has_unchecked_results: bool,
    has_snapshot: bool,
    /// It was lost with a server. An aborted transaction on the new server takes its place.
    is_lost: bool,
    /// It was lost, and the client has not received the error yet.
    owes_error: bool,
    modes: Modes,
    /// The recording of the session has this transaction from its start, and no other.
    is_recorded: bool,
    portals: BTreeMap<Vec<u8>, Arc<Statement>>,
}

#[derive(Default)]
pub(crate) struct Relay {
    pub(crate) state: State,
    /// Whether the server is a primary. `None` if the role may not ask.
    pub(crate) is_primary: Option<bool>,
    /// As of the last response.
    status: Status,
    transaction: Transaction,
    request: Request,
    pending: VecDeque<Pending>,
    withheld: Option<Withheld>,
    /// The server will answer all pending messages without another Flush.
    is_flushed: bool,
    /// The request in progress is being repeated. If it crashes servers, it must not reach a third.
    is_repeating: bool,
    /// It was [`Doubt::Read`], so a write would show that its first attempt may have committed.
    must_not_write: bool,
    /// A replay has yet to reproduce what the client has received.
    pub(crate) holds_commits: bool,
    /// How many plain reads were held for their ID, and had none.
    held_reads: u8,
    /// Whether plain reads may write in this database. `None` until the server was asked.
    pub(crate) has_hidden_writes: Option<bool>,
    /// The last statement that read or wrote was an `INSERT`.
    has_just_inserted: bool,
}

impl Relay {
    /// Whether the client has sent something that is not answered yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.request.is_open || !self.pending.is_empty()
    }

    /// Whether the session is between transactions.
    pub(crate) fn is_idle(&self) -> bool {
        self.status == Status::Idle && !self.is_busy()
    }

    pub(crate) fn is_in_block(&self) -> bool {
        self.status != Status::Idle
    }

    /// The statement that begins a block like the open one.
    pub(crate) fn begin_statement(&self) -> String {
        self.transaction.modes.begin()
    }

    /// Whether the server works on one of the client's messages.
    pub(crate) fn awaits_response(&self) -> bool {
        self.owes_commit() || self.pending.iter().any(|it| !it.is_own())
    }

    /// Whether a primary runs a statement that reads or writes.
    pub(crate) fn is_working_on_primary(&self) -> bool {
        let works = |it: &Pending| matches!(it, Pending::Execute(it) | Pending::Query(it) if it.kind != Kind::Harmless && !it.kind.ends_transaction());
        self.is_primary != Some(false) && self.pending.iter().any(works)
    }

    /// Whether the server has all messages of the request in flight.
    pub(crate) const fn is_sent(&self) -> bool {
        self.request.is_sent
    }

    /// Keeps the request in flight from running again on the next server.
    pub(crate) fn forbid_repeat(&mut self) {
        self.request.is_unrepeatable |= self.is_busy();
    }

    /// Returns true if a cancel request has to go to the server.
    pub(crate) fn forward_cancel(&mut self) -> bool {
        let is_running = self
            .pending
            .iter()
            .any(|it| !matches!(it, Pending::Own(_) | Pending::Durability(_)));
        self.request.was_canceled |= is_running;
        is_running
    }

    /// Whether the open transaction may have committed on another server.
    pub(crate) fn may_have_committed_remotely(&self) -> bool {
        let work = self.state.work;
        (self.transaction.has_work && work.contains(Work::REMOTE))
            || (self.doubt().is_some() && work.contains(Work::FOREIGN))
    }

    /// Whether the client's next message needs no server.
    pub(crate) const fn is_local(&self) -> bool {
        self.request.is_local
    }

    pub(crate) fn doubt(&self) -> Option<Doubt> {
        self.request
            .doubt
            .filter(|_| self.is_primary != Some(false))
    }

    /// Whether an autocommit statement has its results, but not its commit.
    pub(crate) fn is_autocommitting(&self) -> bool {
        self.status == Status::Idle && matches!(self.request.doubt, Some(Doubt::Commit(_)))
    }

    fn expected_status(&self) -> Status {
        self.request.expected.unwrap_or(self.status)
    }

    /// Completes the request, as ReadyForQuery does.
    fn finish_request(&mut self, status: Status) {
        if status == Status::Idle {
            self.transaction = Transaction::default();
            self.state.become_idle();
            // The cancel may have ended the wait for the standbys, and `client_min_messages` can
            // hide the warning about that.
            let may_have_waited =
                self.request.commits_writes || self.request.doubt == Some(Doubt::Unknown);
            if may_have_waited && self.request.was_canceled && !self.request.has_failed {
                self.state.note_synchronous_commit(b"local");
            }
        } else if self.request.doubt == Some(Doubt::Unknown) {
            // The open transaction may be a new one.
            self.transaction.xid = None;
            self.transaction.is_lost &= status == Status::Failed;
            self.transaction.owes_error &= status == Status::Failed;
            self.state.blur_transaction();
        }
        self.status = status;
        self.request = Request::default();
        (self.is_repeating, self.must_not_write) = (false, false);
        self.pending.shrink_to(16);
    }

    /// Writes ReadyForQuery. A lost transaction counts as failed only once the client has its error.
    fn write_ready(&self, to: &mut Writer) {
        let status = if self.transaction.owes_error {
            Status::InBlock
        } else {
            self.status
        };
        to.message(b'Z', &[&[status as u8]]);
    }

    fn finish_locally(&mut self, to: &mut Writer) {
        self.write_ready(to);
        self.request = Request::default();
        (self.is_repeating, self.must_not_write) = (false, false);
    }
}
