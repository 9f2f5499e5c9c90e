//! What prevents a failover drill from starting, or from continuing with the next member.

use pgha_core::MemberName;
use pgha_core::steps::View;
use pgha_node::context::Joined;
use pgha_node::rpc::{RefusalCode, Refused};

use super::policy::check_idle;

/// The member that takes writes.
pub(super) fn primary(joined: &Joined) -> Result<MemberName, Refused> {
    let view = joined.raft.state().borrow().clone();
    let record = view.state.primary().filter(|record| record.opened);
    let none = || {
        Refused::because(
            RefusalCode::NoPrimary,
            "no member is accepting writes: see `pgha-ctl status`",
        )
    };
    record.map(|record| record.node.clone()).ok_or_else(none)
}

/// The other members that are eligible to take over. Fails while the cluster is busy with something
/// else.
pub(super) fn candidates(joined: &Joined) -> Result<Vec<MemberName>, Refused> {
    let (primary, latest) = (primary(joined)?, joined.latest_reports());
    let state = &joined.raft.state().borrow().state.clone();
    let reports: Vec<_> = state
        .members
        .keys()
        .filter_map(|name| latest.report(name))
        .collect();
    let runs = joined.last_drill().filter(|last| last.runs_in.is_some());
    let drill_primary = runs.map(|it| it.primary).filter(|name| *name != primary);
    check_idle(state, &reports, drill_primary).map_err(|busy| busy.to_string())?;
    eligible_members(&latest.view(state))
}

fn eligible_members(targets: &View<'_>) -> Result<Vec<MemberName>, Refused> {
    let mut names = Vec::new();
    for (name, member) in targets.state.data_members() {
        if Some(name) == targets.primary() || member.no_failover_reason().is_some() {
            continue;
        }
        match targets.check_ready(name, None) {
            // These conditions are transient. Any other refusal is a finding.
            Err(why) if matches!(why.code, RefusalCode::LagTooHigh | RefusalCode::BeingCopied) => {
                return Err(why.into());
            }
            _ => names.push(name.clone()),
        }
    }
    match names.is_empty() {
        true => Err(Refused::because(
            RefusalCode::NoReplica,
            "no other member is eligible for promotion: add one",
        )),
        false => Ok(names),
    }
}

/// Why this member could not take over now.
pub(super) fn of_member(joined: &Joined, name: &MemberName) -> Option<String> {
    Some(
        joined
            .with_view(|view| view.check_ready(name, None))
            .err()?
            .text,
    )
}

/// Fails if one of these members is ready except for the copy of a declared slot.
pub(super) fn check_slots(joined: &Joined, candidates: &[MemberName]) -> Result<(), Refused> {
    joined.with_view(|view| {
        let mut ready = candidates
            .iter()
            .filter(|name| view.check_ready(name, None).is_ok());
        Ok(ready.try_for_each(|name| view.check_slots(name))?)
    })
}

/// Fails unless a drill could begin without waiting.
pub(super) fn check_now(joined: &Joined) -> Result<(), Refused> {
    check_slots(joined, &candidates(joined)?)
}
