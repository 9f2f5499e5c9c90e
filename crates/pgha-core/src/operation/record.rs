//! The replicated record of each operation: its steps, how far it is, and its outcome.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::obstacle::{Obstacle, RefusalCode};
use super::request::{Maintenance, RequestId};
use crate::journal::Restore;
use crate::text::single_line;
use crate::{Epoch, Lsn, MemberName, Nonce, OperationId};

/// Limits each stored sentence, because every snapshot contains it.
const TEXT_CHARS_MAX: usize = 1000;
/// The default of [`Record::handover_ms`], and its maximum.
const HANDOVER_MAX_MS: u64 = 30_000;

/// The running and the recent operations.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Operations {
    /// The Raft index of the last update.
    pub index: u64,
    /// Oldest first.
    pub records: Vec<Record>,
}

impl Operations {
    /// Whether no operation was ever recorded.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The operation with this id.
    pub fn get(&self, id: &OperationId) -> Option<&Record> {
        self.records.iter().find(|record| record.id == *id)
    }

    /// The operations without an outcome.
    pub fn running(&self) -> impl Iterator<Item = &Record> {
        self.records
            .iter()
            .filter(|record| record.outcome.is_none())
    }

    /// The running operation that holds a lock which `new` needs.
    pub fn conflict(&self, new: &Record) -> Option<&Record> {
        // A major upgrade can take days, and has its own rules for what may happen meanwhile.
        let holders = self
            .running()
            .filter(|it| !matches!(it.step(), Some(Step::AwaitUpgrade(_))));
        let mut others = holders.filter(|it| Some(&it.id) != new.parent.as_ref());
        others.find(|other| other.id != new.id && !other.locks.is_disjoint(&new.locks))
    }

    /// What an operation currently asks of this sidecar process. A request names the process, so a
    /// later one that replays the Raft log does not repeat it.
    pub fn request_for(&self, name: &MemberName, nonce: Nonce) -> Option<(RequestId, Maintenance)> {
        self.running()
            .find_map(|record| record.request_for(name, nonce))
    }

    /// Whether an operator is waiting for this member's PostgreSQL to start.
    pub fn is_starting(&self, name: &MemberName) -> bool {
        let mut steps = self.running().flat_map(Record::remaining_steps);
        steps.any(|step| matches!(step, Step::AwaitRunning(member) if member == name))
    }

    /// The restore that is being accepted, and whether its data is installed already.
    pub fn restore(&self) -> Option<(&Restore, bool)> {
        self.running().find_map(|record| match record.step()? {
            Step::InstallRestore(restore) => Some((restore, false)),
            Step::PromoteRestore(restore) => Some((restore, true)),
            _ => None,
        })
    }

    /// Gives the restore on this new primary a new version, so that no earlier proposal can end it (P19).
    pub(crate) fn continue_restore(&mut self, index: u64, primary: &MemberName) {
        let is_promoting = |it: &&mut Record| {
            it.outcome.is_none()
                && matches!(it.step(), Some(Step::PromoteRestore(it)) if it.member == *primary)
        };
        if let Some(record) = self.records.iter_mut().find(is_promoting) {
            (record.version, self.index) = (index, index);
        }
    }

    /// The slots of which the successor of this epoch's primary must have usable copies.
    pub fn required_slots(&self, of: Epoch) -> Option<&BTreeSet<String>> {
        let mut careful = self.running().filter(|record| !record.allow_slot_loss);
        careful.find_map(|record| match &record.attempt {
            Some(Attempt::Handover { epoch, slots, .. }) if *epoch == of => Some(slots),
            _ => None,
        })
    }
}

/// One operation.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Its id.
    pub id: OperationId,
    /// The operation that started this one, and whose locks it shares.
    pub parent: Option<OperationId>,
    /// The machine-readable kind.
    pub kind: String,
    /// What was requested, such as "restart of db2".
    pub title: String,
    /// The members that it concerns.
    pub members: BTreeSet<MemberName>,
    /// Who requested it.
    pub by: String,
    /// When, RFC 3339; for display only.
    pub at: String,
    /// The Raft index at which it started.
    pub index: u64,
    /// What no other operation may work on meanwhile.
    pub locks: BTreeSet<Lock>,
    /// All steps. An operation without any is done when its change is applied.
    pub steps: Vec<Step>,
    /// Whether a switchover may promote a member that lacks a declared slot.
    pub allow_slot_loss: bool,
    /// Whether a re-clone overwrites the old data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
    /// How long the preparation of a switchover may make no progress.
    pub handover_ms: Option<u64>,
    /// The text for a successful outcome, if not that of the last step.
    pub success: Option<String>,
    /// The results of the first steps.
    pub finished: Vec<FinishedStep>,
    /// Set once the current step has begun.
    pub attempt: Option<Attempt>,
    /// How often the current step had to begin again.
    pub retries: u32,
    /// The Raft index at which the step or its attempt last changed.
    pub version: u64,
    /// Who canceled it.
    pub canceled_by: Option<String>,
    /// Set once, when it ends.
    pub outcome: Option<Outcome>,
    /// The Raft index and the time of the outcome.
    pub ended: Option<(u64, String)>,
}

