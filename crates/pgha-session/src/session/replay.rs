//! Runs a lost transaction again on the new server (decision 0053).
//!
//! The relay is rewound to the start of the transaction, and handles the recorded requests as if
//! the client sent them. Its responses are compared instead of sent, up to the point that the client
//! has reached. Nothing commits before they have turned out to be identical.
//!
//! Identical responses do not show that an `UPDATE` has overwritten a write that would have waited
//! for it. So after the answered requests, a transaction with row locks asks the server whether any
//! other transaction has committed since the failover.

use std::collections::VecDeque;
use std::sync::Arc;

use pgha_core::Mono;

use super::{Event, Phase, Question, Session};
use crate::batch::{Batch, Response};
use crate::functions::Functions;
use crate::reason::{KeepReason, ReplayOutcome};
use crate::recording::{Recording, Step, Transcript, position};
use crate::relay::{Handled, Relay};
use crate::sql::Work;
use crate::wire::{MESSAGE_BYTES_MAX, Reader, Writer};

/// Returns a row if this transaction has an ID, and another one from ID `$1` on has committed. The
/// commit that stores the fork id of a promotion does not count.
const NEWER_COMMIT: &str = "/* pgha proxy */ SELECT FROM (SELECT pg_catalog.generate_series($1::pg_catalog.int8,
 pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::pg_catalog.text::pg_catalog.int8 - 1) AS id) ids
WHERE pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL
 AND pg_catalog.pg_xact_status(id::pg_catalog.text::pg_catalog.xid8) IS DISTINCT FROM 'in progress'
 AND pg_catalog.pg_xact_status(id::pg_catalog.text::pg_catalog.xid8) IS DISTINCT FROM 'aborted'
 AND (id % 4294967296)::pg_catalog.text NOT IN (SELECT xmin::pg_catalog.text
  FROM pg_catalog.pg_replication_origin WHERE pg_catalog.starts_with(roname, 'pgha_fork_'))
LIMIT 1";

/// What a replay needs to know of the new server.
#[derive(Default)]
pub(super) struct Destination {
    /// Whether the changes that led to this server allow a replay.
    pub(super) allows_replay: bool,
    /// See [`XidRange::new_from`](crate::history::XidRange).
    pub(super) new_from: u64,
    /// `None` if the session has run no statement.
    pub(super) functions: Option<Arc<Functions>>,
}

/// How the client learns of a lost transaction.
#[derive(Default)]
struct Rollback {
    responses: Writer,
    /// The request in flight, if it is sent again.
    repeated: Vec<u8>,
}

/// A replay whose responses have not caught up with the client yet.
pub(super) struct Replay {
    destination: Destination,
    requests: Reader,
    /// How many bytes of the requests were sent.
    sent: usize,
    /// The answered requests that have yet to run. The last one remains until the conflict check.
    steps: VecDeque<Step>,
    has_turn: bool,
    expected: Transcript,
    actual: Transcript,
    /// The responses that the client has not received.
    unseen: Writer,
    /// The state without a replay.
    fallback: (Relay, Rollback),
}

impl Session {
    /// Whether a replay is in progress.
    pub const fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// The place of the next statement to replay among those of all sessions, from the loss of the
    /// server until the answered statements have run again.
    pub fn replay_position(&self) -> Option<Mono> {
        match (&self.replay, &self.recording) {
            (Some(replay), _) => position(&replay.steps),
            (None, Some(recording)) if self.is_interrupted => position(&recording.steps),
            (None, _) => None,
        }
    }

    pub(super) fn awaits_turn(&self) -> bool {
        let is_ordered = |it: &Replay| it.steps.front().is_some_and(|it| it.answered_at.is_some());
        self.replay
            .as_ref()
            .is_some_and(|it| !it.has_turn && is_ordered(it))
    }

    /// Answers [`Need::Turn`](super::Need).
    pub fn take_turn(&mut self) {
        if let Some(replay) = &mut self.replay {
            replay.has_turn = true;
        }
        self.advance();
    }

    /// Gives up a replay in progress. The client gets the error for a lost transaction.
    pub fn cancel_replay(&mut self) {
        self.fail_replay(ReplayOutcome::Interrupted);
        self.advance();
    }

    /// Prepares to replay whatever was in progress, or else fails it.
    pub(super) fn replay_or_roll_back(&mut self) {
        let destination = std::mem::take(&mut self.connection.destination);
        let rewound = self.recording.take().map(|mut it| {
            let refusal = it
                .refusal
                .or_else(|| (!destination.allows_replay).then_some(ReplayOutcome::Forced));
            match refusal {
                Some(outcome) => Err(outcome),
                None => Ok((self.relay.rewound(std::mem::take(&mut it.prepared))?, it)),
            }
        });
        let (mut rollback, blocker) = (Rollback::default(), self.relay.state.blocker.take());
        let outcome = self
            .relay
            .roll_back(&mut rollback.repeated, &mut rollback.responses);
        self.outcome = self.outcome.max(outcome);
        match rewound.filter(|_| outcome == KeepReason::RolledBack) {
            Some(Ok((relay, recording))) => {
                let mut requests = Reader::default();
                requests.push(&recording.requests);
                self.replay = Some(Box::new(Replay {
                    destination,
                    requests,
                    sent: 0,
                    steps: recording.steps,
                    has_turn: false,
                    expected: recording.responses,
                    actual: Transcript::default(),
                    unseen: Writer::default(),
                    fallback: (std::mem::replace(&mut self.relay, relay), rollback),
                }));
                return;
            }
            Some(Err(outcome)) => self.events.push_back(Event::Replay(outcome, blocker)),
            None => {}
        }
        self.report_rollback(&rollback);
    }

