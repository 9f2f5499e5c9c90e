//! Work that one sidecar does on its own, such as a backup. That sidecar and the Raft leader must
//! come to the same outcome (P17).

use super::progress::{Checked, Progress, fail};
use super::view::View;
use crate::operation::{Outcome, OutcomeKind, Record, RefusalCode};
use crate::{ClusterState, MemberName, Nonce, OperationId};

/// Ends a task whose sidecar is gone.
pub(super) fn watch(view: &View<'_>, record: &Record, name: &MemberName, nonce: Nonce) -> Checked {
    let (report, _) = view.report_since(name, record.version)?;
    if report.nonce != nonce {
        let text = format!(
            "the sidecar on {name} restarted before it reported the result: run the command again"
        );
        return Ok(fail(RefusalCode::Interrupted, text));
    }
    Ok(Progress::Working(format!("running on {name}")))
}

/// Why `member` should stop its task: the cluster has given up on it, it was canceled, or `member`
/// was removed.
pub fn stop_reason(state: &ClusterState, id: &OperationId, member: &MemberName) -> Option<Outcome> {
    let record = state.operations.get(id)?;
    let canceled = |by| Outcome::failed(RefusalCode::Canceled, format!("canceled by {by}"));
    record
        .outcome
        .clone()
        .or_else(|| record.canceled_by.as_ref().map(canceled))
        .or_else(|| removal(state, member))
}

/// What `member` reports for work that ended with `outcome`.
pub fn reported_outcome(state: &ClusterState, member: &MemberName, outcome: &Outcome) -> Outcome {
    removal(state, member).unwrap_or_else(|| outcome.clone())
}

/// Whether the cluster can no longer record anything but `outcome`. Until then [`watch`] may end the
/// task as failed, so the client must not be told of a success.
pub fn is_final(state: &ClusterState, id: &OperationId, outcome: &Outcome) -> bool {
    let recorded = state.operations.get(id).and_then(|it| it.outcome.as_ref());
    recorded.map_or(OutcomeKind::Failed, |it| it.kind) == outcome.kind
}

/// A removed member can no longer record a result, so the cluster records a failure.
fn removal(state: &ClusterState, name: &MemberName) -> Option<Outcome> {
    let is_removed =
        !state.members.contains_key(name) && state.removed.iter().any(|it| it.name == *name);
    is_removed.then(|| {
        let text = format!("{name} was removed from the cluster before it reported the result");
        Outcome::failed(RefusalCode::Interrupted, text)
    })
}
