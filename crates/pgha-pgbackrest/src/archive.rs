//! WAL archiving: one call of PostgreSQL's `archive_command`, which pushes a WAL file to the
//! repository.
//!
//! The primary pushes its files. A replica keeps each one until it is archived, so that after a
//! failover the new primary pushes what the old one had not. This process has no cluster state: the
//! sidecar records the archive position and the cluster's timeline in files. Otherwise a manually
//! promoted server would archive a timeline that no member continues, and a restore would follow
//! it.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use pgha_core::TimelineId;

use crate::conf::file_in;
use crate::failure::parse_failure;

const ARCHIVED: &str = "archived";
const GAP: &str = "gap";
const FAILING: &str = "failing";
const REPOSITORY: &str = "repository";
const TIMELINE: &str = "timeline";
const FORMER_TIMELINE: &str = "former_timeline";
const FIRST_TIMELINE: &str = "first_timeline";
const AHEAD: &str = "ahead";
const CONFLICT: &str = "conflict";
const FREE_SPACE: &str = "room";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PUSH_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the backlog is checked during a push: WAL piles up while a repository hangs.
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a push, so that a hung repository is reported as failing.
const PUSH_TIMEOUT: Duration = Duration::from_secs(120);
/// How long one call waits. Replay of DROP DATABASE waits for the archiver, which responds only
/// between calls.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const STDERR_BYTES_MAX: u64 = 16 << 10;
/// pgBackRest's exit code when the repository has this file with different content.
const EXIT_CONTENT_DIFFERS: i32 = 45;
/// The length of a segment name: timeline, log and segment in hexadecimal.
const SEGMENT_CHARS: usize = 24;
const TIMELINE_CHARS: usize = 8;
/// The highest segment name, which makes every file count as archived.
const SEGMENT_MAX: &str = "FFFFFFFFFFFFFFFFFFFFFFFF";

/// Stands between the name of a segment and the first timeline of its history, if another history has
/// the plain name. pgBackRest stores and expires such a file with the segments.
pub const RENAMED: &str = ".pgha-";

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// PostgreSQL may remove the file.
    Done,
    /// PostgreSQL tries again.
    Retry,
    /// PostgreSQL is shutting down and must not wait for the archive.
    Stopping,
}

impl Outcome {
    /// The exit code. PostgreSQL logs a code above 128 as a signal, and its archiver then exits.
    pub const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Retry => 1,
            Self::Stopping => 143,
        }
    }
}

/// The arguments of one `archive_command` call.
#[derive(Clone, Debug)]
pub struct ArchiveCommand {
    /// The pgBackRest binary.
    pub binary: PathBuf,
    /// The directory with pgBackRest's configuration.
    pub directory: PathBuf,
    /// The cluster's name.
    pub stanza: String,
    /// Maximum bytes of WAL waiting to be archived. Beyond it, WAL is dropped.
    pub backlog_bytes_max: u64,
    /// The file to archive, relative to the data directory.
    pub file: PathBuf,
    /// PostgreSQL's data directory.
    pub data_dir: PathBuf,
    /// The sidecar runs the command, for a primary that has shut down.
    pub is_after_shutdown: bool,
}

