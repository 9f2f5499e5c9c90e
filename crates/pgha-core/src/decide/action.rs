//! What a decision orders.

use std::collections::BTreeMap;

use crate::decide::local::{JobKind, StopMode, Upstream};
use crate::report::{Fetch, MemberState, Role};
use crate::sync::SyncSet;
use crate::{Command, Epoch, Level, Lsn, MemberName, Mono, Reason, TimelineId};

/// One order. Idempotent: the same one again while it is being carried out changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write this epoch to disk as adopted.
    Adopt(Epoch),
    /// Collect and renew the lease of this epoch, and of no other.
    HoldLease(Epoch),
    /// Stop renewing.
    DropLease,
    /// Let bytes pass while the lease of this epoch is held.
    OpenGate(Epoch),
    /// Hold new connections, and end each session at its next point outside a transaction. A fast stop that follows
    /// waits a moment for the sessions, so that a client that is just logging in is not refused.
    DrainGate(Epoch),
    /// Let nothing pass.
    CloseGate,
    /// Start PostgreSQL as a standby without upstream.
    StartStandby {
        /// Keep it on this timeline.
        pinned: Option<TimelineId>,
    },
    /// Start PostgreSQL as a standby of this upstream. Only after a rewind to it: the data is consistent only once it
    /// has the upstream's WAL up to the end of the rewind.
    StartAttached(Upstream),
    /// Start PostgreSQL as the primary of this epoch, whose lease is held.
    StartPrimary(Epoch),
    /// Treat the running process tree as the primary of this epoch, with the deadline of its lease.
    Assume(Epoch),
    /// Stop PostgreSQL.
    Stop(StopMode),
    /// Follow this upstream.
    Follow(Upstream),
    /// Begin this job.
    Begin(JobKind),
    /// End the running job, however far it is.
    CancelJob,
    /// Declare the primary's PostgreSQL hung because its disk hangs: the lease is not renewed, and it is killed.
    Abandon,
    /// Keep exactly these of pgha's slots on the PostgreSQL of this member.
    KeepSlots(Vec<String>),
    /// Let go of the WAL before these points: the members of these slots stream from another member.
    AdvanceSlots(Vec<(String, Lsn)>),
    /// Keep slots that the users declared.
    KeepDeclared {
        /// Those to make, or to move to where the primary's are.
        keep: BTreeMap<String, Option<Lsn>>,
        /// Those to drop first, unless they are in use.
        drop: Vec<String>,
    },
    /// Compare copies of logical slots with those of the primary.
    CompareCopies {
        /// The primary.
        upstream: Upstream,
        /// Those to move to where the primary's are.
        copies: Vec<String>,
        /// Those to read, for the next start of PostgreSQL.
        load: Vec<String>,
    },
    /// Let commits wait for these standbys.
    Synchronize {
        /// The standbys.
        set: SyncSet<MemberName>,
        /// PostgreSQL's backends may not wait yet: make certain that they do.
        barrier: bool,
    },
    /// End the walsenders of these standbys, which come back at once.
    ReconnectStandbys(Vec<MemberName>),
    /// Let this member copy data or restart for copies of slots, and no other.
    GiveTurn(Option<MemberName>),
    /// Copy the data anew, as it has this damage.
    Repair(crate::flaws::Damage),
    /// Let a member fetch WAL that another one has, before it can become primary.
    OrderFetch(Fetch),
    /// Ask the poolers of all members to hold their clients for this handover.
    PausePools(u64),
    /// Prove to the other members that no process of this epoch's PostgreSQL is left.
    Release {
        /// The epoch.
        epoch: Epoch,
        /// Why PostgreSQL ended.
        why: String,
    },
    /// Propose to the Raft group.
    Propose(Box<Command>),
    /// Hand the Raft leadership over.
    TransferLeadership(MemberName),
}

/// What a member is and does, and why, from the facts of the decision.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Why {
    /// The role of its PostgreSQL.
    pub role: Role,
    /// What it does.
    pub state: MemberState,
    /// Why.
    pub reason: Option<Reason>,
    /// Details of the reason, with numbers.
    pub detail: Option<String>,
    /// It copies data, or waits for its turn to do so.
    pub wants_clone: bool,
    /// It waits for its turn to restart, or restarts, to take over copies of slots.
    pub wants_restart: bool,
    /// For the cluster as a whole: what the Raft leader waits for or refuses.
    pub cluster: Option<(Reason, String)>,
}

/// Orders, when to look again, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The orders, to be carried out in this order.
    pub actions: Vec<Action>,
    /// Look again then at the latest, whatever happens.
    pub wake_at: Mono,
    /// Why.
    pub why: Why,
}

impl Decision {
    /// Nothing to do before `wake_at`.
    pub fn idle(wake_at: Mono) -> Self {
        Self {
            actions: Vec::new(),
            wake_at,
            why: Why::default(),
        }
    }

    /// Orders `action`.
    pub fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Proposes `command` to the Raft group.
    pub(super) fn propose(&mut self, command: Command) {
        self.act(Action::Propose(Box::new(command)));
    }

    /// Keeps the first proposal that every program understands: the others are due again once that one is applied.
    pub(super) fn proposes_one(&mut self, level: Level) {
        // A level is raised once every program knows the next one.
        let is_known = |command: &Command| {
            command.level() <= level || matches!(command, Command::RaiseLevel { .. })
        };
        let mut proposes = false;
        self.actions.retain(|action| match action {
            Action::Propose(command) => {
                is_known(command) && !std::mem::replace(&mut proposes, true)
            }
            _ => true,
        });
    }

    /// Looks again at `at` or sooner. A time that has passed is ignored: this decision covers it, and to wake for it
    /// would repeat the decision without end.
    pub fn wake(&mut self, now: Mono, at: Mono) {
        if at > now {
            self.wake_at = self.wake_at.min(at);
        }
    }

    /// Says what the member is and does.
    pub fn is(&mut self, role: Role, state: MemberState, reason: impl Into<Option<Reason>>) {
        self.why.role = role;
        self.why.state = state;
        self.why.reason = reason.into();
    }
}
