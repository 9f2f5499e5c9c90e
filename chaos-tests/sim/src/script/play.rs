//! Executes directives and advances time.

use std::collections::BTreeMap;

use pgha_core::decide::JobKind;
use pgha_core::{Level, MemberKind};

use crate::checkers::simulation::Trial;
use crate::faults::fault::Mend;
use crate::model::Shape;
use crate::model::event::NodeEvent;
use crate::model::node::Node;
use crate::script::{Goal, Order, Who, Work};
use crate::time::{MS, Nanos, SECOND};

const FORMED_WITHIN: Nanos = 60 * SECOND;

/// The output of a directive, or why it cannot be executed.
pub(super) type Told = Result<Vec<String>, String>;

/// A simulation and the aliases that its script has defined.
pub(super) struct Stage {
    pub(super) trial: Trial,
    names: BTreeMap<String, usize>,
}

impl Stage {
    pub(super) fn new(seed: u64, shape: Shape, tracing: bool) -> Self {
        Self {
            trial: Trial::scripted(seed, shape, tracing),
            names: BTreeMap::new(),
        }
    }

    /// Executes a directive and returns its output.
    pub(super) fn carry_out(&mut self, order: Order) -> Told {
        let mut told = self.act(order)?;
        let world = &mut self.trial.world;
        let mut all = world
            .chronicle
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default();
        all.append(&mut told);
        let failure = self.trial.take_failure();
        all.extend(failure.map(|failure| format!("BROKEN: {failure}")));
        Ok(all)
    }

    fn act(&mut self, order: Order) -> Told {
        match order {
            Order::Let(name, who) => {
                let node = self.who(&who)?;
                self.names.insert(name, node);
                return Ok(vec![self.trial.world.nodes[node].name.to_string()]);
            }
            Order::Form => return self.form(),
            Order::Run(span) => self.run(span),
            Order::Until(goal, span) => return self.until(&goal, span),
            Order::Start(who) => {
                let node = self.who(&who)?;
                let n = &self.trial.world.nodes[node];
                match (n.up, &n.sidecar) {
                    (false, _) => self.trial.world.mend(Mend::Boot(node)),
                    (true, None) => self
                        .trial
                        .world
                        .sidecar_in(node, MS, NodeEvent::SidecarStarts),
                    (true, Some(_)) => return Ok(vec![format!("{who} runs already")]),
                }
            }
            Order::Heal => self.trial.world.heal(),
            Order::Writes => return Ok(vec![self.writes()]),
            Order::Upgrade => {
                for node in &mut self.trial.world.nodes {
                    node.knows = Level::KNOWN;
                    if let Some(sidecar) = &mut node.sidecar {
                        sidecar.me.knows = Level::KNOWN;
                    }
                }
                self.run(2 * SECOND);
            }
            Order::Streams => return Ok(self.streams()),
            Order::Slots => {
                let node = &self.trial.world.nodes[self.who(&"primary".to_owned())?];
                let slots = node.disk.data.iter().flat_map(|data| data.slots.keys());
                return Ok(slots
                    .map(|slot| format!("{} has {slot}", node.name))
                    .collect());
            }
            other => return self.damage(other),
        }
        Ok(Vec::new())
    }

    fn form(&mut self) -> Told {
        let mut told = self.until(&Goal::Whole, FORMED_WITHIN)?;
        self.trial.world.chronicle = Some(Vec::new());
        let primary = self.trial.world.truth.primary();
        let primary = primary.map(|record| format!("{} is primary", record.node));
        told.extend(primary);
        Ok(told)
    }

    fn run(&mut self, span: Nanos) {
        let end = self.trial.world.now + span;
        while self.trial.world.now < end && !self.trial.has_failed() {
            self.trial.step();
        }
    }

