//! Records notifications in the replicated state, short enough for a phone: changes of primary and
//! data loss from the journal, operations, and persistent `doctor` problems.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::journal::JournalEntry;
use pgha_core::notification::{Notification, Topic};
use pgha_core::report::Finding;
use pgha_core::{ClusterState, Command, MemberName};
use pgha_node::context::{Joined, Node, PROPOSE_TIMEOUT};
use pgha_node::findings::CORRUPT_PAGES;
use pgha_node::operations::describe;
use pgha_node::operations::summary::{Summary, wait_for_downtime};
use pgha_raft::ProposeError;
use pgha_runtime::tick;
use tokio::time::Instant;

use crate::{ProblemSource, Problems, leader_view};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Long because every member does a trial start of PostgreSQL.
const EXAMINE_INTERVAL: Duration = Duration::from_secs(600);
/// A change of primary or a restart finishes within this time.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(30);
/// Longer texts are truncated, because every Raft snapshot contains them.
const TEXT_MAX: usize = 1000;

pub(crate) async fn run(node: Arc<Node>, problems: impl ProblemSource) {
    let mut timers = ProblemTimers::default();
    let mut examined: Option<(Instant, Problems)> = None;
    loop {
        tick::next(POLL_INTERVAL).await;
        let Some(joined) = node.joined() else {
            continue;
        };
        let view = leader_view(joined).filter(|view| !view.state.notifications.sent.is_empty());
        let Some(mut view) = view else {
            timers = ProblemTimers::default();
            continue;
        };
        let is_due = |(due, _): &(Instant, Problems)| Instant::now() >= *due;
        if examined.as_ref().is_none_or(is_due) {
            let found = problems.takeover().await;
            let is_known = |name| {
                examined
                    .as_ref()
                    .is_some_and(|(_, it)| it.contains_key(name))
            };
            // A new obstacle may only be a member that is starting, so check again before it would
            // be reported.
            let pause = if found.keys().all(is_known) {
                EXAMINE_INTERVAL
            } else {
                DEBOUNCE_DELAY / 2
            };
            examined = Some((Instant::now() + pause, found));
        }
        let is_unnotified = view.state.notifications.epoch < view.state.epoch;
        if is_unnotified && view.state.awaits_writes() {
            view = wait_for_downtime(&mut joined.raft.state()).await;
        }
        let mut found = problems.reported();
        found.extend(examined.iter().flat_map(|(_, found)| found.clone()));
        let mut pending = journal_notifications(&view.state);
        pending.extend(timers.update(&view.state, found, Instant::now()));
        for (about, text, hint) in pending {
            // If this fails, the next poll finds the event again, here or on the next leader.
            let error = record(joined, about, &text, &hint).await.err();
            node.findings.attempted("record a notification", error);
        }
    }
}

async fn record(joined: &Joined, about: Topic, text: &str, hint: &str) -> Result<(), ProposeError> {
    let [text, hint] = [text, hint].map(|it| it.chars().take(TEXT_MAX).collect());
    let command = Command::Notification(Notification {
        about,
        at: jiff::Timestamp::now().to_string(),
        text,
        hint,
    });
    // A refusal means that the notification is known already.
    let _applied = joined.raft.propose(command, PROPOSE_TIMEOUT).await?;
    Ok(())
}

type PendingNotification = (Topic, String, String);

fn journal_notifications(state: &ClusterState) -> Vec<PendingNotification> {
    let notifications = &state.notifications;
    let changes = notifications
        .unnotified_changes(&state.journal)
        .map(|entry| {
            let summary = Summary::new(&state.journal, entry);
            let hint = if summary.is_planned() {
                ""
            } else {
                CHANGE_HINT
            };
            (
                Topic::Primary(entry.epoch),
                summary.to_string(),
                hint.to_owned(),
            )
        });
    let losses = state.journal.iter().filter_map(|entry| {
        let about = Topic::Loss(entry.epoch);
        let text = describe_loss(entry)?;
        let known = |(_, notification): &(u64, Notification)| {
            notification.about == about && notification.text == text
        };
        // Skip the loss if its change of primary predates the first target or has been pruned.
        let mut kept = notifications.kept.iter();
        let is_relevant =
            kept.any(|(_, notification)| notification.about == Topic::Primary(entry.epoch));
        (is_relevant && !notifications.kept.iter().any(known))
            .then(|| (about, text, LOSS_HINT.to_owned()))
    });
    let operations = notifications
        .unnotified_operations(&state.events)
        .map(|event| {
            let text = describe::change(&event.operation.change);
            let text = format!("{}: {text}", event.operation.by);
            (Topic::Operation(event.index), text, String::new())
        });
    changes.chain(losses).chain(operations).collect()
}

/// Since when each problem has been present or absent.
#[derive(Default)]
struct ProblemTimers {
    present_since: BTreeMap<String, Instant>,
    absent_since: BTreeMap<String, Instant>,
}

