//! Finds the end of WAL of a stopped PostgreSQL.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use pgha_core::lineage::Position;
use pgha_core::{Lsn, SystemIdentifier, TimelineId};

use crate::Installation;
use crate::files::{At as _, FileError, names_in};
use crate::segment::{
    ALIGNMENT_BYTES, PAGE_HEADER_BYTES, SEGMENT_HEADER_BYTES, WAL_PAGE_BYTES, first_missing,
    segment_bytes, segment_name, segment_number, waldump,
};
use crate::timeline::read_history;

/// The offset of the page size in the header of a segment
/// (`XLogLongPageHeaderData.xlp_xlog_blcksz`).
const PAGE_SIZE_OFFSET: u64 = 36;

/// The end of WAL was not found.
#[derive(Debug, thiserror::Error)]
pub enum WalEndError {
    /// `pg_waldump` could not be run, or the segments could not be prepared for it.
    #[error(transparent)]
    File(#[from] FileError),
    /// The output does not show where the WAL ends.
    #[error("pg_waldump did not report where timeline {timeline} ends after {from}: {answer}")]
    UnexpectedOutput {
        /// The timeline that was read.
        timeline: TimelineId,
        /// Where the reading began.
        from: Lsn,
        /// The last line of its output.
        answer: String,
    },
}

/// Reads `pg_wal` of a stopped PostgreSQL from `from`, a position that PostgreSQL is known to have
/// flushed, to the first missing record. Crash recovery would end at the same point, or at the end
/// of the segment if the last record is a forced switch of segments. Takes as long as reading that
/// much WAL: do not run it on the runtime's threads.
pub fn end_of_wal(
    installation: &Installation,
    data_dir: &Path,
    timeline: TimelineId,
    from: Lsn,
) -> Result<Lsn, WalEndError> {
    end_of_wal_in(installation, &data_dir.join("pg_wal"), timeline, from)
}

/// Finds whose WAL a data directory has, and where it ends, without its control file.
pub fn end_of_wal_files(
    installation: &Installation,
    data_dir: &Path,
) -> Option<(SystemIdentifier, Position)> {
    let wal_dir = data_dir.join("pg_wal");
    let bytes = segment_bytes(&wal_dir)?;
    // A recycled or preallocated segment does not have its own position in its header.
    let read = |name: &OsString| {
        let (name, mut header) = (name.to_str()?, [0; 32]);
        let begin = segment_number(name, bytes)? * bytes;
        File::open(wal_dir.join(name))
            .ok()?
            .read_exact_at(&mut header, 0)
            .ok()?;
        let number = |at: usize| header[at..].first_chunk().map(|it| u64::from_ne_bytes(*it));
        let timeline = TimelineId(u32::from_str_radix(name.get(..8)?, 16).ok()?);
        (number(8)? == begin).then_some((SystemIdentifier(number(24)?), timeline, Lsn(begin)))
    };
    let (system, timeline, begin) = names_in(&wal_dir).ok()?.iter().rev().find_map(read)?;
    let end = end_of_wal_in(installation, &wal_dir, timeline, begin);
    let ancestors = read_history(data_dir, timeline).unwrap_or_default();
    let position = Position {
        timeline,
        end: end.unwrap_or(Lsn(begin.0 + bytes)),
        fork_ids: BTreeMap::new(),
        left: ancestors
            .iter()
            .map(|it| (it.timeline, it.switch))
            .collect(),
    };
    Some((system, position))
}

/// Like [`end_of_wal`], for any directory of segments.
pub fn end_of_wal_in(
    installation: &Installation,
    wal_dir: &Path,
    timeline: TimelineId,
    from: Lsn,
) -> Result<Lsn, WalEndError> {
    // `pg_waldump` waits five seconds for a missing segment. This member would not answer
    // meanwhile, and the cluster would promote another one.
    let beyond = first_missing(wal_dir, timeline, from)
        .filter(|beyond| *beyond >= from)
        .ok_or_else(|| WalEndError::UnexpectedOutput {
            timeline,
            from,
            answer: "its WAL segment is missing".into(),
        })?;
    if beyond == from {
        // The last segment was full to its end.
        return Ok(from);
    }
    let mut last = last_record(installation, wal_dir, timeline, from, beyond)?;
    if last == LastRecord::Nothing
        && let Some(before) = earlier_start(wal_dir, timeline, from)
    {
        last = last_record(installation, wal_dir, timeline, before, beyond)?;
    }
    match last {
        LastRecord::Nothing => Ok(from),
        LastRecord::BeforeMissing(end) => Ok(end),
        LastRecord::At(last) => record_end(wal_dir, timeline, last)
            .map(|end| end.max(from))
            .ok_or_else(|| WalEndError::UnexpectedOutput {
                timeline,
                from,
                answer: format!(
                    "could not determine the length of the record at {last} with a page size of \
                     {WAL_PAGE_BYTES} bytes"
                ),
            }),
    }
}

/// Returns an earlier position to read from if `from` is a page boundary. The flush position may
/// then be inside a record that has since been completed. If no record follows it, that record is
/// the last one. It began in the same segment or the previous one.
fn earlier_start(wal_dir: &Path, timeline: TimelineId, from: Lsn) -> Option<Lsn> {
    if !from.0.is_multiple_of(WAL_PAGE_BYTES) {
        return None;
    }
    let segment_bytes = segment_bytes(wal_dir)?;
    let inside = Lsn(from.0.checked_sub(1)?);
    let name = segment_name(timeline, inside, segment_bytes);
    let begin = Lsn(inside.0 / segment_bytes * segment_bytes);
    wal_dir.join(name).exists().then_some(begin)
}

/// The last complete WAL record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastRecord {
    /// No record begins at or after the start position.
    Nothing,
    At(Lsn),
    /// All records are complete up to the segment that begins there, which is missing.
    BeforeMissing(Lsn),
}

