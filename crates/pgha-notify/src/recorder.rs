//! Records notifications in the replicated state, short enough for a phone: changes of primary and
//! data loss from the journal, operations, and persistent `doctor` problems.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::journal::JournalEntry;
use pgha_core::notification::{Notification, Notifications, Topic};
use pgha_core::report::Finding;
use pgha_core::{ClusterState, Command, MemberName, StartKind};
use pgha_node::context::{Joined, Node, PROPOSE_TIMEOUT};
use pgha_node::findings::CORRUPT_PAGES;
use pgha_node::operations::describe;
use pgha_runtime::tick;
use tokio::time::Instant;

use crate::{ProblemSource, Problems, leading};

const LOOK: Duration = Duration::from_secs(2);
/// Long because every member does a trial start of PostgreSQL.
const EXAMINE: Duration = Duration::from_secs(600);
/// A change of primary or a restart finishes within this time.
const LASTS: Duration = Duration::from_secs(30);
/// Longer texts are truncated, because every Raft snapshot contains them.
const TEXT_MAX: usize = 1000;

pub(crate) async fn run(node: Arc<Node>, problems: impl ProblemSource) {
    let mut seen = ProblemTimers::default();
    let mut examined: Option<(Instant, Problems)> = None;
    loop {
        tick::next(LOOK).await;
        let Some(joined) = node.joined() else {
            continue;
        };
        let view = leading(joined).filter(|view| !view.state.notifications.sent.is_empty());
        let Some(view) = view else {
            seen = ProblemTimers::default();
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
                EXAMINE
            } else {
                LASTS / 2
            };
            examined = Some((Instant::now() + pause, found));
        }
        let mut found = problems.reported();
        found.extend(examined.iter().flat_map(|(_, found)| found.clone()));
        let mut news = of_the_journal(&view.state);
        news.extend(seen.look(&view.state.notifications, found, Instant::now()));
        for (about, text, way_out) in news {
            note(joined, about, &text, way_out).await;
        }
    }
}

async fn note(joined: &Joined, about: Topic, text: &str, hint: String) {
    let notice = Notification {
        about,
        at: jiff::Timestamp::now().to_string(),
        text: text.chars().take(TEXT_MAX).collect(),
        hint,
    };
    // If this fails, the next poll finds the event again, here or on the next leader.
    let noted = joined
        .raft
        .propose(Command::Notification(notice), PROPOSE_TIMEOUT)
        .await;
    if let Err(error) = noted {
        tracing::debug!(%error, "a notice is not noted yet");
    }
}

type News = (Topic, String, String);

fn of_the_journal(state: &ClusterState) -> Vec<News> {
    let notices = &state.notifications;
    let changes = notices.unnotified_changes(&state.journal).map(|entry| {
        let (text, way_out) = change(entry);
        (Topic::Primary(entry.epoch), text, way_out)
    });
    let losses = state.journal.iter().filter_map(|entry| {
        let about = Topic::Loss(entry.epoch);
        let text = loss(entry)?;
        let known =
            |(_, notice): &(u64, Notification)| notice.about == about && notice.text == text;
        // Skip the loss if its change of primary predates the first target or has been pruned.
        let mut kept = notices.kept.iter();
        let is_news = kept.any(|(_, notice)| notice.about == Topic::Primary(entry.epoch));
        (is_news && !notices.kept.iter().any(known)).then(|| (about, text, LOSS_WAY_OUT.to_owned()))
    });
    let orders = notices.unnotified_operations(&state.events).map(|event| {
        let text = describe::change(&event.operation.change);
        let text = format!("{}: {text}", event.operation.by);
        (Topic::Operation(event.index), text, String::new())
    });
    changes.chain(losses).chain(orders).collect()
}

/// Since when each problem has been present or absent.
#[derive(Default)]
struct ProblemTimers {
    there: BTreeMap<String, Instant>,
    gone: BTreeMap<String, Instant>,
}

