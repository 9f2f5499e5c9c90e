//! Executes directives and advances time.

use std::collections::BTreeMap;

use pgha_core::MemberKind;
use pgha_core::decide::JobKind;

use crate::checkers::simulation::Simulation;
use crate::faults::fault::Heal;
use crate::model::Shape;
use crate::model::event::NodeEvent;
use crate::model::node::Node;
use crate::script::{Directive, Goal, MemberRef, ScriptJob};
use crate::time::{MS, Nanos, SECOND};

const FORMATION_TIMEOUT: Nanos = 60 * SECOND;

/// The output of a directive, or why it cannot be executed.
pub(super) type DirectiveResult = Result<Vec<String>, String>;

/// A simulation and the aliases that its script has defined.
pub(super) struct ScriptRunner {
    pub(super) simulation: Simulation,
    names: BTreeMap<String, usize>,
}

impl ScriptRunner {
    pub(super) fn new(seed: u64, shape: Shape, tracing: bool) -> Self {
        Self {
            simulation: Simulation::scripted(seed, shape, tracing),
            names: BTreeMap::new(),
        }
    }

    /// Executes a directive and returns its output.
    pub(super) fn execute(&mut self, directive: Directive) -> DirectiveResult {
        let mut output = self.act(directive)?;
        let world = &mut self.simulation.world;
        let mut all = world
            .transcript
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default();
        all.append(&mut output);
        let failure = self.simulation.take_failure();
        all.extend(failure.map(|failure| format!("BROKEN: {failure}")));
        Ok(all)
    }

    fn act(&mut self, directive: Directive) -> DirectiveResult {
        match directive {
            Directive::Let(name, who) => {
                let node = self.resolve(&who)?;
                self.names.insert(name, node);
                return Ok(vec![self.simulation.world.nodes[node].name.to_string()]);
            }
            Directive::Form => return self.form(),
            Directive::Run(span) => self.run(span),
            Directive::Until(goal, span) => return self.run_until(&goal, span),
            Directive::Start(who) => {
                let node = self.resolve(&who)?;
                let n = &self.simulation.world.nodes[node];
                match (n.up, &n.sidecar) {
                    (false, _) => self.simulation.world.heal_fault(Heal::Boot(node)),
                    (true, None) => {
                        self.simulation
                            .world
                            .schedule_sidecar(node, MS, NodeEvent::SidecarStarts);
                    }
                    (true, Some(_)) => return Ok(vec![format!("{who} runs already")]),
                }
            }
            Directive::Heal => self.simulation.world.heal_all(),
            Directive::Writes => return Ok(vec![self.describe_writes()]),
            Directive::Streams => return Ok(self.describe_streams()),
            Directive::Slots => {
                let node = &self.simulation.world.nodes[self.resolve(&"primary".to_owned())?];
                let slots = node.disk.data.iter().flat_map(|data| data.slots.keys());
                return Ok(slots
                    .map(|slot| format!("{} has {slot}", node.name))
                    .collect());
            }
            other => return self.inject_fault(other),
        }
        Ok(Vec::new())
    }

    fn form(&mut self) -> DirectiveResult {
        let mut output = self.run_until(&Goal::Healthy, FORMATION_TIMEOUT)?;
        self.simulation.world.transcript = Some(Vec::new());
        let primary = self.simulation.world.truth.primary();
        let primary = primary.map(|record| format!("{} is primary", record.node));
        output.extend(primary);
        Ok(output)
    }

    fn run(&mut self, span: Nanos) {
        let end = self.simulation.world.now + span;
        while self.simulation.world.now < end && !self.simulation.has_failed() {
            self.simulation.step();
        }
    }

    fn run_until(&mut self, goal: &Goal, span: Nanos) -> DirectiveResult {
        // Resolve the member now: `primary` may be another member when the goal is reached.
        let target = match goal {
            Goal::Gone(who) | Goal::HasShadow(who) | Goal::Working(who, _) => {
                Some(self.resolve(who)?)
            }
            Goal::Open(_) | Goal::Version(_) | Goal::NoOpenGate | Goal::Healthy => None,
        };
        let end = self.simulation.world.now + span;
        while !self.is_reached(goal, target) {
            if self.simulation.world.now >= end || self.simulation.has_failed() {
                return Ok(vec!["NOT IN TIME".to_owned()]);
            }
            self.simulation.step();
        }
        Ok(Vec::new())
    }

    fn is_reached(&self, goal: &Goal, target: Option<usize>) -> bool {
        let world = &self.simulation.world;
        match goal {
            Goal::Open(epoch) => world
                .truth
                .primary()
                .is_some_and(|record| record.opened && record.epoch.0 >= *epoch),
            Goal::Version(major) => world.truth.major == Some(*major),
            Goal::NoOpenGate => self.simulation.has_no_open_gate(),
            Goal::Healthy => self.simulation.is_healthy(),
            Goal::Gone(_) => target.is_some_and(|node| world.nodes[node].postgres.is_none()),
            Goal::HasShadow(_) => {
                target.is_some_and(|node| world.nodes[node].disk.shadow.is_some())
            }
            Goal::Working(_, work) => target.is_some_and(|node| self.is_running_job(node, *work)),
        }
    }

    /// Whether the member does this work now.
    pub(super) fn is_running_job(&self, node: usize, work: ScriptJob) -> bool {
        let sidecar = self.simulation.world.nodes[node].sidecar.as_ref();
        let job = sidecar.and_then(|sidecar| sidecar.job.as_ref());
        job.is_some_and(|job| match job.kind {
            JobKind::Clone { .. } => work == ScriptJob::Clone,
            JobKind::Rewind { .. } => work == ScriptJob::Rewind,
            JobKind::Promote { .. } => work == ScriptJob::Promotion,
            JobKind::Checkpoint { .. } => work == ScriptJob::Checkpoint,
            _ => false,
        })
    }

    fn describe_streams(&self) -> Vec<String> {
        let nodes = &self.simulation.world.nodes;
        let upstream = |node: &Node| {
            let receiver = node.postgres.as_ref()?.receiver.as_ref()?;
            receiver.attached?;
            let from = &nodes[receiver.from].name;
            Some(format!("{} streams from {from}", node.name))
        };
        nodes.iter().filter_map(upstream).collect()
    }

    fn describe_writes(&mut self) -> String {
        let (acknowledged, lost) = self.simulation.count_writes();
        if let Some(failure) = self.simulation.take_failure() {
            return format!("BROKEN: {failure}");
        }
        match (acknowledged, lost) {
            (0, _) => "NOTHING was acknowledged".to_owned(),
            (_, 0) => "every acknowledged write is there".to_owned(),
            (_, _) => "some acknowledged writes are lost, within what the journal says".to_owned(),
        }
    }

    pub(super) fn resolve(&self, who: &MemberRef) -> Result<usize, String> {
        let world = &self.simulation.world;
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
