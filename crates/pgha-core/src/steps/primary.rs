//! The steps that change the primary, or wait for one.

use std::collections::BTreeSet;

use super::progress::{Checked, Progress, begin, fail, finish};
use super::view::View;
use crate::journal::{Cause, JournalEntry};
use crate::major_upgrade::Stage;
use crate::operation::{Attempt, Change, Obstacle, Record, RefusalCode, Transition};
use crate::report::{MemberState, Processes};
use crate::{Epoch, MemberName, Reason, StartKind};

/// Replaces the primary of `from`, and never a later one.
pub(super) fn change(
    view: &View<'_>,
    record: &Record,
    from: Epoch,
    to: Option<&MemberName>,
) -> Checked {
    if record.attempt.is_none() && view.state.epoch != from {
        let text = "the primary changed in the meantime: check `pgha-ctl status`, and repeat the \
                    command if it is still needed";
        return Ok(Progress::Refused(Obstacle::new(
            RefusalCode::ChangedMeanwhile,
            text,
        )));
    }
    Ok(match hand_over(view, record, to)? {
        Progress::Interrupted(why) => Progress::Failed(why),
        other => other,
    })
}

/// Hands the current primary over, or follows the attempt that has begun.
pub(super) fn hand_over(view: &View<'_>, record: &Record, to: Option<&MemberName>) -> Checked {
    let state = view.state;
    let Some(attempt @ (Attempt::Handover { epoch, .. } | Attempt::Failover(epoch))) =
        &record.attempt
    else {
        return begin_handover(view, record, to);
    };
    if state.epoch == *epoch {
        return Ok(match &state.handover {
            Some(_) => Progress::Working(preparation(view).to_owned()),
            None => fail(
                RefusalCode::Failed,
                "the switchover was aborted; the primary is unchanged",
            ),
        });
    }
    let Some(entry) = state
        .journal
        .iter()
        .find(|it| it.epoch > *epoch && it.opened)
    else {
        return election(view);
    };
    let text = describe(entry);
    let missed = match (to, attempt) {
        (Some(to), _) if entry.primary.as_ref() != Some(to) => Some(format!("{to} could not")),
        (None, Attempt::Handover { from, .. }) if entry.primary.as_ref() == Some(from) => {
            Some("no other member could".to_owned())
        }
        _ => None,
    };
    let text = missed.as_ref().map_or_else(
        || text.clone(),
        |who| format!("{who} become primary; {text}"),
    );
    let done = |text| complete(view, entry, text);
    let Attempt::Handover { from, slots, .. } = attempt else {
        return Ok(if missed.is_some() {
            fail(RefusalCode::Failed, text)
        } else {
            done(text)
        });
    };
    // An unclean stop does no harm if the intended member took over with all WAL.
    let is_whole = entry.has_all_wal || entry.kind == Some(StartKind::Restart);
    let is_harmless = missed.is_none() && is_whole && entry.kind != Some(StartKind::Reinstatement);
    if entry.cause != Cause::Switchover && !is_harmless {
        let text = format!(
            "a failover interrupted the switchover from {from}: {text}; see `pgha-ctl explain`"
        );
        return Ok(Progress::Interrupted(Obstacle::new(
            RefusalCode::Interrupted,
            text,
        )));
    }
    if missed.is_some() {
        return Ok(fail(RefusalCode::Failed, text));
    }
    let Some(slot) = view.lost_slot(entry.epoch, slots) else {
        return Ok(done(text));
    };
    let text = format!("{text}, but slot {slot} was lost: resynchronize its consumer");
    Ok(if record.allow_slot_loss {
        done(text)
    } else {
        fail(RefusalCode::SlotLost, text)
    })
}

/// What the primary is doing for its handover.
fn preparation<'a>(view: &'a View<'_>) -> &'a str {
    let report = view.primary().and_then(|name| view.report(name));
    let detail = report
        .filter(|it| it.state == MemberState::Running && it.reason == Some(Reason::Handover))
        .and_then(|it| it.detail.as_deref());
    detail.unwrap_or("running a checkpoint, then stopping the old primary")
}

