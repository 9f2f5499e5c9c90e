//! Runs operations step by step. A step ends on evidence from the members' reports, never because
//! nothing is pending (P17).

mod member;
mod plan;
mod primary;
mod progress;
mod restore;
mod target;
pub mod task;
mod view;

use std::collections::BTreeMap;
use std::time::Duration;

pub use plan::{Requested, RollingRestart};
pub use view::View;

use crate::Mono;
use crate::operation::{
    Attempt, Change, Maintenance, Obstacle, OnPrimary, Outcome, Record, RefusalCode, Step,
    Transition,
};
use progress::{Checked, Progress};

/// How long a step may be blocked. Less than the default timeout of `pgha-ctl`, so that the operator
/// sees the reason.
pub const BLOCKED_TIMEOUT: Duration = Duration::from_secs(45);
/// The same for work that is costly to start again. A host can reboot meanwhile.
const LONG_BLOCKED_TIMEOUT: Duration = Duration::from_secs(120);
/// The wait for what happens even without the operation: an unreachable member obeys `start` and
/// `stop` when it returns, and a new primary accepts writes when it has its standbys.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an interrupted step begins again.
const RETRIES_MAX: u32 = 3;

/// What to do about a running operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing: this work is under way.
    Wait(String),
    /// Nothing yet, but the time counts against the step's timeout.
    Blocked(Obstacle),
    /// Update the record, together with this change.
    Advance(Transition, Option<Change>),
}

/// Decides how a running operation continues. Its step has been `blocked` for so long.
pub fn next(view: &View<'_>, record: &Record, blocked: Duration) -> Next {
    let Some(step) = record.step() else {
        return Next::Wait(String::new());
    };
    let end = |outcome| Next::Advance(Transition::End(outcome), None);
    let refuse = |why| match record.finished.is_empty() && record.retries == 0 {
        true => end(Outcome::refused(why).shortened()),
        false => end(record.failure(why)),
    };
    let is_unbegun = record.attempt.is_none()
        && matches!(
            step,
            Step::Restart(..) | Step::Reinit(_) | Step::ChangePrimary(..)
        );
    let give_up = |mut why: Obstacle| {
        why.text += &left_behind(record, step);
        end(record.failure(why))
    };
    let checked = check(view, record, step);
    if let Some(by) = &record.canceled_by
        && may_stop(record, step, &checked)
    {
        return give_up(Obstacle::new(
            RefusalCode::Canceled,
            format!("canceled by {by}"),
        ));
    }
    match checked {
        Ok(Progress::Working(text)) => Next::Wait(text),
        Ok(Progress::Advance(transition, change)) => Next::Advance(transition, change),
        Ok(Progress::Provisional(why, _)) if blocked < BRIEF_TIMEOUT => Next::Blocked(why),
        Ok(Progress::Provisional(_, transition)) => Next::Advance(transition, None),
        Ok(Progress::Interrupted(_)) if record.retries < RETRIES_MAX => {
            Next::Advance(Transition::Retry, None)
        }
        Ok(Progress::Interrupted(why) | Progress::Failed(why)) => end(record.failure(why)),
        Ok(Progress::Refused(why)) => refuse(why),
        Err(why) if blocked < timeout(record, step, &why) => Next::Blocked(why),
        Err(why) if is_unbegun => refuse(why),
        Err(why) => give_up(why),
    }
}

fn check(view: &View<'_>, record: &Record, step: &Step) -> Checked {
    match step {
        Step::Restart(name, OnPrimary::Refuse) => {
            member::maintain(view, record, name, Maintenance::Restart)
        }
        Step::Restart(name, on_primary) => {
            let is_primary = match &record.attempt {
                Some(attempt) => matches!(attempt, Attempt::Handover { .. }),
                None if member::can_be_spared(view, record, name)? => view.primary() == Some(name),
                None => {
                    return Ok(Progress::Working(format!(
                        "waiting for the other members before restarting {name}"
                    )));
                }
            };
            let progress = match is_primary {
                true => primary::hand_over(
                    view,
                    record,
                    (*on_primary == OnPrimary::InPlace).then_some(name),
                )?,
                false => member::maintain(view, record, name, Maintenance::Restart)?,
            };
            Ok(match progress {
                // The member was promoted meanwhile, and is now restarted like any primary.
                Progress::Refused(why) if record.attempt.is_some() => Progress::Interrupted(why),
                other => other,
            })
        }
        Step::Reinit(name) => member::maintain(view, record, name, Maintenance::Reinit),
        Step::ChangePrimary(from, to) => primary::change(view, record, *from, to.as_ref()),
        Step::InstallRestore(it) => restore::install(view, record, it),
        Step::PromoteRestore(it) => restore::promote(view, record, it),
        Step::Drain(name) => Ok(member::drain(view, name)),
        Step::AwaitServing(name) => member::await_serving(view, record, name),
        Step::AwaitRunning(name) => member::await_running(view, record, name),
        Step::AwaitStopped(name) => member::await_stopped(view, record, name),
        Step::AwaitReplay(name) => member::await_replay(view, record, name),
        Step::AwaitVersion(name, version) => member::await_version(view, record, name, version),
        Step::AwaitPrimary => primary::await_primary(view),
        Step::AwaitDemotion => primary::await_demotion(view),
        Step::AwaitUpgrade(major) => primary::await_upgrade(view, *major),
        Step::Task { member, nonce, .. } => task::watch(view, record, member, *nonce),
    }
}