    fn until(&mut self, goal: &Goal, span: Nanos) -> Told {
        // Resolve the member now: `primary` may be another member when the goal is reached.
        let whom = match goal {
            Goal::Gone(who) | Goal::HasTwin(who) | Goal::Working(who, _) => Some(self.who(who)?),
            Goal::Open(_) | Goal::Version(_) | Goal::NobodyWrites | Goal::Whole => None,
        };
        let end = self.trial.world.now + span;
        while !self.is_reached(goal, whom) {
            if self.trial.world.now >= end || self.trial.has_failed() {
                return Ok(vec!["NOT IN TIME".to_owned()]);
            }
            self.trial.step();
        }
        Ok(Vec::new())
    }

    fn is_reached(&self, goal: &Goal, whom: Option<usize>) -> bool {
        let world = &self.trial.world;
        match goal {
            Goal::Open(epoch) => world
                .truth
                .primary()
                .is_some_and(|record| record.opened && record.epoch.0 >= *epoch),
            Goal::Version(major) => world.truth.major == Some(*major),
            Goal::NobodyWrites => self.trial.nobody_writes(),
            Goal::Whole => self.trial.is_whole(),
            Goal::Gone(_) => whom.is_some_and(|node| world.nodes[node].postgres.is_none()),
            Goal::HasTwin(_) => whom.is_some_and(|node| world.nodes[node].disk.twin.is_some()),
            Goal::Working(_, work) => whom.is_some_and(|node| self.works(node, *work)),
        }
    }

    /// Whether the member does this work now.
    pub(super) fn works(&self, node: usize, work: Work) -> bool {
        let sidecar = self.trial.world.nodes[node].sidecar.as_ref();
        let job = sidecar.and_then(|sidecar| sidecar.job.as_ref());
        job.is_some_and(|job| match job.kind {
            JobKind::Clone { .. } => work == Work::Clone,
            JobKind::Rewind { .. } => work == Work::Rewind,
            JobKind::Promote { .. } => work == Work::Promotion,
            JobKind::Checkpoint { .. } => work == Work::Checkpoint,
            JobKind::Initialize | JobKind::DetachAndReadEnd | JobKind::Exchange => false,
        })
    }

    fn streams(&self) -> Vec<String> {
        let nodes = &self.trial.world.nodes;
        let upstream = |node: &Node| {
            let receiver = node.postgres.as_ref()?.receiver.as_ref()?;
            receiver.attached?;
            let from = &nodes[receiver.from].name;
            Some(format!("{} streams from {from}", node.name))
        };
        nodes.iter().filter_map(upstream).collect()
    }

    fn writes(&mut self) -> String {
        let (acknowledged, lost) = self.trial.count_writes();
        if let Some(failure) = self.trial.take_failure() {
            return format!("BROKEN: {failure}");
        }
        match (acknowledged, lost) {
            (0, _) => "NOTHING was acknowledged".to_owned(),
            (_, 0) => "every acknowledged write is there".to_owned(),
            (_, _) => "some acknowledged writes are lost, within what the journal says".to_owned(),
        }
    }

    pub(super) fn who(&self, who: &Who) -> Result<usize, String> {
        let world = &self.trial.world;
        let primary = world.truth.primary().map(|record| &record.node);
        let found = match who.as_str() {
            "primary" => primary.and_then(|name| world.index_of(name)),
            "leader" => world.raft.leader,
            "replica" => world
                .nodes
                .iter()
                .position(|node| node.kind == MemberKind::Data && Some(&node.name) != primary),
            "other" => world
                .nodes
                .iter()
                .rposition(|node| node.kind == MemberKind::Data && Some(&node.name) != primary),
            name => {
                let given = self.names.get(name).copied();
                given.or_else(|| {
                    world
                        .nodes
                        .iter()
                        .position(|node| node.name.as_str() == name)
                })
            }
        };
        found.ok_or_else(|| {
            format!("`{who}` is nobody now: primary, replica, other, leader, a member's name, or one given by `let`")
        })
    }
}
