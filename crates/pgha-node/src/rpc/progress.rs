//! The progress messages and the outcome of a long operation.

use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::Refused;
use crate::rpc::ReplyStream;

pub type Progressing = ReplyStream<v1::Progress>;
pub type Sender = mpsc::Sender<Result<v1::Progress, Status>>;

pub fn events(receiver: mpsc::Receiver<Result<v1::Progress, Status>>) -> Response<Progressing> {
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}

pub async fn outcome(sender: &Sender, kind: Kind, text: String, entry: Option<v1::HistoryEntry>) {
    let outcome = v1::Outcome {
        kind: kind.into(),
        text,
        entry,
        ..v1::Outcome::default()
    };
    ended(sender, outcome).await;
}

pub async fn refused(sender: &Sender, why: Refused) {
    let outcome = v1::Outcome {
        kind: Kind::Refused.into(),
        text: why.to_string(),
        reason: why.code.as_str().to_owned(),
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

pub async fn progress(sender: &Sender, text: String) {
    let outcome = None;
    let _ = sender.send(Ok(v1::Progress { text, outcome })).await;
}

/// Receives the progress messages of a long operation.
pub type ProgressFn<'a> = dyn Fn(String) + Send + Sync + 'a;
