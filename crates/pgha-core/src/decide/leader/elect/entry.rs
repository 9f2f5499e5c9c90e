//! The entry that names the primary, with its evidence.

use super::candidate::Candidate;
use super::election::Election;
use super::lag::{known_end, shared_lsn};
use crate::command::Primary;
use crate::decide::Input;
use crate::decide::input::step;
use crate::journal::{Cause, Evidence, LostRange, TimedStep};
use crate::{StartKind, TimelineId};

/// Timeline ids skipped when a standby cluster is promoted. The former source can fail over this
/// often before an id collides.
const TIMELINE_GAP: u32 = 30;

pub(super) fn entry(
    election: &Election<'_>,
    candidates: &[Candidate<'_>],
    chosen: &Candidate<'_>,
) -> Primary {
    let (input, position) = (election.input, chosen.wal_position);
    let own = position.position.timeline;
    let kind = match (position.former_primary, position.running) {
        (true, true) => StartKind::Reinstatement,
        (true, false) => StartKind::Restart,
        (false, _) => StartKind::Promotion,
    };
    let promoted = kind == StartKind::Promotion;
    let end = position.position.end;
    let known_end = known_end(election).lsn;
    let lost = LostRange {
        from: shared_lsn(election, &position.position),
        to: known_end,
        is_final: false,
    };
    // A loss that an operator has accepted is not counted again in the next election.
    let accepted = election.accepts_loss_for(&chosen.report.name);
    let late_opening = chosen
        .report
        .opened
        .clone()
        .filter(|_| kind == StartKind::Reinstatement);
    Primary {
        epoch: input.state.epoch,
        node: chosen.report.name.clone(),
        nonce: chosen.report.nonce,
        kind,
        timeline: if promoted {
            next_timeline(election)
        } else {
            own
        },
        parent: own,
        lsn: end,
        known_end: if accepted { end } else { known_end },
        fork_id: promoted.then(|| input.fresh.fork_id.clone()),
        system_identifier: None,
        at: input.fresh.at.clone(),
        evidence: candidates.iter().map(evidence).collect(),
        lost: (promoted && lost.bytes() > 0).then_some(lost),
        steps: steps(input),
        late_opening: late_opening.map(Box::new),
        has_all_wal: lost.bytes() == 0 && is_end_exact(election),
    }
}

/// Whether the previous primary has stopped and has reported where its WAL ends.
fn is_end_exact(election: &Election<'_>) -> bool {
    let Election {
        reports, revoked, ..
    } = *election;
    let released = (revoked.previous.as_ref()).and_then(|it| reports.released(it.epoch));
    let mut positions = election.answers.iter().map(|answer| answer.wal_position);
    released.is_some_and(|note| note.shutdown_lsn.is_some())
        || positions.any(|it| it.former_primary && !it.running && it.end_is_exact)
}

/// The timeline for the promotion. A former source may return unaware of it, and keep counting from
/// the same id. With a shared id, `pg_rewind` would find nothing to rewind, and all its data would
/// have to be re-cloned.
fn next_timeline(election: &Election<'_>) -> TimelineId {
    let Election {
        input,
        reports,
        revoked,
        ..
    } = *election;
    let next = input.state.lineage.next_timeline(reports.timelines());
    match revoked.cause {
        Cause::ClusterPromoted => TimelineId(next.0.saturating_add(TIMELINE_GAP)),
        _ => next,
    }
}

fn evidence(candidate: &Candidate<'_>) -> Evidence {
    Evidence {
        member: candidate.report.name.clone(),
        timeline: candidate.wal_position.position.timeline,
        end_of_wal: candidate.wal_position.position.end,
        former_primary: candidate.wal_position.former_primary,
        refused: candidate.refused.clone(),
    }
}

/// The Revoke's steps, then how long it took to commit and until the reports were in.
fn steps(input: &Input<'_>) -> Vec<TimedStep> {
    let entry = input
        .state
        .journal
        .iter()
        .rev()
        .find(|entry| entry.epoch == input.state.epoch);
    let mut steps = entry.map(|entry| entry.steps.clone()).unwrap_or_default();
    let before = steps.iter().map(|s| s.ms).max().unwrap_or(0);
    let span = |from: crate::Mono, to: crate::Mono| {
        u64::try_from(to.since(from).as_millis()).unwrap_or(u64::MAX)
    };
    let revoked = before
        + input
            .since
            .proposed
            .map_or(0, |at| span(at, input.since.epoch));
    steps.push(step("revoked", revoked));
    steps.push(step(
        "reported",
        revoked + span(input.since.epoch, input.now),
    ));
    steps
}
