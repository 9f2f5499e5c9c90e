//! The record of WAL that a rewind or re-clone has dropped (P18).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::lineage::WalRange;
use crate::text::human_bytes;
use crate::{Epoch, MemberName};

/// WAL that a member dropped to rejoin the cluster's timeline history, and where it was saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardedWal {
    /// The member.
    pub member: MemberName,
    /// The epoch that lacks the WAL, or else the one in which it was dropped.
    pub epoch: Epoch,
    /// When, RFC 3339.
    pub at: String,
    /// Oldest first.
    pub ranges: Vec<WalRange>,
    /// The commits in it, if they could be counted.
    pub commits: Option<u64>,
    /// The directory on the member. Absent if nothing could be saved.
    pub path: Option<String>,
    /// Why not all of it was saved.
    pub problem: Option<String>,
}

/// Describes WAL by its commits and its size.
pub fn describe(ranges: &[WalRange], commits: Option<u64>) -> String {
    let wal = human_bytes(ranges.iter().map(|it| it.from.bytes_behind(it.to)).sum());
    match commits {
        None => format!("{wal} of WAL"),
        Some(0) => format!("{wal} of WAL without commits"),
        Some(1) => format!("1 commit ({wal} of WAL)"),
        Some(commits) => format!("{commits} commits ({wal} of WAL)"),
    }
}

impl fmt::Display for DiscardedWal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} discarded {}",
            self.member,
            describe(&self.ranges, self.commits)
        )?;
        for WalRange { timeline, from, to } in &self.ranges {
            write!(f, ", timeline {timeline} from {from} to {to}")?;
        }
        match (&self.path, &self.problem) {
            (Some(path), None) => write!(f, "; saved in {path}"),
            (Some(path), Some(why)) => write!(f, "; only partly saved in {path}: {why}"),
            (None, why) => write!(f, "; NOT saved: {}", why.as_deref().unwrap_or_default()),
        }
    }
}
