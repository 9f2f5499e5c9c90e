//! An operator's order: who gave it and when, why it is not carried out, and the messages of one that takes its time.

use std::pin::Pin;

use futures_util::Stream;
use pgha_core::order::{Change, Order};
use pgha_node::context::wall_clock;
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Response, Status};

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

const BY_CHARS_MAX: usize = 100;

/// `by` is what the operator's program says.
pub(super) fn ordered(by: &str, change: Change) -> Order {
    Order {
        by: signed(by),
        at: wall_clock(),
        change,
    }
}

/// Who ordered it, as far as it fits into a line.
pub(super) fn signed(by: &str) -> String {
    let by = by.chars().filter(|c| !c.is_control()).take(BY_CHARS_MAX);
    by.collect()
}

/// How long an order may take, in milliseconds. An operator's program may leave that open.
pub(in crate::services) fn within_ms(given: u64) -> u64 {
    const DEFAULT_MS: u64 = 60_000;
    if given == 0 { DEFAULT_MS } else { given }
}

pub(in crate::services) type Progressing =
    Pin<Box<dyn Stream<Item = Result<v1::Progress, Status>> + Send>>;
pub(in crate::services) type Sender = mpsc::Sender<Result<v1::Progress, Status>>;

pub(in crate::services) fn events(
    receiver: mpsc::Receiver<Result<v1::Progress, Status>>,
) -> Response<Progressing> {
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}

pub(in crate::services) async fn outcome(
    sender: &Sender,
    kind: Kind,
    text: String,
    entry: Option<v1::HistoryEntry>,
) {
    let outcome = v1::Outcome {
        kind: kind.into(),
        text,
        entry,
        ..v1::Outcome::default()
    };
    ended(sender, outcome).await;
}

pub(super) async fn refused(sender: &Sender, why: Refused) {
    let outcome = v1::Outcome {
        kind: Kind::Refused.into(),
        text: why.text,
        reason: why.word.to_owned(),
        ..v1::Outcome::default()
    };
    ended(sender, outcome).await;
}

async fn ended(sender: &Sender, outcome: v1::Outcome) {
    let last = v1::Progress {
        text: String::new(),
        outcome: Some(outcome),
    };
    let _ = sender.send(Ok(last)).await;
}

pub(in crate::services) async fn progress(sender: &Sender, text: String) {
    let outcome = None;
    let _ = sender.send(Ok(v1::Progress { text, outcome })).await;
}
