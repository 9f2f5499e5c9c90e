//! What a leader does when acknowledgements are late.

use pgha_core::Mono;

use crate::clock::HEARTBEAT_INTERVAL;
use crate::core::Core;
use crate::core::leader_contact::LeaderPresence;

/// For how many leases a leader without a quorum pauses its heartbeats. This exceeds every voter's
/// election timeout, even though irregular heartbeats extend that as packet loss does.
const SILENT_LEASES: u32 = 6;
/// For how many leases the leader sends heartbeats between two pauses.
const SENDING_LEASES: u32 = 2;

/// Controls the heartbeats of a leader that no quorum answers.
///
/// If the leader's messages arrive but the replies are lost, its heartbeats prevent the other
/// voters from electing a working leader. So it pauses them periodically, long enough for an
/// election. It does not stop permanently, because it may be the only member whose log is recent
/// enough to be elected.
#[derive(Default)]
pub(crate) struct HeartbeatControl {
    phase: Option<Phase>,
}

/// The phase of a leader without a quorum.
#[derive(Clone, Copy)]
struct Phase {
    silent: bool,
    until: Mono,
}

impl HeartbeatControl {
    /// Runs the leader's periodic work, and returns when it is next due.
    pub(crate) fn tick(&mut self, core: &Core, now: Mono) -> Mono {
        let next_ping = ping_overdue(core, now);
        let is_fresh = matches!(core.leader_presence(now), LeaderPresence::Fresh(_));
        // Answered pings prove that the network works in both directions again.
        if is_fresh || core.quorum_reachable_since(now) < now {
            self.resume(core);
            return next_ping;
        }
        let phase = match self.phase {
            Some(phase) if phase.until > now => phase,
            Some(phase) => enter_phase(core, now, !phase.silent),
            None => enter_phase(core, now, false),
        };
        self.phase = Some(phase);
        phase.until.min(next_ping)
    }

    /// Resumes heartbeats, because a quorum answers or this member is no longer the leader.
    pub(crate) fn resume(&mut self, core: &Core) {
        if self.phase.take().is_some_and(|phase| phase.silent) {
            core.raft.runtime_config().heartbeat(true);
        }
    }
}

/// Pings each member whose acknowledgement is overdue. Returns when the next one can become
/// overdue.
fn ping_overdue(core: &Core, now: Mono) -> Mono {
    let server = core.server_metrics();
    let members = server.membership_config.nodes().map(|(id, _)| *id);
    let due = members.filter(|id| *id != core.my_id()).map(|id| {
        let acked = core.transport.acks.newest(&server.vote, id);
        let due = acked.unwrap_or_default() + core.transport.pace([id], now).overdue_after();
        if due > now {
            return due;
        }
        core.pings.trigger(id).notify_one();
        now + HEARTBEAT_INTERVAL
    });
    due.min().unwrap_or_else(|| now + core.pace(now).lease())
}

fn enter_phase(core: &Core, now: Mono, silent: bool) -> Phase {
    tracing::debug!(silent, "this Raft leader cannot reach a quorum");
    core.raft.runtime_config().heartbeat(!silent);
    let leases = if silent {
        SILENT_LEASES
    } else {
        SENDING_LEASES
    };
    Phase {
        silent,
        until: now + core.pace(now).lease() * leases,
    }
}