impl ProblemTimers {
    /// Returns the problems that have lasted long enough to be recorded, and those that have been
    /// resolved for as long.
    fn update(
        &mut self,
        state: &ClusterState,
        found: Problems,
        now: Instant,
    ) -> Vec<PendingNotification> {
        let open: BTreeMap<&str, &Notification> = state.notifications.problems().collect();
        self.present_since
            .retain(|name, _| found.contains_key(name));
        self.absent_since
            .retain(|name, _| !found.contains_key(name) && open.contains_key(name.as_str()));
        let mut pending = Vec::new();
        for (name, Finding { text, hint }) in found {
            let since = *self.present_since.entry(name.clone()).or_insert(now);
            // pgha repairs corrupt pages sooner than the delay, but the disk still needs an
            // operator's attention.
            let is_urgent = name.starts_with(&format!("{CORRUPT_PAGES} on "));
            if (is_urgent || now - since >= DEBOUNCE_DELAY) && !open.contains_key(name.as_str()) {
                pending.push((Topic::Problem(name), text, hint));
            }
        }
        let over = open
            .iter()
            .filter(|(name, _)| !self.present_since.contains_key(**name));
        for (name, notification) in over {
            let since = *self.absent_since.entry((*name).to_owned()).or_insert(now);
            if now - since >= DEBOUNCE_DELAY {
                let about = Topic::Solved((*name).to_owned());
                let text = match name.strip_prefix("member ") {
                    Some(member) if state.members.contains_key(&member.into()) => {
                        format!("{member} is back")
                    }
                    Some(member) => format!("{member} was removed"),
                    None => notification.text.clone(),
                };
                pending.push((about, text, String::new()));
            }
        }
        pending
    }
}

const CHANGE_HINT: &str = "run `pgha-ctl explain` for details";
const LOSS_HINT: &str = "`pgha-ctl explain` shows the lost WAL; synchronous replication prevents data loss (docs/replication.md)";

/// Describes the commits lost with an earlier primary, once its data has been read. Duplicates are
/// recognized by this text, so rewording it would notify old losses again after an upgrade.
fn describe_loss(entry: &JournalEntry) -> Option<String> {
    let lost = entry
        .lost
        .filter(|lost| lost.is_final && lost.bytes() > 0)?;
    let commits = match entry.lost_commits {
        // PostgreSQL writes some WAL for itself.
        Some(0) => return None,
        Some(1) => "1 commit".to_owned(),
        Some(number) => format!("{number} commits"),
        None => "an unknown number of commits".to_owned(),
    };
    let previous = entry.previous_primary.as_ref();
    let previous = previous.map_or("the old primary", MemberName::as_str);
    Some(format!(
        "{commits} of {previous} are lost with the change of primary at {}: {} bytes of WAL",
        entry.at,
        lost.bytes()
    ))
}

#[cfg(test)]
mod tests {
    use pgha_core::journal::{Cause, LostRange};
    use pgha_core::{Epoch, Lsn};

    use super::*;

    #[test]
    fn a_flapping_problem_is_recorded_once() {
        let mut timers = ProblemTimers::default();
        let mut state = ClusterState::default();
        let began = Instant::now();
        let mut reported = Vec::new();
        // Present from 10 s to 100 s, with one short interruption.
        for second in (0..200).step_by(10) {
            let is_there = (10..100).contains(&second) && second != 60;
            let text = Finding {
                text: "n3 does not answer".to_owned(),
                hint: "start it".to_owned(),
            };
            let found = is_there.then(|| ("member n3".to_owned(), text));
            let now = began + Duration::from_secs(second);
            let pending = timers.update(&state, found.into_iter().collect(), now);
            for (about, text, hint) in pending {
                reported.push((second, about.clone()));
                let notification = Notification {
                    about,
                    at: String::new(),
                    text,
                    hint,
                };
                state
                    .apply(second, &Command::Notification(notification))
                    .expect("new");
            }
        }
        let name = "member n3".to_owned();
        let solved = Topic::Solved(name.clone());
        assert_eq!(reported, [(40, Topic::Problem(name)), (130, solved)]);
    }

    #[test]
    fn only_lost_commits_are_notified() {
        let cause = Cause::Released {
            why: "postmaster_exited".to_owned().into(),
        };
        let mut entry = JournalEntry {
            primary: Some("n2".into()),
            previous_primary: Some("n1".into()),

            ..JournalEntry::new(Epoch(3), cause, "2026-12-24T18:00:00Z".to_owned())
        };

        assert_eq!(describe_loss(&entry), None);
        entry.lost = Some(LostRange {
            from: Lsn(8),
            to: Lsn(24),
            is_final: true,
        });
        entry.lost_commits = Some(0);
        assert_eq!(describe_loss(&entry), None, "no commit was lost");
        entry.lost_commits = Some(2);
        let reported = describe_loss(&entry).unwrap_or_default();
        assert!(
            reported.starts_with("2 commits of n1 are lost"),
            "{reported}"
        );
    }
}
