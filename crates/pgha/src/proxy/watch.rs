//! Polls the members and updates the routes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pgha_proxy::Routes;
use pgha_session_proxy::MemberAddress;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::cluster::Cluster;
use super::probe::{ProbeResult, Prober};
use super::resolver::Resolver;
use crate::service_manager::ServiceManager;

/// Interval between polls of a member. New connections do not wait for it, because members forward
/// them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);
/// Two primaries for longer than this cannot be explained by a stale answer.
const CONFLICT_WARNING_DELAY: Duration = Duration::from_secs(10);
/// Capacity of the update queue. Senders wait when it is full.
const QUEUE_CAPACITY: usize = 64;

enum Update {
    Resolved(Vec<MemberAddress>),
    Probed(MemberAddress, ProbeResult),
}

/// Keeps the routes and the members' addresses up to date. Never returns.
pub(super) async fn watch(
    mut resolver: Resolver,
    mut cluster: Cluster,
    routes: watch::Sender<Arc<Routes>>,
    members: watch::Sender<Vec<MemberAddress>>,
    manager: Option<&ServiceManager>,
) -> ! {
    let (updates, mut receiver) = mpsc::channel(QUEUE_CAPACITY);
    let sender = updates.clone();
    let _resolving = AbortOnDropHandle::new(tokio::spawn(async move {
        while sender
            .send(Update::Resolved(resolver.resolve_all().await))
            .await
            .is_ok()
        {
            sleep(RESOLVE_INTERVAL).await;
        }
    }));
    let mut pollers = BTreeMap::new();
    let mut target = None;
    let mut conflict = PrimaryConflict::default();
    loop {
        match receiver.recv().await {
            Some(Update::Resolved(addresses)) => {
                pollers.retain(|address, _| addresses.contains(address));
                for address in &addresses {
                    let spawn_poller = || {
                        AbortOnDropHandle::new(tokio::spawn(poll_member(
                            address.clone(),
                            updates.clone(),
                        )))
                    };
                    pollers.entry(address.clone()).or_insert_with(spawn_poller);
                }
                members.send_replace(addresses.clone());
                cluster.set_addresses(addresses);
            }
            Some(Update::Probed(address, result)) => cluster.record_probe(&address, result),
            // Unreachable while this function holds a sender.
            None => std::future::pending().await,
        }
        let next = cluster.routes();
        routes.send_if_modified(|current| {
            let is_new = **current != next;
            if is_new {
                *current = Arc::new(next);
            }
            is_new
        });
        let now = cluster.describe_target();
        if let Some(text) = &now
            && now != target
        {
            tracing::info!("{text}");
            if let Some(manager) = manager {
                manager.notify_status(text);
            }
            target = now;
        }
        conflict.observe(cluster.conflicting_primaries());
    }
}

async fn poll_member(address: MemberAddress, updates: mpsc::Sender<Update>) {
    let mut prober = Prober::default();
    loop {
        let result = prober.probe(&address).await;
        if updates
            .send(Update::Probed(address.clone(), result))
            .await
            .is_err()
        {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Warns if the endpoints belong to two different clusters.
#[derive(Default)]
struct PrimaryConflict {
    since: Option<Instant>,
    warned: bool,
}

impl PrimaryConflict {
    fn observe(&mut self, found: Option<(String, String)>) {
        let Some((one, other)) = found else {
            *self = Self::default();
            return;
        };
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() >= CONFLICT_WARNING_DELAY && !self.warned {
            self.warned = true;
            tracing::warn!(
                "{one} and {other} are both primary: --servers lists members of two clusters; \
                 specify the members of only one"
            );
        }
    }
}
