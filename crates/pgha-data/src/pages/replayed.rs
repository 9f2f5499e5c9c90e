//! Finds the blocks that replay has changed. Their files may hold a torn version until the next
//! restartpoint.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use pgha_core::{Lsn, TimelineId};

use super::RelationFile;
use crate::Installation;
use crate::files::{At, FileError};
use crate::segment::waldump;

/// The WAL that a standby has replayed since its last restartpoint.
#[derive(Clone, Copy, Debug)]
pub struct WalRange {
    /// The restartpoint's timeline.
    pub timeline: TimelineId,
    /// The restartpoint's redo position.
    pub start: Lsn,
    /// The replay position.
    pub end: Lsn,
}

/// The blocks of the file's relation that records in `wal` refer to. Blocks.
pub fn replayed_blocks(
    installation: &Installation,
    data_dir: &Path,
    file: &RelationFile,
    wal: WalRange,
) -> Result<BTreeSet<u32>, FileError> {
    let wal_dir = data_dir.join("pg_wal");
    // pg_waldump has no filter by relation before version 15.
    let reference = format!("/{}/{} blk ", file.database, file.filenode);
    let scan = || {
        let range = (wal.start, wal.end);
        let mut child = waldump(installation, &wal_dir, wal.timeline, range, &[]).spawn()?;
        let lines = child
            .stdout
            .take()
            .into_iter()
            .flat_map(|out| BufReader::new(out).split(b'\n'));
        let mut blocks = BTreeSet::new();
        for line in lines.map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line);
            let numbers = line.split(&reference).skip(1);
            blocks.extend(
                numbers.filter_map(|rest| rest.split([' ', ',']).next()?.parse::<u32>().ok()),
            );
        }
        let output = child.wait_with_output()?;
        match output.status.success() {
            true => Ok(blocks),
            false => Err(io::Error::other(
                String::from_utf8_lossy(&output.stderr).trim(),
            )),
        }
    };
    scan().at("run pg_waldump on", &wal_dir)
}