impl ProblemTimers {
    /// Returns the problems that have lasted long enough to be recorded, and those that have been
    /// resolved for as long.
    fn look(&mut self, notices: &Notifications, found: Problems, now: Instant) -> Vec<News> {
        let open: BTreeMap<&str, &Notification> = notices.problems().collect();
        self.there.retain(|name, _| found.contains_key(name));
        self.gone
            .retain(|name, _| !found.contains_key(name) && open.contains_key(name.as_str()));
        let mut news = Vec::new();
        for (name, Finding { text, hint }) in found {
            let since = *self.there.entry(name.clone()).or_insert(now);
            // pgha repairs corrupt pages sooner than the delay, but the disk still needs an
            // operator's attention.
            let is_urgent = name.starts_with(&format!("{CORRUPT_PAGES} on "));
            if (is_urgent || now - since >= LASTS) && !open.contains_key(name.as_str()) {
                news.push((Topic::Problem(name), text, hint));
            }
        }
        let over = open
            .iter()
            .filter(|(name, _)| !self.there.contains_key(**name));
        for (name, notice) in over {
            let since = *self.gone.entry((*name).to_owned()).or_insert(now);
            if now - since >= LASTS {
                let about = Topic::Solved((*name).to_owned());
                news.push((about, notice.text.clone(), String::new()));
            }
        }
        news
    }
}

pub(crate) const LOSS_WAY_OUT: &str =
    "`pgha-ctl history` has the range, and docs/replication.md how to lose nothing";

/// The text and hint for a change of primary.
pub(crate) fn change(entry: &JournalEntry) -> (String, String) {
    let primary = entry.primary.as_ref();
    let previous = entry
        .previous_primary
        .as_ref()
        .filter(|name| Some(*name) != primary);
    let primary = primary.map_or("no member", MemberName::as_str);
    let mut text = match (entry.kind, previous) {
        (Some(StartKind::Initial), _) => format!("{primary} is the first primary"),
        (_, Some(previous)) => format!("{primary} is primary in the place of {previous}"),
        (_, None) => format!("{primary} is primary again"),
    };
    if let Some(ms) = entry.steps.iter().map(|step| step.ms).max() {
        text.push_str(&format!(" after {}.{} s", ms / 1000, ms % 1000 / 100));
    }
    text.push_str(&format!(": {}", entry.cause));
    if let Some(by) = &entry.by {
        text.push_str(&format!(" ({by})"));
    }
    let is_expected = entry.cause.is_manual() || entry.kind == Some(StartKind::Initial);
    let way_out = match is_expected {
        true => String::new(),
        false => "`pgha-ctl explain` has the details".to_owned(),
    };
    (text, way_out)
}

/// Describes the commits lost with an earlier primary, once its data has been read.
pub(crate) fn loss(entry: &JournalEntry) -> Option<String> {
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
    use pgha_core::journal::{Cause, LostRange, TimedStep};
    use pgha_core::{Epoch, Lsn};

    use super::*;

    #[test]
    fn a_problem_that_comes_and_goes_is_noted_once() {
        let mut seen = ProblemTimers::default();
        let mut state = ClusterState::default();
        let began = Instant::now();
        let mut told = Vec::new();
        // Present from 10 s to 100 s, with one short interruption.
        for second in (0..200).step_by(10) {
            let is_there = (10..100).contains(&second) && second != 60;
            let text = Finding {
                text: "n3 does not answer".to_owned(),
                hint: "start it".to_owned(),
            };
            let found = is_there.then(|| ("member n3".to_owned(), text));
            let now = began + Duration::from_secs(second);
            let news = seen.look(&state.notifications, found.into_iter().collect(), now);
            for (about, text, hint) in news {
                told.push((second, about.clone()));
                let notice = Notification {
                    about,
                    at: String::new(),
                    text,
                    hint,
                };
                state
                    .apply(second, &Command::Notification(notice))
                    .expect("new");
            }
        }
        let name = "member n3".to_owned();
        let solved = Topic::Solved(name.clone());
        assert_eq!(told, [(40, Topic::Problem(name)), (130, solved)]);
    }

    #[test]
    fn a_change_is_one_sentence() {
        let cause = Cause::Released {
            why: "postmaster_exited".to_owned(),
        };
        let mut entry = JournalEntry {
            primary: Some("n2".into()),
            previous_primary: Some("n1".into()),
            kind: Some(StartKind::Promotion),
            steps: vec![TimedStep {
                name: "routed".to_owned(),
                ms: 1430,
            }],
            ..JournalEntry::new(Epoch(3), cause, "2026-12-24T18:00:00Z".to_owned())
        };
        assert_eq!(
            change(&entry).0,
            "n2 is primary in the place of n1 after 1.4 s: the holder released its lease: postmaster_exited"
        );
        assert_eq!(loss(&entry), None);
        entry.lost = Some(LostRange {
            from: Lsn(8),
            to: Lsn(24),
            is_final: true,
        });
        entry.lost_commits = Some(0);
        assert_eq!(loss(&entry), None, "no commit was lost");
        entry.lost_commits = Some(2);
        let told = loss(&entry).unwrap_or_default();
        assert!(told.starts_with("2 commits of n1 are lost"), "{told}");
    }
}
