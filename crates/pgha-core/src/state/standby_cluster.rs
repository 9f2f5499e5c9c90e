//! Demotion to a standby cluster, which has no primary of its own until an operator promotes it.

use super::refusal::{Applied, Refusal};
use super::{ClusterState, Handover, Phase, Revoked};
use crate::command::Command;
use crate::journal::{Cause, JournalEntry};
use crate::operation::Order;
use crate::{Source, SourceLine};

/// How long a demoted primary may take to checkpoint and stop. After that it stops without the
/// checkpoint.
const STEP_DOWN_MS: u64 = 60_000;

impl ClusterState {
    /// The cluster follows `source` from now on. Its primary stops as for a switchover, so that the
    /// source gets all that was written.
    pub(super) fn demote(&mut self, index: u64, source: &Source, by: &str) -> Applied {
        if matches!(self.phase, Phase::Empty | Phase::Bootstrap { .. }) || self.upgrade.is_some() {
            return Err(self.out_of_phase("a standby cluster"));
        }
        let source = Source {
            index,
            ..source.clone()
        };
        let same = |known: &Source| {
            *known
                == Source {
                    index: known.index,
                    ..source.clone()
                }
        };
        if self.source.as_ref().is_some_and(same) {
            return Err(Refusal::Unchanged);
        }
        self.source = Some(source);
        self.scheduled = None;
        self.handover = self.primary().map(|record| Handover {
            epoch: record.epoch,
            target: None,
            deadline_ms: STEP_DOWN_MS,
            index,
            by: Some(by.to_owned()),
        });
        Ok(())
    }

    /// Promotes a standby cluster. A new epoch begins, so that every member reports its WAL
    /// position again.
    pub(super) fn promote(&mut self, index: u64, order: &Order) -> Applied {
        if self.source.take().is_none() {
            return Err(self.out_of_phase("the end of a standby cluster"));
        }
        self.handover = None;
        if let Phase::Revoked(revoked) = &self.phase {
            let previous = revoked.previous.clone();
            self.epoch = self.epoch.next();
            self.journal_push(JournalEntry {
                by: Some(order.by.clone()),
                ..JournalEntry::begun(self.epoch, Cause::ClusterPromoted, order.at.clone())
            });
            self.phase = Phase::Revoked(Revoked {
                index,
                cause: Cause::ClusterPromoted,
                previous,
                target: None,
                told: None,
            });
        }
        Ok(())
    }

    /// Adopts the source's timeline history. Whatever this cluster had beyond it is discarded.
    pub(super) fn takes_line(&mut self, index: u64, line: &SourceLine) -> Applied {
        let source = self.source.as_ref().filter(|source| source.index == index);
        let is_its = source.is_some_and(|s| s.system_identifier == line.system_identifier);
        if !is_its || self.follows(line) {
            return Err(self.out_of_phase("this line of a source"));
        }
        let Phase::Revoked(revoked) = &mut self.phase else {
            return Err(self.out_of_phase("the line of a source"));
        };
        // An election's loss is not measured against a discarded history.
        revoked.previous = None;
        revoked.told = None;
        let before = self.system_identifier.replace(line.system_identifier);
        self.given_up
            .extend(before.filter(|before| *before != line.system_identifier));
        self.given_up.remove(&line.system_identifier);
        self.lineage = line.lineage(&self.lineage);
        self.synchronous = None;
        (self.major, self.sealed_end) = (None, None);
        Ok(())
    }

    /// Whether the cluster has already adopted this history of its source.
    pub fn follows(&self, line: &SourceLine) -> bool {
        self.system_identifier == Some(line.system_identifier)
            && line.lineage(&self.lineage) == self.lineage
    }

    /// The command that adopts the source's history, if the cluster's differs.
    pub(crate) fn line_to_take(&self, line: &SourceLine) -> Option<Command> {
        let index = self.source.as_ref()?.index;
        let line = line.clone();
        (!self.follows(&line)).then_some(Command::Source { index, line })
    }
}
