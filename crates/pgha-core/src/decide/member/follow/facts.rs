//! What a follower must know of its own data before it replaces it.

use crate::decide::member::wal_position;
use crate::decide::{Data, DataCluster, Input, JobKind, Tree};

/// Rewound data is re-cloned after this many consecutive inspections fail because it is not
/// consistent. The WAL that it needs may be gone everywhere.
const INCONSISTENT_MAX: u32 = 3;

/// Whether the journal has the loss that replacing this data causes. Otherwise a crash on the way
/// could leave no member that knows of the loss (P3).
pub(super) fn is_loss_journaled(input: &Input<'_>) -> bool {
    wal_position::unjournaled_loss(input).is_none()
}

/// Whether this member knows what WAL it has beyond the cluster's history, or cannot find out in
/// time. An operator may request a re-clone before a returning former primary has read its data,
/// and its loss would then never be reported (P3).
pub(super) fn is_end_inspected(input: &Input<'_>) -> bool {
    let local = input.local;
    let is_late = local.has_had_time_to_answer(input.now);
    // A later primary may lack WAL that this member received before it stopped (P18).
    let is_outdated = local.last_run.lineage_checked
        && local.tree == Tree::Empty
        && input
            .state
            .primary()
            .is_some_and(|it| it.epoch > local.stream.followed);
    ((local.last_run.lineage_checked || is_late) && !is_outdated)
        || local.wal.lost_wal_end.is_some()
        || input.settled_position().is_some()
        || local.has_failed_inspection()
}

pub(super) fn never_gets_consistent(input: &Input<'_>) -> bool {
    input.local.wal.rewound.is_some()
        && input.local.faults.job.as_ref().is_some_and(|failure| {
            failure.kind == JobKind::DetachAndReadEnd && failure.count >= INCONSISTENT_MAX
        })
}

/// Whether the data is an unchanged clone. If PostgreSQL does not start on it, the data is not the
/// cause, and another clone would replace the directory that was moved aside for this one (P8).
pub(super) fn is_untouched_clone(input: &Input<'_>) -> bool {
    let untouched = |data: &DataCluster| data.never_replayed && data.rewound.is_none();
    matches!(&input.local.data, Data::Cluster(data) if untouched(data))
}
