//! The Raft leader's part in a major upgrade: it decides on the cutover.

use std::time::Duration;

use super::automatic::operation;
use super::reports::Reports;
use crate::decide::member::shadows::{all_in_state, all_standbys_match, shadow_of, standbys};
use crate::decide::{Decision, Input};
use crate::journal::Cause;
use crate::major_upgrade::{
    CutoverProof, IN_PLACE_TIMEOUT_MS, ShadowState, Stage, Upgrade, UpgradeStep,
};
use crate::operation::Change;
use crate::state::{PrimaryRecord, Revoked};
use crate::{Lsn, Reason, TimelineId};

/// Time for the checkpoints of the primary and the shadows.
const DEADLINE_MS: u64 = 120_000;
/// How long clients wait for the cutover proof. After that, the serving version continues.
const PROOF_TIMEOUT: Duration = Duration::from_secs(3);
/// Each further try allows this much more: the time grows with the number of databases.
const PROOF_TIMEOUT_INCREMENT: Duration = Duration::from_secs(2);
/// An in-place upgrade gets one attempt. The long wait for the conversion begins only if the
/// subscriber reports within this time that it has all WAL.
const WAL_REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of cutover attempts. Each one blocks clients.
const TRIES_MAX: u32 = 3;
/// How long the subscriber may be unreachable. Meanwhile the primary retains WAL for it and refuses
/// schema changes.
const SHADOW_ABSENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the subscriber of a rollback path may be unreachable. That path cannot be rebuilt.
const ROLLBACK_ABSENCE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Takes the next step while a primary serves.
pub(super) fn advance(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    let upgrade = input.state.upgrade.as_ref();
    if let Some(step) = upgrade.and_then(|upgrade| next_step(input, record, upgrade)) {
        decision.propose(operation(input, "pgha", Change::Upgrade(step)));
    }
}

fn next_step(input: &Input<'_>, record: &PrimaryRecord, upgrade: &Upgrade) -> Option<UpgradeStep> {
    let index = upgrade.index;
    if let Stage::Ending { why } = &upgrade.stage {
        let is_gone = shadow_of(input, upgrade, &record.node)?.state == ShadowState::Gone;
        let why = why.clone();
        return is_gone.then_some(UpgradeStep::Done { index, why });
    }
    if !upgrade.has_shadows() {
        let why = format!("the cluster is running PostgreSQL {}", upgrade.serves);
        return Some(UpgradeStep::End { index, why });
    }
    if let Some(why) = failure(input, upgrade) {
        return Some(UpgradeStep::End { index, why });
    }
    if upgrade.stage == Stage::Switched || upgrade.rehearsal || upgrade.deferred {
        return None;
    }
    if let Some(why) = refusal(input, upgrade) {
        let why = format!(
            "could not cut over to PostgreSQL {}; {}: {why}",
            upgrade.other, upgrade.subscriber
        );
        return Some(match upgrade.former {
            Some(_) => UpgradeStep::Stay { index, why },
            None => UpgradeStep::End { index, why },
        });
    }
    let subscriber = shadow_of(input, upgrade, &upgrade.subscriber)?;
    let may =
        upgrade.stage == Stage::Preparing && input.state.handover.is_none() && !input.state.paused;
    let is_ready =
        upgrade.is_verified(subscriber) && all_in_state(input, upgrade, ShadowState::Following);
    (may && is_ready).then(|| UpgradeStep::Cutover {
        index,
        epoch: record.epoch,
        deadline_ms: DEADLINE_MS,
        compared: upgrade.verdict(subscriber).map(|it| it.text.clone()),
    })
}

/// Why the requested cutover is refused, if it is.
fn refusal<'a>(input: &Input<'a>, upgrade: &Upgrade) -> Option<&'a str> {
    let subscriber = shadow_of(input, upgrade, &upgrade.subscriber);
    let verdict = subscriber.and_then(|subscriber| upgrade.verdict(subscriber));
    if let Some(verdict) = verdict.filter(|it| !it.equal) {
        return Some(&verdict.text);
    }
    let is_spent = upgrade.tries >= if upgrade.in_place { 1 } else { TRIES_MAX };
    let last = subscriber
        .map(|subscriber| subscriber.text.as_str())
        .filter(|text| !text.is_empty());
    let last = last.unwrap_or("its sidecar was unreachable");
    let why = subscriber_blocker(input, upgrade).or_else(|| is_spent.then_some(last));
    why.filter(|_| upgrade.stage == Stage::Preparing)
}

