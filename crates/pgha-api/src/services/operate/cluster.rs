//! Cluster-wide operations, run on the Raft leader.

use std::collections::BTreeSet;
use std::time::Duration;

use pgha_core::operation::{Change, Record, Scheduled, Update};
use pgha_core::settings::SyncMode;
use pgha_core::{ClusterState, Command, Member, MemberName, RaftId};
use pgha_major_upgrade::operation;
use pgha_node::context::{Joined, Node, PROPOSE_TIMEOUT};
use pgha_node::membership::hand_over_leadership;
use pgha_node::operations::{commit, describe, new_operation, requested};
use pgha_node::rpc::{RefusalCode, Refused, RpcResult};
use pgha_proto::v1;
use pgha_proto::v1::order_request::Change as Wanted;
use tokio::time::timeout;
use tonic::{Response, Status};

use super::{known_member, standby_cluster};

/// Starts the operation and describes its effect.
pub(super) async fn execute(node: &Node, request: v1::OrderRequest) -> RpcResult<v1::OrderReply> {
    let joined = node.require_joined()?;
    let wanted = request
        .change
        .ok_or_else(|| Status::invalid_argument("no change was specified"))?;
    if request.dry_run {
        let (record, _, text) = plan(joined, wanted, &request.by).await?;
        commit::check_conflict(joined, &record).await?;
        return Ok(Response::new(v1::OrderReply { text }));
    }
    let kind = kind(&wanted);
    match start(joined, wanted, &request.by).await {
        Err(status) => {
            let record = requested(&request.by).record(kind, &kind.replace('_', " "));
            Err(commit::refuse(node, &record, status).await)
        }
        started => started,
    }
}

/// The kind of the operation, which is known even if the request is invalid.
const fn kind(wanted: &Wanted) -> &'static str {
    match wanted {
        Wanted::Admit(_) => "member_add",
        Wanted::Remove(_) => "member_remove",
        Wanted::Set(_) => "member_set",
        Wanted::Stop(_) => "stop",
        Wanted::Start(_) => "start",
        Wanted::Pause(_) => "pause",
        Wanted::Resume(_) => "resume",
        Wanted::Schedule(_) => "switchover_plan",
        Wanted::Unschedule(_) => "switchover_cancel",
        Wanted::Drain(_) => "drain",
        Wanted::Undrain(_) => "undrain",
        Wanted::RevokeIdentity(_) => "identity_revoke",
        Wanted::RestoreIdentity(_) => "identity_unrevoke",
        Wanted::RotateSecret(_) => "secret_rotate",
        Wanted::DemoteCluster(_) => "demote_cluster",
        Wanted::PromoteCluster(_) => "promote_cluster",
        Wanted::UpgradePostgres(_) => "upgrade_postgres",
    }
}

/// Validates the request against the newest state.
async fn plan(
    joined: &Joined,
    wanted: Wanted,
    by: &str,
) -> Result<(Record, Change, String), Status> {
    let view = joined.raft.confirm_quorum(PROPOSE_TIMEOUT).await;
    let view = view.map_err(|error| Status::unavailable(error.to_string()))?;
    let kind = kind(&wanted).to_owned();
    let (change, text) = match wanted {
        Wanted::DemoteCluster(wanted) => {
            let resolved = standby_cluster::demote(joined, &view, wanted).await;
            resolved.map_err(Refused::from)?
        }
        Wanted::PromoteCluster(wanted) => {
            let resolved = standby_cluster::promote(joined, &view, &wanted).await;
            resolved.map_err(Refused::from)?
        }
        wanted => {
            let change = resolve(joined, &view.state, wanted)?;
            let text = describe::change(&change);
            let limit = view.state.replication_limit_for_new_member();
            match limit.filter(|_| matches!(change, Change::Admit(_))) {
                Some(limit) => (change, format!("{text}. {}", restart_hint(limit))),
                None => (change, text),
            }
        }
    };
    ensure_enough_standbys(&view.state, &change).map_err(Refused::from)?;
    let leaves = |name: &MemberName| match &change {
        Change::Stop(names) => names.contains(name),
        change => removed_by(change).is_some_and(|it| it.0 == name),
    };
    let spared = joined.with_view(|view| view.check_spared(leaves));
    spared.map_err(Refused::from)?;
    let record = Record {
        kind,
        ..commit::record_of(joined, &view.state, by, &change)
    };
    Ok((record, change, text))
}

fn restart_hint(limit: u32) -> String {
    format!(
        "With it, the cluster needs max_wal_senders and max_replication_slots of at least {limit}: \
         if `pgha-ctl status` shows a pending restart, run `pgha-ctl restart --pending` first"
    )
}

