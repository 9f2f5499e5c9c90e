//! Reads WAL records (`xlogrecord.h`) as far as pgha needs them: lengths, timestamps, table locks
//! and new tablespaces. `pg_waldump` neither prints the time of a checkpoint nor modifies WAL.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use pgha_core::Lsn;

use crate::files::{At, FileError, names_in};
use crate::segment::{
    ALIGNMENT_BYTES, PAGE_HEADER_BYTES, SEGMENT_HEADER_BYTES, WAL_PAGE_BYTES, segment_bytes,
    segment_number,
};

const RECORD_HEADER_BYTES: usize = 24;
/// A record's header, the lengths of its parts, and the beginning of its data.
const HEAD_BYTES: usize = 112;
/// PostgreSQL counts microseconds from 2000 on.
const POSTGRES_EPOCH_MICROS: i64 = 946_684_800_000_000;

/// The resource managers that matter here (`rmgrlist.h`).
const XLOG: u8 = 0;
const TRANSACTION: u8 = 1;
const TABLESPACE: u8 = 5;
const STANDBY: u8 = 8;
/// `XLOG` record types (`pg_control.h`).
const CHECKPOINTS: [u8; 2] = [0x00, 0x10];
const NOOP: u8 = 0x20;
const SWITCH: u8 = 0x40;
const RESTORE_POINT: u8 = 0x70;
const WITH_TIME: [u8; 2] = [RESTORE_POINT, 0x90];
/// `TRANSACTION` record types (`xact.h`): commits and rollbacks, including those of prepared
/// transactions.
const TRANSACTION_ENDS: [u8; 4] = [0x00, 0x20, 0x30, 0x40];
/// A `STANDBY` record type (`standbydefs.h`).
const LOCK: u8 = 0x00;
/// A `TABLESPACE` record type (`tablespace.h`).
const CREATE: u8 = 0x00;
/// Where `xl_info`, `xl_rmid`, two bytes of padding and `xl_crc` begin in a record.
const TYPE_OFFSET: usize = 16;
/// The offset of `CheckPoint.time`, counted from the end of the record because version 19 has more
/// data before it.
const CHECKPOINT_TIME_FROM_END: usize = 24;

/// A WAL record with a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedRecord {
    /// Where it begins.
    pub at: Lsn,
    /// In microseconds since 1970.
    pub micros: i64,
    /// Whether the record is a commit or a rollback.
    pub ends_transaction: bool,
}

/// A record that creates a tablespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTablespace {
    /// Where it begins.
    pub at: Lsn,
    /// The tablespace's OID.
    pub oid: u32,
    /// Its directory.
    pub location: PathBuf,
}

/// A set of consecutive WAL segments.
#[derive(Debug, Default)]
pub struct WalFiles {
    segment_bytes: u64,
    /// Keyed by segment number.
    files: BTreeMap<u64, File>,
}

struct Record {
    at: u64,
    kind: u8,
    info: u8,
    head: [u8; HEAD_BYTES],
}

/// What comes after a record.
enum NextRecord {
    At(u64),
    /// A crash truncated the record, and a new one begins at this position.
    Overwritten(u64),
}

impl WalFiles {
    /// Creates an empty set.
    pub fn new(segment_bytes: u64) -> Self {
        Self {
            segment_bytes,
            files: BTreeMap::new(),
        }
    }

    /// Adds the file with this segment number.
    pub fn add(&mut self, number: u64, file: File) {
        self.files.insert(number, file);
    }

    /// Drops the segments outside this range.
    pub fn retain(&mut self, numbers: std::ops::RangeInclusive<u64>) {
        self.files.retain(|number, _| numbers.contains(number));
    }

    /// Returns a segment's timestamped records, and whether the whole segment could be parsed. Its
    /// last record may end in the next segment.
    pub fn timed_records(&self, number: u64) -> (Vec<TimedRecord>, bool) {
        let mut times = Vec::new();
        let is_complete = self.visit_segment(number, |record| times.extend(record.time()));
        (times, is_complete)
    }

    /// Whether the page that begins at `at` has been written.
    pub(crate) fn has_page(&self, at: Lsn) -> bool {
        self.page_header(at.0).is_some()
    }

    /// Whether the record that follows the one ending at `at` continues on a page that is missing.
    pub(crate) fn is_incomplete(&self, at: Lsn) -> bool {
        self.record_start(at).is_some_and(|start| {
            let mut length = [0; 4];
            self.read_raw(start, &mut length).is_some()
                && self
                    .next_record(start, u32::from_ne_bytes(length).into())
                    .is_none()
        })
    }

