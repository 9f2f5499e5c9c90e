//! The output of a decision: actions and their explanation.

use std::collections::BTreeMap;

use crate::decide::local::{JobKind, StepDown, StopMode, Upstream};
use crate::lineage::Fork;
use crate::operation::{Maintenance, RequestId};
use crate::report::{Fetch, MemberState, Role};
use crate::sync::SyncSet;
use crate::{Command, Epoch, Level, Lsn, MemberName, Mono, Reason, TimelineId};

/// One action. Idempotent: repeating it while it is in progress changes nothing.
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
    /// Hold new connections, and disconnect each session once it is outside a transaction. A
    /// subsequent fast stop waits briefly for the sessions, so that a client that is just logging
    /// in is not refused.
    DrainGate(Epoch),
    /// Let nothing pass.
    CloseGate,
    /// Start PostgreSQL as a standby without upstream.
    StartStandby {
        /// Keep it on this timeline.
        pinned: Option<TimelineId>,
    },
    /// Start PostgreSQL as a standby of this upstream. Only after a rewind to it: the data is
    /// consistent only once it has the upstream's WAL up to the end of the rewind.
    StartAttached(Upstream),
    /// Start PostgreSQL as the primary of this epoch, whose lease is held.
    StartPrimary(Epoch),
    /// Treat the running process tree as the primary of this epoch, with the deadline of its lease.
    Assume(Epoch),
    /// Stop PostgreSQL.
    Stop(StopMode),
    /// Follow this upstream.
    Follow(Upstream),
    /// Record that the upstream just set is verified to be on this timeline.
    ExpectTimeline(TimelineId, Fork),
    /// Begin this job.
    Begin(JobKind),
    /// Cancel the running job, whatever its progress.
    CancelJob,
    /// Declare the primary's PostgreSQL hung because its disk hangs: the lease is not renewed, and
    /// it is killed.
    Abandon,
    /// Record that the primary stops because of an impairment.
    StepDown(StepDown),
    /// Terminate the sessions that block WAL replay.
    UnblockReplay,
    /// Keep exactly these of pgha's slots on the PostgreSQL of this member.
    KeepSlots(Vec<String>),
    /// Advance these slots to release WAL, because their members stream from another member.
    AdvanceSlots(Vec<(String, Lsn)>),
    /// Keep slots that the users declared.
    KeepDeclared {
        /// The slots to create, or to advance to the primary's position.
        keep: BTreeMap<String, Option<Lsn>>,
        /// The slots to drop first, unless they are in use.
        drop: Vec<String>,
    },
    /// Compare copies of logical slots with those of the primary.
    CompareCopies {
        /// The primary.
        upstream: Upstream,
        /// The copies to advance to the primary's position.
        copies: Vec<String>,
        /// The slots to load for the next start of PostgreSQL.
        load: Vec<String>,
    },
    /// Make commits wait for these standbys.
    Synchronize {
        /// The standbys.
        set: SyncSet<MemberName>,
        /// Backends might not be waiting for standbys yet, so ensure that they do.
        barrier: bool,
    },
    /// Terminate the walsenders of these standbys, which reconnect at once.
    ReconnectStandbys(Vec<MemberName>),
    /// Allow only this member to clone, or to restart for slot copies.
    GiveTurn(Option<MemberName>),
    /// Re-clone to repair this corruption.
    Repair(crate::integrity::Corruption),
    /// Accept the request of an operation.
    Maintain(RequestId, Maintenance),
    /// Give up a request whose operation has ended.
    Withdraw(RequestId),
    /// Let a member fetch WAL that another one has, before it can become primary.
    RequestFetch(Fetch),
    /// Ask the poolers of all members to hold their clients for this handover.
    PausePools(u64),
    /// Terminate a batch of idle sessions, ahead of a planned stop.
    DisconnectIdle,
    /// Prove to the other members that no process of this epoch's PostgreSQL will run again.
    Release {
        /// The epoch.
        epoch: Epoch,
        /// Why PostgreSQL exited.
        why: String,
    },
    /// Propose to the Raft group.
    Propose(Box<Command>),
    /// Hand the Raft leadership over.
    TransferLeadership(MemberName),
}