async fn start(joined: &Joined, wanted: Wanted, by: &str) -> RpcResult<v1::OrderReply> {
    let mut planned = plan(joined, wanted.clone(), by).await?;
    if commit::queue(joined, &planned.0).await {
        planned = plan(joined, wanted, by).await?;
    }
    let (record, change, text) = planned;
    if let Change::RotateSecret { .. } = change {
        // This is only the first step of an operation that has its own record.
        commit::propose_change(joined, new_operation(by, change)).await?;
        return Ok(Response::new(v1::OrderReply { text }));
    }
    let removed = removed_by(&change);
    if let Some((name, _)) = removed.filter(|(name, _)| *name == joined.peers.me()) {
        // The leader cannot remove its own vote. The next Raft leader runs the operation.
        hand_over_leadership(joined, name).await;
        return Err(Status::unavailable(format!(
            "{name} is the Raft leader and could not transfer leadership to another member: try again shortly"
        )));
    }
    let removed = removed.map(|(name, id)| (name.clone(), id));
    let started = commit::propose(joined, Update::start(record.clone(), Some(change))).await;
    started.map_err(|status| commit::name_if_unknown(status, &record))?;
    if let Some((name, id)) = removed {
        wait_for_vote_removal(joined, &name, id).await?;
    }
    Ok(commit::reply(&record, v1::OrderReply { text }))
}

/// In strict synchronous mode, refuses a change that would leave too few standbys and so block all
/// writes.
fn ensure_enough_standbys(state: &ClusterState, change: &Change) -> Result<(), String> {
    let is_exempt = match change {
        Change::Stop(names) => state.primary().is_some_and(|p| names.contains(&p.node)),
        // After all members were stopped, the first one to start has no standby.
        Change::Start(_) => true,
        _ => false,
    };
    if state.settings.sync_mode != SyncMode::Strict
        || is_exempt
        || state.standby_shortage().is_some()
    {
        return Ok(());
    }
    let mut after = state.clone();
    let _refused = after.apply(0, &Command::Operation(new_operation("", change.clone())));
    match after.standby_shortage() {
        Some(lacks) => Err(format!(
            "{lacks}: all commits would block; add a data member first, or lower sync.count"
        )),
        None => Ok(()),
    }
}

/// Validates the names and values of a change. A refusal includes the reason and a hint.
fn resolve(joined: &Joined, state: &ClusterState, wanted: Wanted) -> Result<Change, Refused> {
    match wanted {
        Wanted::Admit(name) => admit(state, &name),
        Wanted::Remove(name) => remove(joined, state, &MemberName(name)),
        Wanted::Set(set) => retag(state, set.name, |member| {
            let mut tags = set.tags.iter();
            tags.try_for_each(|(key, value)| member.set_tag(key, value))
        }),
        Wanted::Drain(name) => {
            refuse_primary(state, &name, "be drained")?;
            retag(state, name, |member| {
                member.tags.drained = true;
                Ok(())
            })
        }
        Wanted::Undrain(name) => retag(state, name, |member| {
            member.tags.drained = false;
            Ok(())
        }),
        Wanted::Stop(names) => {
            let names = data_members(state, names.names)?;
            let all = state.data_members().all(|(name, _)| names.contains(name));
            if !all && !state.paused {
                for name in &names {
                    refuse_primary(state, name.as_str(), "be stopped on its own")?;
                }
            }
            Ok(Change::Stop(names))
        }
        Wanted::Start(names) => Ok(Change::Start(data_members(state, names.names)?)),
        Wanted::Pause(pause) => {
            let ended = pause.until.filter(|until| *until <= seconds_now());
            match ended {
                Some(until) => {
                    Err(format!("{} is in the past", describe::format_time(until)).into())
                }
                None => Ok(Change::Pause { until: pause.until }),
            }
        }
        Wanted::Resume(_) => Ok(Change::Resume),
        Wanted::Schedule(plan) => {
            if plan.at <= seconds_now() {
                return Err(format!("{} is in the past", describe::format_time(plan.at)).into());
            }
            let to = plan.to.map(|name| data_member(state, name)).transpose()?;
            Ok(Change::Schedule(Scheduled { at: plan.at, to }))
        }
        Wanted::RevokeIdentity(name) => Ok(Change::RevokeIdentity(check_identity_name(name)?)),
        Wanted::RestoreIdentity(name) => {
            let name = check_identity_name(name)?;
            if state.revoked_identities.contains(&name) {
                return Ok(Change::RestoreIdentity(name));
            }
            Err(format!("identity {name} is not revoked").into())
        }
        Wanted::UpgradePostgres(wanted) => {
            Ok(Change::Upgrade(operation::resolve(joined, state, wanted)?))
        }
        Wanted::RotateSecret(to) => Ok(Change::RotateSecret {
            to: check_identity_name(to)?,
        }),
        Wanted::DemoteCluster(_) | Wanted::PromoteCluster(_) => {
            Err("internal error: this operation is validated elsewhere".into())
        }
        Wanted::Unschedule(_) => {
            let why = "requested by an operator".to_owned();
            let planned = state.scheduled.is_some();
            planned
                .then_some(Change::Unschedule { why })
                .ok_or_else(|| "no switchover is scheduled".into())
        }
    }
}

