//! One call of PostgreSQL's `archive_command`: brings a WAL file into the repository.
//!
//! The primary sends its files. A replica keeps each until it is there, so that after a failover the new primary sends
//! what the former one still had. This process knows no cluster: the sidecar notes in files how far the archive is, and which
//! timeline is the cluster's. A server that was promoted by hand would otherwise bring a timeline into the repository that no
//! member goes on with, and a restore would follow it.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use pgha_core::TimelineId;

use crate::command::failure;
use crate::conf::file_in;

const ARCHIVED: &str = "archived";
const GAP: &str = "gap";
const FAILING: &str = "failing";
const PLACE: &str = "repository";
const TIMELINE: &str = "timeline";
const ROOM: &str = "room";
const LOOK: Duration = Duration::from_millis(200);
const LOOK_WHILE_SENDING: Duration = Duration::from_millis(20);
/// WAL piles up while a repository hangs.
const COUNT_WHILE_SENDING: Duration = Duration::from_secs(1);
/// A repository that hangs must show as one that fails.
const SEND_MAX: Duration = Duration::from_secs(120);
/// The replay of a dropped database waits for the archiver, which answers only between two calls.
const WAIT_MAX: Duration = Duration::from_secs(60);
const SAID_BYTES_MAX: u64 = 16 << 10;
/// A file of this name is in the repository with other content.
const DIFFERS: i32 = 45;
/// Timeline, log and segment in hexadecimal.
const SEGMENT_CHARS: usize = 24;
const TIMELINE_CHARS: usize = 8;
/// Every file is covered by it.
const LAST_OF_ALL: &str = "FFFFFFFFFFFFFFFFFFFFFFFF";

/// How a call ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// PostgreSQL may remove the file.
    Done,
    /// PostgreSQL tries again.
    Again,
    /// PostgreSQL stops, and must not wait for the archive.
    Stopping,
}

impl Outcome {
    /// The exit code. PostgreSQL logs a code above 128 as a signal, and its archiver ends then.
    pub const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Again => 1,
            Self::Stopping => 143,
        }
    }
}

/// What a call is given.
#[derive(Clone, Debug)]
pub struct Archiving {
    /// pgBackRest.
    pub program: PathBuf,
    /// Where its configuration is.
    pub directory: PathBuf,
    /// The cluster's name.
    pub stanza: String,
    /// So many bytes of WAL wait for the repository at most. What comes then is given up.
    pub waits_max: u64,
    /// As PostgreSQL names it, below the data directory.
    pub file: PathBuf,
    /// PostgreSQL's.
    pub data_dir: PathBuf,
}

impl Archiving {
    /// Brings the file there, or waits until it is.
    pub fn run(&self) -> Outcome {
        let Some(name) = self.file.file_name().and_then(|name| name.to_str()) else {
            return Outcome::Again;
        };
        let until = Instant::now() + WAIT_MAX;
        while Instant::now() < until {
            if self.is_stopping() {
                return Outcome::Stopping;
            }
            if self.waits_too_much() {
                note(&self.directory.join(GAP), name);
                return Outcome::Done;
            }
            if self.data_dir.join("standby.signal").exists() {
                let archived = fs::read_to_string(self.directory.join(ARCHIVED));
                if archived.is_ok_and(|archived| is_covered(name, &archived)) {
                    return Outcome::Done;
                }
            } else if self.is_of_cluster(name) {
                return self.send(name);
            }
            std::thread::sleep(LOOK);
        }
        eprintln!("{name} stays here until the primary has archived it: see `pgha-ctl doctor`");
        Outcome::Again
    }

    /// Names begin with the timeline.
    fn is_of_cluster(&self, name: &str) -> bool {
        let noted = fs::read_to_string(self.directory.join(TIMELINE));
        noted.is_ok_and(|noted| name.get(..TIMELINE_CHARS) <= Some(noted.as_str()))
    }

    /// The postmaster says in the eighth line of its file what it does.
    fn is_stopping(&self) -> bool {
        let text = fs::read_to_string(self.data_dir.join("postmaster.pid")).unwrap_or_default();
        text.lines()
            .nth(7)
            .is_none_or(|state| state.trim() == "stopping")
    }

    fn waits_too_much(&self) -> bool {
        let segment = fs::metadata(self.data_dir.join(&self.file)).map_or(0, |data| data.len());
        let noted = fs::read_to_string(self.directory.join(ROOM)).ok();
        let room = noted.and_then(|bytes| bytes.parse().ok());
        waiting_files(&self.data_dir) * segment > self.waits_max.min(room.unwrap_or(u64::MAX))
    }

