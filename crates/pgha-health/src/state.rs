//! State that the data and session checks share with each other, with the metrics and with
//! operations.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use pgha_core::profile::Profile;
use tokio::sync::{Notify, mpsc, watch};

#[derive(Debug, Default)]
pub struct Checks {
    /// How many pages are known to be corrupt.
    pub corrupt_pages: AtomicU64,
    /// How often corruption was found. It may be repaired between two scrapes.
    pub corruption_found: AtomicU64,
    /// When the last scrub completed, in Unix seconds.
    pub scrubbed_at: AtomicU64,
    /// How many wrong checksums PostgreSQL has counted.
    pub checksum_failures: AtomicU64,
    /// How many indexes are still to be rebuilt for this host's collations.
    pub stale_indexes: AtomicU64,
    /// By how many transactions the oldest local holder holds back vacuum.
    pub vacuum_held: AtomicU64,
    /// How many holders `vacuum.hold_max` has terminated.
    pub holders_terminated: AtomicU64,
    /// The age of the oldest WAL file that waits for the archiver, in seconds.
    pub archive_wait: AtomicU64,
    /// How many sessions queue behind a statement that waits for a table.
    pub lock_queue: AtomicU64,
    /// How many statements `lock_queue_max` has cancelled.
    pub queue_heads_cancelled: AtomicU64,
    /// Changes whenever the collations may have changed.
    pub collations: watch::Sender<String>,
    /// What is compared with the other members.
    pub profile: watch::Sender<Profile>,
    /// Names the unlogged tables that a change of primary would empty.
    pub unlogged: watch::Sender<Option<String>>,
    /// Triggers an immediate comparison of the running PostgreSQL with its files.
    pub binaries_due: Notify,
    /// Accepts requests for an immediate scrub.
    pub scrub_requests: OnceLock<mpsc::Sender<mpsc::Sender<ScrubUpdate>>>,
}

/// Progress or result of a requested scrub, sent to the operator.
#[derive(Clone, Debug)]
pub enum ScrubUpdate {
    Progress(String),
    Clean(String),
    Failed(String),
}
