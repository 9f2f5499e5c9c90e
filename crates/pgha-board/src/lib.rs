//! What the sidecar and its guard share with the library in PostgreSQL: the layout of their shared
//! memory, the messages that hand a client over, and the rules that the library applies.
//!
//! The library is built from this crate without Cargo, so it has no dependencies. It has no clock
//! and no I/O.

#![cfg_attr(not(test), no_std)]

pub mod gate;
pub mod offer;
pub mod reserve;
pub mod waits;

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use gate::{Client, Server, Term, Verdict};
use reserve::Reserve;

/// Raise this if a running PostgreSQL must not keep the library of the previous release, as after
/// any change to a layout or message here. A new sidecar then restarts its replica.
pub const VERSION: u32 = 2;

/// A configuration file that prevents a start without the library. Backups and `pg_rewind` skip
/// files with this prefix, so a restored copy starts as a plain server.
pub const MANUAL_START_FILE: &str = "pgsql_tmp.managed";

/// The memory that every PostgreSQL process reads. All zeros lets nothing pass.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Board {
    server: AtomicU64,
    /// The epoch of the lease, and when the guard suspends its primary.
    pub lease: SharedTerm,
    /// The read-write sessions of the port.
    pub writers: SharedTerm,
    /// The read-only sessions of the port.
    pub readers: SharedTerm,
    reserve: [AtomicU64; 2],
    /// The process id of the sidecar.
    pub sidecar: AtomicU32,
    /// The process id of the guard.
    pub guard: AtomicU32,
    /// A futex that rises after each change. Held backends wait on it.
    pub changes: AtomicU32,
}

impl Board {
    /// The role in which the guard runs PostgreSQL.
    pub fn server(&self) -> Server {
        match self.server.load(Ordering::SeqCst) {
            0 => Server::Stopped,
            u64::MAX => Server::Standby,
            epoch => Server::Primary { epoch },
        }
    }

    /// Only the guard calls this.
    pub fn set_server(&self, server: Server) {
        let word = match server {
            Server::Stopped => 0,
            Server::Standby => u64::MAX,
            Server::Primary { epoch } => epoch,
        };
        self.server.store(word, Ordering::SeqCst);
    }

    /// Applies [`gate::verdict`] to the current state.
    #[inline]
    pub fn verdict(
        &self,
        client: Client,
        is_promoted: impl Fn() -> bool,
        now: impl FnOnce() -> u64,
    ) -> Verdict {
        let term = match client {
            Client::Sidecar | Client::Direct => &self.lease,
            Client::Writer { .. } => &self.writers,
            Client::Reader { .. } => &self.readers,
        };
        gate::verdict(client, self.server(), term.load(), is_promoted, now)
    }

    /// The free space that tables may not use.
    pub fn reserve(&self) -> Option<Reserve> {
        let [free_min, free_max] = self.reserve.each_ref().map(|it| it.load(Ordering::Relaxed));
        (free_max > 0).then_some(Reserve { free_min, free_max })
    }

    /// Only the sidecar calls this.
    pub fn set_reserve(&self, reserve: Option<Reserve>) {
        let limits = reserve.map_or([0, 0], |it| [it.free_min, it.free_max]);
        for (word, limit) in self.reserve.iter().zip(limits) {
            word.store(limit, Ordering::Relaxed);
        }
    }
}

/// A [`Term`] with one writer at a time. Readers take no lock, so a frozen writer blocks none.
#[derive(Debug, Default)]
#[repr(C)]
pub struct SharedTerm {
    id: AtomicU64,
    until: AtomicU64,
}

impl SharedTerm {
    /// Reads in the opposite order of [`Self::store`], so that an old id never gets the deadline of
    /// a newer one.
    #[inline]
    pub fn load(&self) -> Term {
        let until = self.until.load(Ordering::SeqCst);
        let id = self.id.load(Ordering::SeqCst);
        Term { id, until }
    }

    /// Replaces the term.
    pub fn store(&self, term: Term) {
        self.id.store(term.id, Ordering::SeqCst);
        self.until.store(term.until, Ordering::SeqCst);
    }
}
