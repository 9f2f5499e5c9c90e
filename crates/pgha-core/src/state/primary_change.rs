//! Applies the steps of a failover or switchover: revoking an epoch, naming and opening its
//! primary, and handovers.

use super::refusal::{Applied, Refusal};
use super::synchronous::Election;
use super::{ClusterState, Handover, LastPrimary, Phase, PrimaryRecord, Revoked};
use crate::command::{Opened, Primary, Revoke};
use crate::journal::{Cause, JOURNAL_ENTRIES_MAX, JournalEntry, TimedStep};
use crate::lineage::{Fork, Lineage};
use crate::{Epoch, Level, MemberName, StartKind, TimelineId};

/// After this many consecutive attempts that did not open, other members go first.
const FAILED_ATTEMPTS_MAX: u32 = 2;

impl ClusterState {
    /// How often `name` was named primary by a restart or a promotion and did not come to serve,
    /// since a primary last served.
    pub fn failed_attempts(&self, name: &MemberName) -> u32 {
        let attempts = self.journal.iter().rev();
        let attempts = attempts.filter(|entry| entry.primary.is_some());
        let failed = attempts.take_while(|entry| {
            let begins = matches!(entry.kind, Some(StartKind::Restart | StartKind::Promotion));
            begins && !entry.opened
        });
        let own = failed.filter(|entry| entry.primary.as_ref() == Some(name));
        u32::try_from(own.count()).unwrap_or(u32::MAX)
    }

    /// The only member that may write on `timeline`, if that is known.
    pub fn writer_of(&self, timeline: TimelineId) -> Option<&MemberName> {
        match self.lineage.forks.get(&timeline) {
            Some(fork) => fork.node.as_ref(),
            // The first timeline has no fork.
            None => {
                let record = match &self.phase {
                    Phase::Primary(record) => Some(record),
                    Phase::Revoked(revoked) => revoked.previous.as_ref(),
                    Phase::Empty | Phase::Bootstrap { .. } => None,
                };
                let current = record.filter(|it| it.timeline == timeline);
                current.map(|it| &it.node).or_else(|| {
                    let left = self
                        .lineage
                        .forks
                        .values()
                        .find(|it| it.parent == timeline)?;
                    let entry = self.journal.iter().find(|it| it.epoch == left.epoch)?;
                    entry.previous_primary.as_ref()
                })
            }
        }
    }

    /// Whether `name` has used up its attempts, so that other candidates go first.
    pub fn is_failing_repeatedly(&self, name: &MemberName) -> bool {
        self.failed_attempts(name) >= FAILED_ATTEMPTS_MAX
    }

    pub(super) fn revoke(&mut self, index: u64, revoke: &Revoke) -> Applied {
        self.expect_epoch(revoke.expected)?;
        let previous = match &self.phase {
            Phase::Primary(record) => Some(record.clone()),
            // There is no primary to revoke.
            Phase::Empty | Phase::Bootstrap { .. } => {
                return Err(self.out_of_phase("start a failover"));
            }
            // Only a manual failover or a restore counts here. Any other Revoke would just discard the reports.
            Phase::Revoked(revoked) => {
                if !matches!(
                    revoke.cause,
                    Cause::OperatorFailover { .. } | Cause::Restore(_)
                ) {
                    return Err(self.out_of_phase("start a failover"));
                }
                revoked.previous.clone()
            }
        };
        let target = match &revoke.cause {
            Cause::OperatorFailover { target, .. } => {
                self.expect_data_member(target)?;
                Some(target.clone())
            }
            Cause::Restore(_) => {
                // The operator may have stopped the members to prevent further writes.
                self.members
                    .values_mut()
                    .for_each(|it| it.tags.stopped = false);
                None
            }
            Cause::Formation
            | Cause::Released { .. }
            | Cause::Expired { .. }
            | Cause::HolderRestarted
            | Cause::Switchover
            | Cause::QuorumRecovered { .. }
            | Cause::PromotionFailed { .. }
            | Cause::ClusterDemoted
            | Cause::ClusterPromoted
            | Cause::VersionChanged { .. } => self
                .handover
                .as_ref()
                .and_then(|handover| handover.target.clone()),
        };
        self.epoch = revoke.expected.next();
        let handover = self.handover.take();
        let planned = matches!(revoke.cause, Cause::Switchover | Cause::ClusterDemoted);
        let switched = handover.filter(|_| planned);
        self.journal_push(JournalEntry {
            leader: Some(revoke.leader.clone()),
            previous_primary: previous.as_ref().map(|record| record.node.clone()),
            steps: revoke.steps.clone(),
            by: switched.and_then(|handover| handover.by),
            ..JournalEntry::new(self.epoch, revoke.cause.clone(), revoke.at.clone())
        });
        self.phase = Phase::Revoked(Revoked {
            index,
            cause: revoke.cause.clone(),
            previous,
            target,
            reported_flush: None,
        });
        Ok(())
    }

