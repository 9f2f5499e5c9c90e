//! Delivers notifications by mail, to chats and pagers, and to webhooks and scripts. Sending blocks
//! the thread for at most [`RESPONSE_TIMEOUT`] per response.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod bodies;
mod file;
mod mail;
mod trust;
mod web;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use pgha_core::notification::{Notification, NotificationKind, Topic};
use serde::Serialize;

pub use file::{FileError, parse, read};
pub use mail::Mail;
pub use web::Hook;

/// How long a mail server may take for an answer, and a web server for a request.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A recipient of notifications.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// The name under which the cluster tracks what was sent.
    pub name: String,
    /// The kinds of event that the target subscribes to.
    pub events: Vec<NotificationKind>,
    /// The minimum interval between messages. Events in between are batched.
    pub pause: Duration,
    pub channel: Channel,
}

/// How a target is reached.
#[derive(Clone, Debug, PartialEq)]
pub enum Channel {
    Mail(Mail),
    Hook(Hook),
    /// A script on the member's host that reads the message as JSON. The caller runs it.
    Script(PathBuf),
}

/// Whether a message is about a one-time event, or the start or end of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    Happened,
    Began,
    Ended,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Happened => "happened",
            Self::Began => "began",
            Self::Ended => "ended",
        })
    }
}

/// A message to a target. Webhooks and scripts receive it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Message {
    /// Identifies duplicates, which occur if the sender fails before it records the delivery.
    pub id: String,
    pub cluster: String,
    /// Tells clusters with the same name apart.
    #[serde(skip)]
    pub cluster_id: String,
    pub kind: NotificationKind,
    /// Identical for the start and the end of one problem.
    pub subject: String,
    pub stage: Stage,
    /// The time of the event, in RFC 3339 format.
    pub at: String,
    pub text: String,
    /// What to do; empty where there is nothing to do.
    #[serde(rename = "way_out")]
    pub hint: String,
}

impl Message {
    /// The message for a notification. `index` is unique within the cluster.
    pub fn new(cluster: &str, cluster_id: &str, index: u64, notification: &Notification) -> Self {
        let (subject, stage) = match &notification.about {
            Topic::Primary(epoch) => (format!("epoch {epoch}"), Stage::Happened),
            Topic::Loss(epoch) => (format!("loss of epoch {epoch}"), Stage::Happened),
            Topic::Operation(index) => (format!("order {index}"), Stage::Happened),
            Topic::Problem(name) => (name.clone(), Stage::Began),
            Topic::Solved(name) => (name.clone(), Stage::Ended),
        };
        Self {
            id: format!("{cluster_id}/{index}"),
            cluster: cluster.to_owned(),
            cluster_id: cluster_id.to_owned(),
            kind: notification.about.kind(),
            subject,
            stage,
            at: notification.at.clone(),
            text: notification.text.clone(),
            hint: notification.hint.clone(),
        }
    }

    /// The message in one line.
    fn line(&self) -> String {
        let text = one_line(&self.text);
        match self.stage {
            Stage::Happened => text,
            Stage::Began => format!("PROBLEM: {text}"),
            Stage::Ended => format!("SOLVED: {text}"),
        }
    }

    /// The message with its time and hint, on separate lines.
    fn lines(&self) -> String {
        let mut text = format!("{}\n{}", self.line(), self.at);
        if !self.hint.is_empty() {
            text.push_str("\n-> ");
            text.push_str(&one_line(&self.hint));
        }
        text
    }
}

/// A line break in a name would begin another header, field or line.
fn one_line(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

/// The subject of a mail, and the first line in a chat.
fn heading(messages: &[Message]) -> String {
    let Some(first) = messages.first() else {
        return String::new();
    };
    let more = match messages.len() {
        1 => String::new(),
        number => format!(" (and {} more)", number - 1),
    };
    format!("[{}] {}{more}", first.cluster, first.line())
}

/// A message did not arrive.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// A temporary failure; a retry may succeed.
    #[error("{0}")]
    Failed(String),
    /// The receiver rejects this message permanently.
    #[error("{0}")]
    Refused(String),
    /// These recipients were rejected, and the others have the messages.
    #[error("not delivered to {0}")]
    Incomplete(String),
}

impl Target {
    /// How many of the messages are sent at once: batched for human readers, one by one for
    /// applications.
    pub fn batch_size(&self, messages: &[Message]) -> usize {
        match &self.channel {
            Channel::Mail(_) => messages.len(),
            Channel::Hook(hook) => hook.batch_size(messages),
            Channel::Script(_) => messages.len().min(1),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use pgha_core::Epoch;

    use super::*;

    pub(crate) fn message(about: Topic, text: &str) -> Message {
        let notification = Notification {
            about,
            at: "2026-12-24T18:00:00Z".to_owned(),
            text: text.to_owned(),
            hint: "start it".to_owned(),
        };
        Message::new("<main> & \"co\"", "5a", 17, &notification)
    }

    #[test]
    fn a_name_with_a_line_break_begins_no_line() {
        let messages = [
            message(Topic::Problem("member n3".to_owned()), "n3\r\nBcc: all"),
            message(Topic::Primary(Epoch(3)), "n2 is primary"),
        ];
        assert_eq!(
            heading(&messages),
            "[<main> & \"co\"] PROBLEM: n3  Bcc: all (and 1 more)"
        );
        assert_eq!(messages[0].lines().lines().count(), 3);
    }
}
