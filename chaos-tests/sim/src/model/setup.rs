//! Sets up a world: its nodes, first log entries, pre-existing data and fault plan.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use pgha_core::Source;
use pgha_core::command::{Adopted, Create};
use pgha_core::{
    ClusterId, ClusterState, Command, Epoch, Generation, Level, MemberKind, Secret, Settings,
    SystemIdentifier, TimelineId,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Options, Shape, World};
use crate::faults::link_cases::LinkCase;
use crate::faults::profile;
use crate::faults::profile::{Mode, Profile};
use crate::model::event::{Event, NodeEvent, Queue};
use crate::model::history::ClusterHistory;
use crate::model::node::{Disk, Node};
use crate::model::observation::Observer;
use crate::model::raft::{Entry, Raft};
use crate::model::tree::Guard;
use crate::model::wal::{DataDirectory, RecordKind};
use crate::model::{rollout, synchronous, users};
use crate::mutant::Mutant;
use crate::time::{Clock, MS, SECOND};

/// The timeline of a server that was promoted twice before it was adopted.
const ADOPTED_TIMELINE: TimelineId = TimelineId(3);
const ADOPTED_RECORDS: u64 = 5;

impl World {
    /// Creates a world of `shape` that is fully determined by `seed`.
    ///
    /// If `only` is given, only the faults with those indexes are injected.
    pub fn new(
        seed: u64,
        shape: Shape,
        options: &Options,
        observer: Rc<RefCell<dyn Observer>>,
    ) -> Self {
        let Options {
            mode,
            mutant,
            tracing,
            only,
            ..
        } = options;
        let profile = mutant.and_then(Mutant::exposing_profile);
        let profile = profile.unwrap_or_else(|| mode.profile(seed));
        let mut world = Self::unstarted(seed, shape, profile, (*mutant, *tracing), observer);
        if world.is_mutant(Mutant::ClocksRunAway) {
            for (index, node) in world.nodes.iter_mut().enumerate() {
                let rate = if index % 2 == 0 { -500_000 } else { 500_000 };
                node.clock = Clock::new(0, SECOND, rate);
            }
        }
        for (node, knows) in world
            .nodes
            .iter_mut()
            .zip(rollout::levels_for_seed(seed, shape.data + shape.witnesses))
        {
            let profile = &world.profile;
            node.supported_level = if profile.mode != Mode::Safety {
                Level::KNOWN
            } else if profile.user_workloads || profile.upgrades {
                rollout::NEWEST
            } else {
                knows
            };
        }
        world.begin();
        world.plan = profile::draw(seed, &world.profile);
        for (number, planned) in world.plan.iter().enumerate() {
            if only.as_ref().is_none_or(|only| only.contains(&number)) {
                world.queue.push(planned.at, Event::Planned(number));
            }
        }
        world
            .queue
            .push(world.profile.chaos_duration, Event::HealAll);
        world
    }

