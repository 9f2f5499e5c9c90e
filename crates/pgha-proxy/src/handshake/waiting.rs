//! How long a login waits for its server's first response, and why an attempt fails.

use std::time::Duration;

use tokio::time::Instant;

use super::plan::{Address, Candidate, Member};
use crate::gate::Permit;
use crate::preamble::PortKind;
use crate::shared::Shared;

/// A member that forwards a login does not see the primary's queue advance. The primary closes the
/// connection if it does not, so this is only a backstop.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(300);

/// The side on which an attempt failed.
pub(super) enum AttemptError {
    /// The client left.
    Client,
    /// The server did not answer; another one may serve the client.
    Server(String),
    /// The login queue is full.
    QueueFull,
}

impl AttemptError {
    pub(super) fn named(self, server: &str) -> Self {
        match self {
            Self::Server(why) => Self::Server(format!("{server}: {why}")),
            Self::Client | Self::QueueFull => self,
        }
    }
}

/// Decides how long a login waits for its server's first response. It waits while the server answers
/// other logins, because giving up would lose its place in the queue.
pub(super) struct Waiting {
    pub(super) server: String,
    since: Instant,
    limit: Duration,
}

impl Waiting {
    /// A login has no reason to leave its last resort before the hold time is over.
    pub(super) fn begin(candidate: &Candidate, is_last_resort: bool, shared: &Shared) -> Self {
        let limit = match &candidate.address {
            Address::Member(Member::Sidecar(_, preamble))
                if preamble.kind == PortKind::ReadWrite =>
            {
                PRIMARY_TIMEOUT
            }
            _ if is_last_resort => shared.routes().hold_timeout,
            _ => Duration::ZERO,
        };
        Self {
            server: candidate.name.clone(),
            since: Instant::now(),
            limit: limit.max(shared.limits.answer_timeout),
        }
    }

    /// For a login whose backend already runs, so that other logins say nothing about it.
    pub(super) fn begin_alone(shared: &Shared) -> Self {
        Self {
            server: String::new(),
            since: Instant::now(),
            limit: shared.limits.answer_timeout,
        }
    }

    /// Returns when to check again, or why the wait is over.
    pub(super) fn check(&self, permit: &Permit, shared: &Shared) -> Result<Instant, AttemptError> {
        if permit.is_closed() || permit.is_draining() {
            let why = "no response before the end of the epoch";
            return Err(AttemptError::Server(why.to_owned()));
        }
        // After a network outage, a new connection is faster than TCP's next retransmission.
        let limit = match permit.is_silent() {
            true => shared.limits.answer_timeout,
            false => self.limit,
        };
        let answered_at = shared.answered_at.lock().get(&self.server).copied();
        let deadline = answered_at.map_or(self.since, |at| at.max(self.since)) + limit;
        match Instant::now() < deadline {
            true => Ok(deadline),
            false => Err(AttemptError::Server(format!(
                "no response within {limit:?}"
            ))),
        }
    }
}
