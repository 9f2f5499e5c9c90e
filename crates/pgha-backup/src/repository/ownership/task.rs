//! The primary's task that claims the repository, and answers the questions of other clusters.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use pgha_core::operation::Change;
use pgha_core::{ClusterState, Lsn, TimelineId};
use pgha_data::segment_number;
use pgha_data::timeline::history_path;
use pgha_node::context::Node;
use pgha_node::operations::commit::commit_own;
use pgha_node::postgres::LocalPostgres;
use pgha_pgbackrest::archive::{
    has_conflict, last_archived, record_end_of_primary, record_first_timeline, record_timeline,
    suspend,
};
use tokio::time::{Instant, sleep, timeout};

use super::answer::REFUSED;
use super::policy::{Claim, Contents, Next, POLL_INTERVAL, new_start};
use crate::repository::archive::{Archive, Listing};
use crate::repository::foreign_backups;
use crate::repository::owner_file::{Branch, FILE, OwnerRecord};
use crate::requests::refusal;
use crate::{Backups, message, now, primary_state, sql};

const CLAIM_POLL_INTERVAL: Duration = Duration::from_secs(1);
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Hosts that were reverted with their memory know the token, and only a comparison notices them.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// Covers a question and a change of timeline.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(45);
/// A server that keeps no record cannot be asked. It may be running if its WAL is this recent.
const RECENT_WAL_SECONDS: i64 = 15 * 60;

/// Whether this member's WAL goes to the repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Archiving {
    #[default]
    NotPrimary,
    /// Not yet, for this reason.
    Pending(String),
    /// This other cluster archives there.
    Refused(String),
    On(TimelineId),
}

/// Locked while the record is read and written.
#[derive(Default)]
pub(crate) struct Owner {
    claim: Claim,
    /// When the repository was last compared with this primary.
    compared_at: Option<Instant>,
}

pub(crate) async fn run(node: Arc<Node>, backups: Arc<Backups>) {
    let Some(server) = &node.server else { return };
    let began = Instant::now();
    loop {
        let mut owner = backups.owner.lock().await;
        let before = backups.state().archiving.clone();
        let result = match primary_state(&node) {
            None => Ok(Archiving::NotPrimary),
            Some(view) => {
                owner
                    .compared_at
                    .take_if(|_| before != Archiving::On(view.state.lineage.head));
                poll(&node, server, &backups, &view.state, &mut owner, began).await
            }
        };
        if !matches!(result, Ok(Archiving::Pending(_))) {
            owner.claim = owner.claim.after_error();
        }
        let pause = match result {
            Ok(Archiving::Pending(_) | Archiving::NotPrimary) => CLAIM_POLL_INTERVAL,
            _ => POLL_INTERVAL,
        };
        let archiving = result.unwrap_or_else(|why| match before {
            Archiving::On(_) if owner.claim == Claim::Undisputed && owner.compared_at.is_some() => {
                before
            }
            Archiving::Refused(_) => before,
            _ => Archiving::Pending(message(why)),
        });
        match archiving {
            Archiving::On(timeline) => record_timeline(&backups.config.directory, timeline),
            Archiving::NotPrimary => record_end_of_primary(&backups.config.directory),
            _ => suspend(&backups.config.directory),
        };
        backups.set_archiving(archiving);
        drop(owner);
        let _ = timeout(pause, backups.claim_due.notified()).await;
    }
}