/// Whether a canceled operation can end now. A result that is already there is recorded first. A
/// change of primary cannot be withdrawn, and a task stops itself.
fn may_stop(record: &Record, step: &Step, checked: &Checked) -> bool {
    match checked {
        Ok(Progress::Advance(Transition::Finish(..), None) | Progress::Provisional(..)) => false,
        Ok(Progress::Working(_)) => {
            !matches!(step, Step::Task { .. })
                && !matches!(
                    record.attempt,
                    Some(Attempt::Handover { .. } | Attempt::Failover(_))
                )
        }
        _ => true,
    }
}

fn timeout(record: &Record, step: &Step, why: &Obstacle) -> Duration {
    let is_costly = |step: &Step| {
        matches!(
            step,
            Step::Reinit(_)
                | Step::Restart(_, OnPrimary::Switchover | OnPrimary::InPlace)
                | Step::AwaitUpgrade(_)
        )
    };
    match step {
        Step::AwaitRunning(_) | Step::AwaitStopped(_) if why.code == RefusalCode::Unreachable => {
            BRIEF_TIMEOUT
        }
        // The cluster still serves, and the restored data may have WAL to replay.
        Step::InstallRestore(_) => LONG_BLOCKED_TIMEOUT,
        _ if record.parent.is_some() || record.steps.iter().any(is_costly) => LONG_BLOCKED_TIMEOUT,
        _ => BLOCKED_TIMEOUT,
    }
}

/// What remains of a step that is abandoned, as the end of a sentence.
fn left_behind(record: &Record, step: &Step) -> String {
    match (step, &record.attempt) {
        (Step::InstallRestore(it) | Step::PromoteRestore(it), _) => {
            restore::left_behind(&it.member)
        }
        (_, Some(Attempt::Handover { .. } | Attempt::Failover(_))) => {
            "; the change of primary has begun and continues".to_owned()
        }
        (Step::Restart(name, _), Some(_)) => format!("; the restart of {name} may have begun"),
        (Step::Reinit(name), Some(_)) if record.in_place => {
            format!(
                "; if {name} has begun to overwrite its data, it continues until the data is complete"
            )
        }
        (Step::Reinit(name), Some(_)) => {
            format!("; {name} keeps its old data unless its clone was complete")
        }
        (Step::AwaitStopped(name), _) => {
            format!("; {name} is marked as stopped, but PostgreSQL may still be running there")
        }
        (Step::AwaitRunning(name), _) => {
            format!("; {name} is not marked as stopped, but PostgreSQL may not be running there")
        }
        (Step::Task { member, .. }, _) => format!("; it is not known how far {member} got"),
        _ => String::new(),
    }
}

/// For how long work has been blocked, by the Raft index at which it began. Time with progress does
/// not count, so a clone of hours survives brief outages.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct BlockedTimes(BTreeMap<u64, (Duration, Mono)>);

impl BlockedTimes {
    /// Work that was not seen blocked for longer than this has made progress meanwhile.
    const GAP_MAX: Duration = Duration::from_secs(2);
    const FORGET_AFTER: Duration = Duration::from_secs(600);

    /// The time for which this work was blocked.
    pub fn total(&self, index: u64) -> Duration {
        self.0
            .get(&index)
            .map_or(Duration::ZERO, |(total, _)| *total)
    }

    /// Records which work is blocked now.
    pub fn record(&mut self, blocked: &[u64], now: Mono) {
        self.0
            .retain(|_, (_, last)| now.since(*last) < Self::FORGET_AFTER);
        for index in blocked {
            let (total, last) = self.0.entry(*index).or_insert((Duration::ZERO, now));
            if now.since(*last) <= Self::GAP_MAX {
                *total += now.since(*last);
            }
            *last = now;
        }
    }
}
