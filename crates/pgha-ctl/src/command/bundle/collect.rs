//! Collects the bundle's contents from the members. One failed request does not prevent the others.

use std::fmt::Write;

use pgha_core::redact;
use pgha_proto::json::outcome::Event;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1;
use serde::Serialize;
use tokio::time::Instant;

use super::Part;
use super::mask::Mask;
use crate::command::{doctor, events, history, settings, status, top, topology};
use crate::error::Result;
use crate::output::json_text;
use crate::session::{Contact, Failure, Session, connect_member};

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
    let mut events = all.ok_or_record("events", events).unwrap_or_default();
    // Build the mask first, because PostgreSQL's messages may quote secrets.
    all.mask = Mask::of(settings.as_ref(), &events);
    let changes = events.iter_mut().filter_map(|it| it.settings.as_mut());
    changes.for_each(v1::ChangedSettings::redact);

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
        &topology::render(contact.status.clone()),
    );
    if let Some(mut settings) = settings {
        // An admin gets the settings as they are.
        redact::all(&mut settings.values);
        for own in &mut settings.own_parameters {
            redact::all(&mut own.values);
        }
        all.add_json("settings.json", "cluster-wide settings", &settings);
    }
    let events: Vec<Event> = events.into_iter().map(Event::from).collect();
    all.add_json("events.json", "operations requested by operators", &events);
    let reachable = collect_members(session, &contact, &view, &mut all).await;
    let found = doctor::diagnose(&reachable).await;
    if let Some(found) = all.ok_or_record("doctor", found) {
        all.add(
            "doctor.txt",
            "current and impending problems",
            &found.text(),
        );
    }
    collect_journal(session, &mut all).await;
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
    if let Some(omitted) = entries.iter().rev().nth(EXPLAINED_MAX) {
        let why = format!(
            "only the last {EXPLAINED_MAX} are included; run `pgha-ctl explain` for others"
        );
        all.record_missing(&format!("journal up to epoch {}", omitted.epoch), &why);
    }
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
/// the rest. Returns the session without the endpoints that refuse the caller, which `doctor` would
/// report as unreachable.
async fn collect_members(
    session: &Session,
    contact: &Contact,
    view: &Status,
    all: &mut Collected,
) -> Session {
    let mut endpoints = session.endpoints.clone();
    for member in &view.members {
        let name = &member.name;
        let endpoint = member.raft.as_ref().and_then(|raft| raft.parse().ok());
        let direct = match &endpoint {
            Some(endpoint) => connect_member(endpoint, Instant::now() + session.timeout).await,
            None => Err(Failure::Silent(
                "the member has no known address".to_owned(),
            )),
        };
        if matches!(direct, Err(Failure::Refused(_))) {
            endpoints.retain(|it| Some(it) != endpoint.as_ref());
        }
        let status = match direct {
            Ok(direct) => Ok(direct.status),
            Err(failure) => relayed_status(contact, name, failure).await,
        };
        match status {
            Ok(status) => all.add_json(
                &format!("status-{name}.json"),
                &format!("cluster status as seen by {name}"),
                &Status::from(status),
            ),
            Err(why) => all.record_missing(&format!("status of {name}"), &why),
        }
        if member.http.is_none() {
            let why = "the member has no known HTTP address";
            all.record_missing(&format!("metrics of {name}"), why);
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
    session.with_endpoints(endpoints)
}

/// Asks through `contact` after the `direct` request has failed. Without credentials, only the
/// member on this host can authenticate the caller.
async fn relayed_status(
    contact: &Contact,
    member: &str,
    direct: Failure,
) -> Result<v1::StatusReply, String> {
    let through = &contact.status.answered_by;
    if through == member {
        return Ok(contact.status.clone());
    }
    let relayed = contact.status_of(member).await;
    relayed.map_err(|failure| format!("{}; through {through}: {}", direct.text(), failure.text()))
}
