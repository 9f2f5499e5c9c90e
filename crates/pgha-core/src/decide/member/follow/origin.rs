//! Where the cluster's WAL comes from. All that differs between the two kinds is asked here.

use super::{primary, source, upstream};
use crate::decide::member::clones;
use crate::decide::{Decision, Input, Tree, Upstream};
use crate::lineage::Verdict;
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;
use crate::{Epoch, MemberName, Reason, Source};

/// The server that writes the WAL which this member follows, directly or through other replicas.
#[derive(Clone, Copy)]
pub(in crate::decide::member) enum Origin<'a> {
    /// Another member.
    Primary(&'a PrimaryRecord),
    /// The source of a standby cluster.
    Source(&'a Source),
}

impl Origin<'_> {
    /// Whether it is known to be the origin. Without a quorum, a primary may have been replaced.
    pub(super) const fn is_certain(self, input: &Input<'_>) -> bool {
        matches!(self, Self::Source(_)) || input.raft.quorum
    }

    /// Whether the cluster knows where its timeline begins.
    pub(super) const fn is_open(self) -> bool {
        match self {
            Self::Primary(record) => record.opened,
            Self::Source(_) => true,
        }
    }

    /// Whether it serves, so that the local data is not the last copy.
    pub(super) fn is_available(self, input: &Input<'_>) -> bool {
        match self {
            Self::Primary(record) => {
                record.opened && input.raft.quorum && input.primary_report().is_some()
            }
            Self::Source(source) => source::usable_source(input, source).is_some(),
        }
    }

    /// Whether it has replaced the primary of `epoch`, which alone has the WAL for data rewound to it.
    pub(super) fn has_replaced(self, epoch: Epoch) -> bool {
        matches!(self, Self::Primary(record) if record.epoch != epoch)
    }

    /// Whether the inspected data can follow it (P7).
    pub(super) fn verdict(self, input: &Input<'_>) -> Option<Verdict> {
        let (lineage, position) = (&input.state.lineage, input.settled_position()?);
        Some(match self {
            Self::Primary(record) => lineage.check_follower(position, record.timeline),
            Self::Source(_) => lineage.check(position, lineage.head),
        })
    }

    /// The server to stream from: this one, or a replica.
    pub(super) fn upstream(self, input: &Input<'_>) -> Option<Upstream> {
        match self {
            Self::Primary(record) => upstream::upstream(input, record),
            Self::Source(source) => source::upstream(input, source),
        }
    }

    /// The origin itself as an upstream.
    pub(super) fn as_upstream(self, input: &Input<'_>) -> Option<Upstream> {
        match self {
            Self::Primary(record) => primary::primary_upstream(input, record),
            Self::Source(source) => source::source_upstream(input, source),
        }
    }

    /// Whether the upstream refuses the running WAL receiver for good.
    pub(super) fn rejects_receiver(self, input: &Input<'_>) -> bool {
        match self {
            Self::Primary(record) => primary::is_receiver_rejected(input, record),
            Self::Source(_) => input.local.stream.receivers.are_rejected(),
        }
    }

    /// Whether no upstream has the WAL that follows the inspected data.
    pub(super) fn lacks_required_wal(self, input: &Input<'_>) -> bool {
        match self {
            Self::Primary(record) => primary::lacks_required_wal(input, record),
            Self::Source(_) => self.is_available(input) && source::lacks_required_wal(input),
        }
    }

    /// Its name, once `pg_rewind` works. Before its first checkpoint its control file still names its
    /// old timeline, and `pg_rewind` would find nothing to do.
    pub(super) fn rewind_source(self, input: &Input<'_>) -> Option<MemberName> {
        match self {
            Self::Primary(record) => {
                let is_ready =
                    record.opened && input.primary_report()?.checkpointed == Some(record.timeline);
                is_ready.then(|| record.node.clone())
            }
            Self::Source(source) => {
                let observed = source::usable_source(input, source)?;
                (observed.checkpointed == observed.status.history.timeline)
                    .then(|| source::source_name(observed))
            }
        }
    }

    /// The server to clone, while the origin is available.
    pub(super) fn clone_source(self, input: &Input<'_>) -> Option<MemberName> {
        match self {
            Self::Primary(record) => self
                .is_available(input)
                .then(|| primary::clone_source(input, record)),
            Self::Source(source) => Some(source::clone_source(
                input,
                source::usable_source(input, source)?,
            )),
        }
    }

    /// Requests this member's turn to clone. Returns true once it has it.
    pub(super) fn request_turn(self, input: &Input<'_>, decision: &mut Decision) -> bool {
        match self {
            Self::Primary(_) => input
                .primary_report()
                .is_some_and(|primary| clones::request_turn(input, primary, decision)),
            Self::Source(_) => source::has_turn(input),
        }
    }

    /// Reports that this member waits for it to become available.
    pub(super) fn wait(self, input: &Input<'_>, decision: &mut Decision) {
        match self {
            Self::Primary(_) if input.raft.quorum => {
                wait(input, Reason::WaitingForPrimary, decision);
            }
            Self::Primary(_) => wait(input, Reason::NoQuorum, decision),
            Self::Source(source) => source::wait_for_source(input, source, decision),
        }
    }

    /// Reports why `pg_rewind` cannot run. A checkpoint ends by itself, but a broken link may not.
    pub(super) fn wait_to_rewind(self, input: &Input<'_>, decision: &mut Decision) {
        match self {
            Self::Primary(PrimaryRecord { node, .. }) if input.live_report(node).is_none() => {
                wait(input, Reason::NotStreaming, decision);
                decision.why.detail = Some(format!(
                    "the data needs pg_rewind, but the primary {node} is unreachable from here"
                ));
            }
            Self::Source(_) if !self.is_available(input) => self.wait(input, decision),
            Self::Primary(_) | Self::Source(_) => {
                wait(input, Reason::WaitingForCheckpoint, decision);
            }
        }
    }
}

/// Reports a wait. A running standby serves the reads that it can meanwhile.
pub(super) fn wait(input: &Input<'_>, reason: Reason, decision: &mut Decision) {
    match input.local.tree {
        Tree::Standby { .. } => decision.set_state(Role::Replica, MemberState::Fenced, reason),
        Tree::Unknown | Tree::Empty | Tree::Primary { .. } => {
            decision.set_state(Role::None, MemberState::Stopped, reason);
        }
    }
}
