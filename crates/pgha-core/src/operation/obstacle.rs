//! Why an operation is refused or fails: a reason code for scripts, and a sentence for operators.

/// The reason codes that docs/reference/pgha-ctl.md lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the manual describes them")]
pub enum RefusalCode {
    BeingCopied,
    Canceled,
    ChangedMeanwhile,
    Conflict,
    Failed,
    Interrupted,
    IsPrimary,
    LagTooHigh,
    NoPrimary,
    NoQuorum,
    NoReplica,
    NotEligible,
    NotPossible,
    NotStreaming,
    SlotLost,
    SlotNotReady,
    StandbyCluster,
    Unavailable,
    UnknownMember,
    Unreachable,
    VersionTooOld,
    Witness,
}

impl RefusalCode {
    /// The code as scripts see it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BeingCopied => "being_copied",
            Self::Canceled => "canceled",
            Self::ChangedMeanwhile => "changed_meanwhile",
            Self::Conflict => "conflict",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::IsPrimary => "is_primary",
            Self::LagTooHigh => "lag_too_high",
            Self::NoPrimary => "no_primary",
            Self::NoQuorum => "no_quorum",
            Self::NoReplica => "no_replica",
            Self::NotEligible => "not_eligible",
            Self::NotPossible => "not_possible",
            Self::NotStreaming => "not_streaming",
            Self::SlotLost => "slot_lost",
            Self::SlotNotReady => "slot_not_ready",
            Self::StandbyCluster => "standby_cluster",
            Self::Unavailable => "unavailable",
            Self::UnknownMember => "unknown_member",
            Self::Unreachable => "unreachable",
            Self::VersionTooOld => "version_too_old",
            Self::Witness => "witness",
        }
    }
}

/// What keeps an operation from starting or continuing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Obstacle {
    /// The reason code.
    pub code: RefusalCode,
    /// The reason, with a hint.
    pub text: String,
}

impl Obstacle {
    /// Creates an obstacle.
    pub fn new(code: RefusalCode, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
        }
    }
}
