//! Why a request is refused: a reason code for scripts, and a sentence for operators.

use std::error::Error as _;
use std::fmt;

use pgha_core::operation::{Obstacle, RefusalCode};
use pgha_proto::REASON_HEADER;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// A refused request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    pub code: RefusalCode,
    pub text: String,
}

impl Refused {
    pub fn because(code: RefusalCode, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Obstacle> for Refused {
    fn from(Obstacle { code, text }: Obstacle) -> Self {
        Self { code, text }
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

/// The reason code of a refusal.
pub fn reason_of(status: &Status) -> &str {
    let given = status
        .metadata()
        .get(REASON_HEADER)
        .and_then(|code| code.to_str().ok());
    given.unwrap_or_else(|| match status.code() {
        Code::Unavailable => RefusalCode::Unavailable.as_str(),
        _ => RefusalCode::NotPossible.as_str(),
    })
}

pub fn has_reason(status: &Status, code: RefusalCode) -> bool {
    reason_of(status) == code.as_str()
}

/// Whether the request may have taken effect despite this error.
pub fn is_outcome_unknown(status: &Status) -> bool {
    status.source().is_some()
        || matches!(
            status.code(),
            Code::Unknown | Code::DeadlineExceeded | Code::Cancelled
        )
}

/// Marks the transport error of a forwarded request, which the client would mistake for a refusal.
pub fn unknown_if_unanswered(status: Status) -> Status {
    if status.source().is_none() {
        return status;
    }
    Status::unknown(format!(
        "the member that has to run the command did not respond, but it may still take effect: {}",
        status.message()
    ))
}
