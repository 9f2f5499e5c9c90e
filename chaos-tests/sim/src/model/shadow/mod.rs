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
use crate::model::synchronous::StandbyNames;
use crate::model::wal::DataDirectory;
use crate::time::Nanos;

/// The shadow instance's data directory. An unfinished one counts as absent.
#[derive(Clone, Debug)]
pub struct Shadow {
    /// The directory's contents.
    pub data: DataDirectory,
    /// The upgrade that it replicates for, and the end of the last record applied. Set on the
    /// subscriber, and on every shadow of an in-place upgrade.
    applied: Option<(u64, Lsn)>,
    /// It lacks a change that logical replication does not carry.
    pub differs: bool,
}

impl Shadow {
    const fn standby(data: DataDirectory) -> Self {
        Self {
            data,
            applied: None,
            differs: false,
        }
    }
}

/// A sidecar's work on its shadow instance; lost when the process exits.
#[derive(Clone, Debug)]
pub struct ShadowWork {
    /// The [`Upgrade::index`] that it is for.
    index: u64,
    is_subscriber: bool,
    /// When the running clone or conversion finishes.
    busy_until: Option<Nanos>,
    /// What it reports.
    state: ShadowState,
    verdict: Option<ComparisonResult>,
}

impl World {
    /// Runs one step of the work on the shadow instance of `node`.
    pub(crate) fn step_shadow(&mut self, node: usize) {
        let n = &self.nodes[node];
        if !n.sidecar_runs() || n.cleanup.is_some() || n.data_disk_stalls {
            return;
        }
        let upgrade = n.disk.state.upgrade.clone();
        let wanted = upgrade.as_ref().filter(|upgrade| upgrade.has_shadows());
        let work = n.sidecar.as_ref().and_then(|s| s.shadow.clone());
        let work = work.filter(|work| wanted.is_some_and(|it| it.index == work.index));
        let mut work = work.or_else(|| self.begin_shadow_work(node, upgrade.as_ref()));
        let report = match (&mut work, &upgrade) {
            (Some(work), Some(upgrade)) => {
                work.state = match work.is_subscriber {
                    true => self.step_subscriber(node, upgrade, work),
                    false if upgrade.in_place => self.step_in_place_follower(node, upgrade, work),
                    false => self.step_follower(node, upgrade, work),
                };
                Some((work.index, work.state))
            }
            (None, Some(upgrade)) if !upgrade.is_live() && self.nodes[node].is_writable() => {
                Some((upgrade.index, ShadowState::Gone))
            }
            _ => None,
        };
        let report = report.map(|(index, state)| ShadowReport {
            index,
            state,
            system_identifier: self.shadow_identifier(node),
            text: String::new(),
            verdict: work.as_ref().and_then(|work| work.verdict.clone()),
        });
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        sidecar.shadow = work;
        if sidecar.local.upgrade.shadow != report {
            sidecar.local.upgrade.shadow.clone_from(&report);
            self.trace(Some(node), || format!("its twin is {report:?}"));
            self.mark_dirty(node);
        }
    }

    /// Starts the task that the core allows, and returns the work to continue.
    fn begin_shadow_work(&mut self, node: usize, upgrade: Option<&Upgrade>) -> Option<ShadowWork> {
        let n = &self.nodes[node];
        let sidecar = n.sidecar.as_ref()?;
        let data = match &sidecar.local.data {
            Data::Cluster(data) => Some(data.system_identifier),
            Data::Unknown | Data::Missing | Data::Unfinished | Data::Unusable(_) => None,
        };
        let caught_up = sidecar.raft.has_commit_index && n.disk.applied >= sidecar.raft.committed;
        let state = &n.disk.state;
        match state.shadow_task(&n.name, data, n.disk.adopted, caught_up) {
            ShadowTask::Wait => None,
            ShadowTask::Remove => {
                self.delete_shadow(node);
                None
            }
            task @ (ShadowTask::Subscriber | ShadowTask::Follow) => Some(ShadowWork {
                index: upgrade?.index,
                is_subscriber: task == ShadowTask::Subscriber,
                busy_until: None,
                state: ShadowState::Building,
                verdict: None,
            }),
        }
    }

    fn shadow_identifier(&self, node: usize) -> Option<SystemIdentifier> {
        let shadow = self.nodes[node].disk.shadow.as_ref();
        shadow.map(|shadow| shadow.data.system_identifier)
    }

    fn delete_shadow(&mut self, node: usize) {
        if self.nodes[node].disk.shadow.is_some() {
            self.observe(Observation::ShadowChanged(node, "deletes"));
            self.count("twin deleted");
            self.nodes[node].disk.shadow = None;
        }
    }

    /// Starts a clone or conversion unless one is running. Returns true once it has finished.
    fn poll_work(&mut self, work: &mut ShadowWork, from_ms: u64, to_ms: u64) -> bool {
        if work.busy_until.is_none() {
            work.busy_until = Some(self.now + self.random_delay(from_ms, to_ms));
        }
        let until = work.busy_until.take_if(|until| self.now >= *until);
        until.is_some()
    }

    /// The job that swaps the data and shadow directories, if the shadow is now the cluster's data.
    pub(crate) fn swap_data_directories(&mut self, node: usize) {
        if self.fault_chance(self.profile.job_fails_percent) {
            return self.job_failed(node, "the twin does not end");
        }
        let n = &mut self.nodes[node];
        if let Some(sidecar) = &mut n.sidecar {
            sidecar.shadow = None;
        }
        let wanted = n.disk.state.system_identifier;
        let shadow = n.disk.shadow.as_mut();
        let shadow = shadow.filter(|shadow| Some(shadow.data.system_identifier) == wanted);
        let text = match (shadow, &mut n.disk.data) {
            (Some(shadow), Some(data)) => {
                std::mem::swap(&mut shadow.data, data);
                (shadow.applied, shadow.differs) = (None, false);
                n.disk.standby_names = StandbyNames::default();
                "twin put in the place of the data"
            }
            _ => "no twin for the place of the data",
        };
        self.count(text);
        self.transcribe(node, || text.to_owned());
        self.job_done(node, JobDone::Exchanged(wanted));
    }
}

/// The state of a shadow instance that has caught up.
fn caught_up_state(state: &pgha_core::ClusterState) -> ShadowState {
    match state.cutover_in_progress().and(state.handover.as_ref()) {
        Some(handover) => ShadowState::Ready(handover.index),
        None => ShadowState::Following,
    }
}
