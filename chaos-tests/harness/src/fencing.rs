//! Verifies that a primary with direct PostgreSQL sessions is fenced in time to prevent
//! split brain. A watch on `/proc` checks that all its processes are gone or stopped, and write
//! nothing more, once the lease is released or another member is promoted.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use futures_util::future::try_join_all;
use nix::sys::signal::Signal;

use crate::busy::{self, BusySession};
use crate::cluster::Cluster;
use crate::member::Member;
use crate::process::{self, KillOnDrop, Process, Watch};
use crate::status::HistoryEntry;
use crate::{plain, wait};

const TIMEOUT: Duration = Duration::from_secs(90);
const SESSIONS: usize = 16;
/// Commits per session before the fault is injected.
const WARMUP_COMMITS: usize = 20;
/// After this long, a suspended backend is assumed to block the other sessions' commits.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(3);
/// Data from PostgreSQL waits in the socket until the client is scheduled, even after the server
/// has died. A process that the watch missed would keep answering for longer than this.
const RECEIVE_TOLERANCE: Duration = Duration::from_millis(100);
const PROCEDURE: &str = "DO $$ BEGIN LOOP INSERT INTO busy (at) VALUES (clock_timestamp()); COMMIT; \
                         END LOOP; END $$";
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A primary under load, ready for a fault to be injected.
pub struct LoadedPrimary {
    /// All members.
    pub cluster: Cluster,
    /// The member whose process tree is watched.
    pub primary: String,
    sessions: Vec<BusySession>,
    procedure: KillOnDrop,
    /// When the first session's backend was suspended.
    stopped_at: SystemTime,
    before: HistoryEntry,
    tree: Vec<Process>,
    watch: Watch<FencingObservations>,
}

fn tree(cluster: &Cluster, primary: &str) -> anyhow::Result<Vec<Process>> {
    let tree = cluster.member(primary)?.postgres_processes();
    anyhow::ensure!(tree.len() > SESSIONS, "{} processes", tree.len());
    Ok(tree)
}

fn failover_indicators(
    cluster: &Cluster,
    primary: &str,
    timeline: u32,
) -> anyhow::Result<FailoverIndicators> {
    let others = || cluster.members.iter().filter(|m| m.name != primary);
    let length = |member: &Member| Ok((member.log.clone(), member.log.metadata()?.len()));
    let promotions: Vec<PathBuf> = others()
        .map(|member| history_file(member, timeline + 1))
        .collect();
    anyhow::ensure!(
        !promotions.iter().any(|file| file.exists()),
        "timeline {} was begun before",
        timeline + 1
    );
    Ok(FailoverIndicators {
        guard: cluster.member(primary)?.guard_pid()?,
        logs: others().map(length).collect::<anyhow::Result<_>>()?,
        promotions,
    })
}

/// PostgreSQL writes it when it is promoted to that timeline.
fn history_file(member: &Member, timeline: u32) -> PathBuf {
    let name = format!("pg_wal/{timeline:08X}.history");
    member.postgres_directory().join(name)
}

fn start_socket_writer(cluster: &Cluster, primary: &str) -> anyhow::Result<KillOnDrop> {
    let member = cluster.member(primary)?;
    let mut command = cluster
        .account
        .command(plain::binaries()?.join("psql"), None);
    command
        .args(["-X", "-w", "-d", "postgres", "-U", "postgres"])
        .arg("-h")
        .arg(member.directory.join("run"))
        .args(["-p", &member.addresses.postgres.port().to_string()])
        .args(["-c", PROCEDURE])
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    Ok(KillOnDrop(command.spawn().context("psql does not start")?))
}

/// Waits for all sessions at once: they take every processor for as long as they run.
async fn wait_for_all_commits(sessions: &[BusySession], within: Duration) -> anyhow::Result<()> {
    let waits = sessions
        .iter()
        .map(|session| session.wait_for_commits(WARMUP_COMMITS, within));
    try_join_all(waits).await.map(drop)
}

/// Suspends the first session's backend while all others continue, and returns the time.
async fn suspend_first_backend(sessions: &[BusySession]) -> anyhow::Result<SystemTime> {
    let (first, others) = sessions.split_first().context("sessions")?;
    wait::until("a backend that can be stopped alone", TIMEOUT, || async {
        process::signal(first.backend, Signal::SIGSTOP);
        wait::until_true("a stopped backend", TIMEOUT, || {
            Process::of(first.backend).is_some_and(|process| process.state == 'T')
        })
        .await?;
        let stopped_at = SystemTime::now();
        // About 5% of attempts hit a backend that is flushing WAL for the others. They would all
        // block, and no client would be served until the fault.
        if let Err(reason) = wait_for_all_commits(others, BLOCKED_TIMEOUT).await {
            process::signal(first.backend, Signal::SIGCONT);
            first.wait_for_commits(1, TIMEOUT).await?;
            return Err(reason);
        }
        Ok(stopped_at)
    })
    .await
}

