//! Finds what would make a failover fail or serve wrong rows: collation mismatches, corrupt pages,
//! transaction ID wraparound, lock queues and configuration drift. Also has `doctor` and the
//! failover drill.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

pub mod checks;
pub mod doctor;
pub mod drift;
pub mod failover_drill;
pub mod metrics;
pub mod probe;
mod rotation;
pub mod sql;
pub mod state;
pub mod tasks;

use std::sync::Arc;

use pgha_node::context::Node;
use pgha_notify_targets::Target;
use pgha_proxy::Gate;
use tokio::sync::{mpsc, watch};

use state::{Checks, ScrubUpdate};

/// What the health checks need from their member, and the state that they share.
pub struct HealthMonitor {
    node: Arc<Node>,
    gate: Arc<Gate>,
    /// The notification targets, which are compared between members.
    notify_targets: watch::Receiver<Arc<Vec<Target>>>,
    checks: Checks,
}

impl HealthMonitor {
    pub fn new(
        node: &Arc<Node>,
        gate: &Arc<Gate>,
        notify_targets: watch::Receiver<Arc<Vec<Target>>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            gate: Arc::clone(gate),
            notify_targets,
            checks: Checks::default(),
        })
    }

    /// Starts a full scrub and a collation check. Drops `listener` if the scrub task is not
    /// running.
    pub async fn verify(&self, listener: mpsc::Sender<ScrubUpdate>) {
        self.checks.collations.send_modify(String::clear);
        if let Some(requests) = self.checks.scrub_requests.get() {
            let _ = requests.send(listener).await;
        }
    }
}

/// The first report of a data member.
#[cfg(test)]
fn initial_report(name: &str) -> pgha_core::report::MemberReport {
    use pgha_core::{Addresses, Member, MemberKind, Nonce, RaftId};
    let member = Member::new(
        MemberKind::Data,
        RaftId(1),
        "s1".into(),
        Addresses::default(),
    );
    pgha_core::report::MemberReport::initial(name.into(), &member, Nonce(1))
}
