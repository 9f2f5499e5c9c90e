//! In-place point-in-time recovery (PITR). The data is first restored next to the member's data
//! directory for inspection, and replaces it once an operator accepts. A manual failover then
//! promotes that member, and the others discard later changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::lineage::Lineage;
use pgha_core::report::{MemberState, Restored};
use pgha_core::{Lsn, Reason, TimelineId};
use pgha_data::{
    ControlData, is_mount_point, restored_dir, roll_back_restore, swap_in_restored,
    truncate_wal_at, write_atomically,
};
use pgha_node::context::Node;
use pgha_node::postgres::LocalPostgres;
use pgha_pgbackrest::Target;
use pgha_runtime::restart;
use serde::{Deserialize, Serialize};

use crate::create::archive_all;
use crate::history::{Line, Start};
use crate::list::ANSWER_MAX;
use crate::recovery::{PORT, Purpose, Recovery, Stop};
use crate::{Backups, Tell};

const FILE: &str = "restored.json";
/// Lets the reply be sent before this process is replaced.
const LAST_WORD: Duration = Duration::from_millis(300);

/// The state of a restore, persisted across sidecar restarts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    until: String,
    end: Lsn,
    timeline: TimelineId,
    /// Where the member's former data is, once it was replaced.
    former: Option<PathBuf>,
}

impl Note {
    pub(crate) fn restored(&self) -> Restored {
        Restored {
            until: self.until.clone(),
            is_placed: self.former.is_some(),
        }
    }

    fn write(&self, backups: &Backups) -> Result<(), String> {
        let text = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let path = backups.config.directory.join(FILE);
        write_atomically(&path, &text).map_err(|error| error.to_string())?;
        backups.tells(Some(self.restored()));
        Ok(())
    }
}

pub(crate) fn noted(directory: &Path) -> Option<Note> {
    let text = fs::read(directory.join(FILE)).ok()?;
    serde_json::from_slice(&text).ok()
}

/// Clears the restore record when no decision is pending any more.
pub(crate) fn forget(backups: &Backups) {
    let _ = fs::remove_file(backups.config.directory.join(FILE));
    backups.tells(None);
}

impl Backups {
    fn tells(&self, restored: Option<Restored>) {
        self.known().restored = restored;
        self.news.notify_one();
    }
}

fn recovery(server: &LocalPostgres, backups: &Backups) -> Recovery {
    let directory = restored_dir(&server.layout.data_dir);
    Recovery::beside(server, backups, directory, Purpose::Look)
}

fn server(node: &Node) -> Result<&Arc<LocalPostgres>, String> {
    let server = node.server.as_ref();
    server.ok_or_else(|| "a witness has no data".to_owned())
}

/// A timeline is identified by its first transaction. If nothing was written between the target and
/// a failover, replay stops after the failover but before that transaction, and the cluster would
/// not recognize the data.
fn fork_row_after(lineage: &Lineage, line: &Line, end: Lsn) -> Option<Lsn> {
    let row = lineage.forks.get(&line.at(end))?.fork_row_lsn;
    row.filter(|row| end < *row)
}

