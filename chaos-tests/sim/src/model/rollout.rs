//! Rollouts of pgha in a mixed-version cluster. Each node's binary supports commands up to some
//! feature level, and may be replaced at a restart.

use pgha_core::{Command, Level};

use crate::faults::profile::Mode;
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::observation::Observation;
use crate::model::raft::Entry;
use crate::time::SECOND;

/// The level of the next version of pgha: its members raise the cluster's level beyond today's.
pub(crate) const NEWEST: Level = Level(Level::KNOWN.0 + 1);
/// The feature levels of the binaries that may run together: the last release, this one and the next.
const SUPPORTED: [Level; 3] = [Level::OLDEST, Level::KNOWN, NEWEST];

/// The initial feature level of each node. Not drawn at random, so that the rest of the seed stays
/// the same.
pub(crate) fn levels_for_seed(seed: u64, count: usize) -> Vec<Level> {
    let knows = |node: usize| match seed / 3 % 4 {
        0 | 1 => Level::KNOWN,
        2 => Level::OLDEST,
        _ => SUPPORTED[(node + (seed / 12) as usize) % SUPPORTED.len()],
    };
    (0..count).map(knows).collect()
}

/// The lowest level at which a binary understands an entry and the resulting state.
fn required_level(entry: &Entry) -> Level {
    match entry {
        Entry::Command(Command::RaiseLevel { level, .. }) => *level,
        Entry::Command(command) => command.level(),
        Entry::Voters(_) => Level::V0_1,
    }
}

impl World {
    /// May replace the binary before a start. Operators downgrade by one version while the level
    /// allows it, and eventually install the newest.
    pub(crate) fn maybe_replace_binary(&mut self, node: usize) {
        if self.transcript.is_some() || self.now < SECOND {
            return;
        }
        let knows = self.nodes[node].supported_level;
        // P22 holds only at the current level.
        let oldest = match self.profile.mode {
            Mode::Safety => self.truth.level,
            Mode::Liveness | Mode::Links => self.truth.level.max(Level::KNOWN),
        };
        let back = SUPPORTED.into_iter().rfind(|level| *level < knows);
        if self.healed.is_some() || self.chance(30) {
            self.install(node, NEWEST);
        } else if let Some(back) = back.filter(|back| *back >= oldest)
            && self.chance(20)
        {
            self.install(node, back);
            self.nodes[node].downgraded = true;
            self.count("program one version back");
        }
    }

    fn install(&mut self, node: usize, level: Level) {
        if self.nodes[node].supported_level != level {
            self.trace(Some(node), || {
                format!("its program knows feature level {level}")
            });
            self.nodes[node].supported_level = level;
        }
    }

    /// Whether the store of `node` is too new for its binary. The node then refuses to start, and
    /// an operator installs a newer binary.
    pub(crate) fn is_outdated_at_start(&mut self, node: usize) -> bool {
        let disk = &self.nodes[node].disk;
        let stored = self.raft.log.iter().take(disk.stored).skip(disk.applied);
        let level = stored
            .map(required_level)
            .fold(disk.state.level, Level::max);
        level > self.nodes[node].supported_level && self.refuse_outdated_start(node)
    }

    /// Fails the start of a binary that is older than the cluster's level.
    pub(crate) fn refuse_outdated_start(&mut self, node: usize) -> bool {
        self.count("program too old for the level");
        self.install(node, NEWEST);
        let again = self.random_delay(300, 2000);
        self.schedule_sidecar(node, again, NodeEvent::SidecarStarts);
        true
    }

    /// Whether the binary of `node` supports its next entry. A binary that was downgraded while the
    /// level rose does not, and exits. No other member may ever receive such an entry.
    pub(crate) fn check_next_entry_level(&mut self, node: usize) -> bool {
        let n = &self.nodes[node];
        let level = required_level(&self.raft.log[n.disk.applied]);
        if level <= n.supported_level {
            return true;
        }
        if n.downgraded {
            self.count("program too old for an entry");
            self.install(node, NEWEST);
            self.crash(node, false);
        } else {
            self.observe(Observation::UnknownSent(node, level));
        }
        false
    }
}
