//! Notifications for operators. The Raft leader sends them, and any member may become leader, so
//! both the queue and each target's progress are replicated.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Epoch;
use crate::journal::JournalEntry;
use crate::operation::Event;

/// How many notifications are retained. Those of unresolved problems are never pruned.
const RETAINED_MAX: usize = 200;
/// The maximum number of unresolved problems. Every snapshot contains them.
pub const PROBLEMS_MAX: usize = 50;
/// The maximum number of targets tracked.
const TARGETS_MAX: usize = 50;

/// The kind of a notification, by which targets filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotificationKind {
    /// The primary changed.
    Primary,
    /// Data was lost.
    Loss,
    /// A problem began or was resolved.
    Problem,
    /// An operator requested an operation.
    #[serde(rename = "order")]
    Operation,
}

impl NotificationKind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Primary, Self::Loss, Self::Problem, Self::Operation];

    /// The name used in output and configuration.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Loss => "loss",
            Self::Problem => "problem",
            Self::Operation => "order",
        }
    }
}

impl fmt::Display for NotificationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for NotificationKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|kind| kind.as_str() == text);
        known.ok_or_else(|| {
            let words: Vec<_> = Self::ALL.iter().map(|kind| kind.as_str()).collect();
            format!("expected one of {}", words.join(", "))
        })
    }
}

/// What a notification is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// The change of primary that began this epoch.
    Primary(Epoch),
    /// The data that this epoch lacks.
    Loss(Epoch),
    /// The problem of this name began.
    Problem(String),
    /// The problem of this name was resolved.
    Solved(String),
    /// The operation at this Raft index.
    #[serde(rename = "order")]
    Operation(u64),
}

impl Topic {
    /// Its kind.
    pub const fn kind(&self) -> NotificationKind {
        match self {
            Self::Primary(_) => NotificationKind::Primary,
            Self::Loss(_) => NotificationKind::Loss,
            Self::Problem(_) | Self::Solved(_) => NotificationKind::Problem,
            Self::Operation(_) => NotificationKind::Operation,
        }
    }
}

/// A message for operators. The proposing Raft leader formats the text, so that members of
/// different versions have the same state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// What it is about.
    pub about: Topic,
    /// Wall clock of the Raft leader, RFC 3339.
    pub at: String,
    /// What happened.
    pub text: String,
    /// What to do about it; empty where there is nothing to do.
    #[serde(rename = "way_out", default, skip_serializing_if = "String::is_empty")]
    pub hint: String,
}

/// The notifications of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Notifications {
    /// Oldest first, each with its Raft index.
    pub kept: Vec<(u64, Notification)>,
    /// The newest change of primary that has a notification.
    pub epoch: Epoch,
    /// The Raft index of the newest operation that has a notification.
    #[serde(rename = "order")]
    pub operation: u64,
    /// Per target, the Raft index of the newest notification that was delivered or filtered out.
    pub sent: BTreeMap<String, u64>,
}

impl Notifications {
    /// Whether nothing was ever recorded.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// The unresolved problems, oldest first.
    pub fn problems(&self) -> impl Iterator<Item = (&str, &Notification)> {
        self.kept.iter().filter_map(|(index, notification)| {
            let Topic::Problem(name) = &notification.about else {
                return None;
            };
            self.is_unresolved(*index, name)
                .then_some((name.as_str(), notification))
        })
    }

    /// The notifications not yet sent to `target`, oldest first. Empty for an unknown target.
    pub fn unsent(&self, target: &str) -> impl Iterator<Item = &(u64, Notification)> {
        let sent = self.sent.get(target).copied().unwrap_or(u64::MAX);
        self.kept.iter().filter(move |(index, _)| *index > sent)
    }

    /// The completed changes of primary that have no notification yet.
    pub fn unnotified_changes<'a>(
        &self,
        journal: &'a [JournalEntry],
    ) -> impl Iterator<Item = &'a JournalEntry> {
        let epoch = self.epoch;
        journal
            .iter()
            .filter(move |entry| entry.opened && entry.epoch > epoch)
    }

    /// The operations that have no notification yet.
    pub fn unnotified_operations<'a>(
        &self,
        events: &'a [Event],
    ) -> impl Iterator<Item = &'a Event> {
        let operation = self.operation;
        events.iter().filter(move |event| event.index > operation)
    }

    /// Adds a notification. Returns false for a duplicate, such as a late or repeated proposal.
    pub(crate) fn add(&mut self, index: u64, notification: &Notification) -> bool {
        let same = |about: &Topic| {
            self.kept
                .iter()
                .rev()
                .find(|(_, known)| known.about == *about)
        };
        let is_new = match &notification.about {
            Topic::Primary(epoch) => *epoch > self.epoch,
            Topic::Operation(operation) => *operation > self.operation,
            about @ Topic::Loss(_) => {
                same(about).is_none_or(|(_, known)| known.text != notification.text)
            }
            Topic::Problem(name) => {
                let (mut open, mut is_known) = (0, false);
                for (known, _) in self.problems() {
                    open += 1;
                    is_known |= known == name;
                }
                !is_known && open < PROBLEMS_MAX
            }
            Topic::Solved(name) => self.problems().any(|(known, _)| known == name),
        };
        if !is_new {
            return false;
        }
        match &notification.about {
            Topic::Primary(epoch) => self.epoch = *epoch,
            Topic::Operation(operation) => self.operation = *operation,
            Topic::Loss(_) | Topic::Problem(_) | Topic::Solved(_) => {}
        }
        self.kept.push((index, notification.clone()));
        self.prune();
        true
    }

    /// Records a target's delivery progress. A new target starts with the next notification.
    pub(crate) fn mark_sent(&mut self, target: &str, upto: u64) -> bool {
        if self.sent.get(target).is_some_and(|known| *known >= upto) {
            return false;
        }
        self.sent.insert(target.to_owned(), upto);
        if self.sent.len() > TARGETS_MAX {
            // The target furthest behind was most likely removed from the configuration long ago.
            let longest_silent = self.sent.iter().min_by_key(|(_, sent)| **sent);
            let name = longest_silent.map(|(name, _)| name.clone());
            name.and_then(|name| self.sent.remove(&name));
        }
        true
    }

    fn is_unresolved(&self, since: u64, name: &str) -> bool {
        let over = |about: &Topic| matches!(about, Topic::Solved(solved) if solved == name);
        !self
            .kept
            .iter()
            .any(|(index, notification)| *index > since && over(&notification.about))
    }

    fn prune(&mut self) {
        while self.kept.len() > RETAINED_MAX {
            let unresolved = |index: u64, about: &Topic| matches!(about, Topic::Problem(name) if self.is_unresolved(index, name));
            let oldest = self
                .kept
                .iter()
                .position(|(index, notification)| !unresolved(*index, &notification.about));
            // There are fewer unresolved problems than notifications.
            self.kept.remove(oldest.unwrap_or_default());
        }
    }
}