/// Something that only one operation may work on at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lock {
    /// The choice of the primary.
    Primary,
    /// One member's PostgreSQL.
    Member(MemberName),
    /// The cluster secret.
    Secret,
}

/// One step of an operation. [`crate::steps`] decides when it begins and what completes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Gives the member a new postmaster.
    Restart(MemberName, OnPrimary),
    /// Gives the member a new data directory.
    Reinit(MemberName),
    /// Replaces the primary of this epoch with the member, or else with the best replica.
    ChangePrimary(Epoch, Option<MemberName>),
    /// Starts the restored data in place of the member's, without an upstream.
    InstallRestore(Restore),
    /// Promotes the restored data.
    PromoteRestore(Restore),
    /// Marks the member as drained.
    Drain(MemberName),
    /// Waits until the member streams, or accepts writes.
    AwaitServing(MemberName),
    /// Waits until the member's PostgreSQL accepts connections.
    AwaitRunning(MemberName),
    /// Waits until no PostgreSQL process is left on the member.
    AwaitStopped(MemberName),
    /// Waits until the member has replayed what the primary has written so far.
    AwaitReplay(MemberName),
    /// Waits until the member runs this version of PostgreSQL.
    AwaitVersion(MemberName, String),
    /// Waits until a primary accepts writes.
    AwaitPrimary,
    /// Waits until the primary of a demoted cluster is gone.
    AwaitDemotion,
    /// Waits until this major version serves, or else until the upgrade is cleaned up.
    AwaitUpgrade(Option<u32>),
    /// Work in one sidecar process, which reports the outcome.
    Task {
        /// The member.
        member: MemberName,
        /// Its process.
        nonce: Nonce,
        /// Whether the work can be abandoned halfway.
        is_cancelable: bool,
    },
}

/// What a restart does if its member is the primary by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnPrimary {
    /// Nothing.
    Refuse,
    /// It switches over to the best replica.
    Switchover,
    /// It restarts the primary while writes wait.
    InPlace,
}

/// What was set in motion for the current step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attempt {
    /// This sidecar process was asked to carry it out.
    Request(Nonce),
    /// The primary was asked to hand over.
    Handover {
        /// The epoch that is to end.
        epoch: Epoch,
        /// Its primary.
        from: MemberName,
        /// The declared slots that it had.
        slots: BTreeSet<String>,
    },
    /// This epoch was revoked.
    Failover(Epoch),
    /// The WAL up to here is to be replayed.
    Replay(Lsn),
}

/// A completed step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedStep {
    /// The Raft index of its completion.
    pub index: u64,
    /// When, RFC 3339.
    pub at: String,
    /// What was observed.
    pub text: String,
    /// The epoch that it began, if it changed the primary.
    pub epoch: Option<Epoch>,
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// Done, refused or failed.
    pub kind: OutcomeKind,
    /// The reason code, unless it is done. A string, so that later versions can add codes.
    pub reason: Option<String>,
    /// The result in words.
    pub text: String,
}

/// See [`Outcome::kind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutcomeKind {
    /// The result was observed.
    Done,
    /// Nothing was changed.
    Refused,
    /// Anything else.
    Failed,
}

impl fmt::Display for OutcomeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Failed => "failed",
        })
    }
}

impl Outcome {
    /// A success.
    pub const fn done(text: String) -> Self {
        Self {
            kind: OutcomeKind::Done,
            reason: None,
            text,
        }
    }

    /// A refusal.
    pub fn refused(why: Obstacle) -> Self {
        Self {
            kind: OutcomeKind::Refused,
            ..Self::failed(why.code, why.text)
        }
    }

    /// A failure.
    pub fn failed(code: RefusalCode, text: String) -> Self {
        Self {
            kind: OutcomeKind::Failed,
            reason: Some(code.as_str().to_owned()),
            text,
        }
    }

    /// The outcome with a text that is short enough to be stored.
    #[must_use]
    pub fn shortened(self) -> Self {
        Self {
            text: shorten(&self.text),
            ..self
        }
    }
}

impl From<Result<String, String>> for Outcome {
    fn from(result: Result<String, String>) -> Self {
        result.map_or_else(|why| Self::failed(RefusalCode::Failed, why), Self::done)
    }
}

