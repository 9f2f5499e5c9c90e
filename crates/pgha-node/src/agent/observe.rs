//! Gathers the input of a decision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_core::decide::{
    ExternalValues, ObservedSource, RaftFacts, RaftView, ReceivedReport, StopMode, Tree, latency,
};
use pgha_core::gate::GateSetting;
use pgha_core::lease::Hold;
use pgha_core::profile::Readiness;
use pgha_core::report::MemberState;
use pgha_core::{ClusterState, ForkId, MemberName, Mono, Phase};
use pgha_guard::{Health, clock};
use pgha_raft::{RoleView, StateView};

use super::{Agent, Event};
use crate::context::wall_clock;
use crate::postgres::SourceWatch;

/// How long the guard may take to report a start after receiving the command.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the guard may take after a kill command to report that no process is left, or that some
/// survive SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

impl Agent {
    pub(super) fn observe(&mut self, state: &StateView) {
        self.tick_health();
        self.notice_changes(state);
        self.apply_settings(state);
        self.watch_source(&state.state);
        let timing = state.state.settings.lease();
        let local = &mut self.local;
        local
            .host
            .postgres_version
            .clone_from(&self.binaries.version);
        local.planned.shutting_down |= *self.shutdown.borrow();
        let connections = self.context.stats.connections_now.load(Ordering::Relaxed);
        let proxies = &self.context.node.session_proxies;
        local.planned.has_proxy_sessions = proxies.have_sessions(connections, clock::now());
        if let Some(guard) = &self.guard {
            local.synchronous.confirmed_at = guard.board().confirmed_at();
        }
        local.lease = self.lease.view();
        if local.lease.hold == Hold::Over {
            local.epochs.resigned = local.epochs.resigned.max(local.lease.epoch);
        }
        if let Some(server) = &self.context.node.server {
            let commit = &mut local.synchronous.synchronous_commit;
            commit.clone_from(&server.run.lock().synchronous_commit);
            local
                .synchronous
                .opted_out
                .clone_from(&server.run.lock().opted_out);
            local.host.integrity.collation_mismatch = !server.differing_collations().is_empty();
            local.host.integrity.collation_accepted = server.is_collation_mismatch_accepted();
            self.context
                .node
                .findings
                .warn_unchecked("collation", server.collations_unchecked());
        }
        local.host.readiness = match self.left_out.is_empty() {
            true => self.context.node.findings.readiness(),
            false => Readiness::Differs,
        };
        local.epochs.adopted = self.joined.grants.adopted();
        local.host.store_fsync = self.joined.raft.store().fsync_time().unwrap_or_default();
        if local.epochs.gate_open.is_some() && self.context.gate.setting() == GateSetting::CLOSED {
            local.epochs.gate_open = None;
            local.epochs.gate_opened_at = None;
            self.context.holder.open_epoch.store(0, Ordering::Release);
        }
        local.grant = self.joined.grants.view(state.state.granted_epoch(), timing);
        self.record_hiccup(timing);
        self.check_guard();
    }

    pub(super) fn measure_latency(&mut self, peers: &BTreeMap<MemberName, ReceivedReport>) {
        let (now, published) = (clock::now(), Arc::clone(&self.publish.borrow()));
        let alive = peers.values().filter(|peer| peer.is_alive(now));
        let reports = alive.map(|peer| &peer.report).chain(&published.report);
        self.local.host.latency = latency(reports.map(|report| &report.facts));
    }

    /// Kills a stalled guard together with PostgreSQL, because such a guard could not fence
    /// PostgreSQL at the deadline.
    pub(super) fn check_guard(&mut self) {
        self.next_guard_check = Mono::NEVER;
        self.check_start_timeout();
        self.check_kill_timeout();
        // Also check the guard while it is assuming a promoted tree: the epoch cannot open without
        // its answer.
        let under_deadline =
            matches!(self.local.tree, Tree::Primary { .. }) || self.in_flight.assuming.is_some();
        let guard = self.guard.as_ref().filter(|_| under_deadline);
        match guard.map(|guard| guard.health(clock::now())) {
            None | Some(Health::Alive) => {}
            // Without a deadline, a guard starved of CPU on a busy host is harmless.
            Some(Health::Stalled { .. }) if self.joined.grants.is_unbounded() => {}
            Some(Health::Suspect { check_at }) => {
                self.next_guard_check = self.next_guard_check.min(check_at);
            }
            Some(Health::Stalled { silent }) => {
                if !self.in_flight.killing_guard {
                    let silent_ms = silent.as_millis();
                    tracing::error!(
                        silent_ms,
                        "the guard has stalled: killing the guard and PostgreSQL"
                    );
                }
                self.kill_guard();
            }
        }
    }

