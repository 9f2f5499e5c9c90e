//! `pgha-ctl events`: the log of operators' operations. With `--follow` it prints each as it
//! happens, from any member that answers.

use std::collections::VecDeque;

use pgha_proto::json::outcome::Event;
use pgha_proto::v1;

use crate::command::watch::{POLL_INTERVAL, poll_loop};
use crate::error::Result;
use crate::output;
use crate::output::{note, on_one_line};
use crate::session::{Contact, Session};

pub(crate) async fn run(session: &Session) -> Result {
    let events = fetch(session).await?.into_iter().map(Event::from);
    let events: Vec<Event> = events.collect();
    session.print(&events, |events| text(events))
}

/// Fetches the retained events, oldest first.
pub(super) async fn fetch(session: &Session) -> Result<Vec<v1::Event>> {
    fetch_from(&session.contact().await?, session).await
}

/// Fetches the retained events from the given member.
pub(super) async fn fetch_from(contact: &Contact, session: &Session) -> Result<Vec<v1::Event>> {
    let mut client = contact.operate_client().await?;
    let request = v1::EventsRequest {};
    Ok(session.send_once(client.events(request)).await?.events)
}

fn text(events: &[Event]) -> String {
    if events.is_empty() {
        return "no operations have been requested yet; see `pgha-ctl history` for failovers and switchovers\n".to_owned();
    }
    let rows = events
        .iter()
        .map(|event| [&event.at, &event.by, &event.text]);
    output::format_table(&["AT", "BY", "EVENT"], rows)
}

/// More than a member retains: 100 operations, and as many settings changes.
const PRINTED_MAX: usize = 1000;

pub(crate) async fn follow(given: &Session) -> Result {
    let mut session = given.clone();
    let mut printed = PrintedEvents::default();
    let poll = async || {
        let contact = session.contact().await?;
        session = given.with_all_members(&contact);
        fetch_from(&contact, &session).await
    };
    poll_loop(POLL_INTERVAL, poll, |events, _| {
        if printed.has_a_gap_before(&events) {
            note("pgha-ctl: some events may be missing here: the cluster keeps only the last 100");
        }
        let mut news = printed.take_new(events).into_iter().map(Event::from);
        news.try_for_each(|event| given.output.print_item(&event, line))
    })
    .await
}

/// The events printed so far, oldest first. After a failover a lagging member may answer, and its
/// older events must not count as new.
#[derive(Default)]
struct PrintedEvents(VecDeque<(u64, String, String)>);

impl PrintedEvents {
    /// The key includes the time, because an index may be reused after a quorum recovery. One Raft
    /// entry can cause events of several kinds.
    fn key(event: &v1::Event) -> (u64, String, String) {
        (event.index, event.at.clone(), event.kind.clone())
    }

    fn has(&self, event: &v1::Event) -> bool {
        self.0.contains(&Self::key(event))
    }

    /// Returns true if the member retains none of the printed events.
    fn has_a_gap_before(&self, events: &[v1::Event]) -> bool {
        !self.0.is_empty() && !events.is_empty() && !events.iter().any(|event| self.has(event))
    }

    /// Returns the events not printed yet, and marks them as printed.
    fn take_new(&mut self, mut events: Vec<v1::Event>) -> Vec<v1::Event> {
        events.retain(|event| !self.has(event));
        self.0.extend(events.iter().map(Self::key));
        let too_many = self.0.len().saturating_sub(PRINTED_MAX);
        self.0.drain(..too_many);
        events
    }
}

fn line(Event { at, by, text, .. }: &Event) -> String {
    on_one_line(&format!("{at}  {by}  {text}")) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(indexes: impl IntoIterator<Item = u64>) -> Vec<v1::Event> {
        let event = |index| v1::Event {
            index,
            at: "2026-12-22T10:00:00Z".to_owned(),
            ..v1::Event::default()
        };
        indexes.into_iter().map(event).collect()
    }

    fn news(printed: &mut PrintedEvents, indexes: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let news = printed.take_new(events(indexes)).into_iter();
        news.map(|event| event.index).collect()
    }

    #[test]
    fn each_event_is_printed_once_whichever_member_answers() {
        let mut printed = PrintedEvents::default();
        assert_eq!(news(&mut printed, [3, 5]), [3, 5]);
        // Another member is behind, and then catches up.
        assert_eq!(news(&mut printed, [3]), [0; 0]);
        assert_eq!(news(&mut printed, [3, 5, 6, 8]), [6, 8]);
        // The members forget the oldest ones.
        assert_eq!(news(&mut printed, [6, 8, 9]), [9]);
        // The cluster was recovered from an older log.
        let mut again = events([9]);
        again[0].at = "2026-12-22T11:00:00Z".to_owned();
        assert_eq!(printed.take_new(again).len(), 1);
    }

    #[test]
    fn a_gap_is_detected() {
        let mut printed = PrintedEvents::default();
        assert!(!printed.has_a_gap_before(&events([1])));
        printed.take_new(events([1, 2]));
        assert!(!printed.has_a_gap_before(&events([2, 3])));
        assert!(!printed.has_a_gap_before(&[]));
        assert!(printed.has_a_gap_before(&events([200, 201])));
    }

    #[test]
    fn an_event_is_one_line_whatever_was_typed() {
        let event = v1::Event {
            at: "now".to_owned(),
            by: "ann\n\x1b[2J".to_owned(),
            text: "n1 is drained".to_owned(),
            ..v1::Event::default()
        };
        assert_eq!(line(&event.into()), "now  ann  [2J  n1 is drained\n");
    }
}
