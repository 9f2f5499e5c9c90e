//! Checks whether this process was started as the member that its Raft store belongs to. The other
//! members use what they have stored of that member: they would never reach an address that only
//! this process knows.

use std::time::Duration;

use anyhow::bail;
use pgha_config::Config;
use pgha_core::membership::may_leave;
use pgha_core::{Member, MemberKind, RaftId};
use pgha_node::context::Context;
use pgha_node::formation::Outcome;
use pgha_node::membership::admission;
use pgha_raft::{Binding, RaftNode};

use super::retire_store;

/// How long PostgreSQL may take to stop on a removed member.
const REMOVAL_STOP_DELAY: Duration = Duration::from_secs(10);

/// Refuses the store of another member or cluster.
pub(super) fn check(config: &Config, binding: &Binding) -> anyhow::Result<()> {
    let dir = config.raft_dir();
    let dir = dir.display();
    if binding.cluster != config.cluster {
        bail!(
            "{dir} belongs to cluster {:?}, but --cluster is {:?}: correct the name, or use a different --data-dir",
            binding.cluster,
            config.cluster
        );
    }
    let listed = binding.members.iter();
    let mut own = listed.filter(|member| member.raft_id == binding.raft_id);
    if let Some(own) = own.find(|member| member.name != config.name) {
        bail!(
            "{dir} belongs to member {}, but --name is {}: correct the name, or use a different --data-dir",
            own.name,
            config.name
        );
    }
    Ok(())
}

/// Watches the cluster state, and returns the mismatch if this process cannot be the member
/// recorded there. Changed addresses are reported to the cluster instead.
pub(super) async fn wait_for_mismatch(
    raft: &RaftNode,
    context: &Context,
    raft_id: RaftId,
) -> String {
    let config = &context.node.config;
    let mut state = raft.state();
    loop {
        let known = state.borrow_and_update().state.clone();
        if known.removal(raft_id).is_some() {
            // PostgreSQL has time to stop cleanly: the agent sees the same state.
            tokio::time::sleep(REMOVAL_STOP_DELAY).await;
            // The others may remove its vote and stop contacting it. In that case it polls them.
            let mut role = raft.role();
            let left = role.wait_for(|role| may_leave(&known, raft_id, role.voter_sets()));
            if left.await.is_err() {
                return std::future::pending().await;
            }
            context.gate.close();
            let removed = Outcome::Removed(raft_id);
            retire_store::keep_or_retire(removed, config.raft_dir(), retire_store::STARTUP_TIMEOUT)
                .await;
        }
        let own = known.members.iter().find(|(_, m)| m.raft_id == raft_id);
        if let Some((name, member)) = own {
            if let Some(what) = kind_mismatch(config, member) {
                return format!("{name} is registered in the cluster with {what}");
            }
            if member.addresses != config.addresses() {
                admission::announce_addresses(context, &known).await;
            }
        }
        if state.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

fn kind_mismatch(config: &Config, known: &Member) -> Option<String> {
    let was_witness = known.kind == MemberKind::Witness;
    (config.witness != was_witness).then(|| {
        format!(
            "witness = {was_witness}, but was started with witness = {}: restore the previous setting",
            config.witness
        )
    })
}
