//! The recovery windows: the times to which the repository can restore the cluster's history.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use pgha_core::TimelineId;
use pgha_data::segment_number;
use pgha_data::timeline::read_history;
use pgha_node::context::Node;
use pgha_node::postgres::LocalPostgres;
use pgha_pgbackrest::archive::waiting_names;
use pgha_pgbackrest::{Backup, Stanza};
use tokio::time::timeout;

use crate::repository::archive::Archive;
use crate::repository::cluster_file;
use crate::repository::continuity::{SegmentIndex, Span};
use crate::repository::damage::Damage;
use crate::repository::owner_file::{FILE, OwnerRecord};
use crate::repository::ownership::Archiving;
use crate::repository::timeline::TimelineHistory;
use crate::repository::wal::{ArchivedWal, Wal};
use crate::{Backups, REPOSITORY_TIMEOUT, message, now, sql};

const SCAN_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How many segments at the end of a window are searched for a timestamp.
const UNTIMED_MAX: usize = 4;

/// Any time from `from` to `until`, in Unix seconds, is a valid recovery target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) backup: String,
    pub(crate) from: i64,
    /// Before `from` if no later time is in the archive yet.
    pub(crate) until: i64,
    /// The first missing segment.
    pub(crate) end: String,
}

/// The result of a scan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) windows: Vec<Window>,
    /// The first missing segment of each gap that lies before a backup.
    pub(crate) gaps: BTreeSet<String>,
    /// Describes each file that is known to be damaged.
    pub(crate) damage: Vec<String>,
    /// Why a full backup is needed. Only the primary knows.
    pub(crate) problem: Option<String>,
    /// A restore would have every commit up to this time.
    pub(crate) restorable_at: Option<i64>,
}

/// What one scan leaves for the next.
#[derive(Default)]
pub(crate) struct ScanCache {
    archive: String,
    index: SegmentIndex,
    /// Whether the corrupt files were read again.
    pub(crate) has_rechecked: bool,
    /// The last timestamp in the segments that end windows, in microseconds.
    times: BTreeMap<String, Option<i64>>,
}

/// On the primary: scans the repository, and keeps the cluster's settings in it.
pub(crate) async fn watch(node: Arc<Node>, backups: Arc<Backups>) {
    loop {
        let mut pause = SCAN_INTERVAL;
        if matches!(backups.state().archiving, Archiving::On(_)) {
            let stored = cluster_file::store(&node, &backups).await;
            let error = scan(&node, &backups).await.and(stored).err().map(message);
            if let Some(why) = &error {
                tracing::warn!(why, "could not check the backup repository");
                pause = RETRY_INTERVAL;
            }
            let mut state = backups.state();
            let since = state
                .scan_error
                .as_ref()
                .map_or_else(now, |(since, _)| *since);
            state.scan_error = error.map(|why| (since, why));
        }
        let _ = timeout(pause, backups.scan_due.notified()).await;
    }
}

