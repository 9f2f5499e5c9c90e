//! The sidecar's two runtimes. The agent and Raft run on the core runtime, so that a feature which
//! blocks its thread cannot stall them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::report::Finding;
use pgha_node::context::Node;
use pgha_runtime::tick;
use tokio::runtime::{Builder, Handle, Runtime};

/// How long the exit waits for a runtime's threads, which may be blocked on a disk.
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The feature runtime counts as stalled if it starts no task for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const STALLED: &str = "background tasks";

pub(super) struct Runtimes {
    pub(super) core: Runtime,
    pub(super) features: Runtime,
}

impl Runtimes {
    pub(super) fn start() -> io::Result<Self> {
        // One worker each: it is idle nearly all the time, and a second one only means that each
        // message wakes two threads.
        let start = |name: &str| {
            Builder::new_multi_thread()
                .worker_threads(1)
                .thread_name(name)
                .enable_all()
                .build()
        };
        Ok(Self {
            core: start("core")?,
            features: start("features")?,
        })
    }

    /// The features stop first, or they would report the end of Raft as failed requests.
    pub(super) fn shut_down(self) {
        self.features.shutdown_timeout(EXIT_TIMEOUT);
        self.core.shutdown_timeout(EXIT_TIMEOUT);
    }
}

/// Reports a stalled feature runtime, which no failover or watchdog would reveal.
pub(super) async fn watch_features(features: Handle, node: Arc<Node>) {
    loop {
        tick::next(POLL_INTERVAL).await;
        let mut probe = features.spawn(async {});
        if tokio::time::timeout(STALL_TIMEOUT, &mut probe)
            .await
            .is_err()
        {
            let finding = Finding {
                text: "backups, the pooler, notifications and other background tasks are stalled"
                    .to_owned(),
                hint: "check whether a disk of this host hangs, then restart the sidecar"
                    .to_owned(),
            };
            node.findings.set(STALLED, Some(finding));
            let _ = probe.await;
            node.findings.set(STALLED, None);
        }
    }
}
