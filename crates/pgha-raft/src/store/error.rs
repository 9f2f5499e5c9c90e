//! Store errors, classified by how the caller reacts.

use std::io;
use std::path::{Path, PathBuf};

use pgha_core::{ClusterId, Generation};

use super::record::RecordError;

/// Why a store does not open, or refused a request.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// Another process has the store open.
    #[error(
        "the Raft store {dir} is in use by {holder}: stop that process, or use a different data_dir"
    )]
    Locked {
        /// The store.
        dir: PathBuf,
        /// The process, if the lock file identifies it.
        holder: String,
    },
    /// The host refuses access; the content was not checked.
    #[error("cannot use the Raft store {dir}: {action} failed: {reason}")]
    Host {
        /// The store.
        dir: PathBuf,
        /// What was tried.
        action: &'static str,
        /// The error of the operating system.
        reason: String,
    },
    /// The store is intact but was written by a newer version. Nothing was changed.
    #[error(
        "the Raft store {dir} was written by a newer version of pgha: {found}. Nothing was \
         changed; run the version that wrote it"
    )]
    Newer {
        /// The store.
        dir: PathBuf,
        /// What is not understood.
        found: String,
    },
    /// The store is corrupt. It was moved aside; nothing was deleted.
    #[error(
        "the Raft store {dir} is corrupt: {found}. It was moved to {moved_to} and will not be \
         used again, because a lost vote could elect two leaders. Restart this member to rejoin \
         the cluster. If most members are in this state, none can rejoin: run `pgha-ctl quorum \
         recover` with a member whose store is intact. Never move a store back"
    )]
    Quarantined {
        /// The store.
        dir: PathBuf,
        /// What was found.
        found: String,
        /// Where it is now.
        moved_to: PathBuf,
    },
    /// The cluster was recovered without this store. The whole store was moved aside; nothing was
    /// deleted.
    #[error(
        "the quorum was lost and recovered without the Raft store {dir}: the cluster is now at \
         generation {generation}. The store was moved to {moved_to} and will not be used again; \
         this member will rejoin the cluster"
    )]
    RuledOut {
        /// The store.
        dir: PathBuf,
        /// The generation whose quorum recovery excluded the store.
        generation: Generation,
        /// Where it is now.
        moved_to: PathBuf,
    },
    /// The store belongs to no cluster, so there is nothing to recover.
    #[error("this Raft store does not belong to a cluster: there is nothing to recover")]
    Unbound,
    /// The store is corrupt, and could not be moved aside.
    #[error(
        "the Raft store {dir} is corrupt: {found}. It could not be moved to {target} ({reason}): \
         move it away manually (do not delete it) and restart this member"
    )]
    QuarantineFailed {
        /// The store.
        dir: PathBuf,
        /// What was found.
        found: String,
        /// The intended destination.
        target: PathBuf,
        /// Why the move failed.
        reason: String,
    },
    /// A write failed earlier. The content of the disk is unknown since then, and the process has
    /// to exit.
    #[error("the Raft store no longer accepts writes: {0}")]
    Failed(StoreFailure),
    /// The store is already bound to the first cluster, so it cannot be bound to the second.
    #[error("this Raft store belongs to cluster {0} and cannot be used for cluster {1}")]
    BoundElsewhere(ClusterId, ClusterId),
    /// The store holds committed entries.
    #[error(
        "this Raft store holds committed entries of cluster {0} and cannot be detached from it: \
         remove the member from that cluster and start it with an empty data_dir instead"
    )]
    NotPristine(ClusterId),
    /// One record would be larger than the store can make durable.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl StoreError {
    pub(super) fn host(dir: &Path, action: &'static str, error: &io::Error) -> Self {
        Self::Host {
            dir: dir.to_owned(),
            action,
            reason: error.to_string(),
        }
    }
}

/// The write that failed. The failure is final: a failed fsync may have dropped the data, and
/// reports the error only once.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{action} failed: {reason}; this process must exit, and the store will be verified at the next start"
)]
pub struct StoreFailure {
    /// What was tried.
    pub action: &'static str,
    /// The error of the operating system.
    pub reason: String,
}

impl StoreFailure {
    pub(super) fn new(action: &'static str, error: &dyn std::error::Error) -> Self {
        let reason = error.to_string();
        Self { action, reason }
    }
}

impl From<StoreFailure> for io::Error {
    fn from(failure: StoreFailure) -> Self {
        Self::other(failure)
    }
}
