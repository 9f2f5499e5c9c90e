//! Shows the progress and the outcome of a recorded operation. Any member can, from its own state.

use std::time::Duration;

use pgha_core::operation::Record;
use pgha_core::steps::{self, Next, View};
use pgha_core::{ClusterState, OperationId};
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::time::{Instant, timeout};

use super::explain;
use super::summary::Summary;
use crate::context::Joined;
use crate::rpc::progress::{ProgressSender, send_outcome, send_progress, send_result};

/// The members' reports change without a change of the replicated state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A step that was blocked for less than this is not worth a message.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// An operation as `pgha-ctl operations` shows it.
pub fn describe(view: &View<'_>, record: &Record) -> v1::Operation {
    let outcome = record.outcome.as_ref();
    let activity = || activity(&steps::next(view, record, Duration::ZERO)).unwrap_or_default();
    v1::Operation {
        id: record.id.to_string(),
        kind: record.kind.clone(),
        title: record.title.clone(),
        members: record.members.iter().map(ToString::to_string).collect(),
        by: record.by.clone(),
        at: record.at.clone(),
        ended_at: record.ended.as_ref().map(|(_, at)| at.clone()),
        outcome: outcome.map_or_else(|| "running".to_owned(), |it| it.kind.to_string()),
        reason: outcome.and_then(|it| it.reason.clone()),
        text: outcome.map_or_else(activity, |it| it.text.clone()),
        steps: record
            .finished
            .iter()
            .map(|step| step.text.clone())
            .collect(),
        parent: record.parent.as_ref().map(ToString::to_string),
        entry: history_entry(view.state, record),
    }
}

fn activity(next: &Next) -> Option<String> {
    match next {
        Next::Wait(text) => Some(text.clone()),
        Next::Blocked(why) => Some(format!("waiting: {why}")),
        Next::Advance(..) => None,
    }
}

/// The operation's last change of primary.
pub(super) fn history_entry(state: &ClusterState, record: &Record) -> Option<v1::HistoryEntry> {
    let epoch = record.finished.iter().rev().find_map(|step| step.epoch)?;
    let entry = state.journal.iter().find(|entry| entry.epoch == epoch)?;
    Some(explain::entry(
        state,
        entry,
        &Summary::new(&state.journal, entry),
    ))
}

/// Sends a client what an operation is doing, until the client's time limit.
pub(super) struct Reporter<'a> {
    sender: &'a ProgressSender,
    limit: Duration,
    began: Instant,
    blocked_since: Option<Instant>,
    last: String,
    pub(super) has_timed_out: bool,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(sender: &'a ProgressSender, limit: Duration) -> Self {
        Self {
            sender,
            limit,
            began: Instant::now(),
            blocked_since: None,
            last: String::new(),
            has_timed_out: false,
        }
    }

    pub(super) async fn show(&mut self, joined: &Joined, next: Option<&Next>) {
        if self.has_timed_out {
            return;
        }
        let is_blocked = matches!(next, Some(Next::Blocked(_)));
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or_else(Instant::now));
        let text = next.and_then(activity);
        if self.began.elapsed() >= self.limit {
            self.has_timed_out = true;
            let role = joined.raft.role().borrow().clone();
            let why = joined
                .cluster_reason(&role)
                .map(|(_, text)| text)
                .or(text)
                .unwrap_or_else(|| self.last.clone());
            let text = format!(
                "timed out after {} ms, and the operation is still in progress: {why}",
                self.limit.as_millis()
            );
            return send_outcome(self.sender, Kind::TimedOut, text).await;
        }
        let is_quiet = self
            .blocked_since
            .is_some_and(|since| since.elapsed() < QUIET_PERIOD);
        if let Some(text) = text.filter(|text| *text != self.last && !is_quiet) {
            send_progress(self.sender, text.clone());
            self.last = text;
        }
    }
}

/// Streams progress until the operation ends, the time is over, or the client leaves.
pub async fn follow(joined: &Joined, id: &OperationId, limit: Duration, sender: &ProgressSender) {
    let (mut state, mut reporter) = (joined.raft.state(), Reporter::new(sender, limit));
    while !reporter.has_timed_out && !sender.is_closed() {
        let view = state.borrow_and_update().clone();
        let record = view.state.operations.get(id);
        if let Some(record) = record
            && let Some(outcome) = record.outcome.clone()
        {
            let entry = history_entry(&view.state, record);
            return send_result(sender, Some(id.to_string()), outcome, entry).await;
        }
        let next = record.map(|it| {
            steps::next(
                &joined.latest_reports().view(&view.state),
                it,
                Duration::ZERO,
            )
        });
        reporter.show(joined, next.as_ref()).await;
        if let Ok(Err(_)) = timeout(POLL_INTERVAL, state.changed()).await {
            return;
        }
    }
}
