//! A logical consumer misses rows only after an unplanned failover, and gets an error first.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pgha_core::Lsn;

use super::evidence::Evidence;
use crate::journal::{FaultKind, Period};
use crate::reports::Event;

/// A fault this long before a switchover is recorded may have come after the check of the slots.
const HANDOVER_TIME: Duration = Duration::from_secs(3);

/// The events that announce a new slot, each with the position at which the slot starts.
fn creations<'a>(evidence: &'a Evidence<'_>, slot: &str) -> Result<Vec<(&'a Event, Lsn)>> {
    let events = evidence.reported.events.iter();
    events
        .filter(|event| event.kind == "slot_made" && event.text.contains(slot))
        .map(|event| {
            let start = event.text.split(' ').find_map(|word| word.parse().ok());
            Ok((
                event,
                start.with_context(|| format!("no position in {event:?}"))?,
            ))
        })
        .collect()
}

pub(super) fn missed_rows_are_announced(evidence: &Evidence<'_>) -> Result<()> {
    for (slot, received) in &evidence.consumed {
        let (got, missed): (Vec<_>, Vec<_>) = evidence
            .kept()
            .partition(|row| received.contains(&row.key()));
        evidence
            .journal
            .count("rows missed by consumers", missed.len());
        for row in missed {
            // The slot must start between this row and the writer's next row that arrived.
            let later = got
                .iter()
                .filter(|it| it.attempt.writer == row.attempt.writer);
            // That row's position precedes its commit, so the one after it gives the bound.
            let bound = later.filter(|it| it.key() > row.key()).nth(1);
            let is_announced = evidence.new_slots[slot].iter().any(|start| {
                row.attempt.before_commit <= Some(*start)
                    && bound.is_none_or(|next| Some(*start) <= next.attempt.before_commit)
            });
            ensure!(is_announced, "slot {slot} skipped {row:?} without an error");
        }
    }
    Ok(())
}

pub(super) fn switchovers_keep_slots(evidence: &Evidence<'_>) -> Result<()> {
    let journal = evidence.journal;
    let invocations = journal.invocations.borrow();
    for (slot, _) in &evidence.consumed {
        for (event, start) in creations(evidence, slot)? {
            let created = journal.clock.parse(&event.at)?;
            let promotion = evidence.reported.history.values().rfind(|change| {
                event.member.as_ref() == Some(&change.entry.primary)
                    && change.entry.fork_lsn <= Some(start)
                    && journal
                        .clock
                        .parse(&change.at)
                        .is_ok_and(|at| at <= created)
            });
            let Some(change) = promotion.filter(|change| change.is_completed_switchover()) else {
                continue;
            };
            let at = journal.clock.parse(&change.at)?;
            let by = change.by.as_deref().unwrap_or_default();
            let command = invocations.iter().find(|it| it.is_requester(by));
            let is_allowed = command.is_some_and(|it| it.line.contains("--allow-slot-loss"));
            let handover = Period::new(at, created).starting_earlier(HANDOVER_TIME);
            let is_forced = journal.has_fault(|fault| {
                // A host that shuts down waits only for a bounded time.
                let could_not_wait = fault.kind == FaultKind::Shutdown
                    && fault.members.first() == change.entry.previous_primary.as_ref()
                    && fault.period.contains(at);
                let hit_target = fault.members.contains(&change.entry.primary)
                    && handover.contains(fault.period.from);
                could_not_wait || hit_target
            });
            let drill_passed = invocations.iter().any(|it| {
                let is_own = by == "rehearsal" || it.is_requester(by);
                is_own && it.line.starts_with("rehearse") && it.is_done() && it.period.contains(at)
            });
            ensure!(
                is_allowed || (is_forced && !drill_passed),
                "the switchover of epoch {} by {by} lost a slot: {}",
                change.entry.epoch,
                event.text
            );
        }
    }
    Ok(())
}