/// Validates a name as `pgha-ctl identity new` does. Revoked names are stored in every snapshot.
fn check_identity_name(name: String) -> Result<String, String> {
    pgha_tls::check_name(&name).map(|()| name)
}

fn admit(state: &ClusterState, name: &str) -> Result<Change, Refused> {
    let name = pgha_config::parse_member(name)?;
    if state.members.contains_key(&name) {
        return Err(format!("{name} is already a member: see `pgha-ctl member list`").into());
    }
    state.check_room_for(&name)?;
    Ok(Change::Admit(name))
}

fn retag(
    state: &ClusterState,
    name: String,
    set: impl FnOnce(&mut Member) -> Result<(), String>,
) -> Result<Change, Refused> {
    let name = known_member(state, name)?;
    let mut member = state.members.get(&name).cloned().ok_or("unknown")?;
    set(&mut member)?;
    if let Some(source) = &member.tags.clone_from {
        if *source == name {
            return Err(
                format!("{name} cannot clone from itself: specify a different member").into(),
            );
        }
        data_member(state, source.to_string())?;
    }
    Ok(Change::Tag {
        name,
        priority: member.priority,
        tags: member.tags,
    })
}

fn refuse_primary(state: &ClusterState, name: &str, what: &str) -> Result<(), Refused> {
    let primary = state.primary().map(|record| record.node.as_str());
    if primary != Some(name) {
        return Ok(());
    }
    let text = format!("{name} is the primary and cannot {what}: run `pgha-ctl switchover` first");
    Err(Refused::because(RefusalCode::IsPrimary, text))
}

fn data_member(state: &ClusterState, name: String) -> Result<MemberName, Refused> {
    let name = known_member(state, name)?;
    if state.members.get(&name).is_some_and(Member::has_data) {
        return Ok(name);
    }
    let text = format!("{name} is a witness and does not run PostgreSQL");
    Err(Refused::because(RefusalCode::Witness, text))
}

/// These members, or all that have a PostgreSQL.
pub(super) fn data_members(
    state: &ClusterState,
    names: Vec<String>,
) -> Result<BTreeSet<MemberName>, Refused> {
    if names.is_empty() {
        return Ok(state.data_members().map(|(name, _)| name.clone()).collect());
    }
    let names = names.into_iter();
    names.map(|name| data_member(state, name)).collect()
}

fn seconds_now() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default()
}

/// A removed member normally loses its vote within a second.
const VOTE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The member that a change removes, unless it was only admitted and never joined.
fn removed_by(change: &Change) -> Option<(&MemberName, RaftId)> {
    match change {
        Change::Remove { name, raft_id, .. } if *raft_id != RaftId(0) => Some((name, *raft_id)),
        _ => None,
    }
}

/// Waits until a removed member has lost its vote. Its host is turned off next, and the others may
/// need that vote to complete the removal.
async fn wait_for_vote_removal(
    joined: &Joined,
    name: &MemberName,
    id: RaftId,
) -> Result<(), Status> {
    let mut role = joined.raft.role();
    let gone = role.wait_for(|role| !role.voter_sets().any(|voters| voters.contains(&id)));
    match timeout(VOTE_REMOVAL_TIMEOUT, gone).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(Status::deadline_exceeded(format!(
            "{name} was removed, but is still a Raft voter: keep it running until `pgha-ctl \
             status --output json` no longer lists it in raft.voters"
        ))),
    }
}

/// The change that removes `name`. A refusal includes the numbers that caused it.
fn remove(joined: &Joined, state: &ClusterState, name: &MemberName) -> Result<Change, Refused> {
    let change = |raft_id| Change::Remove {
        name: name.clone(),
        raft_id,
        may_return: false,
    };
    if state.admitted.contains(name) {
        return Ok(change(RaftId(0)));
    }
    let name = &known_member(state, name.to_string())?;
    let member = state.members.get(name).ok_or("unknown")?;
    match state.primary() {
        Some(record) if record.node == *name => {
            return Err(format!(
                "{name} is the primary: run `pgha-ctl switchover` first, then remove it"
            )
            .into());
        }
        Some(record) if record.opened => {}
        _ => {
            return Err(
                "cannot remove a member while there is no primary, because it may have the most \
                 recent data: wait for a primary"
                    .into(),
            );
        }
    }
    let role = joined.raft.role().borrow().clone();
    let reports = joined.latest_reports();
    let left = role.voters.iter().filter(|id| **id != member.raft_id);
    let left: BTreeSet<RaftId> = left.copied().collect();
    let answers = |id: &&RaftId| {
        let peer = role.members.get(id);
        peer.is_some_and(|peer| reports.report(&peer.name).is_some())
    };
    let alive = left.iter().filter(answers).count();
    if left.is_empty() || alive * 2 <= left.len() {
        return Err(format!(
            "removing {name} would leave only {alive} of {} voters reachable, which is not a \
             majority: start the unreachable members, or first remove those that are permanently \
             lost",
            left.len()
        )
        .into());
    }
    Ok(change(member.raft_id))
}
