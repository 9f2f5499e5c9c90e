//! A member's agent loop: gather, decide, execute, and sleep until the decision's wake time or an
//! event.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::decide::{
    ExternalValues, Input, LeaseView, LocalGrant, ReceivedReport, decide, last_writable, latency,
};
use pgha_core::lease::Hold;
use pgha_core::report::Facts;
use pgha_core::{Epoch, ForkId, MemberKind, MemberName, Mono, Reason};
use rand::RngExt;

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::rollout::NEWEST;
use crate::mutant::Mutant;
use crate::time::{MS, SECOND};

impl World {
    /// Schedules a decision because its input has changed.
    pub fn mark_dirty(&mut self, node: usize) {
        let delay = self.rng.random_range(0..=2 * MS);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if !sidecar.decision_due {
            sidecar.decision_due = true;
            let nonce = sidecar.me.nonce;
            self.schedule_sidecar(node, delay, NodeEvent::Decide(nonce));
        }
    }

    /// Gathers the input, decides, and executes the actions.
    pub fn decide_now(&mut self, node: usize) {
        if self.nodes[node].cleanup.is_some() {
            if let Some(sidecar) = &mut self.nodes[node].sidecar {
                sidecar.decision_due = false;
            }
            return;
        }
        self.apply_timing(node);
        self.gather(node);
        let now = self.nodes[node].now(self.now);
        let fresh = ExternalValues {
            fork_id: ForkId::from(format!("f{:x}", self.rng.random::<u64>())),
            at: String::new(),
            wall_seconds: self.now / SECOND,
        };
        let unlimited = self.is_mutant(Mutant::LagUnchecked).then(|| {
            let mut state = self.nodes[node].disk.state.clone();
            state.settings.max_lag_on_failover = u64::MAX;
            state
        });
        let forgotten = self.is_mutant(Mutant::FailuresForgotten).then(|| {
            let mut state = self.nodes[node].disk.state.clone();
            let futile = state.journal.iter_mut().filter(|entry| !entry.opened);
            futile.for_each(|entry| entry.kind = None);
            state
        });
        let passes_over = self.is_mutant(Mutant::BestPassedOver);
        let ageless = self.is_mutant(Mutant::WaitsWithoutDeadline);
        let impatient = self.is_mutant(Mutant::SlowForSilent);
        let early = self.is_mutant(Mutant::LevelRaisedEarly);
        let unbroken = self.is_mutant(Mutant::SilenceCountedOn);
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if unbroken {
            sidecar
                .peers
                .values_mut()
                .for_each(|peer| peer.since = Mono::ZERO);
        }
        sidecar.decision_due = false;
        sidecar.noticed.update(&n.disk.state, now);
        sidecar.noticed.update_voters(&sidecar.raft.view, now);
        let mut since = sidecar.noticed.since();
        if ageless {
            since.phase = now;
        }
        let without_best = passes_over.then(|| without_best(&sidecar.peers));
        let silenced = impatient.then(|| with_slow_as_silent(&sidecar.peers, now));
        let believed = early.then(|| with_newest_level(&sidecar.peers));
        let mutated_peers = without_best.or(silenced).or(believed);
        let input = Input {
            me: &sidecar.me,
            now,
            state: unlimited
                .as_ref()
                .or(forgotten.as_ref())
                .unwrap_or(&n.disk.state),
            since,
            raft: &sidecar.raft.view,
            local: &sidecar.local,
            peers: mutated_peers.as_ref().unwrap_or(&sidecar.peers),
            fresh: &fresh,
        };
        let mut decision = decide(&input);
        sidecar.local.epochs.last_writable = last_writable(&input, &decision.why);
        let proxies = self.profile.session_proxies;
        proxies.record_drain(&mut sidecar.local, &mut decision, now);
        sidecar.local.leader.blocked.record(&decision.blocked, now);
        sidecar.local.leader.outranked_since = decision.outranked_since;
        let changed = sidecar.why != decision.why;
        let before = std::mem::replace(&mut sidecar.why, decision.why);
        sidecar.wake += 1;
        let (nonce, wake) = (sidecar.me.nonce, sidecar.wake);
        let after = n
            .clock
            .real_time_at(decision.wake_at)
            .saturating_sub(self.now);
        self.schedule_sidecar(node, after, NodeEvent::Wake(nonce, wake));
        if changed {
            let cluster = self.nodes[node]
                .sidecar
                .as_ref()
                .and_then(|s| s.why.cluster.as_ref());
            if cluster.is_some_and(|(reason, _)| *reason == Reason::StandbysMissing) {
                self.count("promotion that the synchronous rule refuses");
            }
            let why = self.nodes[node].sidecar.as_ref().map(|s| s.why.clone());
            self.trace(Some(node), || format!("is {why:?}"));
            self.transcribe_status(node, &before);
        }
        let awaits = self.nodes[node].sidecar.as_ref();
        if awaits.is_some_and(|s| s.why.reason == Some(Reason::AwaitsStandbys)) {
            // Its history is the cluster's from now on, though clients wait.
            let epoch = self.nodes[node].disk.state.epoch;
            self.on_gate_opened(node, epoch);
        }
        self.publish_changes(node);
        self.test_links(node, &decision.tests_links);
        self.test_ports(node, decision.tests_port);
        self.execute(node, decision.actions);
        self.report_changes(node);
    }

