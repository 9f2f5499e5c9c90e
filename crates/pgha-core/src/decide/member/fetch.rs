//! A candidate's part in a WAL fetch, which the Raft leader's report asks for. It withdraws its
//! answer to the Revoke, and gives a new one once it has everything.

use std::time::Duration;

use super::{links, verified_stream};
use crate::decide::{Action, Decision, Input, Upstream};
use crate::lineage::{Position, Verdict};
use crate::report::{Fetch, MemberState, Port, Role};
use crate::state::{Fitness, Revoked};
use crate::{Lsn, MemberName, Reason, TimelineId};

/// How long an election waits for the WAL. If it cannot proceed without, it retries after a delay
/// of the same length.
pub(in crate::decide) const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(in crate::decide) fn describe_fetch(fetch: &Fetch) -> String {
    let Fetch { member, from, .. } = fetch;
    format!("{member} is fetching WAL from {from}, which is further ahead but will not be promoted")
}

pub(in crate::decide) fn wal_extent(position: &Position) -> (TimelineId, Lsn) {
    (position.timeline, position.end)
}

/// Whether data at `own` may stream up to the position of `source` and be promoted afterwards (P7).
/// A timeline without its fork id is valid only on the member that it was assigned to, and on a
/// standby that can prove that it streamed from there.
pub(in crate::decide) fn may_stream(
    input: &Input<'_>,
    own: &Position,
    source: &MemberName,
    target: &Position,
) -> bool {
    let (state, lineage) = (input.state, &input.state.lineage);
    state.fitness(source, target) == Fitness::OnHistory
        && lineage.check(own, target.timeline) == Verdict::OnHistory
}

/// The fetch request that the Raft leader includes in its report.
pub(in crate::decide) fn reported(input: &Input<'_>) -> Option<Fetch> {
    let (fetch, at) = input.local.leader.fetch.as_ref()?;
    let is_active =
        input.raft.leads && input.now < *at + FETCH_TIMEOUT + input.local.host.latency * 2;
    is_active.then(|| fetch.clone())
}

/// Fetches WAL if the Raft leader asked this member to. Returns false if the member has everything
/// or cannot get it, and then answers the Revoke.
pub(super) fn fetch_if_requested(
    input: &Input<'_>,
    revoked: &Revoked,
    decision: &mut Decision,
) -> bool {
    let others = input.peers.keys().filter_map(|name| input.fresh(name));
    let mut requests = others
        .filter_map(|report| report.fetch.clone())
        .chain(reported(input));
    let is_mine = |fetch: &Fetch| fetch.index == revoked.index && fetch.member == input.me.name;
    let Some(fetch) = requests.find(is_mine) else {
        return false;
    };
    let source = input.peers.get(&fetch.from).map(|peer| &peer.report);
    let position = source.and_then(|report| report.wal_position.as_ref());
    let Some(position) = position.filter(|position| position.index == revoked.index) else {
        return false;
    };
    if links::report(input).fails(&fetch.from, Port::Postgres) {
        return false;
    }
    let target = &position.position;
    let upstream = input.local.run.upstream.as_ref();
    match upstream {
        Some(upstream) if upstream.node == fetch.from && upstream.slot.is_empty() => {
            let probe = input.local.run.probe.as_ref();
            if probe.is_some_and(|probe| probe.received >= target.end) {
                return false;
            }
        }
        Some(_) => return false,
        None => {
            let Some(own) = input.settled_position() else {
                return false;
            };
            let lacks = wal_extent(own) < wal_extent(target);
            let may = input.state.fitness(&input.me.name, own) == Fitness::OnHistory
                && may_stream(input, own, &fetch.from, target);
            let Some(address) = input
                .state
                .members
                .get(&fetch.from)
                .filter(|_| lacks && may)
            else {
                return false;
            };
            decision.act(Action::Follow(Upstream {
                node: fetch.from.clone(),
                epoch: input.state.granted_epoch(),
                // The source keeps no slot for this member, but still has the most recent WAL.
                slot: String::new(),
                address: address.addresses.postgres.clone(),
            }));
            verified_stream::expect(input, target.timeline, decision);
        }
    }
    decision.set_state(Role::Replica, MemberState::Fenced, Reason::Revoking);
    decision.why.detail = Some(describe_fetch(&fetch));
    true
}
