//! Collects the data members' memory settings. Only a member itself knows its host and its files.

use std::time::Duration;

use futures_util::future::join_all;
use pgha_core::{ClusterState, MemberName};
use pgha_node::context::{Context, Joined};
use pgha_proto::v1;
use pgha_proto::v1::member_client::MemberClient;

/// `settings show` has to answer while a member is frozen, or its disk hangs.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The sizes of the members that answer, by name.
pub(in crate::services::admin) async fn sizes(
    context: &Context,
    joined: &Joined,
) -> Vec<v1::MemberSizes> {
    let state = joined.raft.state().borrow().state.clone();
    let reports = joined.latest_reports();
    let members = state.members.iter().filter(|(name, member)| {
        member.has_data() && (**name == context.node.config.name || reports.report(name).is_some())
    });
    let fetch =
        |(name, _)| tokio::time::timeout(REPLY_TIMEOUT, fetch_sizes(context, joined, &state, name));
    let answers = join_all(members.map(fetch)).await.into_iter();
    answers.filter_map(|answer| answer.ok()?).collect()
}

async fn fetch_sizes(
    context: &Context,
    joined: &Joined,
    state: &ClusterState,
    name: &MemberName,
) -> Option<v1::MemberSizes> {
    if *name == context.node.config.name {
        let (server, state) = (context.node.server.clone()?, state.clone());
        return tokio::task::spawn_blocking(move || server.sizes(&state))
            .await
            .ok();
    }
    let member = state.members.get(name)?;
    let channel = pgha_runtime::net::channel(&member.addresses.raft)?;
    let store = Some(member.store_id.clone());
    let identity = Some(joined.raft.identity_to(member.raft_id, store));
    let mut client = MemberClient::new(channel);
    let reply = client.sizes(v1::SizesRequest { identity }).await;
    reply.ok().map(tonic::Response::into_inner)
}
