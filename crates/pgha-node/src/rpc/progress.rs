//! The progress messages and the outcome of a long operation.

use pgha_core::operation::{Outcome, OutcomeKind};
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use crate::rpc::ReplyStream;

pub type ProgressStream = ReplyStream<v1::Progress>;
pub type ProgressSender = mpsc::Sender<Result<v1::Progress, Status>>;

pub fn progress_response(
    receiver: mpsc::Receiver<Result<v1::Progress, Status>>,
) -> Response<ProgressStream> {
    Response::new(Box::pin(ReceiverStream::new(receiver)))
}

/// Ends the stream of a dry run, or of a client that has waited long enough.
pub async fn send_outcome(sender: &ProgressSender, kind: Kind, text: String) {
    let outcome = v1::Outcome {
        kind: kind.into(),
        text,
        ..v1::Outcome::default()
    };
    send_final(sender, None, outcome).await;
}

/// Ends the stream of an operation.
pub async fn send_result(
    sender: &ProgressSender,
    operation: Option<String>,
    outcome: Outcome,
    entry: Option<v1::HistoryEntry>,
) {
    let kind = match outcome.kind {
        OutcomeKind::Done => Kind::Done,
        OutcomeKind::Refused => Kind::Refused,
        OutcomeKind::Failed => Kind::Failed,
    };
    let outcome = v1::Outcome {
        kind: kind.into(),
        text: outcome.text,
        entry,
        reason: outcome.reason.unwrap_or_default(),
    };
    send_final(sender, operation, outcome).await;
}

pub(crate) async fn send_final(
    sender: &ProgressSender,
    operation: Option<String>,
    outcome: v1::Outcome,
) {
    let _ = sender
        .send(Ok(v1::Progress {
            text: String::new(),
            outcome: Some(outcome),
            operation,
        }))
        .await;
}

/// Drops the message if the client does not read, which must not hold up the work.
pub fn send_progress(sender: &ProgressSender, text: String) {
    let _ = sender.try_send(Ok(v1::Progress {
        text,
        ..v1::Progress::default()
    }));
}

/// Acknowledges a request, so that a client that does not wait can disconnect.
pub fn send_accepted(sender: &ProgressSender, operation: Option<String>, text: String) {
    let _ = sender.try_send(Ok(v1::Progress {
        text,
        outcome: None,
        operation,
    }));
}

/// Receives the progress messages of a long operation.
pub type ProgressFn<'a> = dyn Fn(String) + Send + Sync + 'a;