    /// Like [`Self::is_incomplete`], and also reads the segment to check that a record ends at `at`.
    pub(crate) fn ends_within(&self, at: Lsn) -> bool {
        let first = self.first_record(at.0 / self.segment_bytes);
        let Some((first, start)) = first.zip(self.record_start(at)) else {
            return false;
        };
        let mut last = first;
        self.is_incomplete(at)
            && self.visit_range(first, at.0, |record| last = record.at)
            && !self.visit_range(last, start + 1, |_| ())
    }

    /// Skips the page header, if there is one at `at`. `None` if the page is missing.
    fn record_start(&self, at: Lsn) -> Option<u64> {
        let (first, _) = self.page_header(at.0 - at.0 % WAL_PAGE_BYTES)?;
        Some(first.max(at.0))
    }

    /// Where the last restore point with this name is in one file.
    pub fn restore_point(&self, number: u64, name: &str) -> Option<Lsn> {
        let mut found = None;
        self.visit_segment(number, |record| {
            if record.restore_point() == Some(name.as_bytes()) {
                found = Some(Lsn(record.at));
            }
        });
        found
    }

    /// Finds the creations of tablespaces in a segment. Makes them no-ops,
    /// or undoes that with `is_replayed`, in a copy of the segment at `copy_of(number)`.
    pub fn rewrite_tablespace_creations(
        &self,
        number: u64,
        is_replayed: bool,
        copy_of: impl Fn(u64) -> PathBuf,
    ) -> io::Result<Vec<NewTablespace>> {
        // The padding tells these no-ops from others.
        let (creation, no_op) = ([CREATE, TABLESPACE, 0], [NOOP, XLOG, TABLESPACE]);
        let wanted = if is_replayed { creation } else { no_op };
        let (mut found, mut changes) = (Vec::new(), Vec::new());
        self.visit_segment(number, |record| {
            let own = [record.info, record.kind, record.head[TYPE_OFFSET + 2]];
            let is_creation = own == creation || own == no_op;
            if let Some(new) = is_creation.then(|| self.new_tablespace(record)).flatten() {
                found.push(new);
                changes.extend((own != wanted).then(|| (record.at, record.retyped(wanted))));
            }
        });
        for (record, bytes) in changes {
            let (mut file, at) = self.locate_type(record)?;
            let path = copy_of(at / self.segment_bytes);
            if !path.exists() {
                io::copy(&mut file, &mut File::create(&path)?)?;
            }
            OpenOptions::new()
                .write(true)
                .open(path)?
                .write_all_at(&bytes, at % self.segment_bytes)?;
        }
        Ok(found)
    }

    /// `None` for an in-place tablespace, which has no path and stays inside the data directory.
    fn new_tablespace(&self, record: &Record) -> Option<NewTablespace> {
        let length = u32::from_ne_bytes(*record.head.first_chunk()?);
        let mut bytes = vec![0; usize::try_from(WAL_PAGE_BYTES.min(length.into())).ok()?];
        self.read(record.at, &mut bytes)?;
        let (oid, path) = bytes
            .get(HEAD_BYTES - record.data()?.len()..)?
            .split_first_chunk()?;
        let path = path
            .split(|byte| *byte == 0)
            .next()
            .filter(|it| !it.is_empty())?;
        Some(NewTablespace {
            at: Lsn(record.at),
            oid: u32::from_ne_bytes(*oid),
            location: OsStr::from_bytes(path).into(),
        })
    }

    /// Visits each record of a segment. Returns false if part of it could not be parsed.
    fn visit_segment(&self, number: u64, visit: impl FnMut(&Record)) -> bool {
        let end = (number + 1) * self.segment_bytes;
        let first = self.first_record(number);
        first.is_some_and(|first| self.visit_range(first, end, visit))
    }

    /// Where the first record of a segment begins. The file may begin with the end of another.
    fn first_record(&self, number: u64) -> Option<u64> {
        match self.page_header(number * self.segment_bytes)? {
            (first, 0) => Some(first),
            (first, rest) => match self.next_record(first, rest)? {
                NextRecord::At(next) | NextRecord::Overwritten(next) => Some(next),
            },
        }
    }