/// Restores next to the data directory while the cluster keeps running, and opens the result for
/// reading.
pub async fn restore_beside(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    target: &str,
    timeline: Option<TimelineId>,
    tell: Tell,
) -> Result<String, String> {
    let target: Target = target.parse()?;
    if target == Target::Latest {
        let why = "the cluster has newer data than any backup: name the time to go back to";
        return Err(why.to_owned());
    }
    let (name, server) = (&node.config.name, server(node)?);
    let joined = node.joined().ok_or("there is no cluster yet")?;
    let state = joined.raft.state().borrow().state.clone();
    if state.primary().is_some_and(|record| record.node == *name) {
        return Err(format!(
            "{name} is the primary, and goes on until you accept what was restored: name a replica by --on. A cluster of one \
             member restores by `pgha restore`"
        ));
    }
    if is_mount_point(&server.layout.data_dir) {
        return Err(format!(
            "{} is a mount point and cannot be replaced: name another member by --on",
            server.layout.data_dir.display()
        ));
    }
    let work = backups.begin("a restore runs")?;
    let say = |text: String| {
        work.goes_on(format!("a restore runs: {text}"));
        tell(text);
    };
    backups.shown.lock().await.take();
    forget(backups);
    let recovery = recovery(server, backups);
    recovery.remove().await?;
    if let Some(record) = state.primary()
        && let Err(why) = archive_all(node, &record.node).await
    {
        say(format!(
            "the newest WAL may be missing in the repository: {why}"
        ));
    }
    // Fails if the backups belong to another cluster.
    backups.ask(ANSWER_MAX).await?;
    let start = Start::find(&backups.tool, &target, timeline, None).await?;
    let (mib, label) = (start.backup.bytes >> 20, &start.backup.label);
    say(format!("{mib} MiB from {label} are copied"));
    let shown = async {
        let (start, moment) = recovery.bring_back(&target, start, &say).await?;
        let mut running = recovery.recover(&start.line, &moment.stop, &say).await?;
        let mut end = running.end.take().ok_or_else(|| recovery.last_words())?;
        let known = moment.until.map(|until| until.to_string());
        let until = end.until.or(known);
        if let Some(row) = fork_row_after(&state.lineage, &start.line, end.lsn) {
            running.stop().await?;
            let before = Stop::Before(row);
            running = recovery.recover(&start.line, &before, &say).await?;
            end = running.end.take().ok_or_else(|| recovery.last_words())?;
        }
        let until = until.unwrap_or_else(|| "the backup's own end".to_owned());
        Ok::<_, String>((running, end.lsn, until, start.line.at(end.lsn)))
    };
    let (running, end, until, timeline) = match shown.await {
        Ok(shown) => shown,
        Err(why) => {
            let _ = recovery.remove().await;
            return Err(why);
        }
    };
    let note = Note {
        until,
        end,
        timeline,
        former: None,
    };
    note.write(backups)?;
    *backups.shown.lock().await = Some(running);
    Ok(format!(
        "{name} has the data as of {} beside its own. Look at it there, as pgha's user: `psql -h {} -p {PORT} -U {} DATABASE`. Then \
         `pgha-ctl restore accept` makes it the cluster's, or `pgha-ctl restore cancel` gives it up",
        note.until,
        node.config.run_dir().display(),
        recovery.superuser_there().await,
    ))
}

/// Replaces the data directory with the restored data. An operator must have stopped this member's
/// PostgreSQL.
pub async fn place(node: &Arc<Node>, backups: &Arc<Backups>) -> Result<String, String> {
    let (name, server) = (&node.config.name, server(node)?);
    let mut note = noted(&backups.config.directory).ok_or_else(|| nothing(name.as_str()))?;
    if note.former.is_some() {
        return Ok(format!("{name} has the restored data"));
    }
    must_be_stopped(node)?;
    let _work = backups.begin("a restore runs")?;
    if let Some(running) = backups.shown.lock().await.take() {
        running.stop().await?;
    }
    let data_dir = server.layout.data_dir.clone();
    let restored = restored_dir(&data_dir);
    let control = ControlData::read(&server.installation(), &restored);
    let segment_bytes = control
        .map_err(|error| error.to_string())?
        .wal_segment_bytes;
    let ended = truncate_wal_at(&restored, note.timeline, note.end, segment_bytes);
    ended.map_err(|error| error.to_string())?;
    let former = swap_in_restored(&data_dir).map_err(|error| error.to_string())?;
    tracing::warn!(until = note.until, former = %former.display(), "the restored data is in place, the former data is kept");
    let text = format!(
        "{name} has the data as of {}, and keeps what it had in {}",
        note.until,
        former.display()
    );
    note.former = Some(former);
    note.write(backups)?;
    start_anew();
    Ok(text)
}

/// Discards the restored data, and puts the former data back if it was replaced.
pub async fn give_up(node: &Arc<Node>, backups: &Arc<Backups>) -> Result<String, String> {
    let (name, server) = (&node.config.name, server(node)?);
    let note = noted(&backups.config.directory).ok_or_else(|| nothing(name.as_str()))?;
    backups.shown.lock().await.take();
    let is_placed = note.former.is_some();
    if let Some(former) = &note.former {
        must_be_stopped(node)?;
        roll_back_restore(&server.layout.data_dir, former).map_err(|error| error.to_string())?;
    }
    forget(backups);
    recovery(server, backups).remove().await?;
    if is_placed {
        start_anew();
    }
    Ok(format!("{name} has the data that it had before"))
}

fn nothing(name: &str) -> String {
    format!("{name} has no restored data: `pgha-ctl restore --to TIME` comes first")
}

fn must_be_stopped(node: &Node) -> Result<(), String> {
    let name = &node.config.name;
    let joined = node.joined();
    let report = joined.and_then(|joined| joined.published.borrow().report.clone());
    let is_stopped = report.is_some_and(|report| {
        report.reason == Some(Reason::StoppedByOperator) && report.state == MemberState::Stopped
    });
    match is_stopped {
        true => Ok(()),
        false => Err(format!(
            "PostgreSQL of {name} runs: `pgha-ctl stop {name}` first"
        )),
    }
}

/// Restarts the sidecar, because its cached view of the data directory is stale.
fn start_anew() {
    tokio::spawn(async {
        tokio::time::sleep(LAST_WORD).await;
        restart::reexec();
    });
}
