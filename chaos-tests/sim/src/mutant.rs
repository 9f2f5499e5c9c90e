//! Rules broken on purpose: a simulator that does not notice these proves nothing.

use crate::faults::fault::{Fault, Trouble};
use crate::faults::profile::Profile;
use crate::time::SECOND;

/// One broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A gate that was opened stays open.
    GateNeverCloses,
    /// The guard does not look at its clock.
    GuardSleeps,
    /// A started grantor does not wait for promises that it has forgotten.
    GrantorForgets,
    /// A member reports its end of WAL while its receiver still runs.
    ReceiverRuns,
    /// A step that changes the data directory leaves no marker that a later sidecar reads.
    MarkerUnseen,
    /// What an old primary lost is not journaled.
    LossForgotten,
    /// What was settled before a promotion by hand still counts afterwards.
    HandPromotionUnseen,
    /// The sidecar believes that it holds whatever lease it asked for.
    LeaseBelieved,
    /// Clocks run wrong by far more than is allowed for.
    ClocksRunAway,
    /// Every timeline carries the fork id that is committed for it, whichever member wrote it.
    ForkIdsBelieved,
    /// A member that left the line reports that its WAL ends where it left.
    TailHidden,
    /// The holder needs nobody's grant but its own.
    QuorumOfOne,
    /// The lease is released when PostgreSQL is ordered to stop, not when nothing of it is left.
    ReleasedEarly,
    /// Bytes that waited in a frozen proxy leave without another check of the gate.
    GateUncheckedAfterResume,
    /// The guard kills the postmaster and takes the tree for empty.
    PostmasterOnly,
    /// The number of a timeline that never opened is assigned again.
    TimelineReused,
    /// A promotion takes the timeline that PostgreSQL would take by itself.
    TimelineUnassigned,
    /// A member that lost its Raft store votes under its old id.
    OldIdVotes,
    /// An entry is acknowledged before it is flushed.
    AppendNotFlushed,
    /// A replica is promoted however far it is behind.
    LagUnchecked,
    /// A voter stores none of the positions that it received, and takes what it has after a restart for everything.
    ToldForgotten,
    /// Rewound data answers before it has replayed the WAL up to what its pages hold.
    RewoundAnswersEarly,
    /// No member checks the generation of a call, nor asks for it before it votes.
    OldGenerationVotes,
    /// The Raft leader does not see the report of the member with the most WAL.
    BestPassedOver,
    /// A grantor also grants to a holder of an earlier epoch than it has adopted.
    OldEpochGranted,
    /// A standby attaches to the primary before their lines are compared.
    AttachedUncompared,
    /// A wait that counts from the beginning of a phase has always just begun.
    WaitsForEver,
    /// A commit is released as soon as any standby has it.
    LetGoByOne,
    /// A Raft leader takes a voter that is slow to report for one that hears nothing of the primary.
    SlowForSilent,
    /// The guard obeys an order whatever epoch it comes from.
    OldOrderObeyed,
    /// The guard releases at once an epoch whose secret a frozen sidecar has not taken over.
    ReleasedUnanswered,
    /// A sidecar whose guard is dead leaves PostgreSQL as it is.
    GuardUnburied,
    /// An order to follow that waits for its turn is carried out although a job or a start has overtaken it.
    FollowNotCalledOff,
    /// What a standby shows counts as all that it has, whether it has replayed everything or not.
    UnreplayedJudged,
    /// While PostgreSQL does not answer its sidecar, the renewals repeat the last known position.
    FigureStands,
    /// No member remembers which members became primary and did not come to serve.
    FailuresForgotten,
    /// A Raft leader whose agent hangs keeps the lead.
    StalledLeaderStays,
    /// A raft leader raises the feature level while older programs take part.
    LevelRaisedEarly,
    /// A sidecar cuts no receiver that it has not pointed to a member itself: that of an adopted standby runs on.
    AdoptedBelieved,
    /// Every replica that runs may be read, whatever its data is.
    ReadUncompared,
    /// Load balancers are led to every replica whose data is the cluster's, however old it is.
    OldTakenForNew,
    /// The copy of a slot is moved to where the primary is, and not to where its consumer is.
    CopyMovedAhead,
    /// Gate and guard of a member that was the only voter have no deadline after others came.
    AloneForEver,
    /// The guard kills PostgreSQL when the lease lapses.
    KilledAtTheLapse,
    /// Silence counts although the voters did not hear each other either.
    SilenceCountedOn,
}