    fn send(&self, name: &str) -> Outcome {
        match self.push() {
            Ok(None) => return Outcome::Stopping,
            Ok(Some(())) => {}
            // Both the former primary and this one have written the file. That of this timeline's history counts.
            Err((DIFFERS, _)) if self.has_newer_history(name) => {}
            Err((_, why)) => {
                eprintln!("{name} is not archived: {why}");
                let since = failing(&self.directory).map_or_else(now, |(since, _)| since);
                note(&self.directory.join(FAILING), &format!("{since}\n{why}"));
                return Outcome::Again;
            }
        }
        let _ = fs::remove_file(self.directory.join(FAILING));
        if name.len() == SEGMENT_CHARS {
            note_archived(&self.directory, name);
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

    /// Has pgBackRest send it. `None` if PostgreSQL stops meanwhile.
    fn push(&self) -> Result<Option<()>, (i32, String)> {
        let failed = |error: io::Error| (0, format!("{}: {error}", self.program.display()));
        let mut command = Command::new(&self.program);
        command
            .arg(format!("--config={}", file_in(&self.directory).display()))
            .arg(format!("--stanza={}", self.stanza))
            .args([
                "--log-level-console=off",
                "--log-level-stderr=warn",
                "--log-level-file=off",
                "archive-push",
            ])
            .arg(self.data_dir.join(&self.file));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut sending = command.spawn().map_err(failed)?;
        let until = Instant::now() + SEND_MAX;
        let mut count_at = Instant::now() + COUNT_WHILE_SENDING;
        let status = loop {
            if let Some(status) = sending.try_wait().map_err(failed)? {
                break status;
            }
            if self.is_stopping() {
                end(&mut sending);
                return Ok(None);
            }
            if Instant::now() >= until {
                end(&mut sending);
                let limit = SEND_MAX.as_secs();
                let why = format!("the repository did not take it within {limit} s");
                return Err((0, why));
            }
            if Instant::now() >= count_at {
                count_at += COUNT_WHILE_SENDING;
                if self.waits_too_much() {
                    end(&mut sending);
                    return Err((0, "more WAL waits than there is room for".to_owned()));
                }
            }
            std::thread::sleep(LOOK_WHILE_SENDING);
        };
        if status.success() {
            return Ok(Some(()));
        }
        let mut said = String::new();
        if let Some(errors) = sending.stderr.take() {
            let _ = errors.take(SAID_BYTES_MAX).read_to_string(&mut said);
        }
        let failure = failure(&said, status.code());
        Err((failure.code.unwrap_or_default(), failure.text))
    }
}

fn end(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

/// Whether `name` is in the repository where the newest file there is `archived`. A name orders by its timeline first,
/// then by the position; what a newer timeline begins with is a copy of the older one's.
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

/// Nothing is lost with such a note but a repetition, so a failure is left alone.
fn note(path: &Path, text: &str) {
    let new = path.with_extension("new");
    let _ = fs::write(&new, text).and_then(|()| fs::rename(new, path));
}

fn is_noted(path: &Path, text: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|noted| noted == text)
}

/// Notes what does not stand there yet.
fn note_once(path: &Path, text: &str) {
    if !is_noted(path, text) {
        note(path, text);
    }
}

/// The repository has all WAL up to this file.
pub fn note_archived(directory: &Path, name: &str) {
    note(&directory.join(ARCHIVED), name);
}

/// How many WAL files wait for the repository.
pub fn waiting_files(data_dir: &Path) -> u64 {
    let status = fs::read_dir(data_dir.join("pg_wal/archive_status"));
    let files = status.into_iter().flatten().flatten();
    let waits = |file: &fs::DirEntry| file.path().extension().is_some_and(|kind| kind == "ready");
    files.filter(waits).count() as u64
}

/// The disk has room for so many bytes of WAL that waits. `None`: it sets no limit.
pub fn note_room(directory: &Path, bytes: Option<u64>) {
    let text = bytes.map(|bytes| bytes.to_string());
    note_once(&directory.join(ROOM), &text.unwrap_or_default());
}

/// This member is the primary, on this timeline.
pub fn note_timeline(directory: &Path, timeline: TimelineId) {
    note_once(&directory.join(TIMELINE), &format!("{:08X}", timeline.0));
}

/// This repository, as the configuration names it, has the cluster's files.
pub fn note_place(directory: &Path, repository: &str) {
    note_once(&directory.join(PLACE), repository);
}

/// Whether this repository had the cluster's files once.
pub fn was_there(directory: &Path, repository: &str) -> bool {
    is_noted(&directory.join(PLACE), repository)
}

/// No WAL is waited for: it is archived by another cluster, or not at all.
pub fn note_no_archive(directory: &Path) {
    note_once(&directory.join(ARCHIVED), LAST_OF_ALL);
}

/// The newest WAL file that is known to be in the repository, and when that was noted, in seconds since 1970.
pub fn sent(directory: &Path) -> Option<(String, u64)> {
    let path = directory.join(ARCHIVED);
    let name = fs::read_to_string(&path)
        .ok()
        .filter(|name| name != LAST_OF_ALL)?;
    let changed = fs::metadata(path).ok()?.modified().ok()?;
    let at = changed.duration_since(UNIX_EPOCH).ok()?.as_secs();
    Some((name, at))
}

/// Since when no WAL file reaches the repository, in seconds since 1970, and why.
pub fn failing(directory: &Path) -> Option<(i64, String)> {
    let text = fs::read_to_string(directory.join(FAILING)).ok()?;
    let (since, why) = text.split_once('\n')?;
    Some((since.parse().ok()?, why.to_owned()))
}

/// A WAL file that was given up, as too many waited. From there on the data cannot be brought back until the next backup.
pub fn gap(directory: &Path) -> Option<String> {
    fs::read_to_string(directory.join(GAP)).ok()
}

/// A backup was made that needs none of the WAL that was given up.
pub fn close_gap(directory: &Path) {
    let _ = fs::remove_file(directory.join(GAP));
}

#[cfg(test)]
mod tests;
