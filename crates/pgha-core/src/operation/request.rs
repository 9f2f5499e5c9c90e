//! The requests that a member carries out on its own PostgreSQL.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::OperationId;

/// What a member is asked to do with its PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Maintenance {
    /// Restart PostgreSQL, or start it if it was left stopped.
    Restart,
    /// Re-clone the data.
    Reinit,
}

impl fmt::Display for Maintenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Restart => "restart",
            Self::Reinit => "re-clone",
        })
    }
}

/// Identifies one attempt at a step of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId {
    /// The operation.
    pub operation: OperationId,
    /// The Raft index at which the attempt began. 0 if the operation is not in the replicated
    /// state.
    pub index: u64,
}

impl RequestId {
    /// The id of a request that is not in the replicated state.
    pub fn unrecorded(operation: &str) -> Self {
        Self {
            operation: operation.into(),
            index: 0,
        }
    }
}

/// A request, and what the member has made of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Whose request it is.
    pub id: RequestId,
    /// What was requested.
    pub kind: Maintenance,
    /// How far it is.
    pub state: RequestState,
}

impl Request {
    /// Whether the member still works on it.
    pub fn is_pending(&self) -> bool {
        self.state == RequestState::Pending
    }
}

/// See [`Request::state`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestState {
    /// Accepted, and not finished.
    Pending,
    /// A new postmaster was started, or a new data directory is in place.
    Done,
    /// Nothing was done, because PostgreSQL runs as the primary.
    IsPrimary,
    /// Nothing was done, because another request was pending.
    Busy,
    /// Abandoned for this reason.
    Failed(String),
}