impl Mutant {
    /// All of them.
    pub const ALL: [Self; 45] = [
        Self::GateNeverCloses,
        Self::GuardSleeps,
        Self::GrantorForgets,
        Self::ReceiverRuns,
        Self::MarkerUnseen,
        Self::LossForgotten,
        Self::HandPromotionUnseen,
        Self::LeaseBelieved,
        Self::ClocksRunAway,
        Self::ForkIdsBelieved,
        Self::TailHidden,
        Self::QuorumOfOne,
        Self::ReleasedEarly,
        Self::GateUncheckedAfterResume,
        Self::PostmasterOnly,
        Self::TimelineReused,
        Self::TimelineUnassigned,
        Self::OldIdVotes,
        Self::AppendNotFlushed,
        Self::LagUnchecked,
        Self::ToldForgotten,
        Self::RewoundAnswersEarly,
        Self::OldGenerationVotes,
        Self::BestPassedOver,
        Self::OldEpochGranted,
        Self::AttachedUncompared,
        Self::WaitsForEver,
        Self::LetGoByOne,
        Self::SlowForSilent,
        Self::OldOrderObeyed,
        Self::ReleasedUnanswered,
        Self::GuardUnburied,
        Self::FollowNotCalledOff,
        Self::UnreplayedJudged,
        Self::FigureStands,
        Self::FailuresForgotten,
        Self::StalledLeaderStays,
        Self::LevelRaisedEarly,
        Self::AdoptedBelieved,
        Self::ReadUncompared,
        Self::OldTakenForNew,
        Self::CopyMovedAhead,
        Self::AloneForEver,
        Self::KilledAtTheLapse,
        Self::SilenceCountedOn,
    ];

    /// The profile of runs that can expose it; `None` if any run can.
    pub fn seen_where(self) -> Option<Profile> {
        let only = |kinds: &[Fault]| Some(Profile::calm_but(kinds.to_vec()));
        let beside = |trouble: Trouble| {
            Some(Profile {
                trouble: Some(trouble),
                ..Profile::calm_but(vec![Fault::PostgresDies])
            })
        };
        match self {
            // The reports of most voters are lost at the same time, while the primary renews its lease.
            Self::SlowForSilent => Some(Profile {
                drop_percent: 30,
                ..Profile::calm_but(Fault::SPARE_PRIMARIES.to_vec())
            }),
            // A primary that wrote on alone comes back, in a cluster whose commits wait for every replica.
            Self::RewoundAnswersEarly => Some(Profile {
                synchronous: true,
                pause_ms: 3000,
                ..Profile::calm_but(vec![Fault::NodeCut, Fault::NodeDies])
            }),
            // One of two replicas that a commit waits for hears nothing, and then the primary and the other one die.
            Self::LetGoByOne => Some(Profile {
                synchronous: true,
                ..Profile::calm_but(vec![Fault::PairCut, Fault::NodeDies, Fault::NodeCut])
            }),
            // PostgreSQL ends and is started again while a handover waits for sessions.
            Self::OldOrderObeyed => only(&[Fault::Switchover, Fault::PostgresDies]),
            // A primary still writes when the replicas that have just turned to it report.
            Self::FollowNotCalledOff => only(&[Fault::OperatorFailover]),
            // An operator promotes a replica by hand, to the timeline number that the next primary gets.
            Self::AttachedUncompared => only(&[Fault::HandPromotionMeanwhile, Fault::SidecarDies]),
            // PostgreSQL ends while its gate is open and its sidecar stands still.
            Self::ReleasedUnanswered => only(&[Fault::SidecarFreezes, Fault::PostgresDies]),
            // A primary still writes while a replica reports whose sidecar has just restarted.
            Self::AdoptedBelieved => only(&[Fault::SidecarDies, Fault::OperatorFailover]),
            Self::KilledAtTheLapse | Self::SilenceCountedOn => {
                Some(Profile::with_hiccups(&Fault::SHARED_OUTAGES, false))
            }
            Self::ReadUncompared => only(&[Fault::HandPromotion]),
            Self::OldTakenForNew => Some(Profile::with_lost_replica()),
            // A replica with such a copy becomes primary before its consumer has read more.
            Self::CopyMovedAhead => Some(Profile {
                users: true,
                pause_ms: 8000,
                chaos: 60 * SECOND,
                ..Profile::calm_but(vec![Fault::NodeDies])
            }),
            // The first primary stands still after others got their votes.
            Self::AloneForEver => Some(Profile {
                begins_alone: true,
                ..Profile::calm_but(vec![Fault::SidecarFreezes])
            }),
            // Two failovers while a reader is there.
            Self::UnreplayedJudged => only(&[Fault::ReplayHeld, Fault::NodeDies]),
            // One replica is cut off, and then the only other one.
            Self::FigureStands => Some(Profile {
                max_lag: 2000,
                ..Profile::calm_but(vec![Fault::ProberDeaf, Fault::PairCut, Fault::NodeDies])
            }),
            Self::FailuresForgotten => beside(Trouble::Promotions).map(|profile| Profile {
                max_lag: 0,
                ..profile
            }),
            Self::StalledLeaderStays => beside(Trouble::Agent),
            // The members that are left are behind, and every voter that received a later position was restarted.
            Self::ToldForgotten => Some(Profile {
                max_lag: 0,
                ..Profile::calm_but(vec![Fault::OthersDie, Fault::PairCut])
            }),
            _ => None,
        }
    }

