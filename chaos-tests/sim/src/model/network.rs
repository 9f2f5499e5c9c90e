//! The network between sidecars: delays, drops, duplicates, reorders and cuts.

use std::time::Duration;

use pgha_core::Generation;
use pgha_core::Mono;
use pgha_core::decide::ReceivedReport;
use pgha_core::downtime::SendTime;
use pgha_core::report::MemberReport;
use rand::RngExt;

use crate::model::World;
use crate::model::event::{Message, NodeEvent};
use crate::model::links::{Connection, Port, Traffic};
use crate::mutant::Mutant;
use crate::time::{MS, Nanos, SECOND};

impl Message {
    /// The connection that carries this message. Reports and answers use the recipient's.
    const fn connection(&self, from: usize, to: usize) -> Connection {
        match self {
            Self::Renewal { .. } | Self::Release { .. } => (from, to, Traffic::Lease),
            Self::Answer { .. } => (to, from, Traffic::Lease),
            Self::Heartbeat { .. } => (from, to, Traffic::Log),
            Self::HeartbeatAck { .. } => (to, from, Traffic::Log),
            Self::Report(..) => (to, from, Traffic::Reports),
        }
    }
}

impl World {
    /// Sends `message`. The model of the network decides whether and when it arrives.
    pub fn send(&mut self, from: usize, to: usize, message: &Message) {
        let connection = message.connection(from, to);
        if self.cut[from][to]
            || (connection.2 == Traffic::Reports && !self.links.carries_data(from, to))
            || self
                .links
                .closed
                .contains(&(connection.0, connection.1, Port::Raft))
        {
            return self.count("message cut off");
        }
        if self.nodes[to].cleanup.is_some() && self.nodes[to].sidecar.is_none() {
            return self.count("call that nobody answers yet");
        }
        if !self.nodes[to].up || self.nodes[to].sidecar.is_none() {
            return self.refuse(from, to);
        }
        let copies = if self.fault_chance(self.profile.duplicate_percent) {
            self.count("message twice");
            2
        } else {
            1
        };
        for _ in 0..copies {
            if self.fault_chance(self.profile.drop_percent) {
                self.count("message lost");
                continue;
            }
            let slowed = self.link_delays.get(&(from, to)).copied().unwrap_or(0);
            let delay = self.transit_time() + slowed + self.transmit(connection);
            let message = Box::new(message.clone());
            let generation = self.nodes[from].disk.generation;
            self.schedule_sidecar(to, delay, NodeEvent::Receive(from, generation, message));
        }
    }

    /// Sends `message` to all other nodes.
    pub fn broadcast(&mut self, from: usize, message: &Message) {
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            self.send(from, to, message);
        }
    }

    /// How long a message takes.
    pub fn transit_time(&mut self) -> Nanos {
        let usual = self.rng.random_range(MS / 10..=3 * MS);
        if self.fault_chance(self.profile.slow_percent) {
            self.count("message late");
            usual + self.random_delay(20, self.profile.slow_ms)
        } else {
            usual
        }
    }

    /// The kernel of a running node refuses a connection to a port that no process listens on.
    fn refuse(&mut self, from: usize, to: usize) {
        let kernel =
            self.nodes[to].up && !self.nodes[to].frozen && self.connects(from, to, Port::Raft);
        if let (true, Some(nonce)) = (kernel, self.nonce(from)) {
            let delay = self.transit_time();
            self.schedule_sidecar(from, delay, NodeEvent::Refused(nonce, to));
        }
    }

    /// A connection to the sidecar of `by` was refused.
    pub fn on_refused(&mut self, node: usize, by: usize) {
        let name = self.nodes[by].name.clone();
        let now = self.nodes[node].now(self.now);
        let sidecar = self.nodes[node].sidecar.as_mut();
        let peer = sidecar.and_then(|sidecar| sidecar.peers.get_mut(&name));
        if let Some(peer) = peer
            && peer.refused_at.is_none()
        {
            peer.refused_at = Some(now);
            self.mark_dirty(node);
        }
    }

    /// A member accepts a call only from a member of the same generation, and both learn of the
    /// later generation.
    pub fn on_call(&mut self, node: usize, from: usize, generation: Generation, message: Message) {
        let mine = self.nodes[node].disk.generation;
        if generation == mine || self.is_mutant(Mutant::OldGenerationVotes) {
            return self.receive(node, from, message);
        }
        if generation > mine {
            return self.on_newer_generation(node, generation);
        }
        if let (false, Some(nonce)) = (self.cut[node][from], self.nonce(from)) {
            let delay = self.transit_time();
            self.schedule_sidecar(from, delay, NodeEvent::NewerGeneration(nonce, mine));
        }
    }

    fn receive(&mut self, node: usize, from: usize, message: Message) {
        match message {
            Message::Renewal { to, send, renewal } => {
                // Every call names its recipient, and no member answers for another one.
                if self.nodes[node].disk.raft_id == Some(to) {
                    self.on_renewal(node, from, send, renewal);
                }
            }
            Message::Answer {
                by,
                nonce,
                epoch,
                send,
                granted,
                adopted,
            } => {
                if self.nonce(node) == Some(nonce) {
                    self.on_renewal_answer(node, by, epoch, send, granted, adopted);
                }
            }
            Message::Report(sent, clock, report) => self.on_report(node, sent, clock, *report),
            Message::Release {
                epoch,
                secret,
                note,
            } => self.on_release(node, epoch, &secret, note),
            Message::Heartbeat {
                term,
                committed,
                fresh,
            } => self.on_heartbeat(node, from, term, committed, fresh),
            Message::HeartbeatAck { by, term } => self.on_heartbeat_ack(node, by, term),
        }
    }

    /// Handles a peer's report. Reports use one stream at a time, so they are never reordered.
    fn on_report(&mut self, node: usize, sent: Nanos, clock: Mono, report: MemberReport) {
        let now = self.nodes[node].now(self.now);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let newest = sidecar.reported.entry(report.name.clone()).or_default();
        if sent < *newest {
            return;
        }
        *newest = sent;
        let changed = sidecar
            .peers
            .get(&report.name)
            .is_none_or(|known| known.report != report || known.refused_at.is_some());
        let since = sidecar.peers.get(&report.name).map_or(now, |known| {
            ReceivedReport::since_after(known.since, known.at, known.refused_at.is_some(), now)
        });
        let stream = sidecar
            .peers
            .get(&report.name)
            .filter(|it| it.report.nonce == report.nonce);
        // A stream whose first report takes longer is opened again.
        let first = now - Duration::from_nanos((self.now - sent).saturating_sub(SECOND));
        let arrived = stream.map_or(first, |_| now);
        let peer = ReceivedReport {
            sent: SendTime::new(stream.map(|it| it.sent), clock, arrived),
            at: now,
            since,
            refused_at: None,
            report,
        };
        sidecar.peers.insert(peer.report.name.clone(), peer);
        if changed {
            self.mark_dirty(node);
        }
    }
}
