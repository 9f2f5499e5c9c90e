//! Asks a running operation to stop.

use pgha_core::OperationId;
use pgha_core::operation::{Step, Transition, Update};
use pgha_node::context::{Node, wall_clock};
use pgha_node::operations::{commit, sanitize_requester};
use pgha_node::rpc::{Refused, RpcResult};
use pgha_proto::v1;

pub(super) async fn cancel(node: &Node, id: &OperationId, by: &str) -> RpcResult<v1::OrderReply> {
    let joined = node.require_joined()?;
    let view = joined.raft.state().borrow().clone();
    let record = view.state.operations.get(id);
    let record = record.ok_or_else(|| {
        Refused::from(format!(
            "there is no operation {id}: see `pgha-ctl operations list`"
        ))
    })?;
    let name = format!("operation {id} ({})", record.title);
    let obstacle = match record.step() {
        None => Some("has already ended"),
        Some(Step::AwaitUpgrade(_)) => {
            Some("is part of a major upgrade: run `pgha-ctl upgrade postgres cancel`")
        }
        Some(Step::Task {
            is_cancelable: false,
            ..
        }) => Some("cannot be stopped halfway: wait for it to finish"),
        Some(_) => None,
    };
    if let Some(why) = obstacle {
        return Err(Refused::from(format!("{name} {why}")).into());
    }
    let transition = Transition::Cancel(sanitize_requester(by));
    let update = Update {
        version: None,
        ..Update::of(record, wall_clock(), transition, None)
    };
    commit::commit(node, &update).await?;
    Ok(commit::reply(
        record,
        v1::OrderReply {
            text: format!("canceling {name}"),
        },
    ))
}