    /// The text of the failure that exposes it: the beginning or a part of
    /// [`Failure`](crate::judges::failure::Failure)'s text. Another failure in such a run does
    /// not prove that the simulator checks for this rule.
    pub fn seen_as(self) -> &'static [&'static str] {
        match self {
            Self::LagUnchecked | Self::ToldForgotten | Self::FigureStands => &["P3 bound"],
            Self::ReceiverRuns
            | Self::AdoptedBelieved
            | Self::BestPassedOver
            | Self::TailHidden
            | Self::UnreplayedJudged
            | Self::FollowNotCalledOff => &["P4 "],
            Self::GateNeverCloses
            | Self::GuardSleeps
            | Self::GrantorForgets
            | Self::QuorumOfOne
            | Self::ReleasedEarly
            | Self::PostmasterOnly
            | Self::OldEpochGranted
            | Self::GuardUnburied => &["P5 "],
            Self::AloneForEver => &["P1 ", "P5 "],
            Self::KilledAtTheLapse => &["P15 "],
            Self::ReleasedUnanswered => &["P5 ", "acknowledged a write of epoch"],
            Self::LeaseBelieved => &["P6 start"],
            Self::TimelineReused => &["P6 epochs and timelines"],
            Self::OldOrderObeyed => &["P6 order"],
            Self::HandPromotionUnseen | Self::ForkIdsBelieved => &["P7 "],
            // Applications may read the wrong line there before it attaches.
            Self::AttachedUncompared => &["P7 ", "P12 "],
            Self::MarkerUnseen => &["P8 "],
            Self::ReadUncompared | Self::OldTakenForNew => &["P12 "],
            Self::CopyMovedAhead => &["skips changes"],
            Self::ClocksRunAway => &["P5 ", "P3 bound"],
            Self::GateUncheckedAfterResume => &["acknowledged a write of epoch"],
            Self::LevelRaisedEarly => &["is sent an entry of feature level"],
            Self::OldIdVotes | Self::AppendNotFlushed => &["committed entries"],
            Self::OldGenerationVotes => &["which is over"],
            Self::SlowForSilent | Self::SilenceCountedOn => &["P11 "],
            Self::LetGoByOne => &["that standbys had confirmed"],
            Self::RewoundAnswersEarly => &["that every data member had flushed"],
            Self::FailuresForgotten => &["beside one member that is broken"],
            // The members refuse a timeline that was not assigned, and wait for a tail that no member reports.
            Self::TimelineUnassigned
            | Self::LossForgotten
            | Self::WaitsForEver
            | Self::StalledLeaderStays => &["P10 "],
        }
    }
}
