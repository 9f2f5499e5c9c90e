//! Timeline history files, and promotion to a timeline number assigned by the cluster.
//!
//! PostgreSQL takes the next number that has no history file. Two standbys promoted
//! independently take the same number, with byte-identical files. So the cluster assigns the
//! numbers, and before a promotion pgha blocks all numbers in between with empty files.

mod abandoned_record;
mod partial;
mod short;
mod skipped;
mod switch_points;

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use pgha_core::lineage::HistoryEnd;
use pgha_core::{Lsn, TimelineId};

use crate::files::{
    At, FileError, names_in, read_if_present, remove_durably, sync_directory, write_atomically,
};

pub use abandoned_record::{has_abandoned_record, skip_abandoned_record};
pub use partial::remove_partial_segments;
pub use short::keep_first_segment;
pub use skipped::{placeholder_history, skipped_numbers};
pub use switch_points::switch_points;

/// The most files that one promotion may write. A larger gap is a mistake of the caller, and must
/// not fill the disk.
const GAP_MAX: u32 = 10_000;

/// One ancestor of a timeline: a line of a history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ancestor {
    /// The ancestor.
    pub timeline: TimelineId,
    /// Where the next timeline branched off.
    pub switch: Lsn,
}

/// A timeline could not be blocked, read or verified.
#[derive(Debug, thiserror::Error)]
pub enum TimelineError {
    /// A file system operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The assigned timeline is not higher than the data directory's.
    #[error(
        "timeline {assigned} cannot be assigned to a data directory on timeline {own}: it must be higher"
    )]
    NotAbove {
        /// The data directory's timeline.
        own: TimelineId,
        /// The assigned one.
        assigned: TimelineId,
    },
    /// The gap between the two numbers is too large.
    #[error(
        "timeline {assigned} is more than {GAP_MAX} above {own}: refusing to write that many history files"
    )]
    Gap {
        /// The data directory's timeline.
        own: TimelineId,
        /// The assigned one.
        assigned: TimelineId,
    },
    /// The data directory already has a history file for that number.
    #[error("{} exists: timeline {assigned} has been used before and must not be assigned again", path.display())]
    Taken {
        /// The history file.
        path: PathBuf,
        /// The assigned number.
        assigned: TimelineId,
    },
    /// The promotion left no history file, or an empty one.
    #[error("{} is missing or empty: PostgreSQL was not promoted to timeline {timeline}", path.display())]
    NoHistory {
        /// The file.
        path: PathBuf,
        /// The timeline.
        timeline: TimelineId,
    },
    /// A line of the history file is not understood.
    #[error("invalid line `{line}` in the history file of timeline {timeline}")]
    InvalidLine {
        /// The timeline.
        timeline: TimelineId,
        /// The line.
        line: String,
    },
    /// The history is impossible.
    #[error(
        "invalid promotion: the history of timeline {timeline} is out of order at timeline {at} \
         because it mixes entries from different promotions"
    )]
    NotIncreasing {
        /// The timeline.
        timeline: TimelineId,
        /// The offending ancestor.
        at: TimelineId,
    },
    /// The new timeline branched off from another timeline than it should have.
    #[error(
        "invalid promotion: timeline {timeline} forked from timeline {found}, expected {expected}"
    )]
    WrongParent {
        /// The new timeline.
        timeline: TimelineId,
        /// Its parent according to the history file.
        found: TimelineId,
        /// The parent it should have.
        expected: TimelineId,
    },
}

/// The name of a timeline's history file.
pub fn history_name(timeline: TimelineId) -> String {
    format!("{:08X}.history", timeline.0)
}

/// The history file of a timeline inside a data directory.
pub fn history_path(data_dir: &Path, timeline: TimelineId) -> PathBuf {
    data_dir.join("pg_wal").join(history_name(timeline))
}

/// Creates empty history files in `pg_wal` for all numbers between `own` and `assigned`, so that a
/// promotion picks exactly `assigned`. Keeps existing files. Idempotent.
pub fn block_timelines(
    data_dir: &Path,
    own: TimelineId,
    assigned: TimelineId,
) -> Result<(), TimelineError> {
    if assigned <= own {
        return Err(TimelineError::NotAbove { own, assigned });
    }
    if assigned.0 - own.0 > GAP_MAX {
        return Err(TimelineError::Gap { own, assigned });
    }
    let path = history_path(data_dir, assigned);
    if fs::exists(&path).at("inspect", &path)? {
        return Err(TimelineError::Taken { path, assigned });
    }
    if assigned == own.next() {
        return Ok(());
    }
    for number in own.0 + 1..assigned.0 {
        create_empty(&history_path(data_dir, TimelineId(number)))?;
    }
    Ok(sync_directory(&data_dir.join("pg_wal"))?)
}

fn create_empty(path: &Path) -> Result<(), FileError> {
    match OpenOptions::new().write(true).create_new(true).open(path) {
        Ok(file) => file.sync_all().at("flush", path),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error).at("create", path),
    }
}

