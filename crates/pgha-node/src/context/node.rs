//! The part of a member that every feature needs: its configuration, its PostgreSQL, its view of
//! the cluster and its findings.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use pgha_config::Config;
use pgha_core::report::MemberState;
use pgha_core::{Nonce, Reason};
use pgha_tls::Secrets;
use tokio::sync::{mpsc, watch};

use super::{Event, Joined};
use crate::access::Access;
use crate::findings::LocalFindings;
use crate::postgres::LocalPostgres;
use crate::session_proxies::SessionProxies;
use crate::wake::Wake;

/// This member, whether or not it has joined a cluster.
pub struct Node {
    pub config: Arc<Config>,
    /// Who may call this member.
    pub access: Arc<Access>,
    /// The identity of this process.
    pub nonce: Nonce,
    /// What this member waits for before it belongs to a cluster.
    pub waiting: watch::Sender<(Reason, String)>,
    /// None on a witness.
    pub server: Option<Arc<LocalPostgres>>,
    /// Wakes the agent.
    pub wake: Wake,
    /// Local problems that need an operator.
    pub findings: LocalFindings,
    pub session_proxies: SessionProxies,
    /// The port of `proxy.primary`, if it could be bound.
    pub primary_port: OnceLock<Option<u16>>,
    /// This sidecar waits for its turn to restart.
    pub restarts_sidecar: AtomicBool,
    /// When a sidecar with a copy of this member's store last called.
    pub copy_seen_at: Mutex<Option<Instant>>,
    joined: OnceLock<Arc<Joined>>,
    agent: OnceLock<mpsc::UnboundedSender<Event>>,
}

impl Node {
    pub(super) fn new(
        config: Arc<Config>,
        access: Arc<Access>,
        server: Option<Arc<LocalPostgres>>,
    ) -> Self {
        let forming = (
            Reason::Forming,
            "contacting the configured peers".to_owned(),
        );
        let wake = Wake::default();
        Self {
            config,
            access,
            nonce: Nonce(rand::random()),
            waiting: watch::Sender::new(forming),
            server,
            findings: LocalFindings::new(wake.clone()),
            wake,
            session_proxies: SessionProxies::default(),
            primary_port: OnceLock::new(),
            restarts_sidecar: AtomicBool::new(false),
            copy_seen_at: Mutex::default(),
            joined: OnceLock::new(),
            agent: OnceLock::new(),
        }
    }

    /// `None` until this member belongs to a cluster and its agent exists.
    pub fn joined(&self) -> Option<&Joined> {
        self.joined.get().map(Arc::as_ref)
    }

    /// The sender for the agent's events, once the agent exists.
    pub fn agent(&self) -> Option<&mpsc::UnboundedSender<Event>> {
        self.agent.get()
    }

    /// Registers the agent's event channel, so that it can receive operations.
    pub fn set_agent(&self, agent: mpsc::UnboundedSender<Event>) {
        let _ = self.agent.set(agent);
    }

    /// Records that this member now belongs to a cluster.
    pub fn set_joined(&self, joined: Arc<Joined>) {
        let _ = self.joined.set(joined);
    }

    /// Switches to these secrets and triggers a report, so that `pgha-ctl secret status` shows them
    /// immediately.
    pub fn use_secrets(&self, secrets: &Secrets) -> Result<(), String> {
        self.access.use_secrets(secrets)?;
        self.wake.wake();
        Ok(())
    }

    /// Starts a background task that must run until the process exits. If it ends, `doctor` reports
    /// a problem with its name.
    pub fn supervise(self: &Arc<Self>, name: &'static str, task: impl Future + Send + 'static) {
        // Boxed, or the enclosing futures would each reserve room for a copy.
        let (node, task) = (Arc::clone(self), Box::pin(task));
        tokio::spawn(async move { node.findings.supervise(name, task).await });
    }

    /// Sends an event to the agent. Returns false if the agent is not running.
    pub fn send(&self, event: Event) -> bool {
        self.agent().is_some_and(|agent| agent.send(event).is_ok())
    }

    /// Returns true if PostgreSQL runs as the primary or as a streaming replica.
    pub fn is_serving(&self) -> bool {
        let serving = [MemberState::Running, MemberState::Streaming];
        self.joined()
            .is_some_and(|joined| serving.contains(&joined.published.borrow().why.state))
    }
}
