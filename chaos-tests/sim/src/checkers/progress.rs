//! Checks that clients can commit while faults last (P22). It goes by the simulated world and the
//! committed log, never by what a member observes or reports.

use std::time::Duration;

use pgha_core::decide::{StopMode, Tree};
use pgha_core::settings::SyncMode;
use pgha_core::{MemberKind, invariant};

use crate::checkers::Checkers;
use crate::checkers::coverage::NO_SAFE_PRIMARY;
use crate::checkers::healthy::describe_members;
use crate::faults::profile::Mode;
use crate::model::World;
use crate::model::inject::lasting::LastingFaults;
use crate::model::lease::HANG_TIMEOUT;
use crate::model::links::Port;
use crate::model::wal::RecordKind;
use crate::time::{Nanos, SECOND};

/// How long the faults last at least. Gray ones need time to do harm.
const OBSERVATION: Nanos = 20 * SECOND;
/// Closed links have had all their effects by this time.
const LINKS_OBSERVATION: Nanos = 7 * SECOND;
/// Entries that were proposed before the faults began are committed within this time, if there is a leader.
const IN_FLIGHT: Nanos = SECOND / 10;
/// Starts, rewinds and clones excuse no more than this, or they could repeat forever.
const RECOVERY_MAX: Nanos = 30 * SECOND;

/// The manual's time after which a fast shutdown without progress becomes an immediate one.
const FAST_STOP_ALLOWANCE: Duration = Duration::from_secs(5);

/// The state of the check.
#[derive(Default)]
pub(super) struct Progress {
    checked_at: Nanos,
    /// The number of acknowledged writes at that time.
    writes: usize,
    /// For how long a commit has been possible since the last one, and how much of it is excused.
    waited: (Nanos, Nanos),
    longest: Nanos,
    /// Whether the core had two complete copies, so that it has to survive the other member.
    is_redundant: Option<bool>,
    has_lost_other: bool,
    pub(super) is_over: bool,
}

impl Checkers {
    /// Checks the time since the last commit. Returns a node that loses its power now.
    pub(super) fn watch_progress(
        &mut self,
        world: &World,
        lasting: &LastingFaults,
    ) -> Option<usize> {
        let before = std::mem::replace(&mut self.progress.checked_at, world.now);
        let elapsed = world.now - before.max(lasting.since);
        let has_committed =
            std::mem::replace(&mut self.progress.writes, self.writes.len()) < self.writes.len();
        if self.progress.is_redundant.is_none()
            && world.now >= lasting.since + IN_FLIGHT
            && !world.may_change_standbys()
        {
            self.progress.is_redundant = Some(self.is_redundant(world, lasting));
        }
        let is_redundant = self.progress.is_redundant == Some(true);
        let cores = lasting.cores.iter();
        let core = cores
            .filter(|core| is_redundant || self.can_serve(world, core))
            .min_by_key(|core| faulty_members(world, core));
        // A backlog cannot be told from load, so it is only reported.
        let mut sidecars = world.nodes.iter().filter_map(|it| it.sidecar.as_ref());
        let is_reported = !world.links.slow.is_empty() && sidecars.any(|it| it.shows_blocked);
        let progress = &mut self.progress;
        if let Some(core) = core.filter(|_| !has_committed && !is_reported) {
            let (waited, excused) = &mut progress.waited;
            *waited += elapsed;
            if core.iter().any(|node| is_recovering(world, *node)) || is_stop_pending(world) {
                *excused = (*excused + elapsed).min(RECOVERY_MAX);
            }
            let waited = *waited - *excused;
            progress.longest = progress.longest.max(waited);
            let hang = if lasting.has_hang {
                HANG_TIMEOUT
            } else {
                Duration::ZERO
            };
            let faulty = (faulty_members(world, core), world.links.loss.len());
            let checked =
                invariant::check_progress(Duration::from_nanos(waited), faulty, hang, || {
                    describe_members(world)
                });
            self.check(world, checked);
            return None;
        }
        progress.waited = (0, 0);
        let observation = match world.profile.mode {
            Mode::Links => LINKS_OBSERVATION,
            Mode::Safety | Mode::Liveness => OBSERVATION,
        };
        if world.now < lasting.since + observation {
            return None;
        }
        if is_redundant && !std::mem::replace(&mut progress.has_lost_other, true) {
            self.count("faulty member lost at last");
            return (0..world.nodes.len()).find(|node| !lasting.cores[0].contains(node));
        }
        progress.is_over = true;
        let seconds = progress.longest.div_ceil(SECOND);
        self.count(&match core.map(|core| faulty_members(world, core)) {
            None => NO_SAFE_PRIMARY.to_owned(),
            Some(_) if lasting.has_hang => format!("commits within {seconds:2} s of a hang"),
            Some(faulty) => format!("commits with {faulty} faulty within {seconds:2} s"),
        });
        None
    }

    /// Whether the core can do without the only other member, and has a standby then.
    fn is_redundant(&self, world: &World, lasting: &LastingFaults) -> bool {
        let [core] = &lasting.cores[..] else {
            return false;
        };
        let stays = |node| lasting.is_shutdown || !is_shutting_down(world, node);
        let is_ready =
            |node: &usize| world.is_in_history(*node) && !is_starting(world, *node) && stays(*node);
        core.len() + 1 == world.nodes.len()
            && core.iter().all(is_ready)
            && can_replicate(world, core)
            && has_confirming_standbys(world, core)
            && self.can_serve(world, core)
    }

