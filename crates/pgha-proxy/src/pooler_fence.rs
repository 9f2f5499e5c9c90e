//! Keeps a pooler from reaching a new primary until its clients may continue there.
//!
//! A pooler replaces lost server connections without notifying idle clients, which would hide lost
//! commits from them.

use std::sync::atomic::{AtomicU64, Ordering};

use pgha_core::Epoch;
use tokio::sync::Notify;

use crate::preamble::PortKind;
use crate::routes::Routes;

/// For each port, the newest epoch whose primary the local pooler may reach. Initially none, which
/// also stops a pooler that a previous sidecar left running.
#[derive(Default)]
pub struct PoolerFence {
    epochs: [AtomicU64; 2],
    changed: Notify,
}

impl PoolerFence {
    /// Lets the pooler of `port` reach the primaries up to `epoch`.
    pub fn allow(&self, port: PortKind, epoch: Epoch) {
        if self.epochs[port as usize].fetch_max(epoch.0, Ordering::AcqRel) < epoch.0 {
            self.changed.notify_one();
        }
    }

    pub(crate) fn blocks(&self, port: PortKind, routes: &Routes) -> bool {
        routes.primary_epoch().0 > self.epochs[port as usize].load(Ordering::Acquire)
    }

    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}