async fn poll(
    node: &Node,
    server: &LocalPostgres,
    backups: &Backups,
    state: &ClusterState,
    owner: &mut Owner,
    began: Instant,
) -> Result<Archiving> {
    let archive = backups.archive().await?;
    let found: Option<OwnerRecord> = archive.load(FILE).await?;
    let next = found.as_ref().map_or(Next::TakeOver, |record| {
        let is_own = backups.state().tokens.contains(record.token);
        owner.claim.next(record, is_own, began.elapsed())
    });
    let mut record = found.clone().unwrap_or_default();
    if next == Next::Keep {
        backups.state().tokens.confirm(record.token);
    }
    let asking = Archiving::Pending(format!(
        "checking whether {} still archives there",
        record.primary
    ));
    let timeline = state.lineage.head;
    let has_conflict = has_conflict(&backups.config.directory, timeline);
    let is_fresh = !has_conflict
        && owner
            .compared_at
            .is_some_and(|at| at.elapsed() < COMPARE_INTERVAL);
    match next {
        Next::Wait => return Ok(asking),
        Next::Refuse => {
            owner.claim = Claim::Refused;
            return Ok(Archiving::Refused(record.primary));
        }
        Next::Ask => {
            let question = rand::random();
            (owner.claim, record.question) = (Claim::Disputed, Some(question));
            archive.store(FILE, &record).await?;
            owner.claim = Claim::Asked(question, began.elapsed());
            return Ok(asking);
        }
        // The answer must not wait for PostgreSQL.
        Next::Keep if record.question.is_some() => {
            tracing::warn!("{REFUSED}");
            write(node, backups, &archive, &mut record).await?;
        }
        Next::Keep if is_fresh => return Ok(Archiving::On(timeline)),
        Next::Keep => {}
        Next::TakeOver => (record.question, record.answer) = (None, None),
    }
    if found.is_none() {
        record.last_foreign_backup = foreign_backups::find_last(backups).await?;
    }
    let listing = archive.list().await?;
    let former = (next == Next::TakeOver).then_some(record.timeline);
    let mut contents = contents(server, &archive, &listing, timeline, former).await?;
    contents.has_foreign_wal |= has_conflict;
    if let Some(start) = new_start(state, &record, contents) {
        if next == Next::Keep {
            owner.claim = Claim::Disputed;
            return Ok(asking);
        }
        let last = archive.last_segment(&listing, contents.highest).await?;
        if found.is_none() && last.is_some_and(|(_, at)| now() - at < RECENT_WAL_SECONDS) {
            return Ok(Archiving::Refused(format!(
                "a server that wrote timeline {} in the last 15 minutes",
                contents.highest
            )));
        }
        record.starts.insert(start);
        record.keeps_other_history = true;
    }
    let start = record.start();
    if contents.highest < start && start <= timeline {
        // Nothing has been archived since the cluster found the repository ahead.
        let branch = last_archived(&backups.config.directory).map(|(shared, at)| Branch {
            shared,
            shared_at: at.try_into().unwrap_or_default(),
            timeline,
        });
        record.branches.remove(&start);
        record.branches.extend(branch.map(|it| (start, it)));
    }
    (record.cluster_id, record.timeline) = (state.cluster_id.clone(), timeline);
    record.fork_id = state
        .lineage
        .forks
        .get(&timeline)
        .map(|fork| fork.fork_id.clone());
    // A versioned bucket keeps every write, and some limit the versions of an object.
    let written = match next == Next::Keep && found.as_ref() == Some(&record) {
        true => Ok(()),
        false => write(node, backups, &archive, &mut record).await,
    };
    // The record still names this cluster, and nobody has asked.
    let error = match written {
        Err(why) if next == Next::Keep && primary_state(node).is_some() => Some(message(why)),
        written => written.map(|()| None)?,
    };
    backups.state().record_error = error;
    backups.state().keeps_other_history = record.keeps_other_history;
    backups.state().last_foreign_backup = record.last_foreign_backup;
    *owner = Owner::default();
    if contents.highest < start && state.timeline_min < Some(start) {
        commit_own(node, Change::SkipToTimeline(start))
            .await
            .map_err(refusal)?;
    }
    if timeline < start {
        return Ok(Archiving::Pending(format!(
            "the repository is ahead of the cluster, whose primary has to move to timeline {start}"
        )));
    }
    let history = history_path(&server.layout.data_dir, timeline);
    // PostgreSQL archives it only once, which may have been before this repository existed.
    if !listing.histories.contains_key(&timeline) && history.exists() {
        archive.push(&history).await?;
    }
    record_first_timeline(&backups.config.directory, start);
    owner.compared_at = Some(Instant::now());
    Ok(Archiving::On(timeline))
}