/// Compares the repository with the cluster's timeline history.
pub(crate) async fn scan(node: &Node, backups: &Backups) -> Result<Coverage> {
    let server = node
        .server
        .as_ref()
        .context("a witness has no PostgreSQL")?;
    let joined = node
        .joined()
        .context("this member has not joined a cluster")?;
    let mut cache = backups.scan_cache.lock().await;
    let (timeline, began) = (joined.raft.state().borrow().state.lineage.head, now());
    let is_archiving = backups.state().archiving == Archiving::On(timeline);
    // Before the listing, which then has all that is no longer waiting.
    let pending = match is_archiving {
        true => Some(pending_segments(server).await?),
        false => None,
    };
    // First, because a backup that expires leaves the list before its directory goes.
    let directory = format!("backup/{}", backups.tool.stanza);
    let present = backups.tool.list(&directory, REPOSITORY_TIMEOUT).await;
    let stanza = backups.query_repository(REPOSITORY_TIMEOUT).await?;
    let archive = Archive::new(&backups.tool, &stanza)?;
    if cache.archive != archive.path {
        *cache = ScanCache {
            archive: archive.path.clone(),
            ..ScanCache::default()
        };
    }
    let owner: Option<OwnerRecord> = archive.load(FILE).await?;
    let record = owner.clone().unwrap_or_default();
    let data_dir = &server.layout.data_dir;
    let history = history(&archive, data_dir, timeline)
        .await?
        .separated(&record);
    let wal = ArchivedWal::open(&archive, &history, &server.installation(), data_dir).await?;
    let mut wal = wal.context("this member has no data yet")?;
    let bytes = wal.segment_bytes;
    cache
        .index
        .refresh(&archive, &archive.list().await?.directories)
        .await?;
    let rechecks = is_archiving && !std::mem::replace(&mut cache.has_rechecked, true);
    let mut damage = current_damage(&archive, &wal, &stanza, rechecks).await?;
    let present = present?;
    let older = stanza.backups.iter().filter(|it| it.ended < began);
    let deleted = older
        .filter(|it| !present.contains_key(&it.label) && !stanza.elsewhere.contains(&it.label));
    damage.backups.extend(deleted.map(|it| it.label.clone()));
    cache.index.corrupt.clone_from(&damage.wal_files);
    let mut usable = stanza.backups.clone();
    usable.retain(|backup| !damage.affects(&backup.label));
    let spans = cache
        .index
        .spans(&archive, &history, &usable, bytes)
        .await?;

    let name = |number| history.segment_name(number, bytes);
    // The primary still has the newest segments, which saves their download.
    let local = |number| {
        File::open(data_dir.join("pg_wal").join(name(number)))
            .ok()
            .filter(|_| is_archiving)
    };
    let mut coverage = Coverage {
        gaps: spans
            .iter()
            .rev()
            .skip(1)
            .map(|span| name(span.end))
            .collect(),
        damage: damage.describe().collect(),
        ..Coverage::default()
    };
    let known = std::mem::take(&mut cache.times);
    for span in &spans {
        let Some(first) = span.backups.first() else {
            continue;
        };
        let mut micros = None;
        for number in (first.end.0 / bytes..span.end).rev().take(UNTIMED_MAX) {
            micros = match known.get(&name(number)) {
                Some(micros) => *micros,
                None => last_time(&mut wal, number, local(number)).await?,
            };
            cache.times.insert(name(number), micros);
            if micros.is_some() {
                break;
            }
        }
        coverage
            .windows
            .extend(window(span, micros, name(span.end), now()));
    }
    coverage.restorable_at = coverage.windows.last().map(|it| it.until.max(it.from - 1));
    if let Some((first, current)) = pending {
        // Without a record there is no place to note that a gap was reported.
        let new = owner.and_then(|it| coverage.gaps.difference(&it.closed_gaps).next().cloned());
        coverage.problem = stanza.backups.last().and_then(|newest| {
            backup_problem(newest, record.start(), &damage)
                .or_else(|| problem(&spans, first, new, name))
        });
        let is_current = spans
            .last()
            .is_some_and(|span| span.end >= current && !span.backups.is_empty());
        if is_current
            && local(current).is_none_or(|file| {
                !wal.parse(current, file)
                    .times
                    .iter()
                    .any(|it| it.ends_transaction)
            })
        {
            coverage.restorable_at = Some(began);
        }
        backups.set_coverage(timeline, coverage.clone());
    }
    Ok(coverage)
}

/// Loads the known damage. With `rechecks`, first forgets what has been repaired or has expired.
async fn current_damage(
    archive: &Archive,
    wal: &ArchivedWal,
    stanza: &Stanza,
    rechecks: bool,
) -> Result<Damage> {
    let mut damage = Damage::load(archive).await?;
    let repaired = match rechecks {
        true => wal.repaired(&damage.wal_files).await,
        false => Vec::new(),
    };
    let forget = |damage: &mut Damage| {
        damage.wal_files.retain(|it| !repaired.contains(it));
        damage
            .backups
            .retain(|label| stanza.backups.iter().any(|it| it.label == *label));
    };
    if rechecks {
        Damage::update(archive, forget).await;
    }
    forget(&mut damage);
    Ok(damage)
}

/// The first segment that the primary has yet to archive, and the one that it writes.
async fn pending_segments(server: &LocalPostgres) -> Result<(u64, u64)> {
    let (end, bytes) = sql::wal_end(server).await?;
    let waiting = waiting_names(&server.layout.data_dir)
        .filter_map(|name| segment_number(&name, bytes))
        .min();
    let current = end.0 / bytes;
    Ok((waiting.map_or(current, |first| first.min(current)), current))
}