    /// The premise of P22.
    fn can_serve(&self, world: &World, core: &[usize]) -> bool {
        let settings = &world.truth.settings;
        let votes = |id| {
            core.iter()
                .any(|node| world.nodes[*node].disk.raft_id == Some(id))
        };
        let is_quorum = core.iter().all(|node| {
            world
                .effective_membership(*node)
                .is_some_and(|it| it.quorums().reached(votes))
        });
        let has_standbys = settings.sync_mode != SyncMode::Strict
            || (data_members(world, core).count() as u64 > settings.sync_count
                && can_replicate(world, core));
        is_quorum && has_standbys && self.has_commits(world, core)
    }

    /// Whether the core has every confirmed commit, and no other member could have one more.
    fn has_commits(&self, world: &World, core: &[usize]) -> bool {
        let last = self
            .writes
            .iter()
            .rfind(|it| it.lost_in.is_none() && it.confirmed.guaranteed);
        let has_last = |node: usize| {
            let data = world.nodes[node].disk.data.as_ref();
            has_usable_data(world, node)
                && last.is_none_or(|write| {
                    data.and_then(|it| it.wal.get(write.index))
                        .is_some_and(|it| it.chain == write.chain)
                })
        };
        let Some((epoch, primary)) = world
            .truth
            .journal
            .iter()
            .rev()
            .find_map(|it| Some((it.epoch, world.index_of(it.primary.as_ref()?)?)))
        else {
            return false;
        };
        let is_certain = core.contains(&primary)
            || match world.truth.guaranteed_sets() {
                Some(_) => has_confirming_standbys(world, core),
                None => core
                    .iter()
                    .all(|node| world.remembered_flush_lsn(*node, epoch).is_some()),
            };
        is_certain && data_members(world, core).any(has_last)
    }
}

/// Whether the core has a member of every group of standbys that PostgreSQL may have waited for.
fn has_confirming_standbys(world: &World, core: &[usize]) -> bool {
    world.truth.guaranteed_sets().is_some_and(|sets| {
        let nodes = sets
            .names()
            .into_iter()
            .filter_map(|name| world.index_of(name));
        let missing = nodes.filter(|node| !core.contains(node) || !has_usable_data(world, *node));
        missing.count() < sets.count()
    })
}

/// Whether the data of `node` is complete, and either a prefix or a continuation of the history.
fn has_usable_data(world: &World, node: usize) -> bool {
    let (disk, history) = (&world.nodes[node].disk, world.history.records());
    let data = disk
        .data
        .as_ref()
        .filter(|it| !disk.marker && it.rewound.is_none());
    data.is_some_and(|data| {
        let last = data.wal.len().min(history.len()).checked_sub(1);
        // Data that ends between a timeline switch and its fork id cannot prove its origin (P7).
        let mut newest = data
            .wal
            .iter()
            .rev()
            .map(|it| &it.kind)
            .take_while(|it| !matches!(it, RecordKind::ForkRow(_) | RecordKind::Write));
        last.is_some_and(|last| data.wal[last].chain == history[last])
            && newest.all(|it| *it != RecordKind::EndOfRecovery)
    })
}

fn data_members(world: &World, core: &[usize]) -> impl Iterator<Item = usize> {
    core.iter()
        .copied()
        .filter(|node| world.nodes[*node].kind == MemberKind::Data)
}

/// Those outside the core, and one in it if a PostgreSQL port is closed there too.
fn faulty_members(world: &World, core: &[usize]) -> usize {
    world.nodes.len() - core.len() + usize::from(!can_replicate(world, core))
}

fn can_replicate(world: &World, core: &[usize]) -> bool {
    data_members(world, core)
        .all(|from| data_members(world, core).all(|to| world.connects(from, to, Port::Postgres)))
}

/// Whether the sidecar has not run long enough to vote, or PostgreSQL has yet to replay its WAL.
fn is_starting(world: &World, node: usize) -> bool {
    let n = &world.nodes[node];
    let uptime = n.sidecar.as_ref().map_or(0, |it| world.now - it.started);
    Duration::from_nanos(uptime) < world.start_wait(node)
        || n.postgres.as_ref().is_some_and(|it| !it.ready)
}

fn is_shutting_down(world: &World, node: usize) -> bool {
    let sidecar = world.nodes[node].sidecar.as_ref();
    sidecar.is_some_and(|it| it.local.planned.shutting_down)
}

/// Whether `node` does not count as healthy yet, because it restarts or copies data.
fn is_recovering(world: &World, node: usize) -> bool {
    let n = &world.nodes[node];
    let is_stopping = is_shutting_down(world, node)
        || n.postgres.as_ref().is_some_and(|it| it.stopping.is_some());
    let needs_clone = n.disk.marker || (n.kind == MemberKind::Data && n.disk.data.is_none());
    is_starting(world, node) || is_stopping || needs_clone
}

/// Whether a primary's fast shutdown hangs, and pgha has not given it up yet.
fn is_stop_pending(world: &World) -> bool {
    world.nodes.iter().any(|node| {
        let sidecar = node
            .sidecar
            .as_ref()
            .filter(|it| matches!(it.local.tree, Tree::Primary { .. }));
        let requested = sidecar.and_then(|it| it.local.run.stopping);
        node.postgres
            .as_ref()
            .is_some_and(|it| it.hangs_in_shutdown)
            && requested.is_some_and(|(mode, at)| {
                mode == StopMode::Fast && node.now(world.now) < at + FAST_STOP_ALLOWANCE
            })
    })
}