/// Completes a change of primary, with its downtime once that is known.
fn complete(view: &View<'_>, entry: &JournalEntry, text: String) -> Progress {
    let finish = |text| Transition::Finish(text, Some(entry.epoch));
    if entry.awaits_writes && entry.epoch == view.state.epoch {
        let text = format!("{text}, but does not accept writes yet: see `pgha-ctl status`");
        return Progress::Provisional(Obstacle::new(RefusalCode::NoPrimary, &text), finish(text));
    }
    let downtime = entry.downtime_ms.map(|ms| format!("; downtime: {ms} ms"));
    Progress::Advance(finish(text + &downtime.unwrap_or_default()), None)
}

impl View<'_> {
    /// The first of `slots` that the primary of `epoch` was promoted without, while it runs.
    pub fn lost_slot<'s>(&self, epoch: Epoch, slots: &'s BTreeSet<String>) -> Option<&'s String> {
        let primary = self.state.primary().filter(|it| it.epoch == epoch)?;
        let report = self.report(&primary.node)?;
        let runs = report.evidence.processes == Processes::Primary && report.replayed.is_some();
        report.missing_slot(slots).filter(|_| runs)
    }
}

fn begin_handover(view: &View<'_>, record: &Record, to: Option<&MemberName>) -> Checked {
    let primary = view.serving_primary()?;
    if view.state.handover.is_some() {
        let text = format!(
            "{} is already handing over: wait for the new primary",
            primary.node
        );
        return Err(Obstacle::new(RefusalCode::Conflict, text));
    }
    if to != Some(&primary.node) {
        view.check_successor(to, record.allow_slot_loss, None)?;
    }
    let change = Change::Switchover {
        epoch: primary.epoch,
        to: to.cloned(),
        deadline_ms: record.handover_deadline_ms(),
    };
    Ok(begin(view.handover_attempt(primary, to), Some(change)))
}

fn describe(entry: &JournalEntry) -> String {
    let primary = entry.primary.clone().unwrap_or_default();
    let timeline = entry.timeline.unwrap_or_default();
    format!(
        "{primary} is primary (epoch {}, timeline {timeline})",
        entry.epoch
    )
}

/// The state of a cluster in which no member accepts writes. A promotion has its own timeout.
fn election(view: &View<'_>) -> Checked {
    let epoch = view.state.epoch;
    match view.state.primary().filter(|it| !it.opened) {
        Some(record) => Ok(Progress::Working(format!(
            "{} is becoming primary (epoch {epoch})",
            record.node
        ))),
        None => {
            let text =
                format!("no member is accepting writes yet (epoch {epoch}): see `pgha-ctl status`");
            Err(Obstacle::new(RefusalCode::NoPrimary, text))
        }
    }
}

pub(super) fn await_primary(view: &View<'_>) -> Checked {
    match view.serving_primary() {
        Ok(record) => Ok(finish(format!(
            "{} is primary in epoch {}",
            record.node, record.epoch
        ))),
        Err(_) => election(view),
    }
}

pub(super) fn await_demotion(view: &View<'_>) -> Checked {
    match view.primary() {
        Some(name) => Err(Obstacle::new(
            RefusalCode::Failed,
            format!("the primary {name} has not stopped yet"),
        )),
        None => Ok(finish(
            "the cluster has stopped accepting writes".to_owned(),
        )),
    }
}

/// A major upgrade has its own state machine. This step only observes the result.
pub(super) fn await_upgrade(view: &View<'_>, wanted: Option<u32>) -> Checked {
    let stage = view.state.upgrade.as_ref().map(|upgrade| &upgrade.stage);
    Ok(match (wanted, stage) {
        (None, None) => finish("the major upgrade is cleaned up".to_owned()),
        (Some(major), _) if view.state.major == wanted => match view.serving_primary() {
            Ok(_) => finish(format!("PostgreSQL {major} is live")),
            Err(_) => election(view)?,
        },
        (Some(_), Some(Stage::Preparing)) if view.state.upgrade.iter().any(|it| it.deferred) => {
            Progress::Working(
                "the cutover waits for `pgha-ctl upgrade postgres cutover`".to_owned(),
            )
        }
        (None, Some(_)) | (Some(_), Some(Stage::Preparing | Stage::Switching)) => {
            Progress::Working("see `pgha-ctl upgrade postgres` for the progress".to_owned())
        }
        (Some(major), Some(Stage::Ending { why })) => fail(
            RefusalCode::Failed,
            format!("there was no cutover to PostgreSQL {major}: {why}"),
        ),
        (Some(major), None | Some(Stage::Switched)) => fail(
            RefusalCode::Failed,
            format!("there was no cutover to PostgreSQL {major}: see `pgha-ctl events`"),
        ),
    })
}
