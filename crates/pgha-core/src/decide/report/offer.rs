//! Whether a replica could commit in the primary's place. It judges that itself, because a primary
//! with a bad link sees only a part of the cluster (decision 0060).

use crate::decide::Input;
use crate::free_space::FreeSpace;
use crate::report::{MemberReport, Offer, OfferKind, Port};
use crate::settings::SyncMode;
use crate::takeover::{Eligibility, Replicas};
use crate::{Member, MemberName, takeover};

/// The offer of this member, whose report is otherwise `own`.
pub(super) fn own(input: &Input<'_>, own: &MemberReport) -> Option<Offer> {
    let (state, links) = (input.state, &own.links);
    let record = state.primary().filter(|it| it.node != own.name)?;
    let is_replica = |report| takeover::is_on_history(record, report);
    if state.eligibility(own) != Eligibility::Fit || !own.joins_elections() || !is_replica(own) {
        return None;
    }
    let others = input
        .fresh_reports()
        .filter(|it| it.name != record.node && it.joins_elections() && links.is_mutual(&it.name));
    let group = Vec::from_iter(others.chain([own]));
    if !input.is_quorum(|name| group.iter().any(|it| it.name == *name)) {
        return None;
    }
    let blames_primary = |it: &&&MemberReport| {
        let mut ports = [Port::Raft, Port::Postgres].into_iter();
        let failure = it.links.port_failure.as_ref();
        failure
            .is_some_and(|it| it.epoch == record.epoch && it.has_lasted && !it.working.is_empty())
            || ports.any(|port| {
                it.cannot_connect(&record.node, port) && !it.cannot_connect(&own.name, port)
            })
    };
    let end = group.iter().filter_map(|it| it.grant.flush_lsn).max();
    let replicas = Replicas::new(state, record, group.iter().copied(), end);
    let kind = if !replicas.has_enough_wal(own) {
        OfferKind::AfterShutdown
    } else if group.iter().filter(blames_primary).count() >= 2 {
        OfferKind::Urgent
    } else {
        OfferKind::Ready
    };
    // A standby that is impaired or has work to do first would delay any primary. If this primary is
    // the bad end, even such a standby is better than none.
    let is_standby = |name: &MemberName| {
        let report = group.iter().find(|it| it.name == *name);
        report.is_some_and(|it| {
            let is_ready = it.is_healthy() && is_replica(it) && it.backlog_class() == 0;
            let can_flush = !it.disk_hangs() && it.free_space != FreeSpace::Exhausted;
            !it.cannot_connect(&own.name, Port::Postgres)
                && (is_ready || (kind == OfferKind::Urgent && can_flush))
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
