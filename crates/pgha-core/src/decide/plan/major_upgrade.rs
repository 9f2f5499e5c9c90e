//! The Raft leader's part in a major upgrade: it decides on the cutover.

use std::time::Duration;

use super::Reports;
use super::automatic::order;
use crate::decide::shadows::{all_are, standbys, standbys_are, twin_of};
use crate::decide::{Decision, Input};
use crate::journal::Cause;
use crate::major_upgrade::{IN_PLACE_MAX_MS, Seal, Stage, Step, TwinState, Upgrade};
use crate::operation::Change;
use crate::state::{PrimaryRecord, Revoked};
use crate::{Lsn, Reason, TimelineId};

/// Time for the checkpoints of the primary and the shadows.
const DEADLINE_MS: u64 = 120_000;
/// How long clients wait for the cutover proof. After that, the serving version continues.
const SEAL_MAX: Duration = Duration::from_secs(3);
/// Each further try allows this much more: the time grows with the number of databases.
const SEAL_STEP: Duration = Duration::from_secs(2);
/// An in-place upgrade gets one attempt. The long wait for the conversion begins only if the
/// subscriber reports within this time that it has all WAL.
const SHOWN_MAX: Duration = Duration::from_secs(15);
/// The maximum number of cutover attempts. Each one blocks clients.
const TRIES_MAX: u32 = 3;
/// How long the subscriber may be unreachable. Meanwhile the primary retains WAL for it and refuses
/// schema changes.
const AWAY_MAX: Duration = Duration::from_secs(60);
/// How long the subscriber of a rollback path may be unreachable. That path cannot be rebuilt.
const FORMER_AWAY_MAX: Duration = Duration::from_secs(3600);

/// Takes the next step while a primary serves.
pub(super) fn go_on(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    let upgrade = input.state.upgrade.as_ref();
    if let Some(step) = upgrade.and_then(|upgrade| next(input, record, upgrade)) {
        decision.propose(order(input, "pgha", Change::Upgrade(step)));
    }
}

fn next(input: &Input<'_>, record: &PrimaryRecord, upgrade: &Upgrade) -> Option<Step> {
    let index = upgrade.index;
    if let Stage::Ending { why } = &upgrade.stage {
        let is_gone = twin_of(input, upgrade, &record.node)?.state == TwinState::Gone;
        let why = why.clone();
        return is_gone.then_some(Step::Done { index, why });
    }
    if !upgrade.has_twins() {
        let why = format!("PostgreSQL {} serves", upgrade.serves);
        return Some(Step::End { index, why });
    }
    if let Some(why) = failure(input, upgrade) {
        return Some(Step::End { index, why });
    }
    if upgrade.stage == Stage::Switched || upgrade.rehearsal {
        return None;
    }
    if let Some(why) = refusal(input, upgrade) {
        let why = format!(
            "PostgreSQL {} could not take over; {}: {why}",
            upgrade.other, upgrade.lead
        );
        return Some(match upgrade.former {
            Some(_) => Step::Stay { index, why },
            None => Step::End { index, why },
        });
    }
    let lead = twin_of(input, upgrade, &upgrade.lead)?;
    let may =
        upgrade.stage == Stage::Preparing && input.state.handover.is_none() && !input.state.paused;
    let is_ready = upgrade.is_verified(lead) && all_are(input, upgrade, TwinState::Following);
    (may && is_ready).then(|| Step::Switch {
        index,
        epoch: record.epoch,
        deadline_ms: DEADLINE_MS,
        compared: upgrade.verdict(lead).map(|it| it.text.clone()),
    })
}

/// Why the requested cutover is refused, if it is.
fn refusal<'a>(input: &Input<'a>, upgrade: &Upgrade) -> Option<&'a str> {
    let lead = twin_of(input, upgrade, &upgrade.lead);
    let verdict = lead.and_then(|lead| upgrade.verdict(lead));
    if let Some(verdict) = verdict.filter(|it| !it.equal) {
        return Some(&verdict.text);
    }
    let is_spent = upgrade.tries >= if upgrade.in_place { 1 } else { TRIES_MAX };
    let last = lead
        .map(|lead| lead.text.as_str())
        .filter(|text| !text.is_empty());
    let last = last.unwrap_or("its sidecar was away");
    let why = lead_is_barred(input, upgrade).or_else(|| is_spent.then_some(last));
    why.filter(|_| upgrade.stage == Stage::Preparing)
}

