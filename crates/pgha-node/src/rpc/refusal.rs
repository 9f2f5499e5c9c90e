//! Why a request is refused: a reason code for scripts, and a sentence for operators.

use std::fmt;

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The metadata key for a refusal's reason code. `pgha-ctl` prints it.
const REASON_HEADER: &str = "pgha-reason";

/// The reason codes that docs/reference/pgha-ctl.md lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCode {
    BeingCopied,
    ChangedMeanwhile,
    IsPrimary,
    LagTooHigh,
    NoPrimary,
    NoQuorum,
    NoReplica,
    NotEligible,
    NotPossible,
    NotStreaming,
    StandbyCluster,
    UnknownMember,
    Unreachable,
    VersionTooOld,
    Witness,
}

impl RefusalCode {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BeingCopied => "being_copied",
            Self::ChangedMeanwhile => "changed_meanwhile",
            Self::IsPrimary => "is_primary",
            Self::LagTooHigh => "lag_too_high",
            Self::NoPrimary => "no_primary",
            Self::NoQuorum => "no_quorum",
            Self::NoReplica => "no_replica",
            Self::NotEligible => "not_eligible",
            Self::NotPossible => "not_possible",
            Self::NotStreaming => "not_streaming",
            Self::StandbyCluster => "standby_cluster",
            Self::UnknownMember => "unknown_member",
            Self::Unreachable => "unreachable",
            Self::VersionTooOld => "version_too_old",
            Self::Witness => "witness",
        }
    }
}

/// A refused request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    pub code: RefusalCode,
    pub text: String,
    /// What the operator could request instead.
    alternative: Option<&'static str>,
}

impl Refused {
    pub fn because(code: RefusalCode, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
            alternative: None,
        }
    }

    pub fn with_alternative(self, alternative: &'static str) -> Self {
        Self {
            alternative: Some(alternative),
            ..self
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.alternative
            .map_or(Ok(()), |alternative| write!(f, ", or {alternative}"))
    }
}

/// A refusal without a specific reason code.
impl From<String> for Refused {
    fn from(text: String) -> Self {
        Self::because(RefusalCode::NotPossible, text)
    }
}

impl From<&str> for Refused {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Self {
        let mut status = Self::failed_precondition(refused.to_string());
        let word = MetadataValue::from_static(refused.code.as_str());
        status.metadata_mut().insert(REASON_HEADER, word);
        status
    }
}