async fn history(
    archive: &Archive,
    data_dir: &Path,
    timeline: TimelineId,
) -> Result<TimelineHistory> {
    match read_history(data_dir, timeline) {
        Ok(ancestors) => Ok(TimelineHistory::new(timeline, ancestors)),
        Err(_) => archive.history(timeline).await,
    }
}

async fn last_time(wal: &mut ArchivedWal, number: u64, local: Option<File>) -> Result<Option<i64>> {
    let segment = match local {
        Some(file) => Some(wal.parse(number, file)),
        None => wal.read_segment(number).await?,
    };
    Ok(segment.and_then(|segment| segment.times.iter().map(|record| record.micros).max()))
}

/// A target lies after the second in which a backup ended, and before a record in the archive.
fn window(span: &Span, last_micros: Option<i64>, end: String, now: i64) -> Option<Window> {
    let dated = || span.backups.iter().filter(|backup| !backup.is_future(now));
    let first = dated().min_by_key(|backup| backup.ended)?;
    // The checkpoint at the start of a backup has a timestamp.
    let started = dated().map(|backup| backup.started - 1).max()?;
    let until = last_micros.map_or(started, |micros| {
        started.max((micros - 1).div_euclid(1_000_000))
    });
    Some(Window {
        backup: first.label.clone(),
        from: first.ended + 1,
        until: until.min(now),
        end,
    })
}

/// Why later backups cannot build on the newest one. The cluster's history begins at `start`.
fn backup_problem(newest: &Backup, start: TimelineId, damage: &Damage) -> Option<String> {
    if damage.affects(&newest.label) {
        return Some(format!("backup {} is damaged", newest.label));
    }
    // pgBackRest alone cannot replay the renamed segments.
    (newest.timeline < start)
        .then(|| format!("there is no backup since the cluster moved to timeline {start}"))
}

/// Why a full backup is needed. The primary has archived or dropped every segment before `pending`.
fn problem(
    spans: &[Span],
    pending: u64,
    new_gap: Option<String>,
    name: impl Fn(u64) -> String,
) -> Option<String> {
    match spans.last() {
        None => {
            Some("no backup in the repository belongs to the cluster's timeline history".to_owned())
        }
        Some(last) if last.end < pending || last.backups.is_empty() => Some(format!(
            "the WAL archive has a gap at {}, so no later change can be restored",
            name(last.end)
        )),
        Some(_) => new_gap.map(|name| {
            format!("the WAL archive has a gap at {name}, which recovery cannot cross")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(ended: &[i64], end: u64) -> Span {
        let backup = |ended: &i64| Backup {
            started: ended - 5,
            ended: *ended,
            ..Backup::default()
        };
        Span {
            backups: ended.iter().map(backup).collect(),
            end,
        }
    }

    #[test]
    fn a_window_ends_before_its_last_record() {
        let times = |ended: &[i64], micros| {
            window(&span(ended, 9), micros, String::new(), 1000).map(|it| (it.from, it.until))
        };
        assert_eq!(times(&[100], Some(200_000_001)), Some((101, 200)));
        assert_eq!(times(&[100], Some(200_000_000)), Some((101, 199)));
        assert_eq!(times(&[100, 300], None), Some((101, 294)));
        assert_eq!(times(&[900_000, 100], Some(i64::MAX)), Some((101, 1000)));
        assert_eq!(times(&[900_000], None), None);
    }

    #[test]
    fn wal_that_is_still_waiting_is_no_gap() {
        let problem = |spans: &[Span], pending, new: Option<&str>| {
            problem(spans, pending, new.map(str::to_owned), |it| it.to_string())
        };
        assert_eq!(problem(&[span(&[1], 4), span(&[2], 9)], 9, None), None);
        assert!(
            problem(&[span(&[1], 9)], 10, None)
                .unwrap()
                .contains("gap at 9")
        );
        assert!(
            problem(&[span(&[], 9)], 9, None)
                .unwrap()
                .contains("gap at 9")
        );
        assert!(
            problem(&[span(&[1], 4), span(&[2], 9)], 9, Some("4"))
                .unwrap()
                .contains("gap at 4")
        );
        assert!(problem(&[], 9, None).unwrap().contains("no backup"));
    }
}
