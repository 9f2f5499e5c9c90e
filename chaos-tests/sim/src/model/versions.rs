//! Members of several versions in one cluster: each node runs a program that knows commands up to some feature level,
//! and gets another program at some of its starts.

use pgha_core::{Command, Level};

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::observation::Observation;
use crate::model::raft::Entry;
use crate::time::SECOND;

/// The level of the next version of pgha: its members raise the cluster's level beyond today's.
pub(crate) const NEWEST: Level = Level(Level::KNOWN.0 + 1);
/// Those of the releases, and of the next one.
const RELEASED: [Level; 5] = [
    Level::FIRST,
    Level::SECOND,
    Level::THIRD,
    Level::KNOWN,
    NEWEST,
];

/// The program of each node at first. Not drawn at random, so that the rest of the seed stays the same.
pub(crate) fn drawn(seed: u64, count: usize) -> Vec<Level> {
    let mixed = |node: usize, releases| RELEASED[(node + (seed / 12) as usize) % releases];
    let knows = |node: usize| match seed / 3 % 4 {
        0 => Level::KNOWN,
        1 => Level::FIRST,
        2 => mixed(node, 2),
        _ => mixed(node, 4),
    };
    (0..count).map(knows).collect()
}

/// The lowest level at which a program understands an entry, and what it makes of the state.
fn needs(entry: &Entry) -> Level {
    match entry {
        Entry::Command(Command::RaiseLevel { level, .. }) => *level,
        Entry::Command(command) => command.level(),
        Entry::Voters(_) => Level::FIRST,
    }
}

impl World {
    /// A start may be that of another program. Operators go back one version while the level
    /// allows it, and install the newest one in the end.
    pub(crate) fn another_program(&mut self, node: usize) {
        if self.chronicle.is_some() || self.now < SECOND {
            return;
        }
        let knows = self.nodes[node].knows;
        let back = RELEASED.into_iter().rfind(|level| *level < knows);
        if self.healed.is_some() || self.chance(30) {
            self.install(node, NEWEST);
        } else if let Some(back) = back.filter(|back| *back >= self.truth.level)
            && self.chance(20)
        {
            self.install(node, back);
            self.nodes[node].stepped_back = true;
            self.count("program one version back");
        }
    }

    fn install(&mut self, node: usize, level: Level) {
        if self.nodes[node].knows != level {
            self.trace(Some(node), || {
                format!("its program knows feature level {level}")
            });
            self.nodes[node].knows = level;
        }
    }

    /// Whether the store of `node` is of a cluster that its program does not know: then it refuses to start, and an
    /// operator installs a newer one.
    pub(crate) fn is_outdated_at_start(&mut self, node: usize) -> bool {
        let disk = &self.nodes[node].disk;
        let stored = self.raft.log.iter().take(disk.stored).skip(disk.applied);
        let level = stored.map(needs).fold(disk.state.level, Level::max);
        level > self.nodes[node].knows && self.refuses_to_start(node)
    }

    /// The program is older than the cluster's level.
    pub(crate) fn refuses_to_start(&mut self, node: usize) -> bool {
        self.count("program too old for the level");
        self.install(node, NEWEST);
        let again = self.span(300, 2000);
        self.sidecar_in(node, again, NodeEvent::SidecarStarts);
        true
    }

    /// Whether the program of `node` knows the entry that it is to apply next. If an operator
    /// installed an older program while the level rose, that program does not know it, and
    /// ends. No other member may ever be sent such an entry.
    pub(crate) fn knows_next_entry(&mut self, node: usize) -> bool {
        let n = &self.nodes[node];
        let level = needs(&self.raft.log[n.disk.applied]);
        if level <= n.knows {
            return true;
        }
        if n.stepped_back {
            self.count("program too old for an entry");
            self.install(node, NEWEST);
            self.die(node, false);
        } else {
            self.observe(Observation::UnknownSent(node, level));
        }
        false
    }
}
