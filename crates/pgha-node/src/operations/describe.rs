//! Human-readable descriptions of operations.

use std::collections::BTreeSet;

use pgha_core::journal::Cause;
use pgha_core::major_upgrade::UpgradeStep;
use pgha_core::operation::Change;
use pgha_core::settings::ValueChange;
use pgha_core::{Addresses, Member, MemberKind, MemberName, RaftId, StoreId};
use pgha_proto::v1;

/// Describes the effect of an operation.
pub fn change(change: &Change) -> String {
    match change {
        Change::Admit(name) => format!("new member {name} is allowed to join"),
        Change::Remove {
            name,
            may_return: false,
            ..
        } => format!("{name} is removed from the cluster"),
        Change::Remove { name, .. } => {
            format!("{name} was unreachable for too long and is removed until it returns")
        }
        Change::Tag { name, tags, .. } if tags.drained => format!("{name} is drained"),
        Change::Tag {
            name,
            priority,
            tags,
        } => {
            let (id, addresses) = (RaftId(0), Addresses::default());
            let mut member = Member::new(MemberKind::Data, id, StoreId::default(), addresses);
            member.priority = *priority;
            member.tags = tags.clone();
            let tags = member.shown_tags();
            let tags = tags.iter().map(|(key, value)| format!("{key}={value}"));
            let tags: Vec<String> = tags.collect();
            match tags.is_empty() {
                true => format!("{name} is in service and has no tags"),
                false => format!("{name} has {}", tags.join(" ")),
            }
        }
        Change::Stop(names) => format!("stopping PostgreSQL on {}", join_names(names)),
        Change::Start(names) => format!("starting PostgreSQL on {}", join_names(names)),
        Change::Pause { until: None } => "automatic failover is paused".to_owned(),
        Change::Pause { until: Some(until) } => {
            let until = format_time(*until);
            format!("automatic failover is paused until {until}")
        }
        Change::Resume => "automatic failover is enabled".to_owned(),
        Change::Schedule(plan) => {
            let to = plan
                .to
                .as_ref()
                .map_or("the best replica", MemberName::as_str);
            format!("switchover to {to} scheduled for {}", format_time(plan.at))
        }
        Change::Unschedule { why } => format!("scheduled switchover cancelled: {why}"),
        Change::BeginScheduled { .. } => "starting the scheduled switchover".to_owned(),
        Change::Switchover { to, .. } => {
            let to = to.as_ref().map_or("the best replica", MemberName::as_str);
            format!("switching over to {to}")
        }
        Change::Failover(revoke) => revoke.cause.to_string(),
        Change::RotateSecret { to } => {
            format!("rotating the cluster secret to {to}")
        }
        Change::DemoteCluster(source) => {
            format!("the cluster is now a standby of {}", source.name())
        }
        Change::PromoteCluster => "the cluster is promoted and is no longer a standby".to_owned(),
        Change::Upgrade(step) => upgrade(step),
        Change::Drill(report) => report.summary(),
        Change::SkipToTimeline(timeline) => format!(
            "the backup repository is ahead of the cluster, as after a revert to snapshots: \
             archiving continues on timeline {timeline}, with a full backup"
        ),
        Change::WalDiscarded(wal) => wal.to_string(),
        Change::RevokeIdentity(name) => format!("identity {name} is revoked"),
        Change::RestoreIdentity(name) => format!("identity {name} is valid again"),
        Change::SlotMade(made) => format!(
            "logical slot {} begins on {}: its consumer receives only changes from {} onward",
            made.slot, made.node, made.from
        ),
        Change::Settings(change) => {
            let diff = change.summary.iter();
            let diff = diff.map(|(key, diff)| {
                let (from, to) = (
                    value_or_unset(key, diff.from.as_ref()),
                    value_or_unset(key, diff.to.as_ref()),
                );
                let why = diff.why.as_ref();
                let why = why.map_or_else(String::new, |why| {
                    format!(", because PostgreSQL could not start with the previous value: {why}")
                });
                format!("{key} {from} -> {to}{why}")
            });
            let diff: Vec<String> = diff.collect();
            let version = change.expected_version + 1;
            format!("settings version {version}: {}", diff.join(", "))
        }
    }
}

fn upgrade(step: &UpgradeStep) -> String {
    let text = upgrade_step(step);
    match step {
        UpgradeStep::Begin { accepted, .. } | UpgradeStep::Rollback { accepted, .. }
            if !accepted.is_empty() =>
        {
            format!(
                "{text}, accepting differences of {}",
                accepted.names().join("; ")
            )
        }
        _ => text,
    }
}

