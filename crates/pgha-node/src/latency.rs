//! Latencies measured by the voters, for `status` and `doctor`.

use std::collections::BTreeMap;

use pgha_core::report::{Facts, human_micros};
use pgha_proto::json::status::SLOW_DISKS;

use crate::context::Joined;

/// From this fsync time on, a failover takes several times as long as on a fast disk.
const SLOW_FSYNC_US: u64 = 100_000;

/// The facts of each member that reports, by name.
pub type FactsByMember = BTreeMap<String, Facts>;

pub fn voter_facts(joined: &Joined) -> FactsByMember {
    let (role, seen) = (joined.raft.role().borrow().clone(), joined.latest_reports());
    let voters = role.voters.iter().filter_map(|id| role.members.get(id));
    let reports = voters.filter_map(|peer| seen.report(&peer.name));
    reports
        .map(|report| (report.name.0.clone(), report.facts.clone()))
        .collect()
}

/// Explains a missing quorum by slow disks, if a majority of the voters is running and reachable.
pub fn slow_disks(joined: &Joined) -> Option<String> {
    let count = joined.raft.role().borrow().voters.len();
    let voters = voter_facts(joined);
    let cause = describe_slow_fsync(&voters).filter(|_| voters.len() > count / 2)?;
    Some(format!("{SLOW_DISKS}: {cause}"))
}

/// Names the members whose fsync is slow.
pub fn describe_slow_fsync(members: &FactsByMember) -> Option<String> {
    let slow = members.iter().filter_map(|(name, facts)| {
        let time = facts.fsync_us.filter(|us| *us >= SLOW_FSYNC_US)?;
        Some(format!("{} on {name}", human_micros(time)))
    });
    let slow = slow.collect::<Vec<_>>().join(", ");
    (!slow.is_empty()).then(|| format!("an fsync of the Raft store takes {slow}"))
}
