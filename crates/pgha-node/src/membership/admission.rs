//! Admits new and returning members on the Raft leader, and reports changed member addresses to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::decide::slot_name;
use pgha_core::operation::{Change, Operation};
use pgha_core::{
    ClusterState, Command, Generation, Level, Member, MemberName, RaftId, Reason, StoreId,
    TimelineId,
};
use pgha_guard::clock;
use pgha_proto::v1;
use pgha_raft::RaftNode;

use crate::context::{Context, Joined, PROPOSE_TIMEOUT, wall_clock};
use crate::formation::join::{self, Refusal, refuse};
use crate::formation::{member, resolve};
use crate::peers::{HELLO_TIMEOUT, PeerAddresses, ask_peers};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Handles a request to join or rejoin the cluster.
pub async fn handle_rejoin(
    context: &Context,
    joined: &Joined,
    request: v1::RejoinRequest,
) -> v1::RejoinReply {
    match admit(context, joined, request).await {
        Ok((raft_id, generation)) => v1::RejoinReply {
            accepted: true,
            raft_id: raft_id.0,
            generation: generation.0,
            ..v1::RejoinReply::default()
        },
        Err(error) => v1::RejoinReply {
            accepted: false,
            reason: format!("{error:#}"),
            reason_code: error
                .downcast_ref::<Refusal>()
                .map_or_else(String::new, |refusal| refusal.reason.code().to_owned()),
            leader_address: joined
                .raft
                .leader()
                .map(|leader| leader.address)
                .unwrap_or_default(),
            ..v1::RejoinReply::default()
        },
    }
}

async fn admit(
    context: &Context,
    joined: &Joined,
    request: v1::RejoinRequest,
) -> anyhow::Result<(RaftId, Generation)> {
    let view = joined.raft.confirm_quorum(PROPOSE_TIMEOUT).await;
    let view = view.map_err(|error| Refusal::error(Reason::NoQuorum, error.to_string()))?;
    let state = &view.state;
    if request.cluster_id != state.cluster_id.0 {
        refuse!(
            ForeignCluster,
            "cluster id mismatch: this is cluster {}",
            state.cluster_id
        );
    }
    let mut listed = request.member.context("no member in the request")?;
    pgha_proto::check_member(&listed)?;
    let name = MemberName(listed.name.clone());
    let supported_level = Level::from_wire(request.knows_level);
    supported_level.check_member(&name).map_err(Refusal::from)?;
    if supported_level < state.level {
        refuse!(
            VersionTooOld,
            "pgha on {name} supports feature level {supported_level}, but the cluster is at level \
             {}: install the version that the other members run",
            state.level
        );
    }
    let Some(known) = state.members.get(&name) else {
        return admit_new_member(context, joined, state, name, listed, supported_level).await;
    };
    if known.store_id.0 == listed.store_id && state.is_ruled_out(known) {
        refuse!(
            RuledOut,
            "Raft id {} of {name} and its Raft store were excluded during quorum recovery: the \
             member must rejoin with a new store",
            known.raft_id
        );
    }
    if known.store_id.0 == listed.store_id {
        // The member is already admitted. It asks again because the first reply was lost or its
        // addresses have changed.
        listed.raft_id = known.raft_id.0;
        let now = member(&listed).addresses;
        if now != known.addresses {
            tracing::info!(%name, from = known.addresses.raft, to = now.raft, "member addresses changed");
            let moved = Member {
                addresses: now,
                ..known.clone()
            };
            put_member(joined, name, Some(known.raft_id), moved, supported_level).await?;
        }
        return Ok((known.raft_id, state.generation));
    }
    if is_alive(joined, &name, known).await {
        let address = &known.addresses.raft;
        refuse!(
            NameTaken,
            "a member named {name} is already running at {address} with a different Raft store: member names must be unique"
        );
    }
    let raft_id = next_id(joined, state);
    listed.raft_id = raft_id.0;
    let new = member(&listed);
    let member = Member {
        raft_id,
        store_id: new.store_id,
        kind: new.kind,
        addresses: new.addresses,
        ..known.clone()
    };
    put_member(joined, name, Some(known.raft_id), member, supported_level).await?;
    Ok((raft_id, state.generation))
}

/// Admits a member that is new to the cluster, if it is expected.
async fn admit_new_member(
    context: &Context,
    joined: &Joined,
    state: &ClusterState,
    name: MemberName,
    mut listed: v1::FormMember,
    supported_level: Level,
) -> anyhow::Result<(RaftId, Generation)> {
    let is_admitted = state.admitted.contains(&name);
    let is_found = !is_admitted && is_discovered(context, &listed.address).await;
    check_expected(state, &name, is_found)?;
    if let Err(why) = state.check_room_for(&name) {
        refuse!(NotAdmitted, "{why}");
    }
    if !is_admitted {
        let operation = Operation {
            by: name.to_string(),
            at: wall_clock(),
            change: Change::Admit(name.clone()),
        };
        joined
            .raft
            .propose(Command::Operation(operation), PROPOSE_TIMEOUT)
            .await??;
    }
    if let Some(other) = state
        .members
        .keys()
        .find(|other| slot(other) == slot(&name))
    {
        refuse!(
            NameTaken,
            "{name} and {other} would use the same replication slot name: choose a different name for the new member"
        );
    }
    let raft_id = next_id(joined, state);
    listed.raft_id = raft_id.0;
    put_member(joined, name, None, member(&listed), supported_level).await?;
    Ok((raft_id, state.generation))
}

