//! Major upgrades: a data member's shadow instance, which holds its rows under another major
//! version. The core decides which task may start; this module models that work and the directory
//! swap at cutover.

mod follower;
mod subscriber;

use pgha_core::decide::{Data, JobDone};
use pgha_core::major_upgrade::{ComparisonResult, ShadowReport, ShadowState, ShadowTask, Upgrade};
use pgha_core::{Lsn, SystemIdentifier};

use crate::model::World;
use crate::model::observation::Observation;
use crate::model::synchronous::Told;
use crate::model::wal::DataDirectory;
use crate::time::Nanos;

/// The shadow instance's data directory. An unfinished one counts as absent.
#[derive(Clone, Debug)]
pub struct Twin {
    /// The directory's contents.
    pub data: DataDirectory,
    /// The upgrade that it replicates for, and the end of the last record applied. Set on the
    /// subscriber, and on every shadow of an in-place upgrade.
    fed: Option<(u64, Lsn)>,
    /// It lacks a change that logical replication does not carry.
    pub differs: bool,
}

impl Twin {
    const fn standby(data: DataDirectory) -> Self {
        Self {
            data,
            fed: None,
            differs: false,
        }
    }
}

/// A sidecar's work on its shadow instance; lost when the process exits.
#[derive(Clone, Debug)]
pub struct TwinWork {
    /// The [`Upgrade::index`] that it is for.
    index: u64,
    is_lead: bool,
    /// When the running clone or conversion finishes.
    busy_until: Option<Nanos>,
    /// What it reports.
    state: ShadowState,
    verdict: Option<ComparisonResult>,
}

impl World {
    /// Runs one step of the work on the shadow instance of `node`.
    pub(crate) fn twin_works(&mut self, node: usize) {
        let n = &self.nodes[node];
        if !n.sidecar_runs() || n.claim.is_some() || n.data_disk_stalls {
            return;
        }
        let upgrade = n.disk.state.upgrade.clone();
        let wanted = upgrade.as_ref().filter(|upgrade| upgrade.has_shadows());
        let work = n.sidecar.as_ref().and_then(|s| s.twin.clone());
        let work = work.filter(|work| wanted.is_some_and(|it| it.index == work.index));
        let mut work = work.or_else(|| self.twin_begins(node, upgrade.as_ref()));
        let report = match (&mut work, &upgrade) {
            (Some(work), Some(upgrade)) => {
                work.state = match work.is_lead {
                    true => self.lead_works(node, upgrade, work),
                    false if upgrade.in_place => self.repeater_works(node, upgrade, work),
                    false => self.follower_works(node, upgrade, work),
                };
                Some((work.index, work.state))
            }
            (None, Some(upgrade)) if !upgrade.is_live() && self.nodes[node].writable() => {
                Some((upgrade.index, ShadowState::Gone))
            }
            _ => None,
        };
        let report = report.map(|(index, state)| ShadowReport {
            index,
            state,
            system_identifier: self.twin_identifier(node),
            text: String::new(),
            verdict: work.as_ref().and_then(|work| work.verdict.clone()),
        });
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        sidecar.twin = work;
        if sidecar.local.shadow != report {
            sidecar.local.shadow.clone_from(&report);
            self.trace(Some(node), || format!("its twin is {report:?}"));
            self.dirty(node);
        }
    }

    /// Starts the task that the core allows, and returns the work to continue.
    fn twin_begins(&mut self, node: usize, upgrade: Option<&Upgrade>) -> Option<TwinWork> {
        let n = &self.nodes[node];
        let sidecar = n.sidecar.as_ref()?;
        let data = match &sidecar.local.data {
            Data::Cluster(data) => Some(data.system_identifier),
            Data::Unknown | Data::Missing | Data::Unfinished | Data::Unusable(_) => None,
        };
        let caught_up = sidecar.raft.told && n.disk.applied >= sidecar.raft.committed;
        let state = &n.disk.state;
        match state.shadow_task(&n.name, data, n.disk.adopted, caught_up) {
            ShadowTask::Wait => None,
            ShadowTask::Remove => {
                self.delete_twin(node);
                None
            }
            task @ (ShadowTask::Subscriber | ShadowTask::Follow) => Some(TwinWork {
                index: upgrade?.index,
                is_lead: task == ShadowTask::Subscriber,
                busy_until: None,
                state: ShadowState::Building,
                verdict: None,
            }),
        }
    }

    fn twin_identifier(&self, node: usize) -> Option<SystemIdentifier> {
        let twin = self.nodes[node].disk.twin.as_ref();
        twin.map(|twin| twin.data.system_identifier)
    }

    fn delete_twin(&mut self, node: usize) {
        if self.nodes[node].disk.twin.is_some() {
            self.observe(Observation::TwinChanged(node, "deletes"));
            self.count("twin deleted");
            self.nodes[node].disk.twin = None;
        }
    }

    /// Starts a clone or conversion unless one is running. Returns true once it has finished.
    fn has_worked(&mut self, work: &mut TwinWork, from_ms: u64, to_ms: u64) -> bool {
        if work.busy_until.is_none() {
            work.busy_until = Some(self.now + self.span(from_ms, to_ms));
        }
        let until = work.busy_until.take_if(|until| self.now >= *until);
        until.is_some()
    }

    /// The job that swaps the data and shadow directories, if the shadow is now the cluster's data.
    pub(crate) fn exchange(&mut self, node: usize) {
        if self.fault_chance(self.profile.job_fails_percent) {
            return self.job_failed(node, "the twin does not end");
        }
        let n = &mut self.nodes[node];
        if let Some(sidecar) = &mut n.sidecar {
            sidecar.twin = None;
        }
        let wanted = n.disk.state.system_identifier;
        let twin = n.disk.twin.as_mut();
        let twin = twin.filter(|twin| Some(twin.data.system_identifier) == wanted);
        let text = match (twin, &mut n.disk.data) {
            (Some(twin), Some(data)) => {
                std::mem::swap(&mut twin.data, data);
                (twin.fed, twin.differs) = (None, false);
                n.disk.told_names = Told::default();
                "twin put in the place of the data"
            }
            _ => "no twin for the place of the data",
        };
        self.count(text);
        self.chronicle(node, || text.to_owned());
        self.job_done(node, JobDone::Exchanged(wanted));
    }
}

/// The state of a shadow instance that has caught up.
fn keeps_up(state: &pgha_core::ClusterState) -> ShadowState {
    match state.cutover_in_progress().and(state.handover.as_ref()) {
        Some(handover) => ShadowState::Ready(handover.index),
        None => ShadowState::Following,
    }
}
