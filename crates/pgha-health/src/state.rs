//! What the checks of the data and of the sessions share with each other, with the metrics and with orders.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use pgha_core::profile::Profile;
use tokio::sync::{Notify, mpsc, watch};

#[derive(Debug, Default)]
pub struct Checks {
    /// How many pages are known to be damaged.
    pub damaged_pages: AtomicU64,
    /// How often damage was found. It may be mended between two scrapes.
    pub damage_found: AtomicU64,
    /// When all pages were last read, in seconds since 1970.
    pub verified_at: AtomicU64,
    /// How many wrong checksums PostgreSQL has counted.
    pub checksum_failures: AtomicU64,
    /// How many indexes are still to be rebuilt for this host's order.
    pub stale_indexes: AtomicU64,
    /// By how many transactions the oldest holder here keeps vacuum back.
    pub vacuum_held: AtomicU64,
    /// How many holders `vacuum.hold_max` has ended.
    pub holders_ended: AtomicU64,
    /// How many sessions queue behind a statement that waits for a table.
    pub lock_queue: AtomicU64,
    /// How many statements `lock_queue_max` has cancelled.
    pub heads_cancelled: AtomicU64,
    /// Changes when collations may have.
    pub collations: watch::Sender<String>,
    /// What is compared with the other members.
    pub profile: watch::Sender<Profile>,
    /// Names the unlogged tables that a change of primary would empty.
    pub unlogged: watch::Sender<Option<String>>,
    /// Has the running PostgreSQL compared with its files at once.
    pub binaries_due: Notify,
    /// Takes orders to read all pages at once.
    pub verify: OnceLock<mpsc::Sender<mpsc::Sender<Verifying>>>,
}

/// What an operator hears of such an order.
#[derive(Clone, Debug)]
pub enum Verifying {
    Progress(String),
    Clean(String),
    Failed(String),
}
