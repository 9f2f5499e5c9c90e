//! The faults of a liveness run. A core of members heals, and every other fault lasts (P22).

use pgha_core::MemberKind;
use rand::RngExt;
use rand::seq::SliceRandom;

use crate::faults::link_cases::LinkCase;
use crate::model::World;
use crate::model::event::Event;
use crate::model::links::Port;
use crate::model::wal::RecordKind;
use crate::time::Nanos;

/// What stays broken.
#[derive(Clone, Debug, Default)]
pub struct LastingFaults {
    /// When the core healed.
    pub since: Nanos,
    /// The groups of healthy members whose sidecars all reach each other.
    pub cores: Vec<Vec<usize>>,
    /// A disk or a PostgreSQL hangs, or clients cannot connect to a member.
    pub has_hang: bool,
    /// All hosts were shut down together, and only the core returns.
    pub is_shutdown: bool,
}

/// What happens to a member outside the core, on top of the faults that it has.
#[derive(Clone, Copy, Debug)]
enum LastingFault {
    None,
    PowerLoss,
    Freeze,
    IncomingClosed,
    OutgoingClosed,
    PostgresPortClosed,
    RandomPortsClosed,
    PacketLoss,
    SmallPacketsOnly,
    NoNewConnections,
    SlowLink,
    RaftDiskHangs,
    DataDiskHangs,
    PostgresHangs,
}

impl LastingFault {
    const ALL: [Self; 14] = [
        Self::None,
        Self::PowerLoss,
        Self::Freeze,
        Self::IncomingClosed,
        Self::OutgoingClosed,
        Self::PostgresPortClosed,
        Self::RandomPortsClosed,
        Self::PacketLoss,
        Self::SmallPacketsOnly,
        Self::NoNewConnections,
        Self::SlowLink,
        Self::RaftDiskHangs,
        Self::DataDiskHangs,
        Self::PostgresHangs,
    ];
}

impl World {
    /// Heals a random majority, usually without the primary, and breaks the others further.
    pub(crate) fn heal_core(&mut self) {
        let mut core = Vec::from_iter(0..self.nodes.len());
        core.shuffle(&mut self.rng);
        if self.chance(60) {
            core.sort_by_key(|node| self.history.is_written_by(*node));
        }
        let size = self.rng.random_range(core.len() / 2 + 1..core.len());
        let others = core.split_off(size);
        self.begin_lasting(vec![core.clone()]);
        for &node in &core {
            core.iter().for_each(|other| self.cut[node][*other] = false);
            self.heal_node(node);
        }
        let is_shutdown = self.chance(5);
        if is_shutdown {
            self.count("lasting Shutdown");
            for node in 0..self.nodes.len() {
                let at = self.now + self.random_delay(0, 500);
                self.queue.push(at, Event::ShutDown(node));
            }
        }
        for &node in others.iter().filter(|_| !is_shutdown) {
            for _ in 0..self.rng.random_range(1..=2) {
                let fault = LastingFault::ALL[self.rng.random_range(0..LastingFault::ALL.len())];
                self.inject_lasting(node, fault);
            }
        }
        // A long query is no fault of its member, so it may run in the core too.
        while self.chance(25) {
            let node = self.rng.random_range(0..self.nodes.len());
            self.count("lasting BlockedReplay");
            self.block_replay(node);
        }
        let mut has_hang = others.iter().any(|it| !self.links.serves_clients(*it));
        for n in &mut self.nodes {
            n.disk_hangs = n.disk_stalls;
            let postgres = n.postgres.as_ref();
            has_hang |= n.disk_hangs || n.data_disk_stalls || postgres.is_some_and(|it| it.hung);
        }
        if let Some(lasting) = &mut self.lasting {
            (lasting.has_hang, lasting.is_shutdown) = (has_hang, is_shutdown);
        }
    }

