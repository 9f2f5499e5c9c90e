//! Starts the guard and sends it commands and the release route. Adopts epochs, holds their secrets
//! while no guard does, and releases them once their tree is empty.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::Epoch;
use pgha_core::decide::{Data, Tree};
use pgha_core::lease::{Hold, ReleaseHash, release_hash};
use pgha_guard::{EmptyReport, GuardCommand, GuardHandle, Peer, ReleaseRoute, Secret};
use pgha_proto::v1;
use pgha_raft::StateView;

use crate::agent::{Agent, Event};
use crate::postgres::AdoptedStandby;
use crate::release;

/// Delay between attempts to write an epoch to a failing disk.
const ADOPT_RETRY_DELAY: Duration = Duration::from_millis(500);

impl Agent {
    /// Returns the guard, and starts one if there is none.
    pub(super) fn ensure_guard(&mut self) -> Option<Arc<GuardHandle>> {
        if self.guard.is_none() {
            let server = Arc::clone(self.worker.as_ref()?.server());
            let on_event = self.on_guard_event();
            let spawned = server
                .guard_options()
                .map_err(anyhow::Error::from)
                .and_then(|options| Ok(GuardHandle::spawn(&options, on_event)?));
            match spawned {
                Ok(guard) => self.set_guard(guard),
                Err(error) => {
                    tracing::error!(%error, "could not start the guard");
                    self.count_start_failure(format!("{error:#}"));
                    return None;
                }
            }
        }
        self.guard.clone()
    }

    fn on_guard_event(&self) -> impl Fn(pgha_guard::Event) + Send + 'static {
        let (events, number) = (self.events.0.clone(), self.guard_number);
        move |event| {
            let _ = events.send(Event::Guard(number, event));
        }
    }

    /// Installs a new guard. From now on the lease thread writes to this guard's board.
    fn set_guard(&mut self, guard: GuardHandle) {
        let lease = self.state.borrow().state.settings.lease().lease();
        guard.board().set_lease(lease);
        guard
            .board()
            .gate()
            .set_reserve(self.context.node.config.reserve);
        self.context.gate.attach(guard.board());
        self.context.admission.attach(guard.board());
        *self.context.holder.board.lock() = Some(guard.board().clone());
        self.set_deadline(&guard);
        self.guard = Some(Arc::new(guard));
    }

    /// Takes over the standby that an earlier sidecar left running, together with its guard.
    pub fn adopt_running_standby(&mut self, running: AdoptedStandby) -> anyhow::Result<()> {
        let worker = self
            .worker
            .as_ref()
            .context("a witness has no PostgreSQL")?;
        let options = worker.server().guard_options()?;
        let AdoptedStandby { adopted, data } = running;
        tracing::info!(
            pid = adopted.standby.pid, epoch = %adopted.standby.epoch, guard = adopted.standby.version,
            "reattached to the PostgreSQL standby left running by the previous sidecar"
        );
        let (pid, since) = (adopted.standby.pid, adopted.standby.since);
        let guard = GuardHandle::from_adopted(adopted, &options, self.on_guard_event())?;
        self.set_guard(guard);
        self.local.adopt_standby(since);
        self.local.set_data(data);
        self.has_run_postgres = true;
        self.watch_postgres();
        self.test_library(pid);
        Ok(())
    }

    /// Drops a guard started by an earlier sidecar once its PostgreSQL has exited, so that the next
    /// start uses a guard of this version. The old guard treats the closed connection as its
    /// sidecar's exit, and exits too.
    pub(in crate::agent) fn drop_adopted_guard(&mut self) {
        if self.guard.as_ref().is_some_and(|guard| guard.is_adopted()) {
            self.guard = None;
            self.guard_number += 1;
        }
    }

    /// Writes the deadline to a new board at once, not only at the next renewal.
    pub(super) fn set_deadline(&self, guard: &GuardHandle) {
        let view = self.lease.view();
        if let Hold::Held(deadlines) = view.hold {
            guard.board().set_deadlines(view.epoch, deadlines.into());
        }
    }

    pub(super) fn release_route(&self, view: &StateView) -> ReleaseRoute {
        ReleaseRoute {
            cluster_id: view.state.cluster_id.clone(),
            generation: view.state.generation,
            holder: self.own_name().clone(),
            peers: view
                .state
                .members
                .iter()
                // Omit this member: when the guard uses the route, the sidecar is dead and the next
                // one is waiting for the guard to exit.
                .filter(|(name, _)| *name != self.own_name())
                .map(|(name, member)| Peer {
                    name: name.clone(),
                    address: member.addresses.raft.clone(),
                })
                .collect(),
        }
    }

    pub(in crate::agent) fn reroute_guard(&self, view: &StateView) {
        if let (Some(guard), Tree::Primary { epoch, .. }) = (&self.guard, &self.local.tree) {
            let (epoch, route) = (*epoch, self.release_route(view));
            send_command(guard, &GuardCommand::Route { epoch, route });
        }
    }

    pub(super) fn adopt_epoch(&mut self, epoch: Epoch) {
        if self.in_flight.adopting.is_some_and(|busy| busy >= epoch) {
            return;
        }
        self.in_flight.adopting = Some(epoch);
        let grants = Arc::clone(&self.joined.grants);
        self.spawn_task(async move {
            if let Err(error) = grants.adopt(epoch).await {
                tracing::error!(%error, %epoch, "could not adopt the new epoch; retrying");
                tokio::time::sleep(ADOPT_RETRY_DELAY).await;
            }
            Event::Adopted(epoch)
        });
    }

    pub(super) fn release(&mut self, epoch: Epoch, why: &str) {
        if self.in_flight.released >= epoch {
            self.local.epochs.releasable = None;
            return;
        }
        let Some((secret, report)) = self.secrets.release(epoch) else {
            self.local.epochs.releasable = None;
            return;
        };
        self.in_flight.released = epoch;
        self.local.record_release(epoch);
        let shutdown_lsn = match &self.local.data {
            Data::Cluster(cluster) => cluster.shutdown_lsn,
            _ => None,
        };
        let route = self.release_route(&self.state.borrow());
        let took_us = |us: fn(&EmptyReport) -> u64| report.as_ref().map_or(0, us);
        let request = v1::ReleaseRequest {
            cluster_id: route.cluster_id.0,
            generation: route.generation.0,
            epoch: epoch.0,
            secret: secret.bytes().to_vec(),
            holder: route.holder.0,
            cause: why.to_owned(),
            seen_to_fenced_us: took_us(|report| report.seen_to_fenced_us),
            seen_to_empty_us: took_us(|report| report.seen_to_empty_us),
            shutdown_lsn: shutdown_lsn.map_or(0, |lsn| lsn.0),
            relayed: false,
        };
        let note = release::note_of(&request);
        self.joined.grants.release(epoch, secret.bytes(), note);
        let addresses = route.peers.into_iter().map(|peer| peer.address).collect();
        self.releases
            .push(tokio::spawn(release::send(request, addresses)));
    }
}