    fn report_rollback(&mut self, rollback: &Rollback) {
        self.out.client.raw(rollback.responses.bytes());
        self.input.unread(&rollback.repeated);
    }

    /// Sends the next recorded message, or ends a step. Returns true if it has made progress.
    pub(super) fn continue_replay(&mut self) -> bool {
        let (awaits_turn, is_paused) = (self.awaits_turn(), self.is_paused());
        let (Some(replay), Phase::Relaying) = (&mut self.replay, &self.phase) else {
            return false;
        };
        match replay.steps.front() {
            Some(_) if awaits_turn => return false,
            Some(step) if replay.sent >= step.end => {
                return !self.relay.request_responses(&mut self.out.server) && self.end_step();
            }
            None if is_paused => return false,
            _ => {}
        }
        let start = self.out.client.bytes().len();
        let next = replay.requests.peek().unwrap_or_default();
        match next.map(|message| self.relay.handle_client(message, &mut self.out)) {
            Some(Handled::Forwarded | Handled::Dropped) => {
                replay.sent += next.map_or(0, |it| it.bytes.len());
                replay.requests.consume(false);
                self.record_responses(start);
                return true;
            }
            Some(Handled::Refused(reason)) => self.end(reason),
            Some(Handled::Held) | None => {
                if !self.relay.request_responses(&mut self.out.server) {
                    self.fail_replay(ReplayOutcome::DifferentResult);
                }
            }
        }
        false
    }

    /// Whether the replay may have overwritten another transaction's write.
    fn needs_conflict_check(&self) -> bool {
        let locks_rows = |it: &Replay| {
            let functions = it.destination.functions.as_ref();
            !it.steps.is_empty() && functions.is_some_and(|it| self.relay.state.may_lock_rows(it))
        };
        self.relay.is_primary != Some(false) && self.replay.as_deref().is_some_and(locks_rows)
    }

    /// Returns true if the replay can go on without the server.
    fn end_step(&mut self) -> bool {
        let last = self.replay.as_ref().filter(|it| it.steps.len() == 1);
        match last
            .filter(|_| self.needs_conflict_check())
            .map(|it| it.destination.new_from)
        {
            None => {
                self.pop_step();
                return true;
            }
            Some(new_from @ 1..) if self.relay.accepts_own_request() => {
                let mut batch = Batch::default();
                let new_from = new_from.min(i64::MAX as u64).to_string();
                batch
                    .requests
                    .execute(NEWER_COMMIT.as_bytes(), &[new_from.as_bytes()]);
                batch.sync();
                self.ask(Question::Conflicts, batch);
            }
            Some(_) => self.fail_replay(ReplayOutcome::PossibleConflict),
        }
        false
    }

    pub(super) fn finish_conflict_check(&mut self, response: &Response) {
        self.phase = Phase::Relaying;
        match response.error.is_none() && response.rows.is_empty() {
            true => self.pop_step(),
            false => self.fail_replay(ReplayOutcome::PossibleConflict),
        }
    }

    fn pop_step(&mut self) {
        if let Some(replay) = &mut self.replay {
            replay.steps.pop_front();
            replay.has_turn = false;
        }
        self.compare();
    }

    /// Records the client's output from `start` on. In a replay, removes what the client already has.
    pub(super) fn record_responses(&mut self, start: usize) {
        let responses = &self.out.client.bytes()[start..];
        self.recording.take_if(|_| self.relay.is_idle());
        if let Some(recording) = &mut self.recording {
            let is_ordered = !Work::TABLES.contains(self.relay.state.work);
            recording.add_responses(responses, is_ordered.then_some(self.received_at));
        }
        let (Some(replay), true) = (&mut self.replay, self.connection.is_attached) else {
            return;
        };
        let responses = self.out.client.split_off(start);
        let missing = replay.expected.length - replay.actual.length;
        let (seen, unseen) = responses.split_at(missing.min(responses.len()));
        replay.actual.append(seen);
        replay.unseen.raw(unseen);
        self.compare();
    }

    /// Completes or fails a replay that has caught up with the client.
    fn compare(&mut self) {
        let Some(replay) = self
            .replay
            .as_ref()
            .filter(|it| it.actual.length == it.expected.length)
        else {
            return;
        };
        if replay.actual != replay.expected {
            return self.fail_replay(ReplayOutcome::DifferentResult);
        }
        if self.needs_conflict_check() {
            if replay.unseen.bytes().len() > MESSAGE_BYTES_MAX {
                self.fail_replay(ReplayOutcome::PossibleConflict);
            }
            return;
        }
        self.out.client.raw(replay.unseen.bytes());
        self.input.unread(replay.requests.bytes());
        (self.replay, self.relay.holds_commits, self.outcome) = Default::default();
        self.recording = Some(Box::new(Recording::refused(ReplayOutcome::Interrupted)));
        self.events.extend([
            Event::Replay(ReplayOutcome::Succeeded, None),
            Event::Kept(KeepReason::Replayed),
        ]);
    }

    /// Closing the connection undoes everything that the replay did, in whichever state it is.
    fn fail_replay(&mut self, outcome: ReplayOutcome) {
        if self.is_replaying() && self.has_connection() {
            self.fall_back(outcome);
            self.disconnect();
        }
    }

    pub(super) fn fall_back(&mut self, outcome: ReplayOutcome) {
        if let Some(replay) = self.replay.take() {
            let (relay, rollback) = replay.fallback;
            self.relay = relay;
            self.connection.input.discard_rest();
            self.report_rollback(&rollback);
            self.events.push_back(Event::Replay(outcome, None));
        }
    }
}
