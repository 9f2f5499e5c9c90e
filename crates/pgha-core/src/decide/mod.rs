//! The reconciliation and failover logic: one pure function, shared by the daemon, the simulator
//! and the tests.
//!
//! Each `member` decides about its own PostgreSQL, and describes the result in its `report`. From
//! those reports, the Raft `leader` decides what to propose.

mod action;
mod input;
mod latency;
mod leader;
mod local;
mod member;
mod phase_tracker;
mod raft_view;
mod report;
#[cfg(test)]
mod tests;
mod timers;

pub use action::{Action, Decision, Rationale};
pub use input::{AppliedTimes, ExternalValues, Input, Me, ReceivedReport};
pub use latency::latency;
pub use leader::synchronous::unsettled_replication;
pub use local::{
    AbandonedRecord, Data, DataCluster, DeclaredSlots, Epochs, Failures, Faults, Host, Job,
    JobDone, JobFailure, JobKind, LastRun, Leading, LeaseView, Local, LocalGrant, ObservedSource,
    PORT_TEST_INTERVAL, Planned, PortTests, Preparation, Probe, Receivers, Releasable, Requests,
    Run, Sender, ShadowData, SlotComparison, SlotCopies, SlotError, StepDown, StopMode, Stream,
    Synchronized, Tree, Unreplayed, Upstream, UserSlot, Wal,
};
pub use member::commits::commits_finding;
pub use member::declared_slots::slot_finding;
pub use member::divergence::may_rewind_unsaved;
pub use member::drain::{DRAIN_TIMEOUT, IDLE_MIN};
pub use member::handover::pools_paused_for;
pub use member::links::{LINK_TEST_TIMEOUT, link_test_interval};
pub use member::wal_position::wal_position;
pub use phase_tracker::PhaseTracker;
pub use raft_view::{RaftFacts, RaftView};
pub use report::downtime::last_writable;
pub use report::read::{Readers, ReplayProgress, STALE_READ_TIMEOUT, read_status, replay_progress};
pub use report::report;
pub use timers::CATCH_UP_TIMEOUT;

pub use crate::member::{is_member_slot, slot_name};

/// Decides what this member does now, and why.
pub fn decide(input: &Input<'_>) -> Decision {
    let mut decision = Decision::idle(input.now + timers::POLL_INTERVAL);
    member::decide(input, &mut decision);
    leader::decide(input, &mut decision);
    decision
}
