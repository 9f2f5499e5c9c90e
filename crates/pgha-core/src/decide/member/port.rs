//! Whether new clients reach the primary (P22). Only other hosts can tell, so the voters test its
//! port.

use std::collections::BTreeSet;

use crate::decide::local::PORT_TEST_INTERVAL;
use crate::decide::{Decision, Input};
use crate::report::{MemberReport, OfferKind, PortFailure};
use crate::{Epoch, Level, MemberKind, MemberName};

/// One failure may be bad luck.
const FAILURES_MIN: u32 = 2;

/// Asks for tests only while a voter receives the primary's renewals. An outage is left to the lease
/// (P15).
pub(super) fn watch(input: &Input<'_>, decision: &mut Decision) {
    let (me, epoch, own) = (&input.me.name, input.state.epoch, &input.local.grant);
    let mut others = input.fresh_reports().map(|it| &it.grant);
    let is_renewed = own.epoch == epoch && own.silent_at.is_some_and(|at| input.now < at)
        || others.any(|it| it.epoch == epoch && it.promised && !it.is_overdue);
    decision.tests_port = input.state.level >= Level::V0_7
        && is_renewed
        && input.raft.voters.values().any(|it| it == me)
        && input
            .state
            .primary()
            .is_some_and(|it| it.opened && it.node != *me);
}

/// What this member reports of its tests. A witness that reaches no port may not be meant to.
pub(super) fn failure(input: &Input<'_>) -> Option<PortFailure> {
    let tests = &input.local.host.port_tests;
    let is_excluded = input.me.kind == MemberKind::Witness && tests.working.is_empty();
    let limit = input.state.settings.lease().failover_after();
    // The fault may have begun just after the last test that passed.
    let lasted = PORT_TEST_INTERVAL * (tests.failures + 1);
    (tests.failures >= FAILURES_MIN && !is_excluded).then(|| PortFailure {
        epoch: tests.failed_in,
        error: tests.error.clone(),
        has_lasted: lasted >= limit.max(input.local.health.timeout()),
        working: tests.working.clone(),
    })
}

/// Whether a quorum cannot connect to the primary, and a member that it can connect to offers to take
/// over.
pub(in crate::decide) fn is_unreachable<'a>(
    input: &Input<'_>,
    reports: impl Iterator<Item = &'a MemberReport>,
) -> bool {
    let (reports, epoch) = (Vec::from_iter(reports), input.state.epoch);
    let working = alternatives(input, reports.iter().copied(), epoch);
    let mut offers = reports.iter().filter_map(|it| it.links.offer.as_ref());
    offers
        .any(|it| it.epoch == epoch && it.kind >= OfferKind::Ready && working.contains(&it.member))
}

/// The members that are reached instead, if a quorum has failed for long enough to connect to the
/// primary of `epoch`.
pub(in crate::decide) fn alternatives<'a>(
    input: &Input<'_>,
    reports: impl Iterator<Item = &'a MemberReport>,
    epoch: Epoch,
) -> BTreeSet<&'a MemberName> {
    let failures = Vec::from_iter(reports.filter_map(|it| {
        let failure = it.links.port_failure.as_ref()?;
        (failure.epoch == epoch && failure.has_lasted).then_some((&it.name, &failure.working))
    }));
    let is_agreed = input.is_quorum(|name| failures.iter().any(|it| it.0 == name));
    let agreed = failures.into_iter().filter(|_| is_agreed);
    agreed.flat_map(|it| it.1).collect()
}
