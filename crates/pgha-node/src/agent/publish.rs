//! Publishes the report that follows from a decision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pgha_core::backlog::Backlog;
use pgha_core::decide::{Action, Decision, ReceivedReport, Tree, pools_paused_for, slot_finding};
use pgha_core::report::{Facts, Finding, MemberReport, MemberState};
use pgha_core::{ClusterState, MemberName};
use pgha_guard::clock;
use pgha_raft::StateView;

use super::{Agent, Published};
use crate::findings::REPLAY_PAUSED;
use crate::lag::{lag_of, primary_wal_end};

/// A smaller lag is normal under load.
const BACKLOG_MIN: u64 = 128 << 20;

impl Agent {
    /// The message with which the running PostgreSQL refuses to answer.
    pub(super) fn refusal_detail(&self) -> Option<String> {
        let runs = matches!(self.local.tree, Tree::Standby { .. } | Tree::Primary { .. });
        let refusal = self.refusal.as_ref().filter(|_| runs)?;
        Some(format!("PostgreSQL reports: {refusal}"))
    }

    fn left_out_detail(&self) -> Option<String> {
        let left_out = self.left_out.iter();
        let left_out = left_out.map(|(name, left_out)| {
            format!(
                "{name} = {}",
                pgha_core::redact::value(name, &left_out.value)
            )
        });
        let left_out = left_out.collect::<Vec<_>>().join(", ");
        let why = &self.left_out.values().next()?.why;
        Some(format!(
            "ignoring {left_out}, with which PostgreSQL cannot start on this member: {why}; fix \
             the cause, then run `pgha-ctl reload`"
        ))
    }

    /// Describes how a streaming replica catches up, and warns if it does not.
    fn track_backlog(
        &mut self,
        own: Option<&MemberReport>,
        state: &ClusterState,
        peers: &BTreeMap<MemberName, ReceivedReport>,
    ) -> Option<String> {
        let is_delayed = |name| {
            state
                .members
                .get(name)
                .is_some_and(|it| it.tags.apply_delay_ms > 0)
        };
        let own = own.filter(|it| it.state == MemberState::Streaming && !is_delayed(&it.name));
        let lag = own.and_then(|it| {
            lag_of(
                it,
                primary_wal_end(state, peers.values().map(|peer| &peer.report)),
            )
        });
        let findings = &self.context.node.findings;
        let Some(lag) = lag.filter(|lag| *lag >= BACKLOG_MIN) else {
            self.backlog.take()?;
            findings.warn(Backlog::WARNING, None);
            return None;
        };
        let backlog = self.backlog.get_or_insert_default();
        if backlog.record(clock::now(), lag) {
            findings.warn(Backlog::WARNING, backlog.replay_warning());
        }
        Some(format!("catching up: {backlog}"))
    }

    /// Whether work that `pgha-ctl wait` waits for is in progress.
    fn is_busy(&self, decision: &Decision) -> bool {
        let proposes = |action: &Action| matches!(action, Action::Propose(_));
        let proposes = self.in_flight.proposing || decision.actions.iter().any(proposes);
        proposes || self.is_reloading() || self.local.requests.pending().is_some()
    }

    fn is_reloading(&self) -> bool {
        Arc::strong_count(&self.reloading) > 1
    }

    /// Stores data for the next report without waking subscribers.
    pub(super) fn update_silently(&self, update: impl FnOnce(&mut Published)) {
        self.publish.send_if_modified(|published| {
            update(Arc::make_mut(published));
            false
        });
    }

    pub(super) fn publish(
        &mut self,
        report: Option<MemberReport>,
        decision: &Decision,
        view: &StateView,
        peers: &BTreeMap<MemberName, ReceivedReport>,
    ) {
        let probe = self
            .local
            .run
            .probe
            .as_ref()
            .filter(|probe| !probe.in_recovery);
        let slots = probe
            .and_then(|probe| slot_finding(&view.state, probe, self.local.slots.error.as_ref()));
        self.context.node.findings.set("slots", slots);
        let paused = self
            .local
            .run
            .probe
            .as_ref()
            .is_some_and(|probe| probe.paused);
        let paused = paused.then(|| Finding {
            text: "WAL replay was paused manually, so this replica is falling behind: new read \
                   connections are routed to other members"
                .to_owned(),
            hint: "run `SELECT pg_wal_replay_resume()` on that replica".to_owned(),
        });
        self.context.node.findings.set(REPLAY_PAUSED, paused);
        let catching_up = self.track_backlog(report.as_ref(), &view.state, peers);
        let facts = self.publish.borrow().facts.clone();
        let facts = self.times.add_to(self.joined.with_measurements(facts));
        let mut pending = self.restart_pending.clone();
        pending.extend(self.binaries.pending.clone());
        let report = report.map(|report| MemberReport {
            applied_index: view.applied_index(),
            store_sequence: self.joined.raft.store_sequence(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            // Use the names from the reload. The next probe would deliver them later than their
            // values.
            restart_pending: pending.keys().cloned().collect(),
            restart_values: pending,
            secrets: self.context.node.access.fingerprints(),
            profile: self.profile,
            altered: self.altered.clone(),
            findings: self.context.node.findings.all(),
            is_busy: self.is_busy(decision),
            local_operations: self.publish.borrow().local_operations.clone(),
            facts: Facts {
                hiccups: self.hiccups.recent.clone(),
                primary_port: self.context.node.primary_port.get().copied().flatten(),
                sidecar_id: Some(format!("{:x}", self.context.node.nonce.0)),
                restarts_sidecar: self.context.node.restarts_sidecar.load(Ordering::Acquire),
                postgres_version: self.binaries.version.clone(),
                ..facts
            },
            detail: report
                .detail
                .clone()
                .or_else(|| self.refusal_detail())
                .or_else(|| self.left_out_detail())
                .or_else(|| self.context.node.access.certificate_warning())
                .or(catching_up),
            ..report
        });
        self.set_routes(view, peers, report.as_ref());
        let reports = peers.values().map(|peer| &peer.report);
        let paused = pools_paused_for(&view.state, reports.chain(report.as_ref()));
        self.context.pools_paused.send_if_modified(|before| {
            let changed = *before != paused;
            *before = paused;
            changed
        });
        self.publish.send_if_modified(|published| {
            let position = &self.local.wal.settled;
            let changed = published.report != report
                || published.why != decision.why
                || published.position != *position
                || (published.reloads, published.is_reloading)
                    != (self.reloads, self.is_reloading());
            if changed {
                let sequence = published.sequence + 1;
                let why = decision.why.clone();
                *published = Arc::new(Published {
                    report,
                    why,
                    position: position.clone(),
                    sequence,
                    done: published.done,
                    reloads: self.reloads,
                    is_reloading: self.is_reloading(),
                    facts: published.facts.clone(),
                    local_operations: published.local_operations.clone(),
                });
            }
            changed
        });
    }
}
