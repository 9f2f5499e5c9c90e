//! A member's API: the gRPC services, and the HTTP port with its health checks, metrics and web UI.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod dispatch;
pub mod grpc;
pub mod http;
pub mod services;
#[cfg(test)]
#[allow(dead_code, reason = "the tests of the lease use all of it")]
#[path = "../../pgha-node/src/single_member.rs"]
mod single_member;

use std::sync::{Arc, OnceLock};

use pgha_backup::Backups;
use pgha_health::HealthMonitor;
use pgha_node::context::Context;
use pgha_node::rpc::progress::ProgressSender;
use pgha_notify::Targets;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

/// The state of the features that the API serves.
pub struct Features {
    /// Runs the features' tasks and request handlers, apart from the agent and Raft.
    pub runtime: Handle,
    pub health: Arc<HealthMonitor>,
    /// `None` without a backup repository.
    pub backups: Option<Arc<Backups>>,
    pub notify_targets: watch::Sender<Targets>,
    /// Set once this sidecar can restart.
    pub sidecar_restarts: OnceLock<mpsc::Sender<SidecarRestart>>,
}

/// An operator's request to restart this sidecar.
pub struct SidecarRestart {
    pub by: String,
    /// Only check the installed binary and the configuration.
    pub dry_run: bool,
    pub progress: ProgressSender,
}

impl Features {
    pub fn new(context: &Context, runtime: Handle) -> Arc<Self> {
        let notify_targets = watch::Sender::default();
        Arc::new(Self {
            runtime,
            health: HealthMonitor::new(&context.node, &context.gate, notify_targets.subscribe()),
            backups: Backups::new(&context.node.config),
            notify_targets,
            sidecar_restarts: OnceLock::new(),
        })
    }
}

/// For tests: the initial report of a data member.
#[cfg(test)]
fn initial_report(name: &str) -> pgha_core::report::MemberReport {
    use pgha_core::{Addresses, Member, MemberKind, Nonce, RaftId};
    let addresses = Addresses::default();
    let member = Member::new(MemberKind::Data, RaftId(1), "s1".into(), addresses);
    pgha_core::report::MemberReport::initial(name.into(), &member, Nonce(1))
}
