//! Whether a replica could commit in the primary's place. It judges that itself, because a primary
//! with a bad link sees only a part of the cluster (decision 0060).

use crate::decide::Input;
use crate::report::{MemberReport, Offer, OfferKind, Port, ReadStatus};
use crate::settings::SyncMode;
use crate::state::PrimaryRecord;
use crate::sync::{SyncReport, may_promote};
use crate::{Lsn, Member, MemberName};

/// The offer of this member, whose report is otherwise `own`.
pub(in crate::decide) fn own(input: &Input<'_>, own: &MemberReport) -> Option<Offer> {
    let (state, links) = (input.state, &own.links);
    let record = state.primary().filter(|it| it.node != own.name)?;
    let is_eligible = state.members.get(&own.name)?.no_failover_reason().is_none();
    if !is_eligible || !stays(own) || !is_replica(own) || !own.is_healthy() {
        return None;
    }
    let others = input
        .fresh_reports()
        .filter(|it| it.name != record.node && stays(it) && links.is_mutual(&it.name));
    let group = Vec::from_iter(others.chain([own]));
    if !input.is_quorum(|name| group.iter().any(|it| it.name == *name)) {
        return None;
    }
    let blames_primary = |it: &&&MemberReport| {
        let mut ports = [Port::Raft, Port::Postgres].into_iter();
        ports.any(|port| {
            it.cannot_connect(&record.node, port) && !it.cannot_connect(&own.name, port)
        })
    };
    let replicas = Vec::from_iter(group.iter().copied().filter(|it| is_replica(it)));
    let end = group.iter().filter_map(|it| it.grant.flush_lsn).max();
    let kind = if !has_enough_wal(input, record, &replicas, own, end) {
        OfferKind::AfterShutdown
    } else if group.iter().filter(blames_primary).count() >= 2 {
        OfferKind::Urgent
    } else {
        OfferKind::Ready
    };
    // A standby with work to do first would delay any primary, unless that work needs a link.
    let is_standby = |name: &MemberName| {
        let report = group.iter().find(|it| it.name == *name);
        report.is_some_and(|it| {
            let is_ready = is_replica(it) && it.backlog_class() == 0;
            it.is_healthy()
                && !it.cannot_connect(&own.name, Port::Postgres)
                && (is_ready || kind == OfferKind::Urgent)
        }) && state
            .members
            .get(name)
            .is_some_and(|it: &Member| !(it.tags.no_fallback && it.cascades(&own.name)))
    };
    let can_commit =
        state.settings.sync_mode != SyncMode::Strict || state.has_standbys(&own.name, is_standby);
    can_commit.then(|| Offer {
        epoch: record.epoch,
        kind,
        member: own.name.clone(),
    })
}

/// The offers for the current epoch in one report.
pub(super) fn offers_in<'a>(
    input: &Input<'_>,
    report: &'a MemberReport,
) -> impl Iterator<Item = &'a Offer> + use<'a> {
    let epoch = input.state.epoch;
    let offers = report.links.offer.iter().chain(&report.links.relayed);
    offers.filter(move |it| it.epoch == epoch)
}

/// Whether an election could promote `candidate` if only `replicas` answered. The primary's WAL is
/// known to reach `end`.
pub(super) fn has_enough_wal(
    input: &Input<'_>,
    record: &PrimaryRecord,
    replicas: &[&MemberReport],
    candidate: &MemberReport,
    end: Option<Lsn>,
) -> bool {
    let Some(in_force) = input.state.guaranteed_sets() else {
        let end = end.unwrap_or_default().max(record.lsn);
        let lag = candidate.received.unwrap_or_default().bytes_behind(end);
        return lag <= input.state.settings.max_lag_on_failover;
    };
    // Only the number of answers matters: the candidate can fetch WAL that another replica has.
    let answer = |report: &&MemberReport| SyncReport {
        member: report.name.clone(),
        end: Lsn::ZERO,
        has_promotion_point: report.received >= Some(record.lsn),
        former_primary: false,
    };
    let answers = Vec::from_iter(replicas.iter().map(answer));
    may_promote(in_force, &answers, &candidate.name).is_ok()
}

/// Whether the member will take part in an election.
const fn stays(report: &MemberReport) -> bool {
    !report.shutting_down && !report.health.store_stalls
}

/// Whether its PostgreSQL answers, with data on the cluster's timeline history.
fn is_replica(report: &MemberReport) -> bool {
    matches!(
        report.reading,
        Some(ReadStatus::Current | ReadStatus::Behind)
    ) && !report.disk_hangs()
}