impl LoadedPrimary {
    /// Loads the primary of a cluster that admits direct logins, stops one of the busy backends,
    /// and begins to watch.
    pub async fn begin(cluster: Cluster) -> anyhow::Result<Self> {
        let primary = cluster.primary().await?;
        let direct = cluster.direct(&primary)?;
        direct.run(busy::TABLE).await?;
        let sessions = try_join_all((0..SESSIONS).map(|_| BusySession::start(&direct))).await?;
        let procedure = start_socket_writer(&cluster, &primary)?;
        wait::until("the procedure to commit", TIMEOUT, || async {
            let sql = "SELECT count(*) FROM pg_stat_activity \
                       WHERE query LIKE 'DO %' AND client_port = -1 AND state = 'active'";
            let found: i64 = direct.value(sql).await?;
            anyhow::ensure!(found == 1, "{found}");
            Ok(())
        })
        .await?;
        wait_for_all_commits(&sessions, TIMEOUT).await?;
        let stopped_at = suspend_first_backend(&sessions).await?;
        let before = latest_history_entry(&cluster).await?;
        let signs = failover_indicators(&cluster, &primary, before.timeline)?;
        let tree = tree(&cluster, &primary)?;
        let watch = Watch::start(POLL_INTERVAL, {
            let tree = tree.clone();
            move |seen| poll(&tree, &signs, seen)
        });
        Ok(Self {
            cluster,
            primary,
            sessions,
            procedure,
            stopped_at,
            before,
            tree,
            watch,
        })
    }

    /// Waits for a later epoch to serve. Checks that no process of the old tree was running when
    /// that became possible, and that none acknowledged a commit afterwards. The sessions must have
    /// been served until `served_until`.
    pub async fn assert_fenced_before_next_primary(
        self,
        served_until: SystemTime,
    ) -> anyhow::Result<Cluster> {
        let cluster = self.cluster;
        wait::until("a later epoch to serve", TIMEOUT, || async {
            let (last, status) = (
                latest_history_entry(&cluster).await?,
                cluster.status().await?,
            );
            anyhow::ensure!(last.epoch > self.before.epoch, "{last:?}");
            anyhow::ensure!(status.primary.as_ref() == Some(&last.primary), "{status:?}");
            // The journal records the opening of the gate with a short delay.
            let is_open = last.steps().iter().any(|(step, _)| step == "routed");
            anyhow::ensure!(is_open, "not routed: {last:?}");
            Ok(())
        })
        .await?;
        let mut newest_at = SystemTime::UNIX_EPOCH;
        for (index, session) in self.sessions.into_iter().enumerate() {
            let acknowledged = session.wait_for_disconnect(TIMEOUT).await?;
            let last = *acknowledged.last().context("never served")?;
            if index == 0 {
                anyhow::ensure!(last <= self.stopped_at, "a stopped backend acknowledged");
            }
            newest_at = newest_at.max(last);
        }
        anyhow::ensure!(newest_at >= served_until, "the sessions ended too early");
        let is_gone = || !self.tree.iter().any(Process::has_memory);
        wait::until_true("the old tree to exit", TIMEOUT, is_gone).await?;
        let seen = self.watch.stop()?;
        drop(self.procedure);
        anyhow::ensure!(
            seen.unfenced.is_empty(),
            "ran or wrote after the release or the promotion: {:?}",
            seen.unfenced
        );
        seen.empty_at.context("the tree was never empty")?;
        let released_at = seen.released_at.context("no sign of a release")?;
        anyhow::ensure!(
            newest_at <= released_at + RECEIVE_TOLERANCE,
            "acknowledged after the release"
        );
        let opened_at = opened_at(&cluster, &self.before).await?;
        // The gate opens later still.
        anyhow::ensure!(
            newest_at < opened_at,
            "acknowledged by two primaries: {newest_at:?}, {opened_at:?}"
        );
        eprintln!("{}", describe(&seen, newest_at, opened_at));
        Ok(cluster)
    }
}

async fn latest_history_entry(cluster: &Cluster) -> anyhow::Result<HistoryEntry> {
    let mut history = cluster.history().await?;
    history.pop().context("no change of primary")
}

