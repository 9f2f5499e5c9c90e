//! Mutation testing: deliberate bugs that the simulator must detect.

use crate::faults::fault::{Fault, PermanentFault};
use crate::faults::profile::{Mode, Profile};
use crate::time::SECOND;

/// A deliberately injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A gate that was opened stays open.
    GateNeverCloses,
    /// The guard never checks its clock.
    GuardSleeps,
    /// A restarted grantor does not wait for the grants that it has forgotten to expire.
    GrantorForgets,
    /// A member reports its end of WAL while its receiver still runs.
    ReceiverRuns,
    /// A step that changes the data directory leaves no marker that a later sidecar reads.
    MarkerUnseen,
    /// What an old primary lost is not journaled.
    LossForgotten,
    /// A history check from before a manual promotion still counts afterwards.
    HandPromotionUnseen,
    /// The sidecar believes that it holds whatever lease it asked for.
    LeaseBelieved,
    /// Clocks drift far more than the lease allows for.
    ClocksRunAway,
    /// Every timeline carries the fork id that is committed for it, whichever member wrote it.
    ForkIdsBelieved,
    /// A member that diverged from the timeline history reports the point of divergence as its end
    /// of WAL.
    TailHidden,
    /// The holder needs only its own grant.
    QuorumOfOne,
    /// The lease is released when the stop command is sent, while PostgreSQL still runs.
    ReleasedEarly,
    /// Bytes that waited in a frozen backend leave without another check of the gate.
    GateUncheckedAfterResume,
    /// Connections to PostgreSQL's own port pass no gate, so only the guard fences them.
    DirectUnchecked,
    /// The guard kills only the postmaster and assumes that the tree is empty.
    PostmasterOnly,
    /// The data directory counts as free once the processes of a crashed primary are stopped.
    ExitNotAwaited,
    /// The number of a timeline that never opened is assigned again.
    TimelineReused,
    /// A promotion uses the timeline that PostgreSQL picks instead of the assigned one.
    TimelineUnassigned,
    /// A member that lost its Raft store votes under its old id.
    OldIdVotes,
    /// An entry is acknowledged before it is flushed.
    AppendNotFlushed,
    /// A replica is promoted however far it is behind.
    LagUnchecked,
    /// A voter does not persist the WAL positions that it received, and treats its state after a
    /// restart as complete.
    FlushPositionForgotten,
    /// A rewound member reports its position before replay has reached a consistent state.
    RewoundAnswersEarly,
    /// No member checks the generation of a call, nor asks for it before it votes.
    OldGenerationVotes,
    /// The Raft leader does not see the report of the member with the most WAL.
    BestPassedOver,
    /// A grantor also grants to a holder of an earlier epoch than it has adopted.
    OldEpochGranted,
    /// A standby attaches to the primary before their timeline histories are compared.
    AttachedUncompared,
    /// Timeouts that count from the start of a phase never expire.
    WaitsWithoutDeadline,
    /// A commit is released as soon as any standby has it.
    LetGoByOne,
    /// A Raft leader mistakes a voter that is slow to report for one that has lost contact with the
    /// primary.
    SlowForSilent,
    /// The guard accepts commands of any epoch.
    StaleCommandExecuted,
    /// The guard releases at once an epoch whose secret a frozen sidecar has not taken over.
    ReleasedUnanswered,
    /// A sidecar whose guard is dead leaves PostgreSQL as it is.
    GuardUnburied,
    /// A queued action to follow a primary still runs after a job or a start has superseded it.
    FollowNotCalledOff,
    /// A standby's visible state is treated as complete even if replay has not finished.
    UnreplayedJudged,
    /// While PostgreSQL does not answer its sidecar, the renewals repeat the last known position.
    FigureStands,
    /// Members that were named primary but never served are not remembered.
    FailuresForgotten,
    /// A Raft leader whose agent hangs does not step down.
    StalledLeaderStays,
    /// A Raft leader raises the feature level while members still run older binaries.
    LevelRaisedEarly,
    /// A sidecar stops only WAL receivers that it configured itself, so that of an adopted standby
    /// keeps running.
    AdoptedBelieved,
    /// Every running replica serves reads, even if it has diverged.
    ReadUncompared,
    /// Load balancers are sent to every replica with the cluster's data, however stale it is.
    OldTakenForNew,
    /// A replica's copy of a slot is advanced to the primary's position instead of the consumer's.
    CopyMovedAhead,
    /// The gate and guard of a former sole voter still have no deadline after other voters have
    /// joined.
    AlonePermanently,
    /// The guard kills PostgreSQL when the lease lapses.
    KilledAtTheLapse,
    /// The holder's silence counts even while the voters could not reach each other.
    SilenceCountedOn,
    /// A failover without a known loss is published as having kept all flushed WAL.
    UnknownLossIsNone,
    /// An asynchronous failover is published as having kept every acknowledged commit.
    AsyncPublishedAsSync,
    /// The end of the latest recovery is published for earlier restarts too.
    RecoveryEndReused,
    /// The members do not report their links.
    LinksUnreported,
    /// No member tests the primary's port for clients.
    PortUntested,
    /// A primary does not see how long its commits wait.
    WaitsUnobserved,
}

