//! Requests to the backup service of another member.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use pgha_core::MemberName;
use pgha_node::context::Node;
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind as Outcome;
use pgha_proto::v1::run_backup_request::What;
use tonic::Status;

use crate::BoxedProgressFn;

/// pgBackRest itself times out after a minute, but a stalled primary does not answer at all.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// Asks the primary to archive all WAL written so far.
pub(crate) async fn archive_all(node: &Node, primary: &MemberName) -> Result<()> {
    let request = v1::RunBackupRequest {
        what: What::Check.into(),
        ..v1::RunBackupRequest::default()
    };
    let on_progress: BoxedProgressFn = Box::new(|_| {});
    let archived = run_on(node, primary, request, &on_progress);
    let archived = tokio::time::timeout(ARCHIVE_TIMEOUT, archived).await;
    archived
        .map_err(|_| anyhow!("timed out waiting for {primary} to archive its WAL"))?
        .map(drop)
}

/// Runs a request on another member and forwards its progress messages.
pub(crate) async fn run_on(
    node: &Node,
    name: &MemberName,
    request: v1::RunBackupRequest,
    on_progress: &BoxedProgressFn,
) -> Result<String> {
    /// A member that sends nothing for this long is considered gone.
    const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
    let joined = node
        .joined()
        .context("this member has not joined a cluster yet")?;
    let mut stream = joined
        .forward(name, request)
        .await
        .map_err(refusal)?
        .into_inner();
    loop {
        let next = tokio::time::timeout(IDLE_TIMEOUT, stream.message()).await;
        let progress = next
            .map_err(|_| anyhow!("the member stopped reporting progress"))?
            .map_err(refusal)?;
        let progress =
            progress.context("the member closed the connection without reporting a result")?;
        if !progress.text.is_empty() {
            on_progress(progress.text);
        }
        if let Some(outcome) = progress.outcome {
            return match outcome.kind() {
                Outcome::Done => Ok(outcome.text),
                _ => bail!(outcome.text),
            };
        }
    }
}

/// Another member's error, without the gRPC code and metadata.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn refusal(status: Status) -> anyhow::Error {
    anyhow!("{}", status.message())
}
