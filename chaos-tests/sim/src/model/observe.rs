//! A sidecar's view of its PostgreSQL (process exits, files, probes), and its reports to the other
//! members.

use pgha_core::decide::{
    Data, DataCluster, ExternalValues, Input, JobKind, Probe, Releasable, Tree, replay_progress,
    report,
};
use pgha_core::report::SlotReport;
use pgha_core::{ForkId, Lsn, Mono};

use crate::faults::fault::PermanentFault;
use crate::model::World;
use crate::model::event::{GuardCommand, GuardRequest, Message, NodeEvent, TreeExit};
use crate::model::observation::Observation;
use crate::model::wal::DataDirectory;
use crate::mutant::Mutant;
use crate::time::{MS, SECOND};

impl World {
    /// The data directory is free again.
    pub fn on_processes_exited(&mut self, node: usize) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.last_run.exiting_since = None;
        }
        self.transcribe(node, || "its last process has exited".to_owned());
        self.mark_dirty(node);
    }

    /// Updates the sidecar's view after its guard has reported that no process will run again.
    pub fn on_tree_empty(&mut self, node: usize, ended: TreeExit) {
        let TreeExit {
            by,
            epoch,
            secret,
            why,
        } = ended;
        let now = self.nodes[node].now(self.now);
        let reads = self.random_delay(2, 120);
        let reads_end = !self.fault_chance(10);
        let exiting_for = self.nodes[node].exiting_until.saturating_sub(self.now);
        let is_exiting = exiting_for > 0 && !self.is_mutant(Mutant::ExitNotAwaited);
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if by.is_some() && by != sidecar.guard {
            // That guard has since been replaced; its report must not be attributed to the new one.
            return;
        }
        if sidecar.local.tree == Tree::Unknown {
            // A new sidecar first waits for its predecessor's processes to exit.
            return;
        }
        // Reading the files runs external binaries and takes time.
        let nonce = sidecar.me.nonce;
        sidecar.reads_end = reads_end && epoch.is_some();
        sidecar.examining = true;
        let local = &mut sidecar.local;
        if local.has_failed_to_start(now) {
            local.record_start_failure(why.clone(), now);
        }
        if let Some(epoch) = local.record_planned_stop(&n.disk.state, &n.name) {
            let clean = n.disk.data.as_ref().filter(|data| data.clean);
            n.disk.clean_stop = clean.map(|data| (epoch, data.end()));
        }
        let why = local.health_cause().unwrap_or(why);
        local.record_failure(now);
        local.record_exit();
        local.last_run.exiting_since = is_exiting.then_some(now);
        let given_back = epoch.zip(secret);
        if let Some((epoch, secret)) = given_back {
            sidecar.secrets.insert(epoch, secret);
            local.set_releasable(Releasable {
                epoch,
                cause: why,
                at: now,
            });
        }
        sidecar.silent_since = None;
        if is_exiting {
            self.count("released before the last exit");
            self.schedule_sidecar(node, exiting_for, NodeEvent::ProcessesExited(nonce));
        }
        if let Some((epoch, _)) = given_back {
            let request = GuardRequest::Ack;
            self.send_guard_command(node, GuardCommand { epoch, request });
        }

        let sidecar = self.nodes[node].sidecar.as_ref();
        let broken = matches!(
            sidecar.and_then(|s| s.job.as_ref()).map(|job| &job.kind),
            Some(
                JobKind::DetachAndReadEnd
                    | JobKind::CountCommits
                    | JobKind::Promote { .. }
                    | JobKind::Checkpoint { .. }
            )
        );
        if broken {
            self.job_failed(node, "PostgreSQL ended");
        }
        self.schedule_sidecar(node, reads, NodeEvent::Examined(nonce));
        self.mark_dirty(node);
    }

    /// The files were read.
    pub fn on_examined(&mut self, node: usize) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.examining = false;
        }
        self.examine(node);
        self.mark_dirty(node);
    }

    /// Handles the removal of the data directory under a PostgreSQL that may still be running.
    pub fn on_data_removed(&mut self, node: usize) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.record_data_removed();
        }
        self.count("removed data noticed");
        self.mark_dirty(node);
    }

    /// Reads control file and `pg_wal`.
    pub fn examine(&mut self, node: usize) {
        let unseen = self.is_mutant(Mutant::MarkerUnseen);
        let promotion_unseen = self.is_mutant(Mutant::HandPromotionUnseen);
        let kept = self.others_have_history(node);
        let at = self.now;
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if sidecar.me.kind == pgha_core::MemberKind::Witness || sidecar.examining {
            return;
        }
        let reads_end = sidecar.reads_end && n.postgres.is_none();
        let end_of = |data: &DataDirectory| (data.timeline(), data.end());
        let mut end = n.disk.data.as_ref().filter(|_| reads_end).map(end_of);
        if n.postgres.is_none() && n.wipe_pending {
            // This may have become the last good copy meanwhile, and a wipe cannot be undone.
            n.wipe_pending = false;
            if kept {
                n.disk.data = None;
                n.destroyed_at = Some(at);
                n.wal_held_open = end.is_some();
            }
        } else if sidecar.local.faults.start.count > 0 {
            let data = n.disk.data.as_ref();
            let own = n.disk.state.journal.iter().rev();
            let own = own.clone().find(|e| e.primary.as_ref() == Some(&n.name));
            let timeline = own.and_then(|e| e.timeline);
            end = end.or_else(|| data.zip(timeline).and_then(|(data, t)| data.end_on(t)));
        }
        let found = match &n.disk.data {
            _ if n.disk.marker && !unseen => Data::Unfinished,
            None => Data::Missing,
            Some(data) => Data::Cluster(DataCluster {
                system_identifier: data.system_identifier,
                timeline: data.control_timeline,
                shutdown_lsn: data.clean.then(|| data.end()),
                stopped_epoch: n
                    .disk
                    .clean_stop
                    .and_then(|(epoch, end)| (data.clean && data.end() == end).then_some(epoch)),
                end_lsn: (reads_end && !data.clean).then(|| data.end()),
                redo_lsn: data.redo,
                history_ahead: data.newest_history > data.timeline(),
                was_primary: data.was_primary && !promotion_unseen,
                never_served: n.disk.initialized && data.never_served(),
                never_replayed: data.never_replayed,
                rewound: data.rewound,
                is_restored: data.is_restored,
            }),
        };
        let has_failed = sidecar.local.has_failed_inspection() && matches!(found, Data::Cluster(_));
        sidecar.local.set_data(found);
        sidecar.local.wal.unstarted = n.disk.data.as_ref().filter(|_| has_failed).map(|data| {
            let mut position = data.position();
            position.fork_ids.clear();
            (data.system_identifier, position)
        });
        if let Some((timeline, end)) = end {
            sidecar.local.record_wal_end(timeline, end);
        }
    }

    /// Schedules a probe because something has changed.
    pub fn probe_soon(&mut self, node: usize) {
        if let Some(nonce) = self.nonce(node) {
            let delay = self.random_delay(1, 6);
            self.schedule_sidecar(node, delay, NodeEvent::ProbeOnce(nonce));
        }
    }

    /// Forgets the commits that the standbys have released, and returns since when the oldest other one waits.
    fn oldest_waiting_commit(&mut self, node: usize) -> Option<Mono> {
        loop {
            let (&end, &since) = self.nodes[node]
                .postgres
                .as_ref()?
                .waiting_commits
                .first_key_value()?;
            if !self.is_commit_released(node, end) {
                return Some(self.nodes[node].now(since));
            }
            self.end_commit_wait(node, end);
        }
    }

    /// The library notes when a wait ends, and the sidecar reads that before each decision. A shutdown
    /// ends the waits unconfirmed.
    pub fn end_commit_wait(&mut self, node: usize, end: Lsn) {
        let n = &mut self.nodes[node];
        let now = n.now(self.now);
        if let Some(postgres) = &mut n.postgres
            && postgres.waiting_commits.remove(&end).is_some()
            && postgres.stopping.is_none()
            && let Some(sidecar) = &mut n.sidecar
        {
            sidecar.local.synchronous.confirmed_at = now;
        }
    }

    /// Probes PostgreSQL once.
    pub fn probe_now(&mut self, node: usize) {
        let unseen = self.is_mutant(Mutant::HandPromotionUnseen);
        let now = self.nodes[node].now(self.now);
        let senders = self.sender_stats(node);
        let attaching = self.attaching_standbys(node);
        let is_at_abandoned_record = self.is_at_abandoned_record(node);
        let waiting_commit = self.oldest_waiting_commit(node);
        let waiting_commit = waiting_commit.filter(|_| !self.is_mutant(Mutant::WaitsUnobserved));
        self.refresh_lease_view(node);
        self.tick_health(node);
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let (Some(postgres), Some(data)) = (&mut n.postgres, &n.disk.data) else {
            return;
        };
        if postgres.suspended.is_some() {
            return;
        }
        let silent = postgres.hung || postgres.ignores_probes;
        if !postgres.ready || silent {
            if silent {
                let since = *sidecar.silent_since.get_or_insert(now);
                if sidecar
                    .local
                    .health
                    .is_silent_too_long(since, postgres.writable, now)
                    && !std::mem::replace(&mut sidecar.local.run.hung, true)
                {
                    self.count("PostgreSQL taken for hung");
                    self.mark_dirty(node);
                }
            }
            return;
        }
        sidecar.silent_since = None;
        sidecar.local.set_hung(false);
        if matches!(sidecar.local.tree, Tree::Empty | Tree::Unknown) {
            return;
        }
        // A WAL receiver that the primary rejected has exited by the next probe.
        let receiver = postgres.receiver.as_mut().and_then(|r| match r.attached {
            Some(_) => r.process,
            None => r.process.take(),
        });
        let slots = data.slots.iter().map(|(name, lsn)| SlotReport {
            name: name.clone(),
            restart_lsn: Some(*lsn),
            lost: *lsn < data.kept_from,
        });
        // A shutdown ends the sidecar's session, which therefore sees none of its WAL.
        let last = sidecar
            .local
            .run
            .probe
            .as_ref()
            .filter(|_| postgres.writable && postgres.stopping.is_some());
        let flushed = if n.data_disk_stalls {
            data.flushed
        } else {
            data.end()
        };
        let probe = Probe {
            at: now,
            in_recovery: !postgres.writable,
            timeline: data.timeline(),
            received: last.map_or(flushed, |it| it.received),
            replayed: postgres
                .replayed
                .map_or_else(|| data.end(), |to| data.end_of(to)),
            streaming: receiver.is_some(),
            receiver,
            lag: None,
            checkpointed: postgres.writable.then_some(data.control_timeline),
            senders,
            slots: slots.collect(),
            user_slots: data.user_slots(),
            syncs_slots: false,
            restart_pending: Vec::new(),
            settings_too_low: false,
            awaits_flush: false,
            processes: postgres.idle_sessions,
            lock_holders: Some(self.profile.session_proxies.lock_holders()),
            history_ahead: Some(data.newest_history)
                .filter(|newest| receiver.is_none() && *newest > data.timeline()),
            is_at_abandoned_record,
            paused: false,
            is_delayed: false,
            is_replay_blocked: postgres.replayed.is_some(),
            waiting_commit,
            overrides_standbys: postgres.standby_names.is_foreign,
            idle_xmin_slots: Vec::new(),
            attaching,
        };
        let local = &mut sidecar.local;
        let same = local.run.probe.as_ref().is_some_and(|old| {
            let old = Probe {
                at: probe.at,
                received: probe.received,
                replayed: probe.replayed,
                slots: probe.slots.clone(),
                senders: probe.senders.clone(),
                ..old.clone()
            };
            let names = |p: &Probe| p.slots.iter().map(|s| s.name.clone()).collect::<Vec<_>>();
            old == probe && local.run.probe.as_ref().map(names) == Some(names(&probe))
        });
        let settled = local.wal.settled.clone();
        local.record_probe(probe);
        if unseen {
            local.wal.settled = settled;
        }
        let report = sidecar.last_report.as_ref();
        if !same || report.is_some_and(|(it, _)| it.commit_stall().is_some()) {
            self.mark_dirty(node);
        }
    }
}