    /// Visits each record between two positions; `from` must be the start of a record. Returns
    /// false if WAL ends before `to`.
    fn visit_range(&self, from: u64, to: u64, mut visit: impl FnMut(&Record)) -> bool {
        let (mut at, mut previous) = (from, None);
        while at < to {
            if at.is_multiple_of(WAL_PAGE_BYTES) {
                match self.page_header(at) {
                    Some((first, _)) => at = first,
                    None => return false,
                }
            }
            let Some((length, before, record)) = self.record(at) else {
                return false;
            };
            // Stop at the stale content of a recycled segment.
            if (length as usize) < RECORD_HEADER_BYTES || previous.is_some_and(|at| at != before) {
                return false;
            }
            match self.next_record(at, u64::from(length)) {
                None => return false,
                Some(NextRecord::Overwritten(next)) => (at, previous) = (next, None),
                Some(NextRecord::At(next)) => {
                    visit(&record);
                    previous = Some(at);
                    at = match (record.kind, record.info) {
                        // The rest of the file is empty.
                        (XLOG, SWITCH) => next.next_multiple_of(self.segment_bytes),
                        _ => next,
                    };
                }
            }
        }
        true
    }

    /// The record's length, where the one before it begins, and its head.
    fn record(&self, at: u64) -> Option<(u32, u64, Record)> {
        let mut head = [0; HEAD_BYTES];
        self.read(at, &mut head[..RECORD_HEADER_BYTES])?;
        let length = u32::from_ne_bytes(head[..4].try_into().ok()?);
        let before = u64::from_ne_bytes(head[8..16].try_into().ok()?);
        let (info, kind) = (head[16] & 0xF0, head[17]);
        if matches!(kind, XLOG | TRANSACTION | TABLESPACE) {
            let length = (length as usize).clamp(RECORD_HEADER_BYTES, HEAD_BYTES);
            self.read(at, &mut head[..length])?;
        }
        let record = Record {
            at,
            kind,
            info,
            head,
        };
        Some((length, before, record))
    }

    /// Returns the position after the page header and the remaining length of a record continued
    /// from earlier pages, or `None` if the page does not exist.
    fn page_header(&self, begin: u64) -> Option<(u64, u64)> {
        let mut header = [0; PAGE_HEADER_BYTES as usize];
        self.read_raw(begin, &mut header)?;
        let address = u64::from_ne_bytes(header[8..16].try_into().ok()?);
        let rest = u32::from_ne_bytes(header[16..20].try_into().ok()?);
        let length = match begin.is_multiple_of(self.segment_bytes) {
            true => SEGMENT_HEADER_BYTES,
            false => PAGE_HEADER_BYTES,
        };
        (address == begin).then_some((begin + length, u64::from(rest)))
    }

    /// Skips `rest` bytes of a record and returns where the next one begins.
    fn next_record(&self, mut at: u64, mut rest: u64) -> Option<NextRecord> {
        loop {
            let page_remaining = WAL_PAGE_BYTES - at % WAL_PAGE_BYTES;
            if rest <= page_remaining {
                return Some(NextRecord::At(
                    (at + rest).next_multiple_of(ALIGNMENT_BYTES),
                ));
            }
            rest -= page_remaining;
            let (first, continuation) = self.page_header(at + page_remaining)?;
            if continuation != rest {
                return Some(NextRecord::Overwritten(first));
            }
            at = first;
        }
    }

    /// Reads part of a record, which may continue after the next page header.
    fn read(&self, at: u64, bytes: &mut [u8]) -> Option<()> {
        let here = bytes.len().min(self.page_remaining(at));
        self.read_raw(at, &mut bytes[..here])?;
        if here < bytes.len() {
            let (first, _) = self.page_header(at + here as u64)?;
            self.read_raw(first, &mut bytes[here..])?;
        }
        Some(())
    }

    fn page_remaining(&self, at: u64) -> usize {
        usize::try_from(WAL_PAGE_BYTES - at % WAL_PAGE_BYTES).unwrap_or_default()
    }

    fn read_raw(&self, at: u64, bytes: &mut [u8]) -> Option<()> {
        let file = self.files.get(&(at / self.segment_bytes))?;
        file.read_exact_at(bytes, at % self.segment_bytes).ok()
    }