impl Mutant {
    /// All mutants.
    pub const ALL: [Self; 53] = [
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
        Self::ExitNotAwaited,
        Self::TimelineReused,
        Self::TimelineUnassigned,
        Self::OldIdVotes,
        Self::AppendNotFlushed,
        Self::LagUnchecked,
        Self::FlushPositionForgotten,
        Self::RewoundAnswersEarly,
        Self::OldGenerationVotes,
        Self::BestPassedOver,
        Self::OldEpochGranted,
        Self::AttachedUncompared,
        Self::WaitsWithoutDeadline,
        Self::LetGoByOne,
        Self::SlowForSilent,
        Self::StaleCommandExecuted,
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
        Self::AlonePermanently,
        Self::KilledAtTheLapse,
        Self::SilenceCountedOn,
        Self::UnknownLossIsNone,
        Self::AsyncPublishedAsSync,
        Self::RecoveryEndReused,
        Self::LinksUnreported,
        Self::PortUntested,
        Self::WaitsUnobserved,
        Self::DirectUnchecked,
    ];

    /// The profile of runs that can expose this mutant; `None` if any run can.
    pub fn exposing_profile(self) -> Option<Profile> {
        let only = |kinds: &[Fault]| Some(Profile::calm_except(kinds.to_vec()));
        let with_permanent_fault = |fault: PermanentFault| {
            Some(Profile {
                permanent_fault: Some(fault),
                ..Profile::calm_except(vec![Fault::PostgresDies])
            })
        };
        match self {
            // The reports of most voters are lost at the same time, while the primary renews its
            // lease.
            Self::SlowForSilent => Some(Profile {
                drop_percent: 30,
                ..Profile::calm_except(Fault::HARMLESS_TO_PRIMARY.to_vec())
            }),
            // A primary that kept writing in isolation returns to a cluster whose commits wait for
            // every replica.
            Self::RewoundAnswersEarly => Some(Profile {
                synchronous: true,
                fault_interval_ms: 3000,
                ..Profile::calm_except(vec![Fault::NodeCut, Fault::NodeDies])
            }),
            // One of two synchronous standbys receives nothing, and then the primary and the other
            // standby crash.
            Self::LetGoByOne => Some(Profile {
                synchronous: true,
                ..Profile::calm_except(vec![Fault::PairCut, Fault::NodeDies, Fault::NodeCut])
            }),
            // PostgreSQL exits and restarts while a handover is draining sessions.
            Self::StaleCommandExecuted => only(&[Fault::Switchover, Fault::PostgresDies]),
            // A primary is still writing when replicas that have just begun to follow it report
            // their positions.
            Self::FollowNotCalledOff => only(&[Fault::OperatorFailover]),
            // An operator manually promotes a replica to the timeline number that the next primary
            // gets.
            Self::AttachedUncompared => only(&[Fault::HandPromotionMeanwhile, Fault::SidecarDies]),
            // PostgreSQL exits while its gate is open and its sidecar is frozen.
            Self::ReleasedUnanswered => only(&[Fault::SidecarFreezes, Fault::PostgresDies]),
            // A primary is still writing when a replica with a freshly restarted sidecar reports
            // its position.
            Self::AdoptedBelieved => only(&[Fault::SidecarDies, Fault::OperatorFailover]),
            Self::KilledAtTheLapse | Self::SilenceCountedOn => {
                Some(Profile::with_hiccups(&Fault::SHARED_OUTAGES))
            }
            Self::LinksUnreported | Self::PortUntested | Self::WaitsUnobserved => Some(Profile {
                mode: Mode::Liveness,
                chaos_duration: 12 * SECOND,
                synchronous: true,
                ..Profile::calm()
            }),
            Self::DirectUnchecked => only(&[Fault::NodeFreezes]),
            Self::ReadUncompared => only(&[Fault::HandPromotion]),
            Self::OldTakenForNew => Some(Profile::with_lost_replica()),
            // A replica with such a copy becomes primary before its consumer has read more.
            Self::CopyMovedAhead => Some(Profile {
                user_workloads: true,
                fault_interval_ms: 8000,
                chaos_duration: 60 * SECOND,
                ..Profile::calm_except(vec![Fault::NodeDies])
            }),
            // The first primary freezes after the others have become voters.
            Self::AlonePermanently => Some(Profile {
                begins_alone: true,
                ..Profile::calm_except(vec![Fault::SidecarFreezes])
            }),
            // Two failovers while a query blocks replay.
            Self::UnreplayedJudged => only(&[Fault::ReplayHeld, Fault::NodeDies]),
            // One replica is cut off, and then the only other one.
            Self::FigureStands => Some(Profile {
                max_lag: 2000,
                ..Profile::calm_except(vec![Fault::ProberDeaf, Fault::PairCut, Fault::NodeDies])
            }),
            Self::FailuresForgotten => {
                with_permanent_fault(PermanentFault::Promotions).map(|profile| Profile {
                    max_lag: 0,
                    ..profile
                })
            }
            Self::StalledLeaderStays => with_permanent_fault(PermanentFault::Agent),
            // The members that are left are behind, and every voter that received a later position
            // was restarted.
            Self::FlushPositionForgotten => Some(Profile {
                max_lag: 0,
                ..Profile::calm_except(vec![Fault::OthersDie, Fault::PairCut])
            }),
            _ => None,
        }
    }

