//! The variants of pgha's own enums by name. Outcomes of runs are counted under these names, so
//! that the coverage check demands a new variant without a list to maintain.

use pgha_core::StartKind;
use pgha_core::continuity::Retained;
use pgha_core::decide::{Action, JobKind, StopMode};
use pgha_core::journal::Cause;
use pgha_core::lease::RenewalRefusal;
use pgha_core::operation::{Change, Maintenance};
use pgha_core::state::Refusal;

/// An enum whose variants are counted.
pub(crate) trait Kind {
    /// The names of all variants.
    const KINDS: &'static [&'static str];

    /// The name of this variant.
    fn kind(&self) -> &'static str;
}

/// Implements `Kind`. Omitting a variant is a compile error.
macro_rules! kinds {
    ($($of:ident { $($variant:ident)+ })+) => {
        $(impl Kind for $of {
            const KINDS: &'static [&'static str] = &[$(stringify!($variant)),+];

            fn kind(&self) -> &'static str {
                match self { $(Self::$variant { .. } => stringify!($variant),)+ }
            }
        })+
    };
}

kinds! {
    Action {
        Adopt HoldLease DropLease OpenGate DrainGate CloseGate StartStandby StartAttached StartPrimary Assume
        Stop Follow ExpectTimeline Begin CancelJob Abandon StepDown UnblockReplay KeepSlots AdvanceSlots KeepDeclared CompareCopies GiveTurn Repair RequestFetch PausePools DisconnectIdle
        Release Propose TransferLeadership Synchronize ReconnectStandbys Maintain Withdraw
    }
    JobKind { Initialize DetachAndReadEnd Promote Clone Rewind Exchange Checkpoint CountCommits InstallRestore RevertRestore }
    StopMode { Fast Immediate Kill }
    Refusal {
        Epoch Phase Exists NoSuchMember Timeline Level SettingsVersion Setting Member Unchanged Recovery NoSuchEpoch Revoked Conflict
    }
    RenewalRefusal { OldEpoch Dead Promised StartWait CatchingUp Membership Unbelievable }
    Cause {
        Formation Released Expired HolderRestarted Switchover OperatorFailover PromotionFailed QuorumRecovered
        ClusterDemoted ClusterPromoted VersionChanged Restore
    }
    Change {
        Admit Remove Tag Stop Start Pause Resume Schedule Unschedule Switchover Failover BeginScheduled SlotMade Settings
        RotateSecret RevokeIdentity RestoreIdentity DemoteCluster PromoteCluster Upgrade Drill WalDiscarded SkipToTimeline
    }
    Maintenance { Restart Reinit }
    StartKind { Initial Promotion Restart Reinstatement }
    Retained { Unknown Synchronous Flushed All }
}
