//! `pgha-ctl restore accept`: checks the restored data, and starts the operation that makes it the
//! cluster's. The Raft leader runs its steps.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow};
use pgha_core::journal::Restore;
use pgha_core::lineage::Position;
use pgha_core::operation::{Change, Record, Update};
use pgha_node::context::Node;
use pgha_node::operations::follow::follow;
use pgha_node::operations::{commit, requested};
use pgha_node::rpc::progress::{ProgressSender, send_accepted, send_progress, send_result};
use pgha_node::rpc::{Refused, is_outcome_unknown};
use tokio::time::timeout;
use tonic::Status;

use crate::Backups;
use crate::requests::archive_all;
use crate::restore::preview::{self, RestoreRecord};

/// The restore may be urgent, and the former primary also saves the WAL that it discards.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(20);
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the progress and the outcome.
pub(crate) async fn run(node: &Node, backups: &Backups, by: &str, sender: &ProgressSender) {
    match (start(node, backups, by, sender).await, node.joined()) {
        (Ok(record), Some(joined)) => follow(joined, &record.id, Duration::MAX, sender).await,
        (Err(status), _) if !is_outcome_unknown(&status) => {
            send_result(sender, None, commit::as_refusal(&status), None).await;
        }
        (Err(status), _) => drop(sender.send(Err(status)).await),
        (Ok(_), None) => {}
    }
}

async fn start(
    node: &Node,
    backups: &Backups,
    by: &str,
    sender: &ProgressSender,
) -> Result<Record, Status> {
    let (joined, name) = (node.require_joined()?, &node.config.name);
    let _alone = preview::lock(backups).await.map_err(Refused::from)?;
    let staged = preview::load_record(&backups.config.directory).filter(|it| it.former.is_none());
    let staged = staged.ok_or_else(|| Refused::from(preview::no_restore_error(name.as_str())))?;
    let view = joined.raft.state().borrow().clone();
    let record = requested(by).restore(&Restore {
        member: name.clone(),
        target: staged
            .target
            .clone()
            .unwrap_or_else(|| staged.until.clone()),
        timeline: staged.timeline,
        lsn: staged.end,
        abandons: view.state.lineage.head,
    });
    if let Err(status) = check(node, &record, &staged).await {
        return Err(commit::refuse(node, &record, status).await);
    }
    if let Some(primary) = view.state.primary() {
        send_progress(
            sender,
            "archiving the latest WAL, which the restore discards".to_owned(),
        );
        let archived = timeout(ARCHIVE_TIMEOUT, archive_all(node, &primary.node)).await;
        if let Err(why) = archived.unwrap_or_else(|_| Err(anyhow!("it timed out"))) {
            send_progress(
                sender,
                format!(
                    "could not archive it, so only the previous data on {name} will have it: {why:#}"
                ),
            );
        }
    }
    let server = preview::server(node).map_err(Refused::from)?;
    preview::finalize(server, backups, &staged)
        .await
        .map_err(Refused::from)?;
    let start = Change::Start([name.clone()].into());
    commit::commit(node, &Update::start(record.clone(), Some(start))).await?;
    send_accepted(
        sender,
        Some(record.id.to_string()),
        format!("{} started", record.title),
    );
    // From then on, the operation protects the restored data instead of the lock.
    let mut state = joined.raft.state();
    drop(
        timeout(
            APPLY_TIMEOUT,
            state.wait_for(|it| it.state.operations.get(&record.id).is_some()),
        )
        .await,
    );
    Ok(record)
}

async fn check(node: &Node, record: &Record, staged: &RestoreRecord) -> Result<(), Status> {
    let (joined, name) = (node.require_joined()?, &node.config.name);
    commit::check_conflict(joined, record).await?;
    preview::ensure_not_accepted(node).map_err(Refused::from)?;
    joined
        .with_view(|view| view.check_restore_member(name))
        .map_err(Refused::from)?;
    if let Some(fork_ids) = staged.fork_ids.clone() {
        let position = Position {
            timeline: staged.timeline,
            end: staged.end,
            fork_ids,
            left: BTreeMap::new(),
        };
        joined
            .with_view(|view| view.check_restored_position(name, &position))
            .map_err(Refused::from)?;
    }
    Ok(())
}
