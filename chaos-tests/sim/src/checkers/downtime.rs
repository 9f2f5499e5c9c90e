//! Checks that the journal's downtime is what clients saw.

use std::collections::BTreeMap;

use pgha_core::Epoch;

use crate::checkers::Checkers;
use crate::checkers::commits::journal_entry;
use crate::checkers::failure::Failure;
use crate::faults::fault::PermanentFault;
use crate::model::World;
use crate::model::event::Session;
use crate::time::{MS, Nanos, SECOND};

/// A stall of PostgreSQL is noticed only after this long.
const TOLERANCE_MS: u64 = 2000;

/// When the primary of each epoch served clients.
#[derive(Default)]
pub(super) struct WritableTimes {
    /// The first and last time that it accepted writes.
    accepted: BTreeMap<Epoch, (Nanos, Nanos)>,
    /// The last time that it acknowledged one.
    acknowledged: BTreeMap<Epoch, Nanos>,
    last_commit: Nanos,
    /// The start and end of the latest run in which commits and probes alternated.
    run: (Nanos, Nanos),
}

impl WritableTimes {
    pub(super) fn sample(&mut self, world: &World) {
        let open = (0..world.nodes.len()).filter(|node| world.accepts_writes(*node));
        for sidecar in open.filter_map(|node| world.nodes[node].sidecar.as_ref()) {
            let times = self.accepted.entry(sidecar.gate.epoch);
            times.or_insert((world.now, world.now)).1 = world.now;
        }
    }

    pub(super) fn note_acknowledged(&mut self, world: &World, session: &Session) {
        // pgha sees PostgreSQL only through probes, so it can miss a short run of commits.
        let n = &world.nodes[session.node];
        let probe = n
            .sidecar
            .as_ref()
            .and_then(|it| it.local.run.probe.as_ref());
        let before = std::mem::replace(&mut self.last_commit, world.now);
        if probe.is_none_or(|it| it.at <= n.now(before)) {
            return;
        }
        if world.now > std::mem::replace(&mut self.run.1, world.now) + SECOND {
            self.run.0 = world.now;
        } else if world.now > self.run.0 + SECOND {
            self.acknowledged.insert(session.epoch, world.now);
        }
    }
}

impl Checkers {
    pub(super) fn check_downtime(&mut self, world: &World, epoch: Epoch, reported: Option<u64>) {
        let Some(reported) = reported else {
            return self.count("downtime unknown");
        };
        self.count("downtime measured");
        let WritableTimes {
            accepted,
            acknowledged,
            ..
        } = &self.writable;
        let began = accepted.get(&epoch).map_or(0, |(first, _)| *first);
        let ended = accepted.range(..epoch).next_back();
        let least = ended.map_or(0, |(_, (_, last))| began.saturating_sub(*last)) / MS;
        let last = acknowledged.range(..epoch).next_back();
        let most = (world.now - last.map_or(0, |(_, at)| *at)) / MS;
        // A primary that is cut off serves its local clients for a part of the lease.
        let lease = world.truth.settings.start_wait().as_millis() as u64;
        let tolerance = TOLERANCE_MS + lease / 3;
        let is_true = least <= reported + tolerance && reported <= most + tolerance;
        // A primary's hung agent observes nothing, while its gate may still pass commits.
        let ends = [
            last.map(|(it, _)| *it),
            ended.map(|(it, _)| *it),
            Some(epoch),
        ]
        .into_iter()
        .flatten();
        let mut primaries =
            ends.filter_map(|it| world.index_of(journal_entry(world, it)?.primary.as_ref()?));
        let is_blind = primaries.any(|it| world.has_permanent_fault(it, PermanentFault::Agent));
        if !is_true && !is_blind && !world.profile.excessive_drift {
            self.fail(
                world,
                Failure::FalseDowntime {
                    epoch,
                    reported,
                    least,
                    most,
                },
            );
        }
    }
}