/// Refuses a member unless an operator added it or DNS discovery found it (`is_found`).
fn check_expected(state: &ClusterState, name: &MemberName, is_found: bool) -> anyhow::Result<()> {
    let removed = state.removed.iter().find(|removed| removed.name == *name);
    let may_return = removed.map_or(is_found, |removed| removed.may_return);
    let (reason, what) = match removed {
        _ if may_return || state.admitted.contains(name) => return Ok(()),
        Some(_) => (Reason::Removed, "an operator removed it"),
        None => (Reason::NotAdmitted, "it has not been added yet"),
    };
    let names: Vec<&str> = state.members.keys().map(MemberName::as_str).collect();
    let text = format!(
        "{name} is not a member of cluster {:?} ({}): {what}; to let it join, run `pgha-ctl \
         member add {name}` on an existing member ({})",
        state.cluster,
        state.cluster_id,
        names.join(", ")
    );
    Err(Refusal::error(reason, text))
}

fn slot(name: &MemberName) -> String {
    slot_name(TimelineId(1), name)
}

/// Whether the cluster's discovery name resolves to `address`.
async fn is_discovered(context: &Context, address: &str) -> bool {
    let Some(name) = &context.node.config.discover else {
        return false;
    };
    let found = resolve(&name.to_string()).await.unwrap_or_default();
    found.iter().any(|found| found.to_string() == address)
}

async fn put_member(
    joined: &Joined,
    name: MemberName,
    replaces: Option<RaftId>,
    member: Member,
    supported_level: Level,
) -> anyhow::Result<()> {
    let command = Command::PutMember {
        name,
        replaces,
        member,
        knows: supported_level,
    };
    joined.raft.propose(command, PROPOSE_TIMEOUT).await??;
    Ok(())
}

/// Whether the member is still running with the store that the cluster knows. Asks it directly if
/// this process has no report from it, as it may be alive anyway.
async fn is_alive(joined: &Joined, name: &MemberName, known: &Member) -> bool {
    let received = joined.peers.reports();
    let is_reporting = received
        .get(name)
        .is_some_and(|received| received.is_alive(clock::now()));
    if is_reporting || joined.peers.me() == name {
        return true;
    }
    let address = known.addresses.raft.clone();
    let asked = BTreeMap::from([(name.clone(), address)]);
    let replies = ask_peers(&asked, &v1::HelloRequest::default(), HELLO_TIMEOUT).await;
    let mut replies = replies.into_values().flatten();
    replies.any(|reply| reply.store_id == known.store_id.0)
}

/// Returns an id above all those in the log, as ids are never reused. A replaced id leaves the
/// membership only after its higher successor has joined.
fn next_id(joined: &Joined, state: &ClusterState) -> RaftId {
    let role = joined.raft.role().borrow().clone();
    let members = state.members.values().map(|member| member.raft_id);
    let removed = state.removed.iter().map(|removed| removed.raft_id);
    let known = members.chain(removed).chain(role.members.keys().copied());
    RaftId(known.map(|id| id.0).max().unwrap_or(0) + 1)
}

/// Finds members that have moved while there is no quorum to store their addresses. An address
/// counts only for a store that the Raft group knows.
pub async fn locate_moved_members(raft: Arc<RaftNode>, context: Arc<Context>) {
    let request = v1::HelloRequest {
        from_name: context.node.config.name.0.clone(),
        ..v1::HelloRequest::default()
    };
    let mut role = raft.role();
    loop {
        if role.wait_for(|role| !role.quorum_fresh).await.is_err() {
            return;
        }
        let replies = ask_peers(
            &configured_addresses(&context).await,
            &request,
            HELLO_TIMEOUT,
        )
        .await;
        for reply in replies.into_values().flatten() {
            // Use the advertised address: the dialled one may be a load balancer's.
            if let Some(addresses) = reply.addresses {
                raft.override_address(&StoreId(reply.store_id), &addresses.raft);
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The addresses in `peers`, `join` and `discover`, which may be newer than the stored ones.
async fn configured_addresses(context: &Context) -> PeerAddresses {
    let mut addresses = context.formation.all_seeds().await;
    let peers = context.node.config.peers.iter();
    addresses.extend(peers.map(|(name, address)| (name.clone(), address.to_string())));
    addresses.remove(&context.node.config.name);
    addresses
}

/// Announces this member's new addresses, trying each member in turn until the Raft leader has
/// accepted them.
pub async fn announce_addresses(context: &Context, state: &ClusterState) {
    let config = &context.node.config;
    let (member, store) = (context.formation.as_member(), &context.formation.store);
    tracing::info!(addresses = ?config.addresses(), "this member's addresses have changed: notifying the other members");
    loop {
        // The others know a Raft leader by its old address, so it handles its own request.
        if let Some(joined) = context.node.joined()
            && joined.raft.role().borrow().is_leader
        {
            let reply =
                handle_rejoin(context, joined, join::request(&state.cluster_id, &member)).await;
            if reply.accepted {
                return;
            }
        }
        let others = state.members.iter();
        let others = others.filter(|(name, _)| **name != config.name);
        let others = others.map(|(name, member)| (name.clone(), member.addresses.raft.clone()));
        // The others may have moved as well.
        for (name, address) in configured_addresses(context)
            .await
            .into_iter()
            .chain(others)
        {
            let member = member.clone();
            let (id, generation) = (&state.cluster_id, state.generation);
            let admitted = join::request_admission(&address, id, generation, member, store).await;
            let error = admitted.err().map(|error| format!("{name}: {error:#}"));
            let step = "announce this member's new addresses";
            context.node.findings.attempted(step, error.as_ref());
            if error.is_none() {
                return;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_member_must_be_added_or_discovered() {
        let name = MemberName("n4".to_owned());
        let mut state = ClusterState::default();
        assert!(check_expected(&state, &name, true).is_ok());
        assert!(check_expected(&state, &name, false).is_err());
        state.admitted.insert(name.clone());
        assert!(check_expected(&state, &name, false).is_ok());
    }
}