/// Why no election would choose the subscriber, if so. It may be the only member with a complete
/// shadow.
fn subscriber_blocker(input: &Input<'_>, upgrade: &Upgrade) -> Option<&'static str> {
    input
        .state
        .members
        .get(&upgrade.subscriber)?
        .no_failover_reason()
}

/// Why the shadows can never take over, if so.
fn failure(input: &Input<'_>, upgrade: &Upgrade) -> Option<String> {
    let subscriber = &upgrade.subscriber;
    if !input.state.members.contains_key(subscriber) {
        return Some(format!("{subscriber} is no longer a member"));
    }
    let timeout = match upgrade.former {
        Some(_) => ROLLBACK_ABSENCE_TIMEOUT,
        None => SHADOW_ABSENCE_TIMEOUT,
    };
    let contact = input.peers.get(subscriber).map(|contact| contact.at);
    let away = input
        .now
        .since(contact.unwrap_or_default().max(input.since.phase));
    if *subscriber != input.me.name && away > timeout {
        return Some(format!(
            "{subscriber} has been unreachable for {} s",
            timeout.as_secs()
        ));
    }
    let names = input.state.members.keys();
    let mut needed = names.filter(|name| *name == subscriber || upgrade.former.is_none());
    needed.find_map(|name| {
        let shadow = shadow_of(input, upgrade, name)?;
        (shadow.state == ShadowState::Failed).then(|| format!("{name}: {}", shadow.text))
    })
}

/// Makes the shadows the cluster's data once they have everything that the primary wrote. Returns
/// false if the election should proceed with the current data.
pub(super) fn cut_over(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    decision: &mut Decision,
) -> bool {
    let switching = input.state.cutover_in_progress();
    let Some(upgrade) = switching.filter(|_| revoked.cause == Cause::Switchover) else {
        return false;
    };
    let until = input.since.phase + proof_timeout(input, reports, revoked, upgrade);
    let subscriber = reports.fresh(&upgrade.subscriber);
    let is_eligible = subscriber_blocker(input, upgrade).is_none()
        && subscriber.is_none_or(|subscriber| subscriber.promotion_blocker().is_none());
    let shadow =
        shadow_of(input, upgrade, &upgrade.subscriber).filter(|shadow| upgrade.is_verified(shadow));
    match shadow.map(|shadow| shadow.state) {
        _ if input.now >= until || !is_eligible => return false,
        None | Some(ShadowState::Failed | ShadowState::Building) => return false,
        Some(ShadowState::Unproven(index)) if index == revoked.index => return false,
        Some(ShadowState::Proven(_)) if standbys(input, upgrade).is_none() => return false,
        Some(ShadowState::Proven(proof))
            if is_proof_complete(input, reports, revoked, upgrade, &proof) =>
        {
            let (index, to) = (upgrade.index, upgrade.other);
            let waited = input.now.since(input.since.phase).as_millis();
            let waited_ms = u64::try_from(waited).unwrap_or(u64::MAX);
            let step = UpgradeStep::Exchange {
                index,
                to,
                proof,
                waited_ms,
            };
            decision.propose(operation(input, "pgha", Change::Upgrade(step)));
        }
        Some(_) => {}
    }
    decision.wake(input.now, until);
    let text = format!(
        "cutting over to PostgreSQL {} on {}",
        upgrade.other, upgrade.subscriber
    );
    decision.why.cluster = Some((Reason::VersionChanges, text));
    true
}

/// How long the election waits for the cutover proof.
fn proof_timeout(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    upgrade: &Upgrade,
) -> Duration {
    // A host that converts is busy, and may report late.
    let subscriber = reports.fresh(&upgrade.subscriber);
    let subscriber = subscriber.or_else(|| input.live_report(&upgrade.subscriber));
    let position = subscriber.and_then(|subscriber| subscriber.wal_position.as_ref());
    let has = position.map(|it| (it.position.timeline, it.position.end));
    match upgrade.in_place {
        false => PROOF_TIMEOUT + PROOF_TIMEOUT_INCREMENT * upgrade.tries,
        true if has.is_some_and(|has| covers_shutdown(reports, revoked, has)) => {
            Duration::from_millis(IN_PLACE_TIMEOUT_MS)
        }
        true => WAL_REPORT_TIMEOUT,
    }
}

/// Whether the proof covers the primary's WAL, and the standby shadows have all of the subscriber's
/// WAL (P14).
fn is_proof_complete(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    upgrade: &Upgrade,
    proof: &CutoverProof,
) -> bool {
    let holds_all = |state| matches!(state, ShadowState::Holds(end) if end >= proof.end.1);
    proof.revoke == revoked.index
        && covers_shutdown(reports, revoked, proof.has)
        && all_standbys_match(input, upgrade, holds_all)
}

/// Whether this position has the primary's WAL up to its clean stop.
fn covers_shutdown(
    reports: &Reports<'_>,
    revoked: &Revoked,
    (timeline, has): (TimelineId, Lsn),
) -> bool {
    revoked.previous.as_ref().is_some_and(|previous| {
        let stopped = reports
            .released(previous.epoch)
            .and_then(|note| note.shutdown_lsn);
        previous.timeline == timeline && stopped.is_some_and(|end| has >= end)
    })
}