fn shorten(text: &str) -> String {
    single_line(text).chars().take(TEXT_CHARS_MAX).collect()
}

/// A change of a [`Record`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transition {
    /// Adds the record. One with an outcome also ends the running operation of its id, so the sender
    /// need not know whether an earlier start was committed.
    Start(Box<Record>),
    /// Begins the current step.
    Begin(Attempt),
    /// Forgets the attempt, so that the step begins again.
    Retry,
    /// Completes the current step; see [`FinishedStep`].
    Finish(String, Option<Epoch>),
    /// This operator asks the operation to stop.
    Cancel(String),
    /// Ends the operation.
    End(Outcome),
}

impl Record {
    /// An operation without steps or locks.
    pub fn new(id: OperationId, kind: &str, title: &str, by: String, at: String) -> Self {
        Self {
            id,
            kind: kind.to_owned(),
            title: shorten(title),
            by,
            at,
            ..Self::default()
        }
    }

    /// Adds the members that the operation concerns, and locks them.
    #[must_use]
    pub fn locking(mut self, members: impl IntoIterator<Item = MemberName>) -> Self {
        for name in members {
            self.locks.insert(Lock::Member(name.clone()));
            self.members.insert(name);
        }
        self
    }

    /// The current step and those after it.
    pub fn remaining_steps(&self) -> &[Step] {
        self.steps.get(self.finished.len()..).unwrap_or_default()
    }

    /// The current step of a running operation.
    pub fn step(&self) -> Option<&Step> {
        self.remaining_steps()
            .first()
            .filter(|_| self.outcome.is_none())
    }

    /// The deadline for a handover of this operation.
    pub fn handover_deadline_ms(&self) -> u64 {
        self.handover_ms
            .map_or(HANDOVER_MAX_MS, |ms| ms.min(HANDOVER_MAX_MS))
    }

    /// The id under which a member reports on the current attempt.
    pub fn request_id(&self) -> RequestId {
        RequestId {
            operation: self.id.clone(),
            index: self.version,
        }
    }

    /// See [`Operations::request_for`].
    pub fn request_for(&self, name: &MemberName, nonce: Nonce) -> Option<(RequestId, Maintenance)> {
        let kind = match self.step()? {
            Step::Restart(member, _) if member == name => Maintenance::Restart,
            Step::Reinit(member) if member == name => Maintenance::Reinit,
            _ => return None,
        };
        (self.attempt == Some(Attempt::Request(nonce))).then(|| (self.request_id(), kind))
    }

    /// The refusal for an operation that conflicts with this one.
    pub fn as_obstacle(&self) -> Obstacle {
        let Self { id, title, by, .. } = self;
        let text = format!(
            "operation {id} ({title}, requested by {by}) is still running: wait for it with \
             `pgha-ctl operations follow {id}`, or cancel it"
        );
        Obstacle::new(RefusalCode::Conflict, text)
    }

    /// A failure that says what was done before it.
    pub fn failure(&self, why: Obstacle) -> Outcome {
        let done: Vec<&str> = self
            .finished
            .iter()
            .map(|step| step.text.as_str())
            .collect();
        let text = match done.is_empty() {
            true => why.text,
            false => format!("{why}; already done: {}", done.join("; ")),
        };
        Outcome::failed(why.code, text).shortened()
    }

    /// Applies a transition to this running operation.
    pub fn advance(&mut self, index: u64, at: &str, transition: &Transition) {
        match transition {
            Transition::Start(record) => self.outcome.clone_from(&record.outcome),
            Transition::Begin(attempt) => self.attempt = Some(attempt.clone()),
            Transition::Retry => (self.attempt, self.retries) = (None, self.retries + 1),
            Transition::Finish(text, epoch) => {
                (self.attempt, self.retries) = (None, 0);
                self.finished.push(FinishedStep {
                    index,
                    at: at.to_owned(),
                    text: text.clone(),
                    epoch: *epoch,
                });
            }
            Transition::Cancel(by) => {
                // The attempt continues under its version.
                self.canceled_by.get_or_insert_with(|| by.clone());
                return;
            }
            Transition::End(outcome) => self.outcome = Some(outcome.clone()),
        }
        self.version = index;
        if self.outcome.is_none() && self.remaining_steps().is_empty() {
            let last = self.finished.last().map_or(&self.title, |step| &step.text);
            self.outcome = Some(Outcome::done(
                self.success.take().unwrap_or_else(|| last.clone()),
            ));
        }
        self.ended = self.outcome.as_ref().map(|_| (index, at.to_owned()));
    }
}
