//! Follows an operation to its outcome. Once it has an id, any member can answer for it, so the loss
//! of a connection does not leave the outcome unknown.

use std::time::Duration;

use pgha_proto::json::outcome::Change;
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Response, Status, Streaming};

use crate::cli::WaitArgs;
use crate::credentials;
use crate::error::{CtlError, Result};
use crate::output::{note, on_one_line};
use crate::session::{Session, change_error};

/// The member enforces the deadline itself. This allows time for its last message to arrive.
const FINAL_MESSAGE_GRACE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After this long without a message, the member may be frozen or cut off.
const SILENCE: Duration = Duration::from_secs(3);
/// Limits one round of asking the members.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The client stops waiting if no member has known the operation for this long.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(60);
/// A state that lasts for less than this is not worth a line.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

pub(super) type Submitted = Result<Response<Streaming<v1::Progress>>, Status>;

/// Submits an operation, prints its progress, and converts its outcome to the command's result.
pub(super) async fn follow_operation(
    session: &Session,
    wait: &WaitArgs,
    limit: Duration,
    submitted: impl Future<Output = Submitted>,
) -> Result<Change> {
    let deadline = Instant::now() + limit + FINAL_MESSAGE_GRACE;
    session.effects.set_operation(None);
    let mut stream = session
        .with_timeout(limit + FINAL_MESSAGE_GRACE)
        .send_once(submitted)
        .await?;
    let followed = async {
        loop {
            let progress = match next_message(session, &mut stream).await? {
                Received::Message(progress) => progress,
                Received::Ended(operation) => return result_of(*operation),
            };
            if progress.operation.is_some() {
                session.effects.set_operation(progress.operation);
            }
            if !progress.text.is_empty() {
                note(&progress.text);
            }
            if let Some(outcome) = progress.outcome {
                return finish(outcome);
            }
            if wait.no_wait {
                return Ok(submitted_only(session));
            }
        }
    };
    let result = timeout_at(deadline, followed).await;
    result.unwrap_or_else(|_| Err(CtlError::OutcomeUnknown("the request timed out".to_owned())))
}

pub(super) enum Received<T> {
    Message(T),
    /// The stream has failed, and this is the operation's record.
    Ended(Box<v1::Operation>),
}

/// The next message of an operation's stream, or else its recorded outcome.
pub(super) async fn next_message<T>(
    session: &Session,
    stream: &mut Streaming<T>,
) -> Result<Received<T>> {
    let id = session.effects.operation();
    let ended_unseen = async {
        loop {
            sleep(SILENCE).await;
            let found = fetch(session, Some(id.clone()?))
                .await
                .unwrap_or_default()
                .pop();
            if let Some(operation) = found.filter(has_ended) {
                return Some(operation);
            }
        }
    };
    let why = tokio::select! {
        biased;
        message = stream.message() => match message {
            Ok(Some(message)) => return Ok(Received::Message(message)),
            Ok(None) => "the member closed the connection without reporting a result".to_owned(),
            // A reason makes the error a refusal, not a lost connection.
            Err(status) if status.metadata().contains_key(pgha_proto::REASON_HEADER) => return Err(change_error(status)),
            Err(status) => format!("lost the connection to the member: {}", status.message()),
        },
        Some(operation) = ended_unseen => return Ok(Received::Ended(Box::new(operation))),
    };
    let id = id.ok_or_else(|| CtlError::OutcomeUnknown(why.clone()))?;
    note(&format!("{why}; following operation {id}"));
    Ok(Received::Ended(Box::new(
        until_ended(session, &id, Duration::MAX).await?,
    )))
}

/// Fetches one operation, or all.
pub(super) async fn fetch(session: &Session, id: Option<String>) -> Result<Vec<v1::Operation>> {
    let session = session.with_timeout(session.timeout.min(REQUEST_TIMEOUT));
    let mut client = session.operate_client().await?;
    Ok(session
        .send_once(client.operations(v1::OperationsRequest { id }))
        .await?
        .operations)
}

