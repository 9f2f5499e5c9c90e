//! What a leader does when acknowledgements are late.

use pgha_core::Mono;

use crate::clock::HEARTBEAT;
use crate::core::Core;
use crate::core::leader_contact::Presence;

/// For how many leases a leader without a quorum is silent: longer than any voter's patience, which the irregular
/// heartbeats of such a leader extend like packet loss.
const SILENT_LEASES: u32 = 6;
/// For how many leases it sends heartbeats in between.
const HEARD_LEASES: u32 = 2;

/// The heartbeats of a leader that no quorum answers.
///
/// If the leader's messages arrive but no answer comes back, its heartbeats keep the other voters from
/// electing a leader that could lead. So it falls silent now and then, for long enough that they may
/// elect one. It does not stay silent for good, as it may be the only member whose log is new enough to
/// lead.
#[derive(Default)]
pub(crate) struct Pulse {
    phase: Option<Phase>,
}

/// The phase of a leader without a quorum.
#[derive(Clone, Copy)]
struct Phase {
    silent: bool,
    until: Mono,
}

impl Pulse {
    /// Does what is due for a leader, and returns when to look again.
    pub(crate) fn lead(&mut self, core: &Core, now: Mono) -> Mono {
        let next_ping = ping_overdue(core, now);
        let is_fresh = matches!(core.presence(now), Presence::Fresh(_));
        // Answered pings prove that the network works in both directions again.
        if is_fresh || core.reaches_quorum_since(now) < now {
            self.rest(core);
            return next_ping;
        }
        let phase = match self.phase {
            Some(phase) if phase.until > now => phase,
            Some(phase) => turn(core, now, !phase.silent),
            None => turn(core, now, false),
        };
        self.phase = Some(phase);
        phase.until.min(next_ping)
    }

    /// Sends heartbeats again, because a quorum answers or this member does not lead any more.
    pub(crate) fn rest(&mut self, core: &Core) {
        if self.phase.take().is_some_and(|phase| phase.silent) {
            core.raft.runtime_config().heartbeat(true);
        }
    }
}

/// Pings each member whose acknowledgement is overdue. Returns when the next one may be.
fn ping_overdue(core: &Core, now: Mono) -> Mono {
    let server = core.server();
    let members = server.membership_config.nodes().map(|(id, _)| *id);
    let due = members.filter(|id| *id != core.my_id()).map(|id| {
        let acked = core.links.acks.newest(&server.vote, id);
        let due = acked.unwrap_or_default() + core.links.pace([id], now).overdue();
        if due > now {
            return due;
        }
        core.pings.of(id).notify_one();
        now + HEARTBEAT
    });
    due.min().unwrap_or_else(|| now + core.pace(now).lease())
}

fn turn(core: &Core, now: Mono, silent: bool) -> Phase {
    tracing::debug!(silent, "no quorum answers this leader");
    core.raft.runtime_config().heartbeat(!silent);
    let leases = if silent { SILENT_LEASES } else { HEARD_LEASES };
    Phase {
        silent,
        until: now + core.pace(now).lease() * leases,
    }
}