/// Why no election would choose the subscriber, if so. It may be the only member with a complete
/// shadow.
fn lead_is_barred(input: &Input<'_>, upgrade: &Upgrade) -> Option<&'static str> {
    input.state.members.get(&upgrade.lead)?.kept_from_leading()
}

/// Why the shadows can never take over, if so.
fn failure(input: &Input<'_>, upgrade: &Upgrade) -> Option<String> {
    let lead = &upgrade.lead;
    if !input.state.members.contains_key(lead) {
        return Some(format!("{lead} is no member any more"));
    }
    let most = match upgrade.former {
        Some(_) => FORMER_AWAY_MAX,
        None => AWAY_MAX,
    };
    let heard = input.peers.get(lead).map(|heard| heard.at);
    let away = input
        .now
        .since(heard.unwrap_or_default().max(input.since.phase));
    if *lead != input.me.name && away > most {
        return Some(format!("{lead} has not answered for {} s", most.as_secs()));
    }
    let names = input.state.members.keys();
    let mut needed = names.filter(|name| *name == lead || upgrade.former.is_none());
    needed.find_map(|name| {
        let twin = twin_of(input, upgrade, name)?;
        (twin.state == TwinState::Failed).then(|| format!("{name}: {}", twin.text))
    })
}

/// Makes the shadows the cluster's data once they have everything that the primary wrote. Returns
/// false if the election should proceed with the current data.
pub(super) fn exchanges(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    decision: &mut Decision,
) -> bool {
    let switching = input.state.switching();
    let Some(upgrade) = switching.filter(|_| revoked.cause == Cause::Switchover) else {
        return false;
    };
    let until = input.since.phase + patience(input, reports, revoked, upgrade);
    let lead = reports.fresh(&upgrade.lead);
    let may_lead = lead_is_barred(input, upgrade).is_none()
        && lead.is_none_or(|lead| lead.unable_to_lead().is_none());
    let twin = twin_of(input, upgrade, &upgrade.lead).filter(|twin| upgrade.is_verified(twin));
    match twin.map(|twin| twin.state) {
        _ if input.now >= until || !may_lead => return false,
        None | Some(TwinState::Failed | TwinState::Building) => return false,
        Some(TwinState::Unsealed(index)) if index == revoked.index => return false,
        Some(TwinState::Sealed(_)) if standbys(input, upgrade).is_none() => return false,
        Some(TwinState::Sealed(seal)) if is_whole(input, reports, revoked, upgrade, &seal) => {
            let (index, to) = (upgrade.index, upgrade.other);
            let waited = input.now.since(input.since.phase).as_millis();
            let waited_ms = u64::try_from(waited).unwrap_or(u64::MAX);
            let step = Step::Exchange {
                index,
                to,
                seal,
                waited_ms,
            };
            decision.propose(order(input, "pgha", Change::Upgrade(step)));
        }
        Some(_) => {}
    }
    decision.wake(input.now, until);
    let text = format!(
        "PostgreSQL {} takes over on {}",
        upgrade.other, upgrade.lead
    );
    decision.why.cluster = Some((Reason::VersionChanges, text));
    true
}

/// How long the election waits for the cutover proof.
fn patience(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    upgrade: &Upgrade,
) -> Duration {
    // A host that converts is busy, and may report late.
    let lead = reports.fresh(&upgrade.lead);
    let lead = lead.or_else(|| input.living(&upgrade.lead));
    let standing = lead.and_then(|lead| lead.standing.as_ref());
    let has = standing.map(|it| (it.position.timeline, it.position.end));
    match upgrade.in_place {
        false => SEAL_MAX + SEAL_STEP * upgrade.tries,
        true if has.is_some_and(|has| covers(reports, revoked, has)) => {
            Duration::from_millis(IN_PLACE_MAX_MS)
        }
        true => SHOWN_MAX,
    }
}

/// Whether the proof covers the primary's WAL, and the standby shadows have all of the subscriber's
/// WAL (P14).
fn is_whole(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    upgrade: &Upgrade,
    seal: &Seal,
) -> bool {
    let holds_all = |state| matches!(state, TwinState::Holds(end) if end >= seal.end.1);
    seal.revoke == revoked.index
        && covers(reports, revoked, seal.has)
        && standbys_are(input, upgrade, holds_all)
}

/// Whether this position has the primary's WAL up to its clean stop.
fn covers(reports: &Reports<'_>, revoked: &Revoked, (timeline, has): (TimelineId, Lsn)) -> bool {
    revoked.previous.as_ref().is_some_and(|previous| {
        let stopped = reports
            .released(previous.epoch)
            .and_then(|note| note.shutdown_lsn);
        previous.timeline == timeline && stopped.is_some_and(|end| has >= end)
    })
}