    /// Kills a guard that does not report a start in time. It might start PostgreSQL later, which a
    /// stop command would not prevent.
    fn check_start_timeout(&mut self) {
        if let Tree::Standby { since, .. } | Tree::Primary { since, .. } = self.local.tree
            && self.local.run.starting
        {
            let late =
                format!("the guard did not respond to a start command within {START_TIMEOUT:?}");
            let health = &self.local.health;
            let until = health.wait_start(since) + health.with_flushes(START_TIMEOUT);
            self.expect_guard_by(until, &late);
        }
    }

    /// Kills a guard that does not execute a kill command in time. A standby's guard has no
    /// deadline, so this is the only sign that it has stalled.
    fn check_kill_timeout(&mut self) {
        let stopping = self.local.run.stopping;
        let killing = stopping.filter(|(mode, _)| *mode == StopMode::Kill);
        if let Some(since) = (killing.map(|(_, since)| since)).or(self.local.last_run.exiting_since)
            && !self.in_flight.stuck
        {
            let late = format!(
                "the guard did not kill PostgreSQL within {KILL_TIMEOUT:?} and is not responding"
            );
            self.expect_guard_by(since + KILL_TIMEOUT, &late);
        }
    }

    fn expect_guard_by(&mut self, until: Mono, late: &str) {
        if clock::now() < until {
            self.next_guard_check = self.next_guard_check.min(until);
            return;
        }
        if !self.in_flight.killing_guard {
            tracing::error!("{late}: killing the guard");
        }
        self.kill_guard();
    }

    fn notice_changes(&mut self, view: &StateView) {
        let member = view.state.members.get(&self.me.name);
        let is_stopped = member.is_some_and(|member| member.tags.stopped);
        if std::mem::replace(&mut self.was_stopped, is_stopped) && !is_stopped {
            // An operator may have changed or replaced the data meanwhile.
            self.inspect();
        }
        let begins = self.noticed.update(&view.state, clock::now());
        if let (true, Phase::Primary(record)) = (begins, &view.state.phase) {
            self.joined.grants.observe_epoch(record.epoch);
        }
    }

    pub(super) fn raft_view(&self, role: &RoleView) -> RaftView {
        let facts = RaftFacts {
            leader: role.leader.as_ref().map(|leader| leader.name.clone()),
            is_leader: role.is_leader,
            quorum_fresh: role.quorum_fresh,
            caught_up: role.is_caught_up(),
            applied_voters: &role.committed_voters,
            effective_voters: &role.effective_voters,
            transfer_tried: self.handled.transfer_tried,
        };
        RaftView::new(facts, |id| Some(role.members.get(&id)?.name.clone()))
    }

    pub(super) fn watch_source(&mut self, state: &ClusterState) {
        let wanted = state.source.as_ref().filter(|_| self.worker.is_some());
        if self.source.as_ref().map(SourceWatch::index) == wanted.map(|source| source.index) {
            return;
        }
        if let Some(before) = self.source.take() {
            before.stop_and_drop_slot();
        }
        self.local.clear_source();
        self.source = wanted.map(|source| {
            let slot = source.slot(&state.cluster, &self.me.name);
            let events = self.events();
            let on_reply = move |index, answer| events.send(Event::Source(index, answer)).is_ok();
            let joined = Arc::clone(&self.joined);
            let relayed = move || {
                let report = joined.published.borrow().report.clone()?;
                let view = joined.raft.state().borrow().clone();
                let is_relayed = view.state.members.contains_key(&report.upstream?);
                report
                    .received
                    .filter(|_| is_relayed && report.state == MemberState::Streaming)
            };
            SourceWatch::start(source.clone(), slot, relayed, on_reply)
        });
    }

    pub(super) fn handle_source_reply(
        &mut self,
        index: u64,
        answer: Result<ObservedSource, String>,
    ) {
        let is_current = self
            .source
            .as_ref()
            .is_some_and(|watch| watch.index() == index);
        if !is_current {
            return;
        }
        let before = self.local.stream.source_error.clone();
        if let Err(why) = &answer
            && before.as_ref() != Some(why)
        {
            tracing::warn!(why, "could not query the source of this standby cluster");
        }
        self.local.record_source(answer);
    }
}

/// The random value and the wall clock, which `pgha_core` must not read itself.
pub(super) fn fresh() -> ExternalValues {
    ExternalValues {
        fork_id: ForkId(format!("{:016x}", rand::random::<u64>())),
        at: wall_clock(),
        wall_seconds: u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default(),
    }
}
