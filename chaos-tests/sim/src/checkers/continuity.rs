//! Checks the published primary changes against the WAL that the primaries really had (P16).

use std::collections::BTreeMap;

use pgha_core::continuity::{Change, Retained};
use pgha_core::decide::{Action, Tree};
use pgha_core::{Epoch, Generation, Lsn};

use crate::checkers::Checkers;
use crate::checkers::failure::Failure;
use crate::faults::session_proxies::SessionProxies;
use crate::kinds::Kind;
use crate::model::World;

/// One run of PostgreSQL as a primary. It spans several epochs if the primary is reinstated, and so
/// do its sessions.
#[derive(Default)]
struct Run {
    /// The latest of its epochs.
    epoch: Epoch,
    /// The end and the chain hash of each record, flushed or not.
    wal: Vec<(Lsn, u64)>,
    flushed: Lsn,
}

/// The WAL of every primary, kept beyond crashes, rewinds and wipes.
#[derive(Default)]
pub(super) struct PrimaryRuns {
    /// By the id of the process tree.
    runs: BTreeMap<u64, Run>,
    epochs: BTreeMap<Epoch, (Generation, u64)>,
}

impl PrimaryRuns {
    /// Records what the running primaries have written and flushed.
    pub(super) fn note_wal(&mut self, world: &World) {
        for n in &world.nodes {
            let (Some(postgres), Some(data)) = (&n.postgres, &n.disk.data) else {
                continue;
            };
            let Some(epoch) = postgres.epoch.filter(|_| postgres.writable) else {
                continue;
            };
            let run = self.runs.entry(postgres.id).or_default();
            if std::mem::replace(&mut run.epoch, epoch) != epoch {
                self.epochs
                    .insert(epoch, (n.disk.state.generation, postgres.id));
            }
            let new = data.wal.iter().skip(run.wal.len());
            run.wal.extend(new.map(|record| (record.end, record.chain)));
            run.flushed = run.flushed.max(data.flushed);
        }
    }

    fn of(&self, epoch: Epoch) -> Result<(Generation, &Run), String> {
        match self.epochs.get(&epoch) {
            Some((generation, id)) => Ok((*generation, &self.runs[id])),
            None => Err(format!("epoch {epoch} had no primary")),
        }
    }
}

impl Checkers {
    /// Checks the primary changes that `node` publishes.
    pub(super) fn check_changes(&mut self, world: &World, node: usize, changes: &[Change]) {
        let state = &world.nodes[node].disk.state;
        for &change in changes {
            if let Err(why) = self.verify_change(state.generation, &change) {
                self.fail(world, Failure::FalseChange { change, why });
            }
        }
        if let Some(change) = changes.last().filter(|change| change.to == state.epoch) {
            self.count(&format!("change retains {}", change.retained.kind()));
            if change.wal_end.is_some() && change.first_xid.is_some() {
                self.count("change with positions");
            }
        }
    }

    fn verify_change(&self, generation: Generation, change: &Change) -> Result<(), String> {
        let (old_generation, old) = self.primary_runs.of(change.from)?;
        if old_generation != generation {
            // No session continues across a quorum recovery.
            return Ok(());
        }
        let (_, new) = self.primary_runs.of(change.to)?;
        let pairs = old.wal.iter().zip(&new.wal);
        let shared = pairs.take_while(|(old, new)| old == new).count();
        let end = old.wal[..shared].last().map_or(Lsn::ZERO, |(end, _)| *end);
        let lacks_acknowledged = self.writes.iter().any(|write| {
            let record = old.wal.get(write.index);
            write.index >= shared && record.is_some_and(|(_, chain)| *chain == write.chain)
        });
        let why = if change.retained >= Retained::All && shared < old.wal.len() {
            "written WAL is missing"
        } else if change.retained >= Retained::Flushed && end < old.flushed {
            "flushed WAL is missing"
        } else if change.retained >= Retained::Synchronous && lacks_acknowledged {
            "an acknowledged commit is missing"
        } else if change.wal_end > Some(end) {
            "the WAL differs before wal_end"
        } else if change.first_xid.is_some_and(|xid| xid != shared as u64) {
            "first_xid is not the first reused ID"
        } else {
            return Ok(());
        };
        Err(format!(
            "{why} (the primaries share {shared} records, up to {end})"
        ))
    }

    /// Counts how the drain ended if `action` begins a stop that proxies delayed.
    pub(super) fn count_drain(&mut self, world: &World, node: usize, action: &Action) {
        let (Action::Stop(_), Some(sidecar)) = (action, &world.nodes[node].sidecar) else {
            return;
        };
        let local = &sidecar.local;
        let has_proxies = world.profile.session_proxies != SessionProxies::Absent;
        if !has_proxies || local.planned.draining_since.is_none() || local.run.stopping.is_some() {
            return;
        }
        let is_primary = matches!(local.tree, Tree::Primary { .. });
        self.count(match (is_primary, local.planned.has_proxy_sessions) {
            (true, false) => "drain of a primary confirmed",
            (true, true) => "drain of a primary timed out",
            (false, false) => "drain of a replica confirmed",
            (false, true) => "drain of a replica timed out",
        });
    }
}