    fn unstarted(
        seed: u64,
        shape: Shape,
        profile: Profile,
        (mutant, tracing): (Option<Mutant>, bool),
        observer: Rc<RefCell<dyn Observer>>,
    ) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let count = shape.data + shape.witnesses;
        let drift_factor = profile.drift_factor();
        let nodes: Vec<Node> = (0..count)
            .map(|index| new_node(index, index >= shape.data, drift_factor, &mut rng))
            .collect();
        Self {
            seed,
            rng,
            now: 0,
            queue: Queue::default(),
            nodes,
            cut: vec![vec![false; count]; count],
            links: super::links::Links::default(),
            link_delays: BTreeMap::new(),
            heals: BTreeMap::new(),
            profile,
            plan: Vec::new(),
            raft: Raft::default(),
            truth: ClusterState::default(),
            history: ClusterHistory::default(),
            healed: None,
            broken_member: None,
            lasting: None,
            decision_crash: None,
            manual_promotion_armed: false,
            operator_interventions: 0,
            consumed: None,
            slot_recorded_in: None,
            consumed_at: BTreeMap::new(),
            transcript: None,
            mutant,
            next_id: 1,
            tracing,
            observer,
        }
    }

    /// Creates a world whose only faults come from a script.
    pub fn scripted(
        seed: u64,
        shape: Shape,
        profile: Profile,
        tracing: bool,
        observer: Rc<RefCell<dyn Observer>>,
    ) -> Self {
        let mut world = Self::unstarted(seed, shape, profile, (None, tracing), observer);
        world.transcript = Some(Vec::new());
        world.begin();
        world
    }

    fn begin(&mut self) {
        let adopted = self.seed_existing_data();
        let create = Command::Create(self.create(adopted));
        let _ = self.truth.apply(2, &create);
        self.raft.generation = self.truth.generation;
        self.form();
        self.raft.log.push(Entry::Command(create));
        self.raise_first_level();
        for node in 0..self.nodes.len() {
            // Formation is not part of the model: every member has stored the first entries.
            self.nodes[node].disk.stored = self.raft.log.len();
            let at = self.random_delay(0, 200);
            self.schedule_sidecar(node, at, NodeEvent::SidecarStarts);
        }
        self.queue.push(20 * MS, Event::RaftTick);
        self.queue.push(50 * MS, Event::Clients);
    }

    /// Begins at the highest feature level that all binaries support. In a few runs the Raft leader
    /// has to raise it, as in the store of an old release.
    fn raise_first_level(&mut self) {
        if self.transcript.is_none() && self.seed % 16 == 11 {
            return;
        }
        let levels = self.nodes.iter().map(|node| node.supported_level);
        let raise = Command::RaiseLevel {
            expected: self.truth.level,
            level: levels.fold(Level::KNOWN, Level::min),
            members: self.truth.voting_members(),
        };
        if self.truth.apply(3, &raise).is_ok() {
            self.raft.log.push(Entry::Command(raise));
        }
    }

    /// Gives one member pre-existing data and another a standby of it. Avoids the first member by
    /// name, which would run initdb.
    fn seed_existing_data(&mut self) -> Option<Adopted> {
        if self.transcript.is_some()
            || self.profile.mode == Mode::Links
            || !self.seed.is_multiple_of(2)
        {
            return None;
        }
        let system_identifier = SystemIdentifier(self.rng.random());
        let mut data = DataDirectory::initialized(system_identifier, self.fresh_id());
        data.control_timeline = ADOPTED_TIMELINE;
        data.newest_history = ADOPTED_TIMELINE;
        for _ in 0..ADOPTED_RECORDS {
            let origin = self.fresh_id();
            data.append(0x1000, ADOPTED_TIMELINE, RecordKind::Background, origin);
        }
        data.redo = data.end();
        let mut standby = data.clone();
        standby.wal.pop();
        standby.redo = standby.end();
        standby.flushed = standby.end();
        standby.was_primary = false;
        data.clean = true;
        let is_standby = self.seed % 16 == 4;
        if is_standby {
            data.was_primary = false;
            self.count("began as a standby cluster");
        }
        self.init_history(&data);
        let members = self
            .nodes
            .iter()
            .filter(|node| node.kind == MemberKind::Data)
            .count();
        let node = members - 1;
        self.nodes[node].disk.data = Some(data);
        if members > 2 {
            self.nodes[1].disk.data = Some(standby);
        }
        self.count("began with data from before");
        Some(Adopted {
            node: self.nodes[node].name.clone(),
            system_identifier,
            timeline: ADOPTED_TIMELINE,
            is_standby,
        })
    }

    fn initial_settings(&self) -> Settings {
        let mut settings = Settings {
            max_lag_on_failover: self.profile.max_lag,
            ..Settings::default()
        };
        if self.profile.user_workloads {
            settings = users::settings_with_slot(self.seed, settings);
        }
        if self.profile.mode == Mode::Links {
            settings.sync_mode = LinkCase::nth(self.seed).sync_mode;
            return settings;
        }
        if !self.profile.synchronous {
            return settings;
        }
        let has_data = |node: &&Node| node.kind == MemberKind::Data;
        let data = self.nodes.iter().filter(has_data).count();
        // A member that stays broken would block every commit.
        let may_block = self.profile.permanent_fault.is_none();
        synchronous::settings_for_seed(self.seed, data, may_block, settings)
    }

    fn create(&self, adopted: Option<Adopted>) -> Create {
        let mut members = self.initial_members();
        let sites: &[&str] = match self.seed % 16 {
            6 | 7 | 14 | 15 => &["", "far"],
            2 | 3 | 8 => &["a", "b", "c"],
            10 | 12 => &["a", "b", "a", "a", "c"],
            _ => &[],
        };
        if self.transcript.is_none() {
            for (member, site) in members.values_mut().zip(sites.iter().cycle()) {
                (*site).clone_into(&mut member.tags.site);
            }
        }
        if self.profile.mode == Mode::Liveness
            && self.seed % 7 == 1
            && let Some(member) = members.get_mut(&"n3".into()).filter(|it| it.has_data())
        {
            member.tags.replicate_from = Some("n2".into());
        }
        // It has no source to follow, so the cluster is idle until it is promoted.
        let source = adopted
            .as_ref()
            .filter(|it| it.is_standby)
            .map(|it| Source {
                system_identifier: it.system_identifier,
                ..Source::default()
            });
        Create {
            source: source.map(Box::new),
            cluster: "main".to_owned(),
            cluster_id: ClusterId::from("c1"),
            generation: Generation(1),
            members,
            settings: self.initial_settings(),
            replication_secret: Secret::default(),
            adopted,
        }
    }
}

fn new_node(index: usize, witness: bool, drift_factor: i64, rng: &mut StdRng) -> Node {
    let reading = rng.random_range(0..1000 * SECOND);
    let rate = drift_factor * rng.random_range(-1000..=1000);
    Node {
        name: format!("n{}", index + 1).into(),
        kind: if witness {
            MemberKind::Witness
        } else {
            MemberKind::Data
        },
        supported_level: Level::KNOWN,
        downgraded: false,
        clock: Clock::new(0, reading, rate),
        up: true,
        frozen: false,
        sidecar_frozen: false,
        deferred: Vec::new(),
        disk: Disk {
            generation: Generation(1),
            store: format!("s{index}"),
            ..Disk::default()
        },
        postgres: None,
        guard: Guard::default(),
        guard_released: Epoch::NONE,
        sidecar: None,
        straggler: None,
        exiting_until: 0,
        cleanup: None,
        wiped: false,
        destroyed_at: None,
        promoted_manually: false,
        wipe_pending: false,
        wal_held_open: false,
        thawed_at: 0,
        apply_slow: false,
        disk_stalls: false,
        disk_hangs: false,
        data_disk_stalls: false,
        health: super::health::HealthFaults::default(),
        free_space: pgha_core::free_space::FreeSpace::Enough,
        integrity: super::integrity::IntegrityFaults::default(),
        waiting_for_disk: Vec::new(),
        lost: false,
    }
}
