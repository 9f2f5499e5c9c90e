//! The other members' shadow instances, which are physical standbys of the subscriber's.

use pgha_core::Phase;
use pgha_core::major_upgrade::{ShadowState, Upgrade};
use rand::Rng;

use super::{Twin, TwinWork, keeps_up};
use crate::model::World;
use crate::model::wal::DataDirectory;

impl World {
    pub(super) fn follower_works(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut TwinWork,
    ) -> ShadowState {
        let lead = self.index_of(&upgrade.subscriber);
        let lead = lead.filter(|lead| self.serves_twins(*lead, node, upgrade.index));
        let n = &self.nodes[node];
        let heard = n
            .sidecar
            .as_ref()
            .and_then(|s| s.peers.get(&upgrade.subscriber));
        let told = heard.and_then(|heard| heard.report.shadow.as_ref());
        let told = told.filter(|told| told.index == upgrade.index);
        let wanted = told.and_then(|told| told.system_identifier);
        let source = lead.and_then(|lead| self.twin_data(lead));
        // A member's former data may have diverged, and then cannot follow.
        let is_apart = |own: &DataDirectory| {
            wanted.is_some_and(|wanted| wanted != own.system_identifier)
                || source.is_some_and(|source| !own.is_prefix_of(source))
        };
        let is_wanted = source.is_some_and(|source| Some(source.system_identifier) == wanted);
        if self.twin_data(node).is_some_and(is_apart) {
            self.count("twin copied anew");
            self.delete_twin(node);
        }
        let Some(end) = self.twin_data(node).map(DataDirectory::end) else {
            if let Some(lead) = lead.filter(|_| is_wanted && self.has_worked(work, 100, 1200)) {
                let data = self.twin_data(lead).map(DataDirectory::copy);
                self.nodes[node].disk.twin = data.map(Twin::standby);
            }
            return ShadowState::Building;
        };
        let most = self.rng.random_range(1..40);
        let has_all = lead.is_some_and(|lead| self.twin_streams(node, lead, most));
        let state = &self.nodes[node].disk.state;
        match &state.phase {
            Phase::Revoked(_) if state.cutover_in_progress().is_some() => ShadowState::Holds(end),
            _ if has_all || work.runs() => keeps_up(state),
            _ => ShadowState::Building,
        }
    }

    /// In an in-place upgrade, each shadow follows the primary as the subscriber's does, and then
    /// repeats the subscriber's conversion.
    pub(super) fn repeater_works(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut TwinWork,
    ) -> ShadowState {
        let n = &self.nodes[node];
        if n.disk.state.primary().is_some() {
            return self.lead_works(node, upgrade, work);
        }
        let heard = n
            .sidecar
            .as_ref()
            .and_then(|s| s.peers.get(&upgrade.subscriber));
        let told = heard.and_then(|heard| heard.report.shadow.as_ref());
        let told = told.filter(|told| told.index == upgrade.index && work.runs());
        let Some(ShadowState::Proven(seal)) = told.map(|told| told.state) else {
            return work.state;
        };
        if !self.has_worked(work, 10, 1000) {
            return work.state;
        }
        let lead = self.index_of(&upgrade.subscriber);
        let lead = lead.filter(|lead| self.linked(node, *lead));
        let converted = lead.and_then(|lead| self.twin_data(lead));
        let converted = converted.filter(|data| data.system_identifier == seal.system_identifier);
        let has_the_same = self.fed_until(node, upgrade.index) == Some(seal.has.1);
        let data = converted.filter(|_| has_the_same).map(DataDirectory::copy);
        let Some(data) = data.filter(|_| !self.fault_chance(self.profile.job_fails_percent)) else {
            return ShadowState::Failed;
        };
        self.count("conversion repeated");
        let end = data.end();
        self.nodes[node].disk.twin = Some(Twin::standby(data));
        ShadowState::Holds(end)
    }

    fn twin_data(&self, node: usize) -> Option<&DataDirectory> {
        self.nodes[node].disk.twin.as_ref().map(|twin| &twin.data)
    }

    /// Whether the subscriber's shadow instance runs for this upgrade and is reachable from `node`.
    fn serves_twins(&self, lead: usize, node: usize, index: u64) -> bool {
        let n = &self.nodes[lead];
        let work = n.sidecar.as_ref().and_then(|sidecar| sidecar.twin.as_ref());
        let runs = work.is_some_and(|work| work.index == index && work.runs());
        runs && !n.frozen && self.linked(node, lead)
    }

    /// Streams a limited number of records to the shadow of `node`. Returns true if it has caught
    /// up.
    fn twin_streams(&mut self, node: usize, lead: usize, most: usize) -> bool {
        let both = self.twin_data(node).zip(self.twin_data(lead));
        let Some((own, source)) = both.filter(|(own, source)| own.is_prefix_of(source)) else {
            return false;
        };
        let due = &source.wal[own.wal.len()..];
        let (has_all, taken) = (due.len() <= most, due[..due.len().min(most)].to_vec());
        if let Some(Twin { data, .. }) = &mut self.nodes[node].disk.twin {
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
    pub(super) fn sends_the_rest(&mut self, lead: usize, index: u64) {
        for node in (0..self.nodes.len()).filter(|node| *node != lead) {
            let n = &self.nodes[node];
            let work = n.sidecar.as_ref().and_then(|sidecar| sidecar.twin.as_ref());
            let follows = n.sidecar_runs() && work.is_some_and(|work| work.index == index);
            if follows && self.linked(node, lead) && !self.fault_chance(5) {
                self.twin_streams(node, lead, usize::MAX);
            }
        }
    }
}