    pub(super) fn name_primary(&mut self, index: u64, primary: &Primary) -> Applied {
        self.expect_epoch(primary.epoch)?;
        self.expect_data_member(&primary.node)?;
        if self.source.is_some() {
            // A primary here would write alongside the source's primary (split brain).
            return Err(self.out_of_phase("elect a primary for a standby cluster"));
        }
        match (&self.phase, primary.kind) {
            (Phase::Bootstrap { node, adopted }, StartKind::Initial)
                if *node == primary.node
                    && adopted.as_ref().is_none_or(|data| {
                        primary.system_identifier == Some(data.system_identifier)
                            && primary.timeline == data.timeline
                    }) => {}
            (Phase::Revoked(_), StartKind::Promotion) => {}
            (Phase::Revoked(revoked), StartKind::Restart | StartKind::Reinstatement)
                if revoked
                    .previous
                    .as_ref()
                    .is_some_and(|p| p.node == primary.node) => {}
            _ => return Err(self.out_of_phase("make this member primary")),
        }
        if let Some(opened) = &primary.late_opening {
            self.open_revoked(primary, opened)?;
        }
        self.assign_timeline(primary)?;
        if self.level >= Level::V0_7 {
            self.operations.continue_restore(index, &primary.node);
        }
        if let (StartKind::Initial, Some(identifier)) = (primary.kind, primary.system_identifier) {
            self.system_identifier = Some(identifier);
            self.journal_push(JournalEntry::new(
                primary.epoch,
                Cause::Formation,
                primary.at.clone(),
            ));
        }
        let is_synchronous = primary.kind == StartKind::Promotion && self.is_synchronous_election();
        if let Some(entry) = self.journal_entry(primary.epoch) {
            entry.is_synchronous = is_synchronous;
            entry.has_all_wal = primary.has_all_wal;
            entry.primary = Some(primary.node.clone());
            entry.timeline = Some(primary.timeline);
            entry.kind = Some(primary.kind);
            entry.evidence.clone_from(&primary.evidence);
            entry.lost = primary.lost;
            entry.steps.clone_from(&primary.steps);
        }
        let previous = match &self.phase {
            Phase::Revoked(revoked) => revoked.previous.as_ref().map(|record| record.node.clone()),
            Phase::Empty | Phase::Bootstrap { .. } | Phase::Primary(_) => None,
        };
        // After a cutover, the epoch has no previous primary.
        let previous = previous.or_else(|| Some(self.last_primary.as_ref()?.node.clone()));
        let election = self.election_of(primary);
        self.change_synchronous_primary(index, previous.as_ref(), &primary.node, election);
        self.update_upgrade_for_primary(primary);
        self.phase = Phase::Primary(PrimaryRecord {
            epoch: primary.epoch,
            node: primary.node.clone(),
            nonce: primary.nonce,
            kind: primary.kind,
            timeline: primary.timeline,
            parent: primary.parent,
            lsn: primary.lsn,
            known_end: primary.known_end,
            opened: false,
            index,
        });
        Ok(())
    }

    fn election_of(&self, primary: &Primary) -> Election {
        let Phase::Revoked(Revoked {
            cause,
            previous: Some(former),
            ..
        }) = &self.phase
        else {
            return Election::default();
        };
        if self.level < Level::V0_5 {
            return Election::default();
        }
        Election {
            lossless: self.is_synchronous_election().then_some(primary.kind),
            is_former_lost: matches!(cause, Cause::Expired { .. } | Cause::Released { .. })
                && primary.evidence.iter().all(|it| it.member != former.node),
        }
    }

    /// Whether every election since a primary last served had to keep all synchronous commits.
    fn is_synchronous_election(&self) -> bool {
        let mut attempts = self.journal.iter().rev().take_while(|entry| !entry.opened);
        self.level >= Level::V0_4
            && self.guaranteed_sets().is_some()
            && attempts.all(|entry| {
                entry.cause.accepts_loss_for().is_none() && entry.cause != Cause::ClusterPromoted
            })
    }

    /// The number of a timeline is used up when it is assigned, whether the promotion succeeds or
    /// not (P6).
    fn assign_timeline(&mut self, primary: &Primary) -> Applied {
        match (primary.kind, &primary.fork_id) {
            (StartKind::Initial, _) => self.lineage = Lineage::new(primary.timeline),
            (StartKind::Promotion, Some(fork_id)) => {
                if primary.timeline <= self.lineage.highest || primary.parent >= primary.timeline {
                    return Err(Refusal::Timeline {
                        timeline: primary.timeline,
                        highest: self.lineage.highest,
                    });
                }
                self.lineage.highest = primary.timeline;
                let fork = Fork {
                    node: Some(primary.node.clone()),
                    epoch: primary.epoch,
                    parent: primary.parent,
                    fork_lsn: primary.lsn,
                    fork_id: fork_id.clone(),
                    fork_row_lsn: None,
                };
                self.lineage.forks.insert(primary.timeline, fork);
            }
            (StartKind::Promotion, None) => {
                return Err(self.out_of_phase("promote a member without a fork id"));
            }
            (StartKind::Restart | StartKind::Reinstatement, _) => {}
        }
        Ok(())
    }

