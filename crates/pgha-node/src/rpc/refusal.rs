//! Why a request is refused: a reason code for scripts, and a sentence for operators.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Carries the word beside the sentence. `pgha-ctl` prints it.
const WORD: &str = "pgha-reason";

/// A refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// One of those in docs/reference/pgha-ctl.md.
    pub word: &'static str,
    pub text: String,
}

impl Refused {
    pub fn because(word: &'static str, text: impl Into<String>) -> Self {
        Self {
            word,
            text: text.into(),
        }
    }
}

/// What has no word of its own.
impl From<String> for Refused {
    fn from(text: String) -> Self {
        Self::because("not_possible", text)
    }
}

impl From<&str> for Refused {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Self {
        let mut status = Self::failed_precondition(refused.text);
        let word = MetadataValue::from_static(refused.word);
        status.metadata_mut().insert(WORD, word);
        status
    }
}