    /// The file and the position of a record's type and checksum. Alignment keeps them on one page.
    fn locate_type(&self, record: u64) -> io::Result<(&File, u64)> {
        let at = match TYPE_OFFSET.checked_sub(self.page_remaining(record)) {
            None => Some(record + TYPE_OFFSET as u64),
            Some(beyond) => {
                let next = self.page_header(record.next_multiple_of(WAL_PAGE_BYTES));
                next.map(|(first, _)| first + beyond as u64)
            }
        };
        let found = at.and_then(|at| Some((self.files.get(&(at / self.segment_bytes))?, at)));
        found.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl Record {
    /// The bytes at [`TYPE_OFFSET`] for another record type, resource manager and padding.
    fn retyped(&self, [info, kind, padding]: [u8; 3]) -> Vec<u8> {
        let (old, checksum) = self.head[TYPE_OFFSET..RECORD_HEADER_BYTES].split_at(4);
        // The checksummed data ends with these bytes.
        let new = [old[0] & 0x0F | info, kind, padding, old[3]];
        let change = crc32c_delta(&Vec::from_iter(
            old.iter().zip(new).map(|(old, new)| old ^ new),
        ));
        let checksum = checksum
            .iter()
            .zip(change.to_ne_bytes())
            .map(|(old, change)| old ^ change);
        new.into_iter().chain(checksum).collect()
    }

    fn time(&self) -> Option<TimedRecord> {
        let number = |at: usize| {
            let bytes = self.data()?.get(at..at + 8)?;
            Some(i64::from_ne_bytes(bytes.try_into().ok()?))
        };
        let ends_transaction =
            self.kind == TRANSACTION && TRANSACTION_ENDS.contains(&(self.info & 0x70));
        let micros = match (self.kind, self.info) {
            (XLOG, info) if CHECKPOINTS.contains(&info) => {
                let length = u32::from_ne_bytes(*self.head.first_chunk()?) as usize;
                let time = self
                    .head
                    .get(length.checked_sub(CHECKPOINT_TIME_FROM_END)?..)?;
                i64::from_ne_bytes(*time.first_chunk()?).checked_mul(1_000_000)?
            }
            (XLOG, info) if WITH_TIME.contains(&info) => {
                number(0)?.checked_add(POSTGRES_EPOCH_MICROS)?
            }
            _ if ends_transaction => number(0)?.checked_add(POSTGRES_EPOCH_MICROS)?,
            _ => return None,
        };
        Some(TimedRecord {
            at: Lsn(self.at),
            micros,
            ends_transaction,
        })
    }

    /// The name of a restore point record. It follows the timestamp and is padded with zeros.
    fn restore_point(&self) -> Option<&[u8]> {
        let is_point = (self.kind, self.info) == (XLOG, RESTORE_POINT);
        let name = self.data().filter(|_| is_point)?.get(8..)?;
        name.split(|byte| *byte == 0).next()
    }

    /// The record's main data. The record has no block references, but may have an origin and a
    /// transaction id.
    fn data(&self) -> Option<&[u8]> {
        let mut rest = &self.head[RECORD_HEADER_BYTES..];
        loop {
            let skipped = match rest.first()? {
                255 => return rest.get(2..),
                254 => return rest.get(5..),
                253 => 3,
                252 => 5,
                _ => return None,
            };
            rest = rest.get(skipped..)?;
        }
    }
}

/// Turns the lock records between two positions in a stopped standby's WAL into no-ops. A standby
/// holds a table lock until the locking transaction ends, so a paused standby would never release
/// it. No data depends on these records.
pub fn remove_lock_records(data_dir: &Path, from: Lsn, to: Lsn) -> Result<(), FileError> {
    let wal = data_dir.join("pg_wal");
    let bytes = segment_bytes(&wal).unwrap_or(16 << 20);
    let mut files = WalFiles::new(bytes);
    // If two timelines have the same segment, the newer one sorts last and wins.
    for name in names_in(&wal)? {
        let Some(number) = name.to_str().and_then(|name| segment_number(name, bytes)) else {
            continue;
        };
        if (from.0 / bytes..=to.0 / bytes).contains(&number) {
            let path = wal.join(name);
            let file = OpenOptions::new().read(true).write(true).open(&path);
            files.add(number, file.at("open", &path)?);
        }
    }
    let mut locks = Vec::new();
    files.visit_range(from.0, to.0, |record| {
        if (record.kind, record.info) == (STANDBY, LOCK) {
            locks.push((record.at, record.retyped([NOOP, XLOG, 0])));
        }
    });
    for (record, changed) in locks {
        let (file, at) = files.locate_type(record).at("change", &wal)?;
        file.write_all_at(&changed, at % bytes).at("change", &wal)?;
    }
    Ok(())
}

/// Returns the change of a record's CRC-32C for a change of its last bytes. This works because the
/// CRC is linear.
fn crc32c_delta(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| {
            (sum >> 1) ^ (0x82F6_3B78 & (sum & 1).wrapping_neg())
        })
    })
}