    /// Closes the links of this run's [`LinkCase`].
    pub(crate) fn close_links(&mut self) {
        let case = LinkCase::nth(self.seed);
        let primary = self.truth.primary().and_then(|it| self.index_of(&it.node));
        // The case numbers the members so that the primary is the first.
        let mut nodes = [0, 1, 2];
        nodes.swap(0, primary.expect("no fault has struck yet"));
        self.move_leadership(nodes[case.leader]);
        let has_data = |node: usize| self.nodes[node].kind == MemberKind::Data;
        let links = self
            .all_links()
            .filter(|(from, to, port)| *port == Port::Raft || (has_data(*from) && has_data(*to)));
        let closed = links
            .enumerate()
            .filter(|(bit, _)| case.closed >> bit & 1 == 1);
        self.links.closed = closed
            .map(|(_, (from, to, port))| (nodes[from], nodes[to], port))
            .collect();
        self.trace(None, || {
            format!("LASTING {case:?}: {:?}", self.links.closed)
        });
        let pairs = [[0, 1], [0, 2], [1, 2]].into_iter();
        let cores = pairs.filter(|[a, b]| {
            self.connects(*a, *b, Port::Raft) && self.connects(*b, *a, Port::Raft)
        });
        self.begin_lasting(cores.map(Vec::from).collect());
    }

    /// Whether the sidecar of `node` is never started again.
    pub(crate) fn stays_down(&self, node: usize) -> bool {
        let lasting = self.lasting.as_ref();
        lasting.is_some_and(|it| it.is_shutdown && !it.cores[0].contains(&node))
    }

    fn begin_lasting(&mut self, cores: Vec<Vec<usize>>) {
        self.trace(None, || {
            format!("LASTING faults begin, with the cores {cores:?}")
        });
        self.healed = Some(self.now);
        self.heals.clear();
        self.lasting = Some(LastingFaults {
            since: self.now,
            cores,
            ..LastingFaults::default()
        });
    }

    fn inject_lasting(&mut self, node: usize, fault: LastingFault) {
        self.count(&format!("lasting {fault:?}"));
        match fault {
            LastingFault::None => {}
            LastingFault::PowerLoss => self.crash(node, true),
            LastingFault::Freeze => {
                let whole_node = self.chance(50);
                self.freeze(node, whole_node);
            }
            LastingFault::IncomingClosed => self.close(100, |(_, to, _)| to == node),
            LastingFault::OutgoingClosed => self.close(100, |(from, ..)| from == node),
            LastingFault::PostgresPortClosed => {
                self.close(100, |(_, to, port)| (to, port) == (node, Port::Postgres));
            }
            LastingFault::RandomPortsClosed => {
                self.close(50, |(from, to, _)| from == node || to == node);
            }
            LastingFault::PacketLoss => {
                let percent = self.rng.random_range(10..=50);
                self.links.loss.insert(node, percent);
            }
            LastingFault::SmallPacketsOnly => drop(self.links.small_packets.insert(node)),
            LastingFault::NoNewConnections => drop(self.links.no_new_connections.insert(node)),
            LastingFault::SlowLink => {
                self.links.slow.insert(node);
                // One large statement.
                for writer in 0..self.nodes.len() {
                    if self.nodes[writer].is_writable() {
                        (0..200).for_each(|_| self.write(writer, RecordKind::Background));
                    }
                }
            }
            LastingFault::RaftDiskHangs => self.nodes[node].disk_stalls = true,
            LastingFault::DataDiskHangs => self.stall_data_disk(node),
            LastingFault::PostgresHangs => self.hang(node),
        }
        self.trace(Some(node), || {
            format!("LASTING {fault:?}: {:?}", self.links)
        });
    }

    /// Closes this percentage of the matching links.
    pub(super) fn close(&mut self, percent: u32, matches: impl Fn((usize, usize, Port)) -> bool) {
        for link in self.all_links().filter(|link| matches(*link)) {
            if self.chance(percent) {
                self.links.closed.insert(link);
            }
        }
    }

    fn all_links(&self) -> impl Iterator<Item = (usize, usize, Port)> + use<> {
        let count = self.nodes.len();
        let pairs = (0..count).flat_map(move |from| (0..count).map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from != to);
        pairs.flat_map(|(from, to)| [Port::Raft, Port::Postgres].map(|port| (from, to, port)))
    }
}