async fn contents(
    server: &LocalPostgres,
    archive: &Archive,
    listing: &Listing,
    timeline: TimelineId,
    former: Option<TimelineId>,
) -> Result<Contents> {
    let own = archive.last_segment(listing, timeline).await?;
    let former = match former {
        Some(former) => archive.last_segment(listing, former).await?,
        None => None,
    };
    // After the listing, so that it covers all that this primary has archived.
    let (end, bytes) = sql::wal_end(server).await?;
    let range = |(name, _): (String, i64)| {
        segment_number(&name, bytes).map(|number| (Lsn(number * bytes), Lsn((number + 1) * bytes)))
    };
    Ok(Contents {
        highest: listing.timelines().last().copied().unwrap_or_default(),
        has_foreign_wal: own.and_then(range).is_some_and(|(begin, _)| begin >= end),
        former_last: former.and_then(range),
    })
}

/// Writes the record as its owner, which answers any question in it.
async fn write(
    node: &Node,
    backups: &Backups,
    archive: &Archive,
    record: &mut OwnerRecord,
) -> Result<()> {
    primary_state(node).context("this member is no longer the primary")?;
    // Failed writes share a token, or they would push the valid one out of the members' memory.
    record.token = *backups
        .state()
        .unwritten_token
        .get_or_insert_with(rand::random);
    record.primary = format!(
        "{} at {}",
        node.config.name, node.config.advertised.postgres
    );
    record.answer = record.question.take().or(record.answer);
    // First, because a write that fails may take effect nevertheless.
    backups.state().tokens.confirm(record.token);
    backups.report_changed.notify_one();
    archive.store(FILE, record).await?;
    let mut state = backups.state();
    (state.unwritten_token, state.keeps_other_history) = (None, record.keeps_other_history);
    Ok(())
}

/// Changes the record, if this cluster owns it.
pub(crate) async fn update_record(
    node: &Node,
    backups: &Backups,
    change: impl FnOnce(&mut OwnerRecord),
) -> Result<()> {
    let owner = backups.owner.lock().await;
    let archive = backups.archive().await?;
    let found: Option<OwnerRecord> = archive.load(FILE).await?;
    let is_own = |it: &OwnerRecord| {
        owner.claim == Claim::Undisputed && backups.state().tokens.contains(it.token)
    };
    let mut record = found
        .filter(is_own)
        .context("this cluster does not own the repository")?;
    change(&mut record);
    write(node, backups, &archive, &mut record).await
}

/// Waits until this primary archives. With `asks_again`, an earlier refusal does not count.
pub(crate) async fn wait_until_archiving(
    node: &Node,
    backups: &Backups,
    asks_again: bool,
) -> Result<()> {
    if asks_again {
        let mut owner = backups.owner.lock().await;
        if owner.claim == Claim::Refused {
            owner.claim = Claim::Disputed;
            backups.set_archiving(Archiving::Pending(
                "checking whether another cluster archives there".to_owned(),
            ));
        }
    }
    backups.claim_due.notify_one();
    let until = Instant::now() + CLAIM_TIMEOUT;
    loop {
        let archiving = backups.state().archiving.clone();
        let is_replaced = node.joined().is_some_and(|it| {
            it.raft
                .state()
                .borrow()
                .state
                .primary()
                .is_some_and(|primary| primary.node != node.config.name)
        });
        match archiving {
            Archiving::On(_) => return Ok(()),
            Archiving::Refused(other) => {
                bail!(
                    "another cluster archives to this repository ({other}): stop it, or set a different backup.repository"
                );
            }
            _ if Instant::now() < until && !is_replaced => sleep(WAIT_POLL_INTERVAL).await,
            Archiving::Pending(why) => bail!("WAL archiving has not started: {why}"),
            Archiving::NotPrimary => {
                bail!("{} is no longer the primary", node.config.name);
            }
        }
    }
}
