//! Answers for a cluster that has no primary, as when PostgreSQL is stopped to clone the hosts.

use std::sync::Arc;

use anyhow::Result;
use pgha_core::report::BackupReport;
use pgha_node::context::{Event, Joined, Node};
use pgha_runtime::tick;

use super::policy::POLL_INTERVAL;
use crate::repository::archive::Archive;
use crate::repository::owner_file::{FILE, OwnerRecord};
use crate::{Backups, REPOSITORY_TIMEOUT};

pub(crate) async fn run(node: Arc<Node>, backups: Arc<Backups>) {
    loop {
        tick::next(POLL_INTERVAL).await;
        let Some(joined) = node.joined() else {
            continue;
        };
        if node.server.is_none() {
            // A witness has no scheduler to do this.
            backups.learn_tokens(&node, joined);
            node.send(Event::Backup(Box::new(BackupReport {
                tokens: backups.state().tokens.reported(),
                ..BackupReport::default()
            })));
        }
        let knows_token = !backups.state().tokens.reported().is_empty();
        if knows_token && lacks_primary(&node, joined) {
            let step = "look for another cluster's claim in the backup repository";
            (node.findings).attempted_minor(step, answer(&backups).await.err());
        }
    }
}

/// A standby cluster leaves the repository to its source.
fn lacks_primary(node: &Node, joined: &Joined) -> bool {
    let view = joined.raft.state().borrow().clone();
    view.state.source.is_none()
        && view.state.members.contains_key(&node.config.name)
        && joined.latest_reports().primary(&view).is_none()
}

/// The question may come from this cluster's own primary, across a partition. So the token stays,
/// and must be one that this primary can learn from the others, to recognize the answer.
async fn answer(backups: &Backups) -> Result<()> {
    // A witness may lack access to the repository, which is no problem to report.
    let stanza = backups.tool.info(REPOSITORY_TIMEOUT).await?;
    let archive = Archive::new(&backups.tool, &stanza)?;
    let found: Option<OwnerRecord> = archive.load(FILE).await?;
    let is_for_us =
        |it: &OwnerRecord| it.question.is_some() && backups.state().tokens.is_shared(it.token);
    let Some(mut record) = found.filter(is_for_us) else {
        return Ok(());
    };
    record.answer = record.question.take();
    let _alone = backups.owner.lock().await;
    archive.store(FILE, &record).await?;
    tracing::warn!("{REFUSED}");
    Ok(())
}

pub(super) const REFUSED: &str = "another cluster with the same data wanted to archive to the backup \
                                  repository, and was refused";