impl Action {
    /// Whether it starts PostgreSQL or a job in the data directory.
    pub const fn uses_data(&self) -> bool {
        matches!(
            self,
            Self::StartStandby { .. }
                | Self::StartAttached(_)
                | Self::StartPrimary(_)
                | Self::Begin(_)
        )
    }
}

/// A member's role and state as of a decision, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Rationale {
    /// The role of its PostgreSQL.
    pub role: Role,
    /// Its current state.
    pub state: MemberState,
    /// The reason for the state.
    pub reason: Option<Reason>,
    /// Details of the reason, with numbers.
    pub detail: Option<String>,
    /// The member is cloning, or waiting for its turn to.
    pub wants_clone: bool,
    /// The member is restarting to install slot copies, or waiting for its turn to.
    pub wants_restart: bool,
    /// For the cluster as a whole: what the Raft leader waits for or refuses.
    pub cluster: Option<(Reason, String)>,
}

/// The actions to take, when to decide again, and the explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The actions, to be executed in sequence.
    pub actions: Vec<Action>,
    /// The latest time for the next decision.
    pub wake_at: Mono,
    /// The state and reason to report.
    pub why: Rationale,
    /// Whether proxies should detach their sessions, because PostgreSQL is about to stop.
    pub drains_proxies: bool,
    /// Whether idle sessions should leave, while the others continue.
    pub drains_idle: bool,
    /// The planned work that is blocked, for [`crate::steps::BlockedTimes`].
    pub blocked: Vec<u64>,
    /// The data members to whose ports test connections are due, every [`super::LINK_TEST_INTERVAL`].
    pub tests_links: Vec<MemberName>,
    /// Whether to test the primary's port for clients, with [`super::PortTests`].
    pub tests_port: bool,
    /// The next value of [`crate::decide::Leading::outranked_since`].
    pub outranked_since: Option<Mono>,
}

impl Decision {
    /// Nothing to do before `wake_at`.
    pub fn idle(wake_at: Mono) -> Self {
        Self {
            actions: Vec::new(),
            wake_at,
            why: Rationale::default(),
            drains_proxies: false,
            drains_idle: false,
            blocked: Vec::new(),
            tests_links: Vec::new(),
            tests_port: false,
            outranked_since: None,
        }
    }

    /// Appends `action`.
    pub fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Proposes `command` to the Raft group.
    pub(super) fn propose(&mut self, command: Command) {
        self.act(Action::Propose(Box::new(command)));
    }

    /// Keeps only the first proposal that every member supports. The others come up again once it
    /// is applied.
    pub(super) fn keep_first_proposal(&mut self, level: Level) {
        // A level is raised only once every member supports the next one.
        let is_raise = |command: &Command| matches!(command, Command::RaiseLevel { .. });
        let raises = |action: &Action| matches!(action, Action::Propose(it) if is_raise(it));
        let can_rise = self.actions.iter().any(raises);
        // A command that is too large must not hold back the level that allows it. If the level
        // cannot rise, the command is proposed anyway, so that its error is reported.
        let waits = |command: &Command| can_rise && command.clone().into_entries(level).is_err();
        let is_known =
            |command: &Command| is_raise(command) || (command.level() <= level && !waits(command));
        let mut proposes = false;
        self.actions.retain(|action| match action {
            Action::Propose(command) => {
                is_known(command) && !std::mem::replace(&mut proposes, true)
            }
            _ => true,
        });
    }

    /// Schedules the next decision for `at` or sooner. A past time is ignored: this decision covers
    /// it, and waking for it would cause a busy loop.
    pub fn wake(&mut self, now: Mono, at: Mono) {
        if at > now {
            self.wake_at = self.wake_at.min(at);
        }
    }

    /// Sets the role, state and reason that the member reports.
    pub fn set_state(&mut self, role: Role, state: MemberState, reason: impl Into<Option<Reason>>) {
        self.why.role = role;
        self.why.state = state;
        self.why.reason = reason.into();
    }
}
