//! Client writes through any open gate, and PostgreSQL's background WAL records.

use pgha_board::gate::{Client, Verdict};
use pgha_core::MemberKind;
use rand::RngExt;

use crate::model::World;
use crate::model::event::{Event, Session};
use crate::model::observation::Observation;
use crate::model::wal::RecordKind;
use crate::mutant::Mutant;
use crate::time::MS;

impl World {
    /// Runs one round of client activity on every node.
    pub fn run_clients(&mut self) {
        let pause = self.rng.random_range(10 * MS..60 * MS);
        self.queue.push(self.now + pause, Event::Clients);
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_writable() && self.chance(10) {
                self.write(node, RecordKind::Background);
            }
            self.try_client_write(node);
            self.run_external_receiver(node);
            self.run_user_workload(node);
            if self.profile.upgrades && self.nodes[node].kind == MemberKind::Data {
                self.step_shadow(node);
            }
        }
        self.observe(Observation::ReplicasRead);
    }

    fn try_client_write(&mut self, node: usize) {
        // A client that waits for its commit sends nothing more.
        let waiting_percent = if self.lasting.is_some() { 60 } else { 85 };
        if self.profile.synchronous && self.chance(waiting_percent) {
            return;
        }
        let n = &self.nodes[node];
        // Each client opens a new connection.
        if !n.is_writable() || !self.links.serves_clients(node) {
            return;
        }
        let Some(sidecar) = &n.sidecar else { return };
        let (epoch, nonce) = (sidecar.gate.epoch, sidecar.me.nonce);
        let term = n.writers_term().id;
        let postgres = n.postgres.as_ref().map_or(0, |p| p.id);
        if sidecar.draining || self.verdict(node, Client::Writer { term }) != Verdict::Pass {
            return;
        }
        self.write(node, RecordKind::Write);
        let Some(data) = &self.nodes[node].disk.data else {
            return;
        };
        let session = Session {
            node,
            nonce,
            postgres,
            term,
            epoch,
            index: data.wal.len() - 1,
            chain: data.chain(),
        };
        let delay = self.rng.random_range(MS / 5..6 * MS);
        let event = Event::Acknowledge(session);
        self.queue.push(self.now + delay, event);
    }

    pub(crate) fn write(&mut self, node: usize, kind: RecordKind) {
        let origin = self.fresh_id();
        // Few sizes, so that forks often have equal record boundaries.
        let bytes = 64 * self.rng.random_range(1..=2);
        if let Some(data) = &mut self.nodes[node].disk.data {
            let timeline = data.timeline();
            data.insert(bytes, timeline, kind, origin);
        }
        self.on_wal_written(node);
    }

    /// Handles a commit acknowledgement that arrives at the gate.
    pub fn acknowledge(&mut self, session: Session) {
        let Session {
            node,
            term,
            index,
            chain,
            ..
        } = session;
        let unchecked = self.is_mutant(Mutant::GateUncheckedAfterResume);
        let n = &mut self.nodes[node];
        let resumed = unchecked && n.thawed_at > 0 && self.now < n.thawed_at + 5 * MS;
        if n.up && n.frozen {
            return n.deferred.push(Event::Acknowledge(session));
        }
        let has_backend = n.up && n.postgres.as_ref().map(|it| it.id) == Some(session.postgres);
        if !has_backend || self.nonce(node) != Some(session.nonce) {
            return;
        }
        let stalls = self.nodes[node].data_disk_stalls;
        let data = self.nodes[node].disk.data.as_mut();
        let end = data.and_then(|data| {
            let record = data.wal.get(index).filter(|r| r.chain == chain)?;
            let end = record.end;
            if !stalls {
                data.flush_to(end);
            }
            (end <= data.flushed).then_some(end)
        });
        if end.is_none() && stalls {
            self.count("commit waits for a disk");
            let waiting = &mut self.nodes[node].waiting_for_disk;
            return waiting.push(Event::Acknowledge(session));
        }
        if end.is_none_or(|end| !self.is_commit_released(node, end)) {
            if let Some(postgres) = &mut self.nodes[node].postgres {
                if let Some(end) = end {
                    postgres.waiting_commits.entry(end).or_insert(self.now);
                }
                let again = self.random_delay(30, 200);
                self.queue
                    .push(self.now + again, Event::Acknowledge(session));
            }
            return self.count("commit waits for a standby");
        }
        if let Some(end) = end {
            self.end_commit_wait(node, end);
        }
        match self.verdict(node, Client::Writer { term }) {
            _ if resumed => self.observe(Observation::Acknowledged(&session)),
            Verdict::Pass => {
                // A reinstated primary keeps its sessions.
                let sidecar = self.nodes[node].sidecar.as_ref();
                let epoch = sidecar.map_or(session.epoch, |it| it.gate.epoch);
                self.observe(Observation::Acknowledged(&Session { epoch, ..session }));
            }
            Verdict::Hold => {
                self.count("answer held at the gate");
                let again = self.random_delay(10, 100);
                self.queue
                    .push(self.now + again, Event::Acknowledge(session));
            }
            Verdict::End => {}
        }
    }
}