/// Removes empty history files above `own` and above every timeline that has a real one. They are
/// left from a promotion that was prepared but never happened. A standby started with `latest`
/// would target the highest of them and refuse to start, because that timeline has no history.
pub fn unblock_timelines(
    data_dir: &Path,
    own: TimelineId,
) -> Result<Vec<TimelineId>, TimelineError> {
    let newest = newest_history(data_dir)?.max(Some(own));
    let mut removed = Vec::new();
    for (timeline, _) in histories(data_dir)? {
        if Some(timeline) > newest {
            let path = history_path(data_dir, timeline);
            fs::remove_file(&path).at("remove", &path)?;
            removed.push(timeline);
        }
    }
    sync_directory(&data_dir.join("pg_wal"))?;
    Ok(removed)
}

/// Removes the newest history files if their timelines do not continue the data, which has reached
/// `reached` on timeline `own`. A WAL receiver fetches such files from an upstream that was restored or
/// promoted elsewhere. A standby would target the newest at its next start, and never become consistent.
pub fn remove_foreign_histories(
    data_dir: &Path,
    own: TimelineId,
    reached: Lsn,
) -> Result<(), TimelineError> {
    let histories = histories(data_dir)?.into_iter().rev();
    for (timeline, _) in histories.filter(|(timeline, bytes)| *timeline > own && *bytes > 0) {
        let continues = |it: &Ancestor| it.timeline == own && it.switch >= reached;
        match read_history(data_dir, timeline) {
            Ok(ancestors) if !ancestors.iter().any(continues) => {
                remove_durably(&history_path(data_dir, timeline))?;
            }
            Ok(_) | Err(_) => break,
        }
    }
    Ok(())
}

/// The highest timeline for which `pg_wal` holds a history file that is not empty.
pub fn newest_history(data_dir: &Path) -> Result<Option<TimelineId>, TimelineError> {
    let histories = histories(data_dir)?.into_iter();
    let real = histories.filter(|(_, bytes)| *bytes > 0);
    Ok(real.map(|(timeline, _)| timeline).max())
}

/// The highest timeline above `own` whose history file PostgreSQL finds: it tries one number after
/// the other. Unlike [`newest_history`] this does not list `pg_wal`.
pub fn history_ahead(data_dir: &Path, own: TimelineId) -> Option<TimelineId> {
    let later = std::iter::successors(Some(own.next()), |timeline| Some(timeline.next()));
    later
        .take_while(|timeline| history_path(data_dir, *timeline).exists())
        .last()
}

/// All history files with their sizes, the oldest timeline first.
fn histories(data_dir: &Path) -> Result<Vec<(TimelineId, u64)>, FileError> {
    let names = names_in(&data_dir.join("pg_wal"))?;
    let timelines = names.iter().filter_map(|name| timeline_of(name.to_str()?));
    let sized = timelines.map(|timeline| {
        let path = history_path(data_dir, timeline);
        Ok((timeline, fs::metadata(&path).at("inspect", &path)?.len()))
    });
    sized.collect()
}

/// The timeline whose history file has this name.
pub fn timeline_of(file_name: &str) -> Option<TimelineId> {
    let digits = file_name.strip_suffix(".history")?;
    let upper = |byte: u8| byte.is_ascii_digit() || (b'A'..=b'F').contains(&byte);
    if digits.len() != 8 || !digits.bytes().all(upper) {
        return None;
    }
    u32::from_str_radix(digits, 16).ok().map(TimelineId)
}

/// Parses a history file into ancestors, oldest first. Fails if the numbers or positions do not
/// increase, which means that the file mixes different timeline histories.
pub fn parse_history(timeline: TimelineId, text: &str) -> Result<Vec<Ancestor>, TimelineError> {
    let ancestors = parse_lines(timeline, text)?;
    let back = ancestors
        .windows(2)
        .find(|pair| pair[0].switch >= pair[1].switch);
    match back {
        Some(pair) => Err(TimelineError::NotIncreasing {
            timeline,
            at: pair[1].timeline,
        }),
        None => Ok(ancestors),
    }
}

/// Removes from a history file the timelines that the data never reached. PostgreSQL writes such
/// entries if recovery targeted a later timeline but stopped before an earlier fork in its history.
pub fn correct_history(data_dir: &Path, timeline: TimelineId) -> Result<(), TimelineError> {
    let path = history_path(data_dir, timeline);
    let text = read_if_present(&path)?.unwrap_or_default();
    let ancestors = parse_lines(timeline, &text)?;
    let end = ancestors.last().map(|last| last.switch);
    let left = ancestors
        .iter()
        .position(|ancestor| Some(ancestor.switch) >= end);
    let lines: Vec<&str> = entry_lines(&text).collect();
    let (Some(left), Some((_, how))) = (left, lines.last().and_then(|last| last.split_once('\t')))
    else {
        return Ok(());
    };
    let mut text: String = lines[..left]
        .iter()
        .map(|line| format!("{line}\n\n"))
        .collect();
    text.push_str(&format!("{}\t{how}\n\n", ancestors[left].timeline));
    Ok(write_atomically(&path, text.as_bytes())?)
}

