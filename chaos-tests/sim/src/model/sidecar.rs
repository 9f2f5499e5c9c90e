//! The in-memory state of a sidecar process.

use std::collections::BTreeMap;

use pgha_core::decide::{
    JobKind, Local, Me, PhaseTracker, RaftView, Rationale, Readers, ReceivedReport,
};
use pgha_core::gate::GateSetting;
use pgha_core::lease::{Deadlines, Grantor, Hold, LeaseHolder, ReleaseHash};
use pgha_core::report::{MemberReport, ReleaseNote};
use pgha_core::{Epoch, MemberName, Mono, RaftId, TimelineId};

use crate::model::event::ReleaseSecret;
use crate::model::raft::ViewInputs;
use crate::model::shadow::ShadowWork;
use crate::model::wal::DeclaredSlotState;
use crate::time::Nanos;

/// A job and its number.
#[derive(Clone, Debug)]
pub struct RunningJob {
    /// The job's id, which distinguishes it from an earlier job that finishes late.
    pub id: u64,
    /// The kind of job.
    pub kind: JobKind,
    /// The timeline of the data, if the member knew of no assignment by the cluster when the job
    /// began.
    pub unassigned: Option<TimelineId>,
}

/// A sidecar's in-memory state.
#[derive(Debug)]
pub struct Sidecar {
    /// Its identity.
    pub me: Me,
    /// Its view of its own node.
    pub local: Local,
    /// The lease that it collects or holds.
    pub holder: Option<LeaseHolder<u64>>,
    /// When the lease was first held.
    pub held_since: Option<Mono>,
    /// When the next renewal is due.
    pub renews_at: Nanos,
    /// What the secret of the epoch that it collects or holds hashes to.
    pub release_hash: ReleaseHash,
    /// Release secrets that no guard currently holds.
    pub secrets: BTreeMap<Epoch, ReleaseSecret>,
    /// The guard that it started.
    pub guard: Option<u64>,
    /// When it was started.
    pub started: Nanos,
    /// Its part as a voter: the grants that it gives.
    pub grantor: Grantor<u64>,
    /// Releases that it verified.
    pub notes: BTreeMap<Epoch, ReleaseNote>,
    /// The gate.
    pub gate: GateSetting,
    /// The first epoch whose sessions the gate still has.
    pub session_epoch: Epoch,
    /// The reports that it received from other members.
    pub peers: BTreeMap<MemberName, ReceivedReport>,
    /// When each member sent its latest report.
    pub reported: BTreeMap<MemberName, Nanos>,
    /// When it noticed certain events.
    pub noticed: PhaseTracker,
    /// Raft, as far as it knows.
    pub raft: RaftMemory,
    /// A decision is due.
    pub decision_due: bool,
    /// The number of the latest wake timer; older timers are ignored.
    pub wake: u64,
    /// The last report that it sent, and when.
    pub last_report: Option<(MemberReport, Mono)>,
    /// A change of the synchronous standby set is being applied to PostgreSQL.
    pub synchronizing: bool,
    /// Copies of slots are being compared with the primary's.
    pub comparing: bool,
    /// Slot copies to install at the next start of PostgreSQL.
    pub loaded: BTreeMap<String, DeclaredSlotState>,
    /// The job that runs.
    pub job: Option<RunningJob>,
    /// The current work on its shadow instance.
    pub shadow: Option<ShadowWork>,
    /// The number of the latest request to follow a member. A job or a start increments it, which
    /// cancels the request.
    pub follow_sequence: u64,
    /// The adoption that is being written, for a grant.
    pub adopting: Option<Epoch>,
    /// The position that a holder reported is being written.
    pub persisting_position: bool,
    /// Since when PostgreSQL has not answered.
    pub silent_since: Option<Mono>,
    /// The applications that may read here.
    pub readers: Readers,
    /// Whether its read-only port admits clients.
    pub serves_readers: bool,
    /// Until when its health check lets load balancers send reads here.
    pub read_check_until: Option<Mono>,
    /// The reasons for its present state.
    pub why: Rationale,
    /// The data directory is being read after the tree ended.
    pub examining: bool,
    /// The last PostgreSQL to exit was a primary, and its end of WAL can be read.
    pub reads_end: bool,
    /// Sessions are being drained for a handover.
    pub draining: bool,
    /// The epoch for which it publishes itself to proxies as the primary.
    pub published: Option<Epoch>,
    /// When it last made test connections.
    pub links_tested_at: Mono,
    /// Whether it reports that commits, or its opening, wait for standbys.
    pub shows_blocked: bool,
    /// When it last saw its Raft store work.
    pub store_worked_at: Nanos,
}

/// What a member remembers of the Raft group.
#[derive(Clone, Debug, Default)]
pub struct RaftMemory {
    /// The Raft leader, if known, and when this member last heard from it.
    pub leader: Option<(usize, Mono)>,
    /// Leader only: when each follower last responded.
    pub answers: BTreeMap<RaftId, Mono>,
    /// What the Raft leader reported as committed.
    pub committed: usize,
    /// Whether a current Raft leader has reported the commit index since this process started.
    pub has_commit_index: bool,
    /// When leadership was last offered.
    pub transfer_tried: Option<Mono>,
    /// The proposal that is under way, and when it was made.
    pub proposal: Option<(u64, Mono)>,
    /// The view that decisions get.
    pub view: RaftView,
    /// The inputs from which `view` was computed.
    pub view_inputs: Option<ViewInputs>,
}

impl Sidecar {
    /// The deadlines of `epoch`, while it is held.
    pub fn deadlines(&mut self, epoch: Epoch, now: Mono) -> Option<Deadlines> {
        let holder = self.holder.as_mut().filter(|h| h.epoch() == epoch)?;
        match holder.hold(now) {
            Hold::Held(deadlines) => Some(deadlines),
            Hold::Collecting | Hold::Lapsed | Hold::Superseded | Hold::Over => None,
        }
    }
}