impl ArchiveCommand {
    /// Archives the file, or on a replica waits until the primary has.
    pub fn run(&self) -> Outcome {
        let Some(name) = self.file.file_name().and_then(|name| name.to_str()) else {
            return Outcome::Retry;
        };
        if self.is_after_shutdown {
            if self.is_on_cluster_timeline(name) {
                return self.send(name);
            }
            eprintln!("this member has not archived to the repository since pgha started");
            return Outcome::Retry;
        }
        let until = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < until {
            if self.is_stopping() {
                return Outcome::Stopping;
            }
            if self.is_backlog_full() {
                write_state(&self.directory.join(GAP), name);
                return Outcome::Done;
            }
            if self.data_dir.join("standby.signal").exists() {
                let archived = fs::read_to_string(self.directory.join(ARCHIVED));
                if archived.is_ok_and(|archived| is_covered(name, &archived)) {
                    return Outcome::Done;
                }
            } else if self.is_on_cluster_timeline(name) {
                return self.send(name);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        eprintln!("keeping {name} until the primary has archived it: see `pgha-ctl doctor`");
        Outcome::Retry
    }

    /// Whether the file's timeline, the start of its name, is at most the cluster's.
    fn is_on_cluster_timeline(&self, name: &str) -> bool {
        let is_covered_by = |file| {
            let stored = fs::read_to_string(self.directory.join(file));
            stored.is_ok_and(|stored| name.get(..TIMELINE_CHARS) <= Some(stored.as_str()))
        };
        is_covered_by(TIMELINE) || self.is_after_shutdown && is_covered_by(FORMER_TIMELINE)
    }

    /// Whether PostgreSQL is shutting down, going by the status in line 8 of `postmaster.pid`.
    fn is_stopping(&self) -> bool {
        let text = fs::read_to_string(self.data_dir.join("postmaster.pid")).unwrap_or_default();
        let state = text.lines().nth(7);
        !self.is_after_shutdown && state.is_none_or(|state| state.trim() == "stopping")
    }

    fn is_backlog_full(&self) -> bool {
        let segment = fs::metadata(self.data_dir.join(&self.file)).map_or(0, |data| data.len());
        let stored = fs::read_to_string(self.directory.join(FREE_SPACE)).ok();
        let free_space = stored.and_then(|bytes| bytes.parse().ok());
        waiting_files(&self.data_dir) * segment
            > self.backlog_bytes_max.min(free_space.unwrap_or(u64::MAX))
    }

    fn send(&self, name: &str) -> Outcome {
        // The repository has another history on the earlier timelines. An empty history file only
        // blocks a timeline's number, and would replace the real one.
        let first = fs::read_to_string(self.directory.join(FIRST_TIMELINE)).unwrap_or_default();
        let wal = self.data_dir.join("pg_wal");
        let is_placeholder = |file: &Path| {
            file.extension().is_some_and(|it| it == "history")
                && fs::metadata(file).is_ok_and(|it| it.len() == 0)
        };
        let is_taken = |name: &str| *name < *first || is_placeholder(&wal.join(name));
        let is_renamed = *name < *first || is_placeholder(&self.data_dir.join(&self.file));
        let pushed = match is_renamed {
            true if name.len() != SEGMENT_CHARS => return Outcome::Done,
            true => self.push_as(&format!("{name}{RENAMED}{first}")),
            // With `archive-async`, pgBackRest pushes every waiting file in order, and stops at the
            // first failure. A history file, which PostgreSQL offers out of order, would time out.
            false => self.push(
                &self.data_dir.join(&self.file),
                self.is_after_shutdown
                    || name.ends_with(".history")
                    || failing_since(&self.directory).is_some()
                    || waiting_names(&self.data_dir).any(|it| is_taken(&it)),
            ),
        };
        match pushed {
            Ok(None) => return Outcome::Stopping,
            Ok(Some(())) => {}
            // Both the former primary and this one wrote the file. The version in this timeline's
            // history is the one that counts.
            Err((EXIT_CONTENT_DIFFERS, _)) if self.has_newer_history(name) => {}
            Err((code, why)) => {
                if code == EXIT_CONTENT_DIFFERS {
                    write_state(&self.directory.join(CONFLICT), name);
                }
                eprintln!("could not archive {name}: {why}");
                let since = failing_since(&self.directory).map_or_else(now, |(since, _)| since);
                write_state(&self.directory.join(FAILING), &format!("{since}\n{why}"));
                if has_reached_first_repository(&why) {
                    self.push_ahead(is_taken);
                }
                return Outcome::Retry;
            }
        }
        let _ = fs::remove_file(self.directory.join(FAILING));
        let _ = fs::remove_file(self.directory.join(AHEAD));
        if name.len() == SEGMENT_CHARS && !is_renamed {
            let _ = fs::remove_file(self.directory.join(CONFLICT));
            record_archived(&self.directory, name);
        }
        Outcome::Done
    }

    fn has_newer_history(&self, name: &str) -> bool {
        let files = fs::read_dir(self.data_dir.join("pg_wal"))
            .into_iter()
            .flatten()
            .flatten();
        let mut names = files.filter_map(|file| file.file_name().into_string().ok());
        names.any(|other| {
            let timeline = other.strip_suffix(".history");
            timeline.is_some_and(|timeline| Some(timeline) > name.get(..TIMELINE_CHARS))
        })
    }

    /// While another repository is down, PostgreSQL offers the same file again and again. This sends
    /// the later ones to the first repository, which pgBackRest no longer does since version 2.59.
    fn push_ahead(&self, is_taken: impl Fn(&str) -> bool) {
        let (path, until) = (self.directory.join(AHEAD), Instant::now() + WAIT_TIMEOUT);
        let sent = fs::read_to_string(&path).unwrap_or_default();
        let is_due = |it: &String| *it > sent && !is_taken(it) && self.is_on_cluster_timeline(it);
        let names: BTreeSet<_> = waiting_names(&self.data_dir).filter(is_due).collect();
        for name in names.iter().take_while(|_| Instant::now() < until) {
            match self.push(&self.data_dir.join("pg_wal").join(name), true) {
                Err((_, why)) if has_reached_first_repository(&why) => write_state(&path, name),
                _ => return,
            }
        }
    }

    fn push_as(&self, name: &str) -> Result<Option<()>, (i32, String)> {
        let link = self.directory.join(name);
        let _ = fs::remove_file(&link);
        symlink(self.data_dir.join(&self.file), &link)
            .map_err(|error| (0, format!("{}: {error}", link.display())))?;
        let pushed = self.push(&link, true);
        let _ = fs::remove_file(link);
        pushed
    }

    /// Runs pgBackRest's `archive-push`, for this file only if `is_alone`. Returns `None` if
    /// PostgreSQL starts to shut down meanwhile.
    fn push(&self, file: &Path, is_alone: bool) -> Result<Option<()>, (i32, String)> {
        let failed = |error: io::Error| (0, format!("{}: {error}", self.binary.display()));
        let mut command = Command::new(&self.binary);
        command
            .arg(format!("--config={}", file_in(&self.directory).display()))
            .arg(format!("--stanza={}", self.stanza))
            .args(is_alone.then_some("--no-archive-async"))
            .args([
                "--log-level-console=off",
                "--log-level-stderr=warn",
                "--log-level-file=off",
                "archive-push",
            ])
            .arg(file);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut sending = command.spawn().map_err(failed)?;
        let until = Instant::now() + PUSH_TIMEOUT;
        let mut count_at = Instant::now() + BACKLOG_CHECK_INTERVAL;
        let status = loop {
            if let Some(status) = sending.try_wait().map_err(failed)? {
                break status;
            }
            if self.is_stopping() {
                kill_and_wait(&mut sending);
                return Ok(None);
            }
            if Instant::now() >= until {
                kill_and_wait(&mut sending);
                let limit = PUSH_TIMEOUT.as_secs();
                let why = format!("archive-push to the repository timed out after {limit} s");
                return Err((0, why));
            }
            if Instant::now() >= count_at {
                count_at += BACKLOG_CHECK_INTERVAL;
                if self.is_backlog_full() {
                    kill_and_wait(&mut sending);
                    return Err((
                        0,
                        "unarchived WAL exceeds the space available for it".to_owned(),
                    ));
                }
            }
            std::thread::sleep(PUSH_POLL_INTERVAL);
        };
        if status.success() {
            return Ok(Some(()));
        }
        let mut stderr = String::new();
        if let Some(errors) = sending.stderr.take() {
            let _ = errors.take(STDERR_BYTES_MAX).read_to_string(&mut stderr);
        }
        let failure = parse_failure(&stderr, status.code());
        Err((failure.code.unwrap_or_default(), failure.text))
    }
}

/// Whether a push failed only in other repositories.
fn has_reached_first_repository(why: &str) -> bool {
    why.contains("; repo") && !why.contains("; repo1:")
}

fn kill_and_wait(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

/// Whether `name` is archived, given that `archived` is the newest file in the repository. Names
/// sort by timeline, then by position; a new timeline starts with a copy of the old one's last
/// segment.
fn is_covered(name: &str, archived: &str) -> bool {
    let length = match name.ends_with(".history") {
        true => TIMELINE_CHARS,
        false => SEGMENT_CHARS,
    };
    match (name.get(..length), archived.get(..length)) {
        (Some(name), Some(archived)) => name <= archived,
        _ => false,
    }
}

fn now() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// Writes a state file atomically. Errors are ignored, as they only cause repeated work.
fn write_state(path: &Path, text: &str) {
    let new = path.with_extension("new");
    let _ = fs::write(&new, text).and_then(|()| fs::rename(new, path));
}

fn has_state(path: &Path, text: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|stored| stored == text)
}

/// Writes a state file unless it already has this content.
fn write_state_if_changed(path: &Path, text: &str) {
    if !has_state(path, text) {
        write_state(path, text);
    }
}

/// Records that the repository has all WAL up to this file.
pub fn record_archived(directory: &Path, name: &str) {
    write_state(&directory.join(ARCHIVED), name);
}

/// The number of WAL files waiting to be archived.
pub fn waiting_files(data_dir: &Path) -> u64 {
    waiting_names(data_dir).count() as u64
}

/// The names of the WAL files waiting to be archived.
pub fn waiting_names(data_dir: &Path) -> impl Iterator<Item = String> + use<> {
    let status = fs::read_dir(data_dir.join("pg_wal/archive_status"));
    let files = status.into_iter().flatten().flatten();
    files.filter_map(|file| {
        Some(
            file.file_name()
                .to_str()?
                .strip_suffix(".ready")?
                .to_owned(),
        )
    })
}

/// Records how many bytes of unarchived WAL fit on the disk. `None` means no limit.
pub fn record_free_space(directory: &Path, bytes: Option<u64>) {
    let text = bytes.map(|bytes| bytes.to_string());
    write_state_if_changed(&directory.join(FREE_SPACE), &text.unwrap_or_default());
}

/// Records that this member is the primary on `timeline`.
pub fn record_timeline(directory: &Path, timeline: TimelineId) {
    write_state_if_changed(&directory.join(TIMELINE), &format!("{:08X}", timeline.0));
}

/// Keeps this member from archiving until the next [`record_timeline`].
pub fn suspend(directory: &Path) {
    let _ = fs::remove_file(directory.join(TIMELINE));
    let _ = fs::remove_file(directory.join(FORMER_TIMELINE));
}

/// Like [`suspend`], but the sidecar may still archive what PostgreSQL leaves at its shutdown.
pub fn record_end_of_primary(directory: &Path) {
    let _ = fs::rename(directory.join(TIMELINE), directory.join(FORMER_TIMELINE));
}

/// Records that the segments of earlier timelines are archived under other names: see [`RENAMED`].
pub fn record_first_timeline(directory: &Path, timeline: TimelineId) {
    write_state_if_changed(
        &directory.join(FIRST_TIMELINE),
        &format!("{:08X}", timeline.0),
    );
}

/// Whether archiving is stuck at a file of this timeline that the repository has with other content.
pub fn has_conflict(directory: &Path, timeline: TimelineId) -> bool {
    fs::read_to_string(directory.join(CONFLICT))
        .is_ok_and(|name| name.starts_with(&format!("{:08X}", timeline.0)))
}

/// Records that this repository, as named in the configuration, holds the cluster's files.
pub fn record_repository(directory: &Path, repository: &str) {
    write_state_if_changed(&directory.join(REPOSITORY), repository);
}

/// Whether this repository is recorded as having held the cluster's files.
pub fn is_known_repository(directory: &Path, repository: &str) -> bool {
    has_state(&directory.join(REPOSITORY), repository)
}

/// Records that no WAL needs to wait: another cluster archives it, or none does.
pub fn record_no_archive(directory: &Path) {
    write_state_if_changed(&directory.join(ARCHIVED), SEGMENT_MAX);
}

/// The newest WAL file known to be archived, and when that was recorded, in Unix seconds.
pub fn last_archived(directory: &Path) -> Option<(String, u64)> {
    let path = directory.join(ARCHIVED);
    let name = fs::read_to_string(&path)
        .ok()
        .filter(|name| name != SEGMENT_MAX)?;
    let changed = fs::metadata(path).ok()?.modified().ok()?;
    let at = changed.duration_since(UNIX_EPOCH).ok()?.as_secs();
    Some((name, at))
}

/// Since when archiving has been failing, in Unix seconds, and why.
pub fn failing_since(directory: &Path) -> Option<(i64, String)> {
    let text = fs::read_to_string(directory.join(FAILING)).ok()?;
    let (since, why) = text.split_once('\n')?;
    Some((since.parse().ok()?, why.to_owned()))
}

/// A WAL file that was dropped because the backlog was full. PITR is impossible from there until
/// the next backup.
pub fn gap(directory: &Path) -> Option<String> {
    fs::read_to_string(directory.join(GAP)).ok()
}

/// Clears the gap after a backup that needs none of the dropped WAL.
pub fn close_gap(directory: &Path) {
    let _ = fs::remove_file(directory.join(GAP));
}

#[cfg(test)]
mod tests;