/// The lines that name an ancestor. PostgreSQL allows empty lines and comments between them.
fn entry_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns all lines, or an error for the first corrupt one. Positions may decrease, but timeline
/// numbers may not: no server writes that.
fn parse_lines(timeline: TimelineId, text: &str) -> Result<Vec<Ancestor>, TimelineError> {
    let mut ancestors: Vec<Ancestor> = Vec::new();
    for line in entry_lines(text) {
        let wrong = || TimelineError::InvalidLine {
            timeline,
            line: line.to_owned(),
        };
        let mut words = line.split_whitespace();
        let number = words.next().and_then(|word| word.parse().ok());
        let switch = words.next().and_then(|word| word.parse().ok());
        let (number, switch) = number.zip(switch).ok_or_else(wrong)?;
        // A position that was cut off inside its digits would read as another position.
        if words.next().is_none() && text.ends_with(line) {
            return Err(wrong());
        }
        let next = TimelineId(number);
        let increases = ancestors.last().is_none_or(|last| last.timeline < next);
        if !increases || next >= timeline {
            return Err(TimelineError::NotIncreasing { timeline, at: next });
        }
        ancestors.push(Ancestor {
            timeline: next,
            switch,
        });
    }
    Ok(ancestors)
}

/// Reads the history of a timeline from `pg_wal`. The root timeline has none.
pub fn read_history(data_dir: &Path, timeline: TimelineId) -> Result<Vec<Ancestor>, TimelineError> {
    parse_history(timeline, &history_text(data_dir, timeline)?)
}

/// What the history file of `timeline` adds to that of the timeline before it, if it continues that
/// file with one line.
pub fn history_end(
    data_dir: &Path,
    timeline: TimelineId,
) -> Result<Option<HistoryEnd>, TimelineError> {
    let (text, before) = (
        history_text(data_dir, timeline)?,
        history_before(data_dir, timeline)?,
    );
    let end = text.strip_prefix(&before);
    let end = end.filter(|end| end.trim().lines().count() == 1);
    Ok(end.map(|end| HistoryEnd {
        timeline,
        prefix: crc32fast::hash(before.as_bytes()),
        text: end.to_owned(),
    }))
}

/// The history file of the timeline before `timeline`. Timeline 1 has none.
fn history_before(data_dir: &Path, timeline: TimelineId) -> Result<String, FileError> {
    let before = TimelineId(timeline.0.saturating_sub(1));
    Ok(read_if_present(&history_path(data_dir, before))?.unwrap_or_default())
}

/// Stores the primary's history file as a WAL receiver would. If the standby `archives` WAL, the
/// file is queued for that. Leaves the file to the receiver if the result would differ from the
/// primary's, because an archive accepts only one version.
pub fn install_history(
    data_dir: &Path,
    end: &HistoryEnd,
    archives: bool,
) -> Result<(), TimelineError> {
    let timeline = end.timeline;
    let path = history_path(data_dir, timeline);
    let before = history_before(data_dir, timeline)?;
    if fs::exists(&path).at("inspect", &path)? || crc32fast::hash(before.as_bytes()) != end.prefix {
        return Ok(());
    }
    let text = before + &end.text;
    parse_lines(timeline, &text)?;
    write_atomically(&path, text.as_bytes())?;
    let status = format!(
        "{}.{}",
        history_name(timeline),
        if archives { "ready" } else { "done" }
    );
    let status = data_dir.join("pg_wal/archive_status").join(status);
    Ok(fs::write(&status, "").at("create", &status)?)
}

/// Adds `word` to the reason in the last line of a history file, which is free text.
pub fn extend_reason(
    data_dir: &Path,
    timeline: TimelineId,
    word: &str,
) -> Result<(), TimelineError> {
    let text = format!("{} {word}\n", history_text(data_dir, timeline)?.trim_end());
    Ok(write_atomically(
        &history_path(data_dir, timeline),
        text.as_bytes(),
    )?)
}

/// The content of a timeline's history file.
pub fn history_text(data_dir: &Path, timeline: TimelineId) -> Result<String, TimelineError> {
    let path = history_path(data_dir, timeline);
    let text = read_if_present(&path)?.filter(|text| !text.is_empty());
    text.ok_or(TimelineError::NoHistory { path, timeline })
}

/// Verifies a promotion to `assigned` by its history file: the history increases, and the
/// timeline branched off from `parent`. Returns where it left the parent.
pub fn verify_promoted(
    data_dir: &Path,
    parent: TimelineId,
    assigned: TimelineId,
) -> Result<Lsn, TimelineError> {
    let ancestors = read_history(data_dir, assigned)?;
    match ancestors.last() {
        Some(last) if last.timeline == parent => Ok(last.switch),
        Some(last) => Err(TimelineError::WrongParent {
            timeline: assigned,
            found: last.timeline,
            expected: parent,
        }),
        None => Err(TimelineError::NoHistory {
            path: history_path(data_dir, assigned),
            timeline: assigned,
        }),
    }
}

#[cfg(test)]
mod tests;
