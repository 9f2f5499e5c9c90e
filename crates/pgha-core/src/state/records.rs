//! Applies updates to the records of operations. Conflicts are decided here, so two members cannot
//! both accept one (P17).

use super::ClusterState;
use super::refusal::{Applied, Refusal};
use crate::operation::{OutcomeKind, Record, Transition, Update};

/// How many operations may run at once.
const RUNNING_MAX: usize = 64;
/// How many ended operations are kept.
const ENDED_MAX: usize = 100;
/// Refusals are counted separately, so that a script that retries does not push out the rest.
const REFUSED_MAX: usize = 20;

impl ClusterState {
    pub(super) fn update_record(&mut self, index: u64, update: &Update) -> Applied {
        let mut record = self.record_to_update(index, update)?;
        if let Some(change) = &update.change {
            match self.apply_operation(index, change, Some(&update.id)) {
                // `start` of a member that is not marked as stopped still has to see it run.
                Ok(()) | Err(Refusal::Unchanged) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        record.advance(index, &update.at, &update.transition);
        let records = &mut self.operations.records;
        match records.iter_mut().find(|known| known.id == update.id) {
            Some(known) => *known = record,
            None => records.push(record),
        }
        self.operations.index = index;
        self.prune_records();
        Ok(())
    }

    fn record_to_update(&self, index: u64, update: &Update) -> Result<Record, Refusal> {
        match (self.operations.get(&update.id), &update.transition) {
            (None, Transition::Start(new)) => {
                if new.outcome.is_none() {
                    self.check_locks(new)?;
                }
                Ok(Record {
                    index,
                    ..*new.clone()
                })
            }
            (Some(_), Transition::Start(new)) if new.outcome.is_none() => Err(Refusal::Unchanged),
            (Some(known), _)
                if known.outcome.is_none()
                    && update.version.is_none_or(|it| it == known.version) =>
            {
                Ok(known.clone())
            }
            _ => Err(Refusal::Unchanged),
        }
    }

    fn check_locks(&self, new: &Record) -> Applied {
        if let Some(other) = self.operations.conflict(new) {
            return Err(Refusal::Conflict(other.as_obstacle().text));
        }
        // A failover, which has begun when it is recorded, is never turned away.
        let may_wait = !new.steps.is_empty() && new.attempt.is_none();
        if may_wait && self.operations.running().count() >= RUNNING_MAX {
            return Err(Refusal::Conflict(format!(
                "{RUNNING_MAX} operations are running, which is the limit: see `pgha-ctl operations list`"
            )));
        }
        Ok(())
    }

    /// Drops the operations that ended first. A long one must not vanish as soon as it ends.
    fn prune_records(&mut self) {
        let records = &mut self.operations.records;
        for (is_refused, max) in [(true, REFUSED_MAX), (false, ENDED_MAX)] {
            let ended = records.iter().enumerate().filter(|(_, record)| {
                let outcome = record.outcome.as_ref();
                outcome.is_some_and(|it| (it.kind == OutcomeKind::Refused) == is_refused)
            });
            if ended.clone().count() > max
                && let Some((oldest, _)) = ended.min_by_key(|(_, record)| record.version)
            {
                records.remove(oldest);
            }
        }
    }
}
