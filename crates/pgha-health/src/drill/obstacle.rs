//! What keeps a rehearsal from beginning, or from going on to the next member.

use pgha_core::{Level, MemberName};
use pgha_node::context::Joined;
use pgha_node::operations::target::Targets;
use pgha_node::rpc::{RefusalCode, Refused};

/// The member that takes writes.
pub(super) fn primary(joined: &Joined) -> Result<MemberName, Refused> {
    let view = joined.raft.state().borrow().clone();
    if view.state.level < Level::THIRD {
        let text =
            "not every member can rehearse: upgrade pgha first, see `pgha-ctl upgrade --check`";
        return Err(Refused::because(RefusalCode::VersionTooOld, text));
    }
    let record = view.state.primary().filter(|record| record.opened);
    let none = || {
        Refused::because(
            RefusalCode::NoPrimary,
            "no member takes writes: see `pgha-ctl status`",
        )
    };
    record.map(|record| record.node.clone()).ok_or_else(none)
}

/// Fails while the cluster is busy with something else. Returns the other members that are meant to take over.
pub(super) fn candidates(joined: &Joined) -> Result<Vec<MemberName>, Refused> {
    let (primary, seen) = (primary(joined)?, joined.latest());
    let state = &joined.raft.state().borrow().state.clone();
    let reports: Vec<_> = state
        .members
        .keys()
        .filter_map(|name| seen.report(name))
        .collect();
    let backs_up = reports
        .iter()
        .find_map(|report| Some((&report.name, report.backup.as_ref()?.runs.as_ref()?)));
    let runs = joined.rehearsal().filter(|last| last.runs_in.is_some());
    let rehearses = runs.map(|it| it.primary).filter(|name| *name != primary);
    let busy = if state.paused {
        "the cluster is paused: `pgha-ctl resume` first".to_owned()
    } else if state.upgrade.is_some()
        || reports
            .windows(2)
            .any(|two| two[0].version != two[1].version)
    {
        "an upgrade is under way: finish it first".to_owned()
    } else if let Some((name, what)) = backs_up {
        format!("{name}: {what}: wait for its end")
    } else if let Some(name) = rehearses {
        format!("{name} rehearses already: wait for its end")
    } else {
        return meant(&Targets {
            state,
            seen: &seen,
            primary: Some(&primary),
        });
    };
    Err(busy.into())
}

fn meant(targets: &Targets<'_>) -> Result<Vec<MemberName>, Refused> {
    let mut names = Vec::new();
    for (name, member) in targets.state.data_members() {
        if Some(name) == targets.primary || member.kept_from_leading().is_some() {
            continue;
        }
        match targets.ready(name, None) {
            // These pass by themselves. Any other refusal is a finding.
            Err(why) if matches!(why.code, RefusalCode::LagTooHigh | RefusalCode::BeingCopied) => {
                return Err(why);
            }
            _ => names.push(name.clone()),
        }
    }
    match names.is_empty() {
        true => Err(Refused::because(
            RefusalCode::NoReplica,
            "no other member is meant to take over: add one",
        )),
        false => Ok(names),
    }
}

/// Why this member could not take over now.
pub(super) fn of_member(joined: &Joined, name: &MemberName) -> Option<String> {
    let (primary, seen) = (primary(joined).ok(), joined.latest());
    let state = &joined.raft.state().borrow().state.clone();
    let targets = Targets {
        state,
        seen: &seen,
        primary: primary.as_ref(),
    };
    // A rehearsal names no other member in its place.
    Some(targets.ready(name, None).err()?.text)
}
