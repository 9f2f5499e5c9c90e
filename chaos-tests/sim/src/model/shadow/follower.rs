//! The other members' shadow instances, which are physical standbys of the subscriber's.

use pgha_core::Phase;
use pgha_core::major_upgrade::{ShadowState, Upgrade};
use rand::RngExt;

use super::{Shadow, ShadowWork, caught_up_state};
use crate::model::World;
use crate::model::wal::DataDirectory;

impl World {
    pub(super) fn step_follower(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut ShadowWork,
    ) -> ShadowState {
        let subscriber = self.index_of(&upgrade.subscriber);
        let subscriber = subscriber
            .filter(|subscriber| self.is_serving_shadows(*subscriber, node, upgrade.index));
        let n = &self.nodes[node];
        let peer = n
            .sidecar
            .as_ref()
            .and_then(|s| s.peers.get(&upgrade.subscriber));
        let report = peer.and_then(|peer| peer.report.shadow.as_ref());
        let report = report.filter(|report| report.index == upgrade.index);
        let wanted = report.and_then(|report| report.system_identifier);
        let source = subscriber.and_then(|subscriber| self.shadow_data(subscriber));
        // A member's former data may have diverged, and then cannot follow.
        let has_diverged = |own: &DataDirectory| {
            wanted.is_some_and(|wanted| wanted != own.system_identifier)
                || source.is_some_and(|source| !own.is_prefix_of(source))
        };
        let is_wanted = source.is_some_and(|source| Some(source.system_identifier) == wanted);
        if self.shadow_data(node).is_some_and(has_diverged) {
            self.count("twin copied anew");
            self.delete_shadow(node);
        }
        let Some(end) = self.shadow_data(node).map(DataDirectory::end) else {
            if let Some(subscriber) =
                subscriber.filter(|_| is_wanted && self.poll_work(work, 100, 1200))
            {
                let data = self.shadow_data(subscriber).map(DataDirectory::base_backup);
                self.nodes[node].disk.shadow = data.map(Shadow::standby);
            }
            return ShadowState::Building;
        };
        let max_records = self.rng.random_range(1..40);
        let has_all = subscriber
            .is_some_and(|subscriber| self.stream_to_shadow(node, subscriber, max_records));
        let state = &self.nodes[node].disk.state;
        match &state.phase {
            Phase::Revoked(_) if state.cutover_in_progress().is_some() => ShadowState::Holds(end),
            _ if has_all || work.is_running() => caught_up_state(state),
            _ => ShadowState::Building,
        }
    }

    /// In an in-place upgrade, each shadow follows the primary as the subscriber's does, and then
    /// repeats the subscriber's conversion.
    pub(super) fn step_in_place_follower(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut ShadowWork,
    ) -> ShadowState {
        let n = &self.nodes[node];
        if n.disk.state.primary().is_some() {
            return self.step_subscriber(node, upgrade, work);
        }
        let peer = n
            .sidecar
            .as_ref()
            .and_then(|s| s.peers.get(&upgrade.subscriber));
        let report = peer.and_then(|peer| peer.report.shadow.as_ref());
        let report = report.filter(|report| report.index == upgrade.index && work.is_running());
        let Some(ShadowState::Proven(proof)) = report.map(|report| report.state) else {
            return work.state;
        };
        if !self.poll_work(work, 10, 1000) {
            return work.state;
        }
        let subscriber = self.index_of(&upgrade.subscriber);
        let subscriber = subscriber.filter(|subscriber| self.is_linked(node, *subscriber));
        let converted = subscriber.and_then(|subscriber| self.shadow_data(subscriber));
        let converted = converted.filter(|data| data.system_identifier == proof.system_identifier);
        let has_the_same = self.applied_until(node, upgrade.index) == Some(proof.has.1);
        let data = converted
            .filter(|_| has_the_same)
            .map(DataDirectory::base_backup);
        let Some(data) = data.filter(|_| !self.fault_chance(self.profile.job_fails_percent)) else {
            return ShadowState::Failed;
        };
        self.count("conversion repeated");
        let end = data.end();
        self.nodes[node].disk.shadow = Some(Shadow::standby(data));
        ShadowState::Holds(end)
    }

    fn shadow_data(&self, node: usize) -> Option<&DataDirectory> {
        self.nodes[node]
            .disk
            .shadow
            .as_ref()
            .map(|shadow| &shadow.data)
    }

    /// Whether the subscriber's shadow instance runs for this upgrade and is reachable from `node`.
    fn is_serving_shadows(&self, subscriber: usize, node: usize, index: u64) -> bool {
        let n = &self.nodes[subscriber];
        let work = n
            .sidecar
            .as_ref()
            .and_then(|sidecar| sidecar.shadow.as_ref());
        let runs = work.is_some_and(|work| work.index == index && work.is_running());
        runs && !n.frozen && self.is_linked(node, subscriber)
    }

    /// Streams a limited number of records to the shadow of `node`. Returns true if it has caught
    /// up.
    fn stream_to_shadow(&mut self, node: usize, subscriber: usize, max_records: usize) -> bool {
        let both = self.shadow_data(node).zip(self.shadow_data(subscriber));
        let Some((own, source)) = both.filter(|(own, source)| own.is_prefix_of(source)) else {
            return false;
        };
        let due = &source.wal[own.wal.len()..];
        let (has_all, taken) = (
            due.len() <= max_records,
            due[..due.len().min(max_records)].to_vec(),
        );
        if let Some(Shadow { data, .. }) = &mut self.nodes[node].disk.shadow {
            data.wal.extend(taken);
            data.flushed = data.end();
            data.newest_history = data.newest_history.max(data.timeline());
            if data.end() >= data.consistent_at {
                (data.rewound, data.never_replayed) = (None, false);
            }
        }
        has_all
    }

    /// Sends the remaining WAL to the followers when the subscriber's shadow shuts down cleanly.
    pub(super) fn drain_to_followers(&mut self, subscriber: usize, index: u64) {
        for node in (0..self.nodes.len()).filter(|node| *node != subscriber) {
            let n = &self.nodes[node];
            let work = n
                .sidecar
                .as_ref()
                .and_then(|sidecar| sidecar.shadow.as_ref());
            let follows = n.sidecar_runs() && work.is_some_and(|work| work.index == index);
            if follows && self.is_linked(node, subscriber) && !self.fault_chance(5) {
                self.stream_to_shadow(node, subscriber, usize::MAX);
            }
        }
    }
}
