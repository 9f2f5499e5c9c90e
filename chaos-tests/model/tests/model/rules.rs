//! The rules that are checked, and naive ones that have to fail.

/// Which rules a model of the lease follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rules {
    /// The rules of `pgha-core`.
    #[default]
    Ours,
    /// A quorum of reports that the holder is silent permits the next primary.
    SilenceProves,
    /// A restarted voter grants immediately.
    NoStartWait,
    /// The lease is timed from the answer instead of the request.
    CountsFromAnswer,
    /// The adopted epoch is not on disk.
    EpochNotKept,
    /// A changed membership is not waited for; only the ids have to be equal.
    MembershipIdAlone,
    /// While the voters change, a majority of the new ones is enough.
    OnlyTheNewHalf,
    /// A holder without a lease also asks learners, and their grants outlast a change of voters.
    LearnersGrant,
    /// A restarted voter takes its wait only from the settings that it has applied itself.
    OwnSettingsCount,
    /// A started voter waits for `lease_ms`, and not for the longest that it ever was.
    CeilingForgotten,
    /// The ceiling is lowered once the holder has applied a shorter lease, without a quorum's grant.
    CeilingLoweredEarly,
    /// A sole voter's lease never expires, even after other voters have joined.
    AlonePermanently,
    /// After a crash, the guard stops the processes and releases the lease, but leaves the gate open.
    ReleasedWithOpenGate,
    /// After a crash, the guard closes the gate and releases the lease, but lets the processes run.
    ReleasedWhileRunning,
    /// A member that is named primary again releases its earlier epoch at once.
    ReleasedWhenNamedAgain,
    /// PostgreSQL is promoted when its member is named, whether it has the lease yet or not.
    PromotedUnheld,
    /// A suspended PostgreSQL is resumed when the other voters answer again, even with a refusal.
    ResumedWhenHeard,
    /// The guard does not suspend PostgreSQL: only the gate holds its sessions.
    NotSuspended,
    /// A longer lease time applies to renewals that the voters have granted already.
    LongerLeaseBackdated,
    /// A promotion uses the next timeline after those known to its own data.
    TimelineFound,
}
