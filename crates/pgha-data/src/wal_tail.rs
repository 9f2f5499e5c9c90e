//! The newest WAL of a running primary. pgha keeps the files open, so that they stay readable
//! if the data directory is removed meanwhile.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use pgha_core::{Lsn, TimelineId};

use crate::files::{At, blocking_io};
use crate::segment::{ALIGNMENT_BYTES, WAL_PAGE_BYTES, segment_bytes, segment_name};
use crate::wal_end::{self, WalEndError};
use crate::{Installation, Layout};

const PAGE_BYTES: usize = WAL_PAGE_BYTES as usize;
/// The offset of the timeline in the header of a page (`XLogPageHeaderData.xlp_tli`).
const PAGE_TIMELINE_OFFSET: usize = 4;
/// The offset of the address in the header of a page (`XLogPageHeaderData.xlp_pageaddr`).
const PAGE_ADDRESS_OFFSET: usize = 8;

/// Open segments of one primary: the one before its last known flush position and the one after it.
#[derive(Debug)]
pub struct WalTail {
    wal_dir: PathBuf,
    scratch_dir: PathBuf,
    segment_bytes: Option<u64>,
    held: BTreeMap<String, File>,
    /// The position of the last lookup, which need not be repeated while the primary is idle.
    last_position: Option<(TimelineId, Lsn)>,
}

impl WalTail {
    /// Creates a tail with no open segments.
    pub fn new(layout: &Layout) -> Self {
        Self {
            wal_dir: layout.data_dir.join("pg_wal"),
            scratch_dir: layout.run_dir.join("wal-tail"),
            segment_bytes: None,
            held: BTreeMap::new(),
            last_position: None,
        }
    }

    /// Opens the segments that a primary on `timeline` writes to after it has flushed up to
    /// `flush`. A segment that does not exist yet is tried again once the position has moved.
    pub fn hold(&mut self, timeline: TimelineId, flush: Lsn) {
        let position = (timeline, flush);
        if self.last_position.replace(position) == Some(position) {
            return;
        }
        if let Some(segment_bytes) = self.segment_bytes {
            let wanted = segments_around(timeline, flush, segment_bytes);
            self.held.retain(|name, _| wanted.contains(name));
            if self.held.len() == wanted.len() {
                return;
            }
        }
        blocking_io(|| self.open(timeline, flush));
    }

    fn open(&mut self, timeline: TimelineId, flush: Lsn) {
        if self.segment_bytes.is_none() {
            self.segment_bytes = segment_bytes(&self.wal_dir);
        }
        let Some(segment_bytes) = self.segment_bytes else {
            return;
        };
        for name in segments_around(timeline, flush, segment_bytes) {
            if !self.held.contains_key(&name)
                && let Ok(file) = File::open(self.wal_dir.join(&name))
            {
                self.held.insert(name, file);
            }
        }
    }

    /// Returns the primary's write position from its WAL pages, which is cheap and needs no query.
    /// The last part may not be flushed yet.
    pub fn write_position(&mut self) -> Option<Lsn> {
        let (timeline, from) = self.last_position?;
        let end = blocking_io(|| self.scan_forward(timeline, from));
        self.hold(timeline, end);
        Some(end)
    }

    fn scan_forward(&mut self, timeline: TimelineId, from: Lsn) -> Lsn {
        let mut end = from;
        let mut begin = from.0 / WAL_PAGE_BYTES * WAL_PAGE_BYTES;
        loop {
            if let Some(used) = self.page_bytes_used(timeline, begin) {
                end = end.max(Lsn(begin + used));
                begin += WAL_PAGE_BYTES;
                continue;
            }
            // After a forced switch of segments the rest of the segment is empty, and WAL continues
            // in the next one.
            match self.segment_bytes {
                Some(bytes) if !begin.is_multiple_of(bytes) => {
                    begin = begin.next_multiple_of(bytes);
                }
                Some(_) | None => return end,
            }
        }
    }

    /// Returns how many bytes of the page at `begin` are written, or `None` if the page is unused.
    /// Stale pages of a recycled segment have a different address.
    fn page_bytes_used(&mut self, timeline: TimelineId, begin: u64) -> Option<u64> {
        let segment_bytes = self.segment_bytes?;
        let name = segment_name(timeline, Lsn(begin), segment_bytes);
        // Do not use `hold` here: it would close the previous segment, which may have been
        // unlinked.
        if !self.held.contains_key(&name)
            && let Ok(file) = File::open(self.wal_dir.join(&name))
        {
            self.held.insert(name.clone(), file);
        }
        let mut page = [0; PAGE_BYTES];
        let file = self.held.get(&name)?;
        file.read_exact_at(&mut page, begin % segment_bytes).ok()?;
        let of_timeline = page[PAGE_TIMELINE_OFFSET..][..4] == timeline.0.to_ne_bytes();
        // A promotion may keep a segment of the old timeline for the new one. Only the page of
        // the fork holds WAL of both.
        let expected = of_timeline || self.last_position.is_some_and(|(_, seen)| seen.0 >= begin);
        if page[PAGE_ADDRESS_OFFSET..][..8] != begin.to_ne_bytes() || !expected {
            return None;
        }
        let last = page.iter().rposition(|byte| *byte != 0)? as u64;
        Some((last + 1).next_multiple_of(ALIGNMENT_BYTES))
    }

    /// Where the held WAL ends: the result that [`crate::end_of_wal`] would give if the directory
    /// still existed.
    pub fn end(
        &self,
        installation: &Installation,
        timeline: TimelineId,
        from: Lsn,
    ) -> Result<Lsn, WalEndError> {
        let dir = &self.scratch_dir;
        if dir.exists() {
            fs::remove_dir_all(dir).at("remove", dir)?;
        }
        fs::create_dir_all(dir).at("create", dir)?;
        for (name, file) in &self.held {
            // The segment has no name any more, but `pg_waldump` needs one. A copy would need
            // space on a disk that may be full.
            let open = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            let link = dir.join(name);
            symlink(open, &link).at("create", &link)?;
        }
        let end = wal_end::end_of_wal_in(installation, dir, timeline, from);
        fs::remove_dir_all(dir).at("remove", dir)?;
        end
    }
}

/// The names of the segment that contains the WAL before a position, and of the next one.
fn segments_around(timeline: TimelineId, position: Lsn, segment_bytes: u64) -> [String; 2] {
    let position = Lsn(position.0.saturating_sub(1));
    let next = Lsn(position.0.saturating_add(segment_bytes));
    [position, next].map(|position| segment_name(timeline, position, segment_bytes))
}
