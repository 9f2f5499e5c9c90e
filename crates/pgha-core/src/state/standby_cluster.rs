//! Demotion to a standby cluster, which has no primary of its own until an operator promotes it.

use super::refusal::{Applied, Refusal};
use super::{ClusterState, Handover, Phase, Revoked};
use crate::command::{Adopted, Command};
use crate::journal::{Cause, JournalEntry};
use crate::lineage::Lineage;
use crate::operation::Operation;
use crate::{Consent, Source, SourceHistory, TimelineId};

/// How long a demoted primary may take to checkpoint and stop. After that it stops without the
/// checkpoint.
const STEP_DOWN_TIMEOUT_MS: u64 = 60_000;

impl ClusterState {
    /// What an operator agrees to by demoting the cluster now. `history` is absent if the source has not been promoted yet.
    pub fn consent_to_follow(&self, history: Option<&SourceHistory>) -> Consent {
        let mut consent = Consent::default();
        if history.is_none_or(|it| Some(it.system_identifier) == self.system_identifier) {
            let promoted = self
                .lineage
                .forks
                .iter()
                .filter(|(_, fork)| fork.node.is_some());
            consent.own_timelines = match &self.source {
                Some(source) => source.consent.clone().unwrap_or_default().own_timelines,
                None => promoted
                    .map(|(timeline, _)| *timeline)
                    .chain([self.lineage.head])
                    .collect(),
            };
            consent.source_timeline = history.map(|it| {
                (
                    it.timeline,
                    it.left.values().next_back().copied().unwrap_or_default(),
                )
            });
        }
        consent
    }

    /// Begins in the state of a demoted cluster. No divergence is known yet, so none is agreed to.
    pub(super) fn form_as_standby(&mut self, index: u64, source: &Source, data: Option<&Adopted>) {
        self.epoch = self.epoch.next();
        self.system_identifier = Some(source.system_identifier);
        self.lineage = Lineage::new(data.map_or(TimelineId(1), |it| it.timeline));
        self.source = Some(Source {
            index,
            consent: Some(Consent::default()),
            ..source.clone()
        });
        self.phase = Phase::Revoked(Revoked {
            index,
            cause: Cause::ClusterDemoted,
            previous: None,
            target: None,
            reported_flush: None,
        });
    }

    /// The cluster follows `source` from now on. Its primary stops as for a switchover, so that the
    /// source gets all that was written.
    pub(super) fn demote(&mut self, index: u64, source: &Source, by: &str) -> Applied {
        if matches!(self.phase, Phase::Empty | Phase::Bootstrap { .. }) || self.upgrade.is_some() {
            return Err(self.out_of_phase("demote to a standby cluster"));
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
            deadline_ms: STEP_DOWN_TIMEOUT_MS,
            index,
            by: Some(by.to_owned()),
        });
        Ok(())
    }

    /// Promotes a standby cluster. A new epoch begins, so that every member reports its WAL
    /// position again.
    pub(super) fn promote(&mut self, index: u64, operation: &Operation) -> Applied {
        if self.source.take().is_none() {
            return Err(self.out_of_phase("promote a standby cluster"));
        }
        self.handover = None;
        if let Phase::Revoked(revoked) = &self.phase {
            let previous = revoked.previous.clone();
            self.epoch = self.epoch.next();
            self.journal_push(JournalEntry {
                by: Some(operation.by.clone()),
                ..JournalEntry::new(self.epoch, Cause::ClusterPromoted, operation.at.clone())
            });
            self.phase = Phase::Revoked(Revoked {
                index,
                cause: Cause::ClusterPromoted,
                previous,
                target: None,
                reported_flush: None,
            });
        }
        Ok(())
    }

    /// Adopts the source's timeline history. Whatever this cluster had beyond it is discarded.
    pub(super) fn adopt_history(&mut self, index: u64, history: &SourceHistory) -> Applied {
        let source = self.source.as_ref().filter(|source| source.index == index);
        let is_its = source.is_some_and(|s| s.system_identifier == history.system_identifier);
        if !is_its || self.has_history_of(history) {
            return Err(self.out_of_phase("adopt this timeline history from the source"));
        }
        let Phase::Revoked(revoked) = &mut self.phase else {
            return Err(self.out_of_phase("adopt the source's timeline history"));
        };
        // An election's loss is not measured against a discarded history.
        revoked.previous = None;
        revoked.reported_flush = None;
        let before = self.system_identifier.replace(history.system_identifier);
        self.given_up
            .extend(before.filter(|before| *before != history.system_identifier));
        self.given_up.remove(&history.system_identifier);
        self.lineage = history.lineage(&self.lineage);
        self.synchronous = None;
        (self.major, self.cutover_end) = (None, None);
        Ok(())
    }

    /// The timeline that replicas follow: the primary's, or the source's.
    pub fn followed_timeline(&self) -> Option<TimelineId> {
        let of_source = self.source.as_ref().map(|_| self.lineage.head);
        self.primary().map(|it| it.timeline).or(of_source)
    }

    /// Whether the cluster has already adopted this history of its source.
    pub fn has_history_of(&self, history: &SourceHistory) -> bool {
        self.system_identifier == Some(history.system_identifier)
            && history.is_same_as(&self.lineage)
    }

    /// The command that adopts the source's history, if the cluster's differs.
    pub(crate) fn adopt_history_command(&self, history: &SourceHistory) -> Option<Command> {
        let index = self.source.as_ref()?.index;
        (!history.is_abridged() && !self.has_history_of(history)).then(|| Command::Source {
            index,
            history: history.clone(),
        })
    }
}