impl World {
    /// Sends the report again, whether it changed or not.
    pub fn send_report(&mut self, node: usize) {
        if let Some(nonce) = self.nonce(node) {
            self.schedule_sidecar(node, 150 * MS, NodeEvent::SendReport(nonce));
        }
        if self.nodes[node].cleanup.is_some() || self.poll_removal(node) {
            return;
        }
        if self.has_permanent_fault(node, PermanentFault::Agent) {
            return self.repeat_report(node);
        }
        self.update_pooler(node);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.last_report = None;
        }
        self.report_changes(node);
    }

    pub(super) fn report_changes(&mut self, node: usize) {
        self.gather(node);
        let now: Mono = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let fresh = ExternalValues {
            fork_id: ForkId::default(),
            at: String::new(),
            wall_seconds: self.now / SECOND,
        };
        let input = Input {
            me: &sidecar.me,
            now,
            state: &n.disk.state,
            since: sidecar.noticed.since(),
            raft: &sidecar.raft.view,
            local: &sidecar.local,
            peers: &sidecar.peers,
            fresh: &fresh,
        };
        let report = report(&input, &sidecar.why);
        let shows_blocked = pgha_core::decide::commits_finding(&input).is_some()
            || sidecar.why.reason == Some(pgha_core::Reason::AwaitsStandbys);
        let reading = report.as_ref().and_then(|report| report.reading);
        let arrives = replay_progress(&input);
        self.update_read_admission(node, reading, arrives);
        let hides_links = self.is_mutant(Mutant::LinksUnreported);
        let n = &mut self.nodes[node];
        let (Some(mut report), Some(sidecar)) = (report, &mut n.sidecar) else {
            return;
        };
        sidecar.shows_blocked = shows_blocked;
        report.applied_index = n.disk.applied as u64;
        if hides_links {
            report.links = Default::default();
        }
        if sidecar
            .last_report
            .as_ref()
            .is_some_and(|(last, _)| *last == report)
        {
            return;
        }
        sidecar.last_report = Some((report.clone(), now));
        self.observe(Observation::Reported(node, &report));
        self.broadcast(node, &Message::Report(self.now, now, Box::new(report)));
    }
}