fn has_ended(operation: &v1::Operation) -> bool {
    operation.ended_at.is_some()
}

/// Prints the progress of a recorded operation until it ends. `limit` applies to each step.
pub(super) async fn until_ended(
    session: &Session,
    id: &str,
    limit: Duration,
) -> Result<v1::Operation> {
    let session = match session.contact().await {
        Ok(contact) => session.with_all_members(&contact),
        Err(_) => session.clone(),
    };
    let (mut steps, mut shown, mut state) = (0, String::new(), String::new());
    let (mut step_began, mut answered) = (Instant::now(), Instant::now());
    while step_began.elapsed() < limit && answered.elapsed() < CONTACT_TIMEOUT {
        let fetched = timeout(
            limit.saturating_sub(step_began.elapsed()),
            fetch(&session, Some(id.to_owned())),
        )
        .await;
        match fetched.map(|result| result.map(|mut found| found.pop())) {
            Ok(Ok(Some(operation))) if has_ended(&operation) => return Ok(operation),
            Ok(Ok(Some(operation))) => {
                (answered, state) = (Instant::now(), operation.text);
                for step in operation.steps.iter().skip(steps) {
                    note(&on_one_line(step));
                    (steps, step_began) = (steps + 1, answered);
                }
                if !state.is_empty() && state != shown && step_began.elapsed() >= PROGRESS_DELAY {
                    note(&on_one_line(&state));
                    shown.clone_from(&state);
                }
            }
            Ok(Ok(None)) => "the member that answers has no record of it".clone_into(&mut state),
            Ok(Err(error)) => {
                state = error.to_string();
                // `secret rotate` may have rewritten the file. If it is unreadable, the old secret stays.
                let _ = credentials::install(&session.credentials);
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CtlError::OutcomeUnknown(format!(
        "stopped waiting for the operation: {state}"
    )))
}

/// Follows the operation that the last request has started. `None` if it started none.
pub(super) async fn follow_recorded(session: &Session, limit: Duration) -> Result<Option<Change>> {
    let Some(id) = session.effects.operation() else {
        return Ok(None);
    };
    session.effects.set_succeeded(false);
    let done = result_of(until_ended(session, &id, limit).await?)?;
    session.effects.set_succeeded(true);
    Ok(Some(done))
}

/// The command's result for an operation that has ended.
pub(super) fn result_of(operation: v1::Operation) -> Result<Change> {
    let kind = match operation.outcome.as_str() {
        "done" => Kind::Done,
        "refused" => Kind::Refused,
        _ => Kind::Failed,
    };
    finish(v1::Outcome {
        kind: kind.into(),
        text: operation.text,
        entry: operation.entry,
        reason: operation.reason.unwrap_or_default(),
    })
}

pub(super) fn with_outcome(outcome: &'static str, text: String) -> Change {
    Change {
        outcome,
        text,
        entry: None,
        command: None,
    }
}

/// The result with `--no-wait`.
pub(super) fn submitted_only(session: &Session) -> Change {
    let command = session.effects.operation().map_or_else(
        || "status --watch".to_owned(),
        |id| format!("operations follow {id}"),
    );
    with_outcome("submitted", format!("submitted; see `pgha-ctl {command}`"))
}

fn finish(outcome: v1::Outcome) -> Result<Change> {
    let kind = outcome.kind();
    let text = outcome.text;
    match kind {
        Kind::Done => Ok(Change {
            entry: outcome.entry,
            ..with_outcome("done", text)
        }),
        Kind::Refused if !outcome.reason.is_empty() => Err(CtlError::RefusedWithReason {
            reason: outcome.reason,
            text,
        }),
        Kind::Refused => Err(CtlError::Refused(text)),
        Kind::Failed if !outcome.reason.is_empty() => Err(CtlError::FailedWithReason {
            reason: outcome.reason,
            text,
        }),
        Kind::Failed => Err(CtlError::Failed(text)),
        Kind::TimedOut | Kind::Unspecified => Err(CtlError::OutcomeUnknown(text)),
    }
}