fn last_record(
    installation: &Installation,
    wal_dir: &Path,
    timeline: TimelineId,
    from: Lsn,
    beyond: Lsn,
) -> Result<LastRecord, WalEndError> {
    // `pg_waldump` cannot begin in a preallocated segment.
    if read_u32(wal_dir, timeline, from, PAGE_SIZE_OFFSET) == Some(0) {
        return Ok(LastRecord::Nothing);
    }
    let output = waldump(
        installation,
        wal_dir,
        timeline,
        (from, beyond),
        &["--quiet"],
    )
    .output()
    .map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::other(format!("{error}; install the PostgreSQL server package"))
        }
        _ => error,
    })
    .at("run", &installation.binary("pg_waldump"))?;
    if output.status.success() {
        return Ok(LastRecord::BeforeMissing(beyond));
    }
    let answer = String::from_utf8_lossy(&output.stderr).into_owned();
    parse(&answer).ok_or(WalEndError::UnexpectedOutput {
        timeline,
        from,
        answer,
    })
}

/// Parses the last line of the output, which names the last whole record. The line names the
/// position after that record only if the next record has no length: if the next record is
/// incomplete, the line names a page, or nothing.
fn parse(answer: &str) -> Option<LastRecord> {
    let line = answer
        .lines()
        .rev()
        .find(|line| line.contains("error:") || line.contains("fatal:"))?;
    if line.contains("could not find a valid record after") {
        return Some(LastRecord::Nothing);
    }
    let (_, rest) = line.split_once("error in WAL record at ")?;
    let (last, _) = rest.split_once(':')?;
    Some(LastRecord::At(last.parse().ok()?))
}

/// Returns the end of a complete record, from the length in its first field
/// (`XLogRecord.xl_tot_len`).
fn record_end(wal_dir: &Path, timeline: TimelineId, record: Lsn) -> Option<Lsn> {
    let segment_bytes = segment_bytes(wal_dir)?;
    let number = |offset| read_u32(wal_dir, timeline, record, offset);
    let in_our_pages = u64::from(number(PAGE_SIZE_OFFSET)?) == WAL_PAGE_BYTES;
    let length = number(record.0 % segment_bytes)?;
    in_our_pages.then(|| position_after(record, length, segment_bytes))
}

/// Reads the number at `offset` in the segment that contains `position`.
fn read_u32(wal_dir: &Path, timeline: TimelineId, position: Lsn, offset: u64) -> Option<u32> {
    let name = segment_name(timeline, position, segment_bytes(wal_dir)?);
    let mut bytes = [0; 4];
    let file = File::open(wal_dir.join(name)).ok()?;
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(u32::from_ne_bytes(bytes))
}

