//! The Raft leader runs the recorded operations. All that it knows of them is in the replicated
//! state, so the next leader continues where this one stopped.

use super::reports::Reports;
use crate::decide::{Decision, Input};
use crate::operation::{Change, Update};
use crate::steps::Next;
use crate::{Command, steps};

pub(super) fn advance(input: &Input<'_>, reports: &Reports<'_>, decision: &mut Decision) {
    for record in input.state.operations.running() {
        let blocked = input.local.leader.blocked.total(record.version);
        match steps::next(&reports.view(), record, blocked) {
            Next::Wait(_) => {}
            Next::Blocked(_) => decision.blocked.push(record.version),
            Next::Advance(transition, mut change) => {
                if let Some(Change::Failover(revoke)) = &mut change {
                    (revoke.leader, revoke.at) = (input.me.name.clone(), input.fresh.at.clone());
                }
                let update = Update::of(record, input.fresh.at.clone(), transition, change);
                decision.propose(Command::Track(Box::new(update)));
            }
        }
    }
}
