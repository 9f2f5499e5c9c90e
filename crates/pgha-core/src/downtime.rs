//! What members exchange to measure downtime without comparing wall clocks (decision 0055).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Epoch, Mono};

/// The last time at which a primary could acknowledge commits, as far as one member knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastWritable {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The time, on this member's clock. Zero in the report of a primary that serves.
    pub at: Mono,
    /// How the member knows.
    pub basis: Basis,
    /// On that primary: the downtime before its epoch, if known.
    pub downtime_ms: Option<u64>,
}

/// See [`LastWritable::basis`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// It is the primary, and still acknowledges commits.
    Serving,
    /// It was the primary.
    Stopped,
    /// The primary reported that it stopped for good, or its sidecar was seen to exit.
    SeenStopping,
    /// The primary was running at the last contact, and may have served since.
    LastContact,
    /// The primary kept its lease long after its last report, so its end is unknown.
    Unobserved,
}

impl LastWritable {
    /// Whether this comes from the primary itself.
    pub const fn is_firsthand(&self) -> bool {
        matches!(self.basis, Basis::Serving | Basis::Stopped)
    }
}

/// When a member sent its last report, on its clock and on this member's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendTime {
    /// The sender's reading.
    pub remote: Mono,
    /// An estimate that is late by the time in transit.
    pub local: Mono,
}

impl SendTime {
    /// Dates a report that arrives at `now`. It may have waited in a buffer while this member was
    /// frozen, so the `previous` report of the same stream bounds it, allowing for 1% of drift.
    pub fn new(previous: Option<Self>, remote: Mono, now: Mono) -> Self {
        let bound = previous.map(|it| it.local + remote.since(it.remote) * 101 / 100);
        let local = bound.unwrap_or(now).min(now);
        Self { remote, local }
    }

    /// How long before `now` the sender's clock showed `reading`.
    pub fn age_of(self, reading: Mono, now: Mono) -> Duration {
        self.remote.since(reading) + now.since(self.local)
    }
}
