//! Runs an operation in this process while there is no quorum to record it. The steps and their
//! evidence are the same.

use std::time::Duration;

use pgha_core::operation::{Outcome, Record};
use pgha_core::steps::{self, BlockedTimes, Next};
use pgha_guard::clock;
use tokio::time::sleep;
use tonic::Status;

use super::commit::propose_change;
use super::follow::{Reporter, history_entry};
use super::new_operation;
use crate::context::{Event, Node, wall_clock};
use crate::rpc::progress::{ProgressSender, send_result};

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Runs the operation to its end, even if the client leaves. A step may concern only this member's
/// PostgreSQL. An error is that of a proposal.
pub async fn run(
    node: &Node,
    mut record: Record,
    limit: Duration,
    sender: &ProgressSender,
) -> Result<Outcome, Status> {
    let joined = node.require_joined()?;
    let (mut reporter, mut blocked) = (Reporter::new(sender, limit), BlockedTimes::default());
    loop {
        let view = joined.raft.state().borrow().clone();
        if let Some(outcome) = record.outcome.clone() {
            node.send(Event::Withdraw(record.request_id()));
            send_result(
                sender,
                None,
                outcome.clone(),
                history_entry(&view.state, &record),
            )
            .await;
            return Ok(outcome);
        }
        let next = steps::next(
            &joined.latest_reports().view(&view.state),
            &record,
            blocked.total(0),
        );
        let Next::Advance(transition, change) = next else {
            if matches!(next, Next::Blocked(_)) {
                blocked.record(&[0], clock::now());
            }
            reporter.show(joined, Some(&next)).await;
            sleep(POLL_INTERVAL).await;
            continue;
        };
        if let Some(change) = change {
            propose_change(joined, new_operation(&record.by, change)).await?;
        }
        record.advance(0, &wall_clock(), &transition);
        blocked = BlockedTimes::default();
        if let Some((id, kind)) = record.request_for(&node.config.name, node.nonce) {
            node.send(Event::Maintain(id, kind));
        }
    }
}