fn upgrade_step(step: &UpgradeStep) -> String {
    match step {
        UpgradeStep::Begin {
            rehearsal: true,
            to,
            subscriber,
            ..
        } => format!("starting a rehearsal of the upgrade to PostgreSQL {to} on {subscriber}"),
        UpgradeStep::Begin {
            from,
            to,
            subscriber,
            ..
        } => {
            format!("preparing the upgrade from PostgreSQL {from} to {to} on {subscriber}")
        }
        UpgradeStep::Cutover {
            compared: Some(text),
            ..
        } => format!("stopping the primary for the cutover; the comparison found {text}"),
        UpgradeStep::Cutover { .. } => {
            "stopping the primary for the cutover to the other PostgreSQL version".to_owned()
        }
        UpgradeStep::Proceed { .. } => "proceeding with the deferred cutover".to_owned(),
        UpgradeStep::Exchange { to, .. } => format!("cutting over to PostgreSQL {to}"),
        UpgradeStep::Rollback { .. } => {
            "rolling back to the previous PostgreSQL version".to_owned()
        }
        UpgradeStep::Accept { .. } => "the new version of PostgreSQL is accepted".to_owned(),
        UpgradeStep::Stay { why, .. } => {
            format!("rollback not performed (it can be retried): {why}")
        }
        UpgradeStep::End { why, .. } => format!("cleaning up after the major upgrade: {why}"),
        UpgradeStep::Done { why, .. } => format!("the major upgrade ended: {why}"),
    }
}

/// The machine-readable kind of an operation. docs/reference/pgha-ctl.md lists all kinds.
pub fn kind(change: &Change) -> &'static str {
    match change {
        Change::Admit(_) => "member_add",
        Change::Remove { .. } => "member_remove",
        Change::Tag { tags, .. } if tags.drained => "drain",
        Change::Tag { .. } => "member_set",
        Change::Stop(_) => "stop",
        Change::Start(_) => "start",
        Change::Pause { .. } => "pause",
        Change::Resume => "resume",
        Change::Schedule(_) => "switchover_plan",
        Change::Unschedule { .. } => "switchover_cancel",
        Change::BeginScheduled { .. } | Change::Switchover { .. } => "switchover",
        Change::Failover(revoke) if matches!(revoke.cause, Cause::Restore(_)) => "restore_accept",
        Change::Failover(_) => "failover",
        Change::RotateSecret { .. } => "secret_rotate",
        Change::DemoteCluster(_) => "demote_cluster",
        Change::PromoteCluster => "promote_cluster",
        Change::Upgrade(_) => "upgrade_postgres",
        Change::Drill(_) => "rehearsal",
        Change::SkipToTimeline(_) => "repository_ahead",
        Change::WalDiscarded(_) => "wal_discarded",
        Change::RevokeIdentity(_) => "identity_revoke",
        Change::RestoreIdentity(_) => "identity_unrevoke",
        Change::SlotMade(_) => "slot_made",
        Change::Settings(_) => "settings",
    }
}

/// The member that the operation affects, if there is exactly one.
pub fn member(change: &Change) -> Option<&MemberName> {
    match change {
        Change::Admit(name) | Change::Remove { name, .. } | Change::Tag { name, .. } => Some(name),
        Change::Stop(names) | Change::Start(names) if names.len() == 1 => names.first(),
        Change::Schedule(plan) => plan.to.as_ref(),
        Change::Switchover { to, .. } => to.as_ref(),
        Change::Failover(revoke) => match &revoke.cause {
            Cause::OperatorFailover { target, .. } => Some(target),
            Cause::Restore(restore) => Some(&restore.member),
            _ => None,
        },
        Change::SlotMade(made) => Some(&made.node),
        Change::WalDiscarded(wal) => Some(&wal.member),
        _ => None,
    }
}

/// The settings that an operation changed. `None` for other kinds of operation.
pub fn settings(change: &Change) -> Option<v1::ChangedSettings> {
    let Change::Settings(change) = change else {
        return None;
    };
    let diff = change.summary.iter();
    let changes = diff.map(|(key, diff)| v1::ChangedSetting {
        key: key.clone(),
        from: diff.from.clone(),
        to: diff.to.clone(),
        why: diff.why.clone(),
    });
    Some(v1::ChangedSettings {
        version: change.expected_version + 1,
        changes: changes.collect(),
    })
}

/// Describes a setting that pgha reverted, for operators.
pub fn reverted_setting((key, diff): (&String, &ValueChange)) -> String {
    let (from, to) = (
        value_or_unset(key, diff.from.as_ref()),
        value_or_unset(key, diff.to.as_ref()),
    );
    let why = diff.why.as_deref().unwrap_or_default();
    format!(
        "{key} = {from} was reverted (now {to}) because PostgreSQL could not start with it: {why}"
    )
}

fn value_or_unset<'a>(key: &str, value: Option<&'a String>) -> &'a str {
    value.map_or("unset", |value| pgha_core::redact::value(key, value))
}

fn join_names(names: &BTreeSet<MemberName>) -> String {
    let names: Vec<&str> = names.iter().map(MemberName::as_str).collect();
    names.join(", ")
}

pub fn format_time(seconds: u64) -> String {
    let at = i64::try_from(seconds).ok();
    let at = at.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    at.map_or_else(|| seconds.to_string(), |at| at.to_string())
}