    /// Substrings of the [`Failure`](crate::judges::failure::Failure) messages that expose this
    /// mutant. Any other failure does not prove that the simulator checks the broken rule.
    pub fn expected_failures(self) -> &'static [&'static str] {
        match self {
            Self::LagUnchecked | Self::FlushPositionForgotten | Self::FigureStands => &["P3 bound"],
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
            Self::AlonePermanently => &["P1 ", "P5 "],
            Self::KilledAtTheLapse => &["P15 "],
            Self::LinksUnreported | Self::PortUntested | Self::WaitsUnobserved => &["P22 "],
            Self::UnknownLossIsNone => &["P16 continuity: flushed WAL"],
            Self::AsyncPublishedAsSync => &["P16 continuity: an acknowledged commit"],
            Self::RecoveryEndReused => &["P16 continuity: the WAL differs"],
            Self::ReleasedUnanswered => &["P5 ", "acknowledged a write of epoch"],
            Self::LeaseBelieved => &["P6 start"],
            Self::TimelineReused => &["P6 epochs and timelines"],
            Self::StaleCommandExecuted => &["P6 order"],
            Self::HandPromotionUnseen | Self::ForkIdsBelieved => &["P7 "],
            // Applications may read diverged data on the standby before it attaches.
            Self::AttachedUncompared => &["P7 ", "P12 "],
            Self::MarkerUnseen => &["P8 marker"],
            Self::ExitNotAwaited => &["P8 in use"],
            Self::ReadUncompared | Self::OldTakenForNew => &["P12 "],
            Self::CopyMovedAhead => &["skips changes"],
            Self::ClocksRunAway => &["P5 ", "P3 bound"],
            Self::GateUncheckedAfterResume => &["acknowledged a write of epoch"],
            Self::DirectUnchecked => &["answers direct clients"],
            Self::LevelRaisedEarly => &["is sent an entry of feature level"],
            Self::OldIdVotes | Self::AppendNotFlushed => &["committed entries"],
            Self::OldGenerationVotes => &["which is over"],
            Self::SlowForSilent | Self::SilenceCountedOn => &["P11 "],
            Self::LetGoByOne => &["that standbys had confirmed"],
            Self::RewoundAnswersEarly => &["that every data member had flushed"],
            Self::FailuresForgotten => &["beside one member that is broken"],
            // The members refuse a timeline that was not assigned, and wait for a tail that no
            // member reports.
            Self::TimelineUnassigned
            | Self::LossForgotten
            | Self::WaitsWithoutDeadline
            | Self::StalledLeaderStays => &["P10 "],
        }
    }
}
