//! Runs a lost transaction again on the new server (decision 0053).
//!
//! The relay is rewound to the start of the transaction, and handles the recorded requests as if
//! the client sent them. Its responses are compared instead of sent, up to the point that the client
//! has reached. Nothing commits before they have turned out to be identical.
//!
//! Identical responses do not show what a statement has written, and row locks are lost with their
//! server. So the answered statements must have had no transaction ID, in both attempts.

use super::{Event, Phase, Session};
use crate::reason::{KeepReason, ReplayOutcome};
use crate::recording::{Recording, Transcript};
use crate::relay::{Handled, Relay};
use crate::wire::{Reader, Writer};

/// How the client learns of a lost transaction.
#[derive(Default)]
struct Rollback {
    responses: Writer,
    /// The request in flight, if it is sent again.
    repeated: Vec<u8>,
}

/// A replay whose responses have not caught up with the client yet.
pub(super) struct Replay {
    requests: Reader,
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

    /// Gives up a replay in progress. The client gets the error for a lost transaction.
    pub fn cancel_replay(&mut self) {
        self.fail_replay(ReplayOutcome::Interrupted);
        self.advance();
    }

    /// Prepares to replay whatever was in progress, or else fails it.
    pub(super) fn replay_or_roll_back(&mut self) {
        let rewound = self.recording.take().map(|mut recording| {
            if let Some(outcome) = recording.refusal {
                return Err(outcome);
            } else if !self.connection.allows_replay {
                return Err(ReplayOutcome::Forced);
            }
            let relay = self
                .relay
                .rewound(std::mem::take(&mut recording.prepared))?;
            match recording.responses.may_show_writes {
                true => Err(ReplayOutcome::PossibleConflict),
                false => Ok((relay, recording)),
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
                    requests,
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

    /// Whether the open transaction is being replayed, or still could be.
    pub(super) fn may_replay(&self) -> bool {
        let recording = self.recording.as_ref();
        self.is_replaying() || recording.is_some_and(|it| it.refusal.is_none())
    }

    /// Sends the next recorded message. Returns true if it has made progress.
    pub(super) fn continue_replay(&mut self) -> bool {
        let (Some(replay), Phase::Relaying) = (&mut self.replay, &self.phase) else {
            return false;
        };
        let start = self.out.client.bytes().len();
        let next = replay.requests.peek().unwrap_or_default();
        match next.map(|message| self.relay.handle_client(message, &mut self.out)) {
            Some(Handled::Forwarded | Handled::Dropped) => {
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

    /// Records the client's output from `start` on. In a replay, removes what the client already has.
    pub(super) fn record_responses(&mut self, start: usize) {
        let responses = &self.out.client.bytes()[start..];
        self.recording.take_if(|_| self.relay.is_idle());
        let is_unchecked = self.relay.has_unchecked_results();
        if let Some(recording) = self.recording.as_mut().filter(|it| it.refusal.is_none()) {
            recording.responses.append(responses, is_unchecked);
        }
        let (Some(replay), true) = (&mut self.replay, self.connection.is_attached) else {
            return;
        };
        let responses = self.out.client.split_off(start);
        let missing = replay.expected.length - replay.actual.length;
        let (seen, unseen) = responses.split_at(missing.min(responses.len()));
        replay.actual.append(seen, is_unchecked);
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
        if replay.actual.may_show_writes {
            // Otherwise, the server has yet to say whether this attempt has an ID.
            if self.relay.has_xid() || replay.unseen.is_full() {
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