/// The end of a record of that length, including the page headers inside it.
fn position_after(record: Lsn, length: u32, segment_bytes: u64) -> Lsn {
    let mut end = record.0;
    let mut rest = u64::from(length);
    loop {
        let page_remaining = WAL_PAGE_BYTES - end % WAL_PAGE_BYTES;
        if rest <= page_remaining {
            return Lsn((end + rest).next_multiple_of(ALIGNMENT_BYTES));
        }
        rest -= page_remaining;
        end += page_remaining;
        end += if end.is_multiple_of(segment_bytes) {
            SEGMENT_HEADER_BYTES
        } else {
            PAGE_HEADER_BYTES
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    fn lsn(text: &str) -> Lsn {
        text.parse().expect("an LSN")
    }

    #[test]
    fn parses_output_of_versions_13_to_19() {
        for (answer, last) in [
            (
                "pg_waldump: error: error in WAL record at 0/0174FF18: invalid record length at \
                 0/0174FF98: expected at least 24, got 0",
                LastRecord::At(lsn("0/174FF18")),
            ),
            (
                "pg_waldump: fatal: error in WAL record at 0/50625A0: invalid record length at \
                 0/50625C8: wanted 24, got 0",
                LastRecord::At(lsn("0/50625A0")),
            ),
            (
                "pg_waldump: error: error in WAL record at 0/50625A0: invalid record length at \
                 0/50625C8: expected at least 24, got 0",
                LastRecord::At(lsn("0/50625A0")),
            ),
            (
                "pg_waldump: error: error in WAL record at 0/5FFFFA0: invalid magic number 0000 in \
                 WAL segment 000000010000000000000006, LSN 0/6000000, offset 0",
                LastRecord::At(lsn("0/5FFFFA0")),
            ),
            (
                "pg_waldump: fatal: error in WAL record at 0/5FFFFA0: record with incorrect \
                 prev-link 0/0 at somewhere",
                LastRecord::At(lsn("0/5FFFFA0")),
            ),
            (
                "pg_waldump: fatal: could not find a valid record after 0/5062000",
                LastRecord::Nothing,
            ),
        ] {
            assert_eq!(parse(answer), Some(last), "{answer}");
        }
        assert_eq!(parse("pg_waldump: fatal: could not open directory"), None);
        assert_eq!(parse(""), None);
    }

    #[test]
    fn record_end_includes_page_headers() {
        let segment = 1 << 20;
        for (record, length, end) in [
            ("0/50625A0", 34, "0/50625C8"),
            // To the very end of a page, and 8 bytes over it.
            ("0/5063FD8", 40, "0/5064000"),
            ("0/5063FD8", 48, "0/5064020"),
            ("0/50FFFD8", 48, "0/5100030"),
            ("0/5063FD8", 40 + 8168 + 16, "0/5066028"),
        ] {
            assert_eq!(
                position_after(lsn(record), length, segment),
                lsn(end),
                "{record}"
            );
        }
    }
    /// Any output before the last line, and any reason for the end.
    fn any_output() -> impl Strategy<Value = String> {
        let other = "(pg_waldump: )?(warning: |first record is after )?[0-9A-F]{1,3}/[0-9A-F]{1,8}(: )?[a-z ]{0,20}";
        prop_oneof![3 => other, 1 => "[ -~]{0,40}"].prop_filter("no last words", |words| {
            !words.contains("error:") && !words.contains("fatal:")
        })
    }

    proptest! {
        /// The parser does not mistake other positions for the record's.
        #[test]
        fn last_record_comes_from_final_error_line(
            record: u64,
            level in select(vec!["error", "fatal"]),
            why in any_output(),
            before in prop::collection::vec(any_output(), 0..4),
            after in prop::option::of(any_output()),
            cut: Index,
        ) {
            let record = Lsn(record);
            let begin = format!("pg_waldump: {level}: error in WAL record at ");
            let said = |last: &str| {
                let after = after.as_deref().into_iter();
                before.iter().map(String::as_str).chain([last]).chain(after).collect::<Vec<_>>().join("\n")
            };
            let last = format!("{begin}{record}: {why}");
            prop_assert_eq!(parse(&said(&last)), Some(LastRecord::At(record)));
            // A position that was cut off would be a different one.
            let whole = begin.len() + record.to_string().len();
            prop_assert_eq!(parse(&said(&last[..cut.index(whole + 1)])), None);
            let nothing = format!("pg_waldump: {level}: could not find a valid record after {record}");
            prop_assert_eq!(parse(&said(&nothing)), Some(LastRecord::Nothing));
        }
    }
}