    pub(super) fn apply_opened(&mut self, opened: &Opened) -> Applied {
        self.expect_epoch(opened.epoch)?;
        let Phase::Primary(record) = &mut self.phase else {
            return Err(self.out_of_phase("mark a primary as accepting writes"));
        };
        if record.opened || record.timeline != opened.timeline {
            return Err(self.out_of_phase("mark this primary as accepting writes"));
        }
        record.opened = true;
        let node = record.node.clone();
        self.record_opening(node, opened);
        Ok(())
    }

    /// Records the opening of the revoked epoch, as if it had been committed before the Revoke.
    fn open_revoked(&mut self, primary: &Primary, opened: &Opened) -> Applied {
        let fits = |previous: &PrimaryRecord| {
            !previous.opened
                && (previous.epoch, previous.timeline) == (opened.epoch, opened.timeline)
        };
        let previous = match &self.phase {
            Phase::Revoked(revoked) => revoked.previous.as_ref(),
            Phase::Empty | Phase::Bootstrap { .. } | Phase::Primary(_) => None,
        };
        if primary.kind != StartKind::Reinstatement || !previous.is_some_and(fits) {
            return Err(self.out_of_phase("mark this primary as accepting writes"));
        }
        self.record_opening(primary.node.clone(), opened);
        Ok(())
    }

    fn record_opening(&mut self, node: MemberName, opened: &Opened) {
        self.last_primary = Some(LastPrimary {
            node,
            epoch: opened.epoch,
        });
        self.lineage.head = opened.timeline;
        self.history_file = opened.history.clone().filter(|_| self.level >= Level::V0_6);
        self.history_prefix = opened.history_prefix;
        if let Some(fork) = self.lineage.forks.get_mut(&opened.timeline)
            && fork.epoch == opened.epoch
        {
            fork.fork_lsn = opened.fork_lsn.unwrap_or(fork.fork_lsn);
            fork.fork_row_lsn = opened.fork_row_lsn;
        }
        let is_measured = self.level >= Level::V0_5;
        if let Some(entry) = self.journal_entry(opened.epoch) {
            entry.opened = true;
            entry.awaits_writes = is_measured && entry.cause != Cause::Formation;
            entry.fork_lsn = opened.fork_lsn;
            entry.steps.clone_from(&opened.steps);
        }
    }

    /// Whether the current primary has opened, but its downtime is not in the journal yet.
    pub fn awaits_writes(&self) -> bool {
        self.journal.last().is_some_and(|entry| entry.awaits_writes)
    }

    pub(super) fn record_writable(
        &mut self,
        epoch: Epoch,
        downtime_ms: Option<u64>,
        routed_ms: Option<u64>,
    ) -> Applied {
        let Some(entry) = self.journal_entry(epoch).filter(|it| it.awaits_writes) else {
            return Err(self.out_of_phase("record the downtime"));
        };
        (entry.awaits_writes, entry.downtime_ms) = (false, downtime_ms);
        let name = "routed".to_owned();
        if let Some(ms) = routed_ms
            && entry.steps.iter().all(|it| it.name != name)
        {
            entry.steps.push(TimedStep { name, ms });
        }
        Ok(())
    }

    pub(super) fn begin_handover(
        &mut self,
        index: u64,
        epoch: Epoch,
        target: Option<&MemberName>,
        deadline_ms: u64,
    ) -> Applied {
        self.expect_epoch(epoch)?;
        if let Some(target) = target {
            self.expect_data_member(target)?;
        }
        if self.handover.is_some() || !self.primary().is_some_and(|record| record.opened) {
            return Err(self.out_of_phase("start a switchover"));
        }
        self.handover = Some(Handover {
            epoch,
            target: target.cloned(),
            deadline_ms,
            index,
            by: None,
        });
        Ok(())
    }

    pub(super) fn end_handover(&mut self, epoch: Epoch) -> Applied {
        self.expect_epoch(epoch)?;
        match self.handover.take() {
            Some(_) => {
                self.record_failed_cutover();
                Ok(())
            }
            None => Err(self.out_of_phase("cancel a switchover")),
        }
    }

    pub(super) fn journal_push(&mut self, entry: JournalEntry) {
        self.journal.push(entry);
        while self.journal.len() > JOURNAL_ENTRIES_MAX {
            // Drop repeated entries first. Otherwise a member that fails to start all night would
            // push out the original cause, and what was lost.
            let repeated = |pair: &[JournalEntry]| pair[0].is_repeated_by(&pair[1]);
            let least = self.journal.windows(2).position(repeated);
            self.journal.remove(least.unwrap_or(0));
        }
    }

    pub(super) fn journal_entry(&mut self, epoch: Epoch) -> Option<&mut JournalEntry> {
        self.journal
            .iter_mut()
            .rev()
            .find(|entry| entry.epoch == epoch)
    }
}
