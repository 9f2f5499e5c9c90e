//! The rules that are checked, and naive ones that have to fail.

/// Which rules a model of the lease follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rules {
    /// Those of `pgha-core`.
    #[default]
    Ours,
    /// A quorum of reports that the holder is silent permits the next primary.
    SilenceProves,
    /// A voter that starts promises at once.
    NoStartWait,
    /// The lease runs from the answer.
    CountsFromAnswer,
    /// The adopted epoch is not on disk.
    EpochNotKept,
    /// A changed membership is not waited for; only the ids have to be equal.
    MembershipIdAlone,
    /// While the voters change, a majority of the new ones is enough.
    OnlyTheNewHalf,
    /// Learners are asked by a holder that has no lease yet, and what they promise it outlasts a change
    /// of the voters.
    LearnersGrant,
    /// A started voter waits as long as the settings say that it has read itself.
    OwnSettingsCount,
    /// A started voter waits for `lease_ms`, and not for the longest that it ever was.
    CeilingForgotten,
    /// The lease of the only voter has no end even when others vote.
    AloneForEver,
    /// The release is sent when the stop begins.
    ReleasedBeforeEmpty,
    /// Whoever is named again has given its earlier epoch up, and releases it.
    ReleasedWhenNamedAgain,
    /// PostgreSQL is promoted when its member is named, whether it has the lease yet or not.
    PromotedUnheld,
    /// A suspended PostgreSQL is resumed when the other voters answer again, even with a refusal.
    ResumedWhenHeard,
    /// The guard does not suspend PostgreSQL: only the gate holds its sessions.
    NotSuspended,
    /// A longer lease time applies to renewals that the voters have granted already.
    LongerLeaseBackdated,
    /// A promotion takes the number after those that its data knows of.
    TimelineFound,
}