/// Sends a command to the guard. If that fails, `GuardGone` follows and the agent kills what is
/// left.
pub(in crate::agent) fn send_command(guard: &GuardHandle, command: &GuardCommand) {
    if let Err(error) = guard.send(command) {
        tracing::error!(%error, "could not send a command to the guard");
    }
}

/// Epoch secrets not yet handed to a guard, and those that a guard returned once its tree was
/// empty.
#[derive(Default)]
pub(in crate::agent) struct EpochSecrets {
    generated: BTreeMap<Epoch, Secret>,
    returned: BTreeMap<Epoch, (Secret, EmptyReport)>,
}

impl EpochSecrets {
    /// Generates the secret of an epoch and returns its hash.
    pub(super) fn generate(&mut self, epoch: Epoch) -> ReleaseHash {
        let secret = self
            .generated
            .entry(epoch)
            .or_insert_with(|| Secret::new(rand::random()));
        release_hash(secret.bytes())
    }

    /// Hands the secret to the guard, which returns it only when its tree is empty.
    pub(super) fn hand_over(&mut self, epoch: Epoch) -> Option<Secret> {
        self.generated.remove(&epoch)
    }

    /// Takes a secret back from a guard that has found its tree empty.
    pub(in crate::agent) fn take_back(&mut self, report: EmptyReport) {
        if let Some(secret) = report.secret.clone() {
            self.returned.insert(report.epoch, (secret, report));
        }
    }

    /// The secret for a release: given back by a guard, or never given to one because nothing was
    /// started in this epoch.
    pub(super) fn release(&mut self, epoch: Epoch) -> Option<(Secret, Option<EmptyReport>)> {
        if let Some((secret, report)) = self.returned.remove(&epoch) {
            return Some((secret, Some(report)));
        }
        self.generated.remove(&epoch).map(|secret| (secret, None))
    }
}
