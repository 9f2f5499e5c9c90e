//! The progress messages and the outcome of a long operation.

use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::Refused;
use crate::rpc::ReplyStream;

pub type ProgressStream = ReplyStream<v1::Progress>;
pub type ProgressSender = mpsc::Sender<Result<v1::Progress, Status>>;

pub fn progress_response(
    receiver: mpsc::Receiver<Result<v1::Progress, Status>>,
) -> Response<ProgressStream> {
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}

pub async fn send_outcome(
    sender: &ProgressSender,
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
    send_final(sender, outcome).await;
}

pub async fn send_refusal(sender: &ProgressSender, why: Refused) {
    let outcome = v1::Outcome {
        kind: Kind::Refused.into(),
        text: why.to_string(),
        reason: why.code.as_str().to_owned(),
        ..v1::Outcome::default()
    };
    send_final(sender, outcome).await;
}

async fn send_final(sender: &ProgressSender, outcome: v1::Outcome) {
    let last = v1::Progress {
        text: String::new(),
        outcome: Some(outcome),
    };
    let _ = sender.send(Ok(last)).await;
}

pub async fn send_progress(sender: &ProgressSender, text: String) {
    let outcome = None;
    let _ = sender.send(Ok(v1::Progress { text, outcome })).await;
}

/// Receives the progress messages of a long operation.
pub type ProgressFn<'a> = dyn Fn(String) + Send + Sync + 'a;