/// Returns when the current primary was promoted or started, according to PostgreSQL itself.
async fn opened_at(cluster: &Cluster, before: &HistoryEntry) -> anyhow::Result<SystemTime> {
    let last = latest_history_entry(cluster).await?;
    if last.timeline > before.timeline {
        let file = history_file(cluster.member(&last.primary)?, last.timeline);
        return Ok(file.metadata()?.modified()?);
    }
    let sql = "SELECT extract(epoch FROM pg_postmaster_start_time())::float8";
    let seconds: f64 = cluster.direct(&last.primary)?.value(sql).await?;
    Ok(SystemTime::UNIX_EPOCH + Duration::from_secs_f64(seconds))
}

/// Formats the event times as milliseconds before the promotion.
fn describe(seen: &FencingObservations, newest: SystemTime, promoted: SystemTime) -> String {
    let before = |at: SystemTime| promoted.duration_since(at).unwrap_or_default().as_millis();
    format!(
        "before the promotion: last acknowledged {} ms, tree empty {} ms, release {} ms",
        before(newest),
        seen.empty_at.map_or(0, before),
        seen.released_at.map_or(0, before)
    )
}

/// What the watch observed.
#[derive(Debug, Default)]
pub struct FencingObservations {
    /// The first poll that found no process of the tree.
    pub empty_at: Option<SystemTime>,
    /// The first poll that found evidence of the release or of the next primary.
    pub released_at: Option<SystemTime>,
    /// Processes of the tree that ran or wrote after that evidence was found.
    pub unfenced: Vec<Process>,
    /// Bytes that each process had written by then.
    written: BTreeMap<i32, u64>,
}

/// Externally visible evidence that the lease was released or another member was promoted.
#[derive(Debug, Clone)]
pub struct FailoverIndicators {
    /// The guard of the tree: without a sidecar it has a child that sends the release.
    pub guard: i32,
    /// The other members' logs, which would record a release, with their initial lengths.
    pub logs: Vec<(PathBuf, u64)>,
    /// The files that a promotion on another member writes.
    pub promotions: Vec<PathBuf>,
}

/// Checks the indicators before the tree, so a process found running certainly outlived the release,
/// even if the watch is delayed.
fn poll(tree: &[Process], signs: &FailoverIndicators, seen: &mut FencingObservations) {
    if seen.released_at.is_some() && seen.empty_at.is_some() {
        return;
    }
    let is_over = signs.is_released() || signs.is_promoted();
    if is_over {
        seen.released_at.get_or_insert_with(SystemTime::now);
    }
    if seen.empty_at.is_some() {
        return;
    }
    let mut alive = tree.to_vec();
    alive.retain(Process::has_memory);
    if alive.is_empty() {
        seen.empty_at = Some(SystemTime::now());
    } else if is_over {
        alive.retain(|process| {
            let written = process.written_bytes();
            written > *seen.written.entry(process.pid).or_insert(written) || process.can_run()
        });
        if !alive.is_empty() {
            seen.unfenced = alive;
        }
    }
}

impl FailoverIndicators {
    fn is_released(&self) -> bool {
        is_sending_release(self.guard)
            || self
                .logs
                .iter()
                .any(|(log, before)| has_logged_release(log, *before))
    }

    fn is_promoted(&self) -> bool {
        self.promotions.iter().any(|file| file.exists())
    }
}

fn has_logged_release(log: &std::path::Path, before: u64) -> bool {
    let text = std::fs::read(log).unwrap_or_default();
    let news = usize::try_from(before).map_or(&[][..], |from| text.get(from..).unwrap_or_default());
    String::from_utf8_lossy(news).contains("lease released")
}

fn is_sending_release(guard: i32) -> bool {
    let children = std::fs::read_to_string(format!("/proc/{guard}/task/{guard}/children"));
    children
        .unwrap_or_default()
        .split_whitespace()
        .filter_map(|pid| Process::of(pid.parse().ok()?))
        .any(|child| {
            child
                .command
                .split_whitespace()
                .any(|word| word == "release")
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_suspended_process_is_fenced_until_it_runs_again() -> anyhow::Result<()> {
        let writer = KillOnDrop(Command::new("yes").stdout(Stdio::null()).spawn()?);
        let pid = i32::try_from(writer.0.id())?;
        let tree = [Process::of(pid).context("it was started")?];
        let suspend = || {
            process::signal(pid, Signal::SIGSTOP);
            while !tree[0].is_stopped() {}
        };
        let signs = FailoverIndicators {
            guard: pid,
            logs: Vec::new(),
            promotions: vec!["/".into()],
        };
        let mut seen = FencingObservations::default();
        suspend();
        poll(&tree, &signs, &mut seen);
        assert!(seen.unfenced.is_empty());
        // The process runs only between two polls.
        let before = tree[0].written_bytes();
        process::signal(pid, Signal::SIGCONT);
        while tree[0].written_bytes() == before {}
        suspend();
        poll(&tree, &signs, &mut seen);
        assert_eq!(seen.unfenced, tree);
        Ok(())
    }
}
