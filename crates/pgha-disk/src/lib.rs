//! Keeps this member's disks from filling up, and the member running when one is full
//! (decision 0042).
//!
//! There are three tasks, so that a slow one blocks no other: this module measures and releases the
//! reserve, `wal` limits retained WAL, and `alarm` cleans up and warns.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod alarm;
mod leftovers;
pub mod old_wal;
mod policy;
mod reserve_file;
pub mod sql;
mod trend;
mod volumes;
mod wal;

use std::sync::Arc;
use std::time::Duration;

use pgha_core::free_space::{FreeSpace, WalRetainer};
use pgha_core::report::{Disk, Facts};
use pgha_node::context::{Event, Node};
use pgha_runtime::tick;
use tokio::sync::watch;

use volumes::{Measurement, Volumes};

pub use reserve_file::release_space_for_startup;

/// No disk fills faster than this many bytes per second, unless a process only allocates space.
const FILL_RATE_MAX: f64 = 2e9;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Starts the disk tasks, which run until the process exits. Returns the disk facts shown to
/// operators.
pub fn start(node: &Arc<Node>) -> watch::Receiver<Facts> {
    let (measures, measured) = watch::channel(Measurement::default());
    let (sender, facts) = watch::channel(Facts::default());
    node.supervise("disk space", measure(Arc::clone(node), measures));
    if node.server.is_some() {
        node.supervise("WAL limits", wal::watch(Arc::clone(node), measured.clone()));
    }
    node.supervise(
        "disk alarms",
        alarm::watch(Arc::clone(node), measured, sender),
    );
    facts
}

async fn measure(node: Arc<Node>, measures: watch::Sender<Measurement>) {
    let mut volumes = Volumes::default();
    let mut reported = (FreeSpace::Enough, None);
    let repository = watch_repository(&node);
    loop {
        let (task_context, repository) = (Arc::clone(&node), repository.borrow().clone());
        // A hung disk blocks only this task.
        let polled = tokio::task::spawn_blocking(move || {
            (volumes.measure(&task_context, repository), volumes)
        });
        let Ok((measured, kept)) = polled.await else {
            return;
        };
        volumes = kept;
        let absent_wal_max = measured.wal.limit(WalRetainer::AbsentMember);
        let now = (
            measured.free_space,
            absent_wal_max.filter(|limit| wal::should_lower_slot_limit(&node, *limit)),
        );
        if now != reported && node.send(Event::FreeSpace(now.0, now.1)) {
            reported = now;
        }
        let spare = measured.disks.iter().map(|disk| disk.spare_bytes).min();
        let until_full = Duration::from_secs_f64(spare.unwrap_or_default() as f64 / FILL_RATE_MAX);
        measures.send_replace(measured);
        tick::next(until_full.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
}

/// Measures the repository in its own task. It is often a network mount, and the reserves must be
/// maintained even if it hangs.
fn watch_repository(node: &Arc<Node>) -> watch::Receiver<Option<(u64, Disk)>> {
    let (sender, receiver) = watch::channel(None);
    if let Some(repository) = volumes::repository(node) {
        node.supervise("repository space", async move {
            loop {
                let directories = vec![repository.clone()];
                let polled = tokio::task::spawn_blocking(|| volumes::disks(directories).pop());
                sender.send_replace(polled.await.unwrap_or_default());
                tick::next(POLL_INTERVAL_MAX).await;
            }
        });
    }
    receiver
}
