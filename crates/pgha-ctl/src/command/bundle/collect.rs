//! Collects the bundle's contents from the members. One failed request does not prevent the others.

use std::fmt::Write;

use pgha_proto::json::outcome::Event;
use pgha_proto::json::status::{Member, Status};
use serde::Serialize;
use tokio::time::Instant;

use super::Part;
use super::mask::Mask;
use crate::command::{doctor, events, history, settings, status, top, topology};
use crate::error::Result;
use crate::output::json_text;
use crate::session::{Contact, Session, connect_member};

/// How many recent changes of primary are explained, with a page each.
const EXPLAINED_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Collected {
    pub(super) parts: Vec<Part>,
    pub(super) missing: Vec<String>,
    /// The pgha version of each member.
    pub(super) versions: String,
    mask: Mask,
}

impl Collected {
    fn add(&mut self, name: &str, what: &str, text: &str) {
        self.parts.push(Part::new(name, what, self.mask.text(text)));
    }

    fn add_json<T: Serialize>(&mut self, name: &str, what: &str, value: &T) {
        // Mask before serializing, which would escape quotes in a password.
        let written = serde_json::to_value(value).map_err(|error| error.to_string());
        let text = written.and_then(|mut value| {
            self.mask.json(&mut value);
            json_text(&value).map_err(|error| error.to_string())
        });
        match text {
            Ok(text) => self.parts.push(Part::new(name, what, text)),
            Err(why) => self.record_missing(name, &why),
        }
    }

    fn record_missing(&mut self, what: &str, why: &str) {
        let text = self.mask.text(&format!("{what}: {why}"));
        self.missing.push(text);
    }

    /// Returns the value, or records the item as missing.
    fn ok_or_record<T>(&mut self, what: &str, answer: Result<T>) -> Option<T> {
        let answer = answer.map_err(|error| self.record_missing(what, &error.to_string()));
        answer.ok()
    }
}

pub(super) async fn from_members(given: &Session, contact: Contact) -> Collected {
    let session = &given.with_all_members(&contact);
    let mut all = Collected::default();
    let settings = all.ok_or_record("settings", settings::fetch_with_sizes(session).await);
    let events = events::fetch_from(&contact, session).await;
    let events = all.ok_or_record("events", events).unwrap_or_default();
    // Build the mask first, because PostgreSQL's messages may quote secrets.
    all.mask = Mask::of(settings.as_ref(), &events);

    let view = Status::from(contact.status.clone());
    let versions = view.members.iter().map(version);
    all.versions = versions.collect();
    all.add(
        "status.txt",
        "cluster status and problems",
        &status::text(&view),
    );
    all.add_json("status.json", "detailed cluster status", &view);
    all.add(
        "topology.txt",
        "replication topology",
        &topology::render(contact.status),
    );
    if let Some(settings) = &settings {
        all.add_json("settings.json", "cluster-wide settings", settings);
    }
    let events: Vec<Event> = events.into_iter().map(Event::from).collect();
    all.add_json("events.json", "operations requested by operators", &events);
    let found = doctor::diagnose(session).await;
    if let Some(found) = all.ok_or_record("doctor", found) {
        all.add(
            "doctor.txt",
            "current and impending problems",
            &found.text(),
        );
    }
    collect_journal(session, &mut all).await;
    collect_members(session, &view, &mut all).await;
    all
}

fn version(member: &Member) -> String {
    let version = member.version.as_deref().unwrap_or("an unknown version");
    format!("{} runs {version}\n", member.name)
}

/// The changes of primary, and what the Raft leader saw of each.
async fn collect_journal(session: &Session, all: &mut Collected) {
    let Some(entries) = all.ok_or_record("history", history::fetch(session).await) else {
        return;
    };
    all.add_json("history.json", "failover and switchover history", &entries);
    let mut journal = String::new();
    for entry in entries.iter().rev().take(EXPLAINED_MAX) {
        let epoch = entry.epoch;
        let reply = history::fetch_explanation(session, Some(epoch)).await;
        if let Some(reply) = all.ok_or_record(&format!("journal of epoch {epoch}"), reply) {
            // Writing to a string cannot fail.
            let _ = writeln!(journal, "epoch {epoch}\n{}\n", reply.lines.join("\n"));
        }
    }
    all.add(
        "journal.txt",
        "the Raft leader's record of recent primary changes, newest first",
        &journal,
    );
}

/// Collects each member's own status and metrics. A partitioned member has a different view from
/// the rest.
async fn collect_members(session: &Session, view: &Status, all: &mut Collected) {
    for member in &view.members {
        let name = &member.name;
        let Some(endpoint) = member.raft.as_ref().and_then(|raft| raft.parse().ok()) else {
            all.record_missing(
                &format!("status of {name}"),
                "the member has no known address",
            );
            continue;
        };
        match connect_member(&endpoint, Instant::now() + session.timeout).await {
            Ok(contact) => all.add_json(
                &format!("status-{name}.json"),
                &format!("cluster status as seen by {name}"),
                &Status::from(contact.status),
            ),
            Err(failure) => all.record_missing(&format!("status of {name}"), &failure.text()),
        }
    }
    for (name, read) in top::metrics(&view.members).await {
        match read {
            Ok(metrics) => all.add(
                &format!("metrics-{name}.txt"),
                &format!("metrics of {name}"),
                &metrics.0,
            ),
            Err(why) => all.record_missing(&format!("metrics of {name}"), &why),
        }
    }
}