    /// Fills in what the executor does not know: lease, gate, grants.
    pub(super) fn gather(&mut self, node: usize) {
        let believes = self.is_mutant(Mutant::LeaseBelieved);
        let forgetful = self.is_mutant(Mutant::FlushPositionForgotten);
        self.detect_integrity_problems(node);
        self.refresh_lease_view(node);
        self.tick_health(node);
        let free_space = self.free_space(node);
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let about = n.disk.state.granted_epoch();
        let timing = n.disk.state.settings.lease();
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        sidecar.local.epochs.adopted = n.disk.adopted;
        let proxies = self.profile.session_proxies;
        sidecar.local.planned.has_proxy_sessions = now < proxies.attached_until(&sidecar.local);
        // Only scripts slow links down for long enough to be measured.
        let slowest = self.link_delays.values().max().map(|one_way| Facts {
            round_trip_us: [(String::new(), one_way * 2 / 1000)].into(),
            ..Facts::default()
        });
        sidecar.local.host.latency = latency(&slowest);
        let absent_wal_max = (!free_space.is_enough()).then_some(0);
        sidecar
            .local
            .set_free_space(free_space, absent_wal_max, now);
        if believes && sidecar.holder.is_some() {
            let deadlines = timing.deadlines(now);
            sidecar.local.lease.hold = Hold::Held(deadlines);
        }
        let gate = sidecar.gate;
        sidecar.local.epochs.gate_open = Some(gate.epoch).filter(|epoch| *epoch > Epoch::NONE);
        if sidecar.local.lease.hold == Hold::Over {
            sidecar.local.epochs.resigned =
                sidecar.local.epochs.resigned.max(sidecar.local.lease.epoch);
        }
        sidecar.local.grant = LocalGrant {
            epoch: about,
            silent_at: sidecar.grantor.silent_at(about, timing),
            released: sidecar.notes.get(&about).cloned(),
            flush_lsn: sidecar.grantor.flush_lsn(about),
            remembers: sidecar.grantor.remembers(about) || forgetful,
            promised: sidecar.grantor.has_promised(about),
        };
    }

    /// Fills in the lease as it is now.
    pub(super) fn refresh_lease_view(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            let held_since = sidecar.held_since;
            let holder = sidecar.holder.as_mut();
            let view = holder.map(|holder| LeaseView::of(holder, now, held_since));
            sidecar.local.lease = view.unwrap_or_default();
        }
    }

    /// Probes PostgreSQL and schedules the next probe.
    pub fn probe(&mut self, node: usize) {
        if let Some(nonce) = self.nonce(node) {
            // The daemon probes a synchronous primary more often.
            let n = &self.nodes[node];
            let pause = match n.is_writable() && n.disk.state.synchronous.is_some() {
                true => self.random_delay(200, 300),
                false => self.random_delay(300, 700),
            };
            self.schedule_sidecar(node, pause, NodeEvent::Probe(nonce));
        }
        if self.nodes[node].kind == MemberKind::Data && self.nodes[node].cleanup.is_none() {
            self.probe_now(node);
        }
    }
}

/// Longer than the time between two reports of a quick member.
const SLOW_REPORT_AGE: Duration = Duration::from_millis(150);

/// The reports as they were received, but without the answer of the member with the most WAL,
/// if another member has answered.
pub(crate) fn without_best(
    peers: &BTreeMap<MemberName, ReceivedReport>,
) -> BTreeMap<MemberName, ReceivedReport> {
    let mut others = peers.clone();
    let position =
        |peer: &ReceivedReport| peer.report.wal_position.as_ref().map(|s| s.position.end);
    let answered = peers.values().filter_map(position).count();
    if answered > 1
        && let Some(best) = others.values_mut().max_by_key(|peer| position(peer))
    {
        best.report.wal_position = None;
    }
    others
}

/// The received reports, with each member whose report is late marked as having lost contact with
/// the primary.
pub(crate) fn with_slow_as_silent(
    peers: &BTreeMap<MemberName, ReceivedReport>,
    now: Mono,
) -> BTreeMap<MemberName, ReceivedReport> {
    let mut others = peers.clone();
    for peer in others
        .values_mut()
        .filter(|peer| peer.at + SLOW_REPORT_AGE < now)
    {
        peer.report.grant.silent = true;
    }
    others
}

/// The received reports, with every binary marked as the newest version.
pub(crate) fn with_newest_level(
    peers: &BTreeMap<MemberName, ReceivedReport>,
) -> BTreeMap<MemberName, ReceivedReport> {
    let mut others = peers.clone();
    for peer in others.values_mut() {
        peer.report.knows = NEWEST;
    }
    others
}
