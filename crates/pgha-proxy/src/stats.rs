//! The counters of the ports, for `/metrics`.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::local_sessions::LocalSessions;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Counters and gauges of both ports. Totals only grow; what ends in `_now` is a gauge.
        #[derive(Debug)]
        pub struct Stats {
            $($(#[$doc])* pub $name: AtomicU64,)*
            lanes: Box<[ByteCounters]>,
            pub(crate) local: LocalSessions,
        }

        impl Stats {
            pub(crate) fn new(workers: usize) -> Self {
                Self {
                    $($name: AtomicU64::new(0),)*
                    lanes: (0..workers).map(|_| ByteCounters::default()).collect(),
                    local: LocalSessions::default(),
                }
            }

            /// Every counter with its name.
            pub fn counters(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Ordering::Relaxed)),)*]
            }
        }
    };
}

counters! {
    /// Connections accepted on the read-write port, forwarded ones included.
    read_write_accepted_total,
    /// Connections accepted on the read-only port, forwarded ones included.
    read_only_accepted_total,
    /// Currently open connections, including held ones.
    connections_now,
    /// Currently established sessions.
    sessions_now,
    /// Sessions that were established.
    sessions_total,
    /// Connections that wait for a server.
    held_now,
    /// Connections that had to wait.
    held_total,
    /// Logins that wait for their turn at this host's PostgreSQL.
    queued_now,
    /// Logins that had to wait for their turn.
    queued_total,
    /// Connections refused with an error after the hold timeout, or because too many wait.
    refused_total,
    /// Connections closed before they were served: garbage, too slow, too many of one address.
    rejected_total,
    /// Sessions reset because the gate closed, the epoch ended or admission was withdrawn.
    cut_total,
    /// Forwarded sessions closed outside a transaction because the ports stopped.
    drained_total,
    /// Sessions that other sidecars forwarded to this one.
    forwarded_in_total,
    /// Forwarded connections that were refused: other epoch, gate shut, other cluster.
    forward_refused_total,
    /// Sessions that this sidecar forwarded to others.
    forwarded_out_total,
    /// Attempts to reach a server that failed before its first answer and were repeated.
    attempts_failed_total,
    /// Cancel requests forwarded.
    cancels_total,
    /// Failures to accept: no descriptors or no memory.
    accept_failures_total,
}

/// Bytes moved by one worker; on a cache line of its own, so that workers do not slow each other.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct ByteCounters {
    to_server: AtomicU64,
    to_client: AtomicU64,
}

impl ByteCounters {
    #[inline]
    pub(crate) fn count(&self, to_client: bool, bytes: usize) {
        let counter = match to_client {
            true => &self.to_client,
            false => &self.to_server,
        };
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Stats {
    /// The bytes from clients and to clients.
    pub fn bytes_total(&self) -> [u64; 2] {
        let [to_server, to_client] = self.local.bytes();
        [
            to_server + self.sum(|lane| &lane.to_server),
            to_client + self.sum(|lane| &lane.to_client),
        ]
    }

    /// The addresses with the most sessions on this host's PostgreSQL, and how many they have.
    pub fn busiest_clients(&self, max: usize) -> Vec<(IpAddr, u64)> {
        self.local.busiest(max)
    }

    fn sum(&self, counter: impl Fn(&ByteCounters) -> &AtomicU64) -> u64 {
        let counters = self.lanes.iter().map(counter);
        counters
            .map(|counter| counter.load(Ordering::Relaxed))
            .sum()
    }

    pub(crate) fn byte_counters(&self, worker: usize) -> &ByteCounters {
        &self.lanes[worker % self.lanes.len()]
    }
}

/// Adds one to a total.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Adds one to a gauge for as long as this lives.
pub(crate) struct Gauge<'a>(&'a AtomicU64);

impl<'a> Gauge<'a> {
    /// Enters unless the gauge has reached `max`.
    pub(crate) fn enter_below(gauge: &'a AtomicU64, max: usize) -> Option<Self> {
        gauge.fetch_add(1, Ordering::Relaxed);
        let entered = Self(gauge);
        (gauge.load(Ordering::Relaxed) <= max as u64).then_some(entered)
    }
}

impl Drop for Gauge<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
