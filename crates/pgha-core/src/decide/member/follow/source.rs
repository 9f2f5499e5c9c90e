//! What a member of a standby cluster can get from the source. One data member replicates from it,
//! and the others from that member.

use super::upstream::{is_cycle, may_return_to};
use crate::decide::member::clones::is_clone_source;
use crate::decide::timers::ABSENCE_TIMEOUT;
use crate::decide::{Decision, Input, ObservedSource, Tree, Upstream};
use crate::report::{MemberReport, MemberState, Role};
use crate::{Level, MemberName, Reason, Source, SourceStatus};

/// How much WAL a relay is assumed to retain. It keeps no slots for the other members.
const RELAY_LAG_MAX: u64 = 64 << 20;

/// The source's last answer, if it is recent.
pub(in crate::decide) fn recent_source<'a>(input: &'a Input<'_>) -> Option<&'a ObservedSource> {
    let observed = input.local.stream.source.as_ref()?;
    (input.now < observed.at + ABSENCE_TIMEOUT).then_some(observed)
}

/// The source's status for this member's report. Reports are frequent, so they repeat its history
/// only until the cluster has adopted it.
pub(in crate::decide) fn source_report(input: &Input<'_>) -> Option<SourceStatus> {
    let SourceStatus { history, end } = &recent_source(input)?.status;
    let history = match input.state.level >= Level::V0_7 && input.state.has_history_of(history) {
        true => history.abridged(),
        false => history.clone(),
    };
    Some(SourceStatus { history, end: *end })
}

/// The source's recent answer, if the cluster has adopted its timeline history.
pub(super) fn usable_source<'a>(
    input: &'a Input<'_>,
    source: &Source,
) -> Option<&'a ObservedSource> {
    let observed = recent_source(input)?;
    let is_named = source.addresses.contains(&observed.address);
    (is_named && input.state.has_history_of(&observed.status.history)).then_some(observed)
}

/// Whether the upstream keeps disconnecting the receiver, and there is no other one to try. A bad
/// link does that too, so the source's own files have the last word.
pub(super) fn lacks_required_wal(input: &Input<'_>) -> bool {
    let local = input.local;
    let has_left_member = (local.stream.left_upstream.as_ref())
        .is_some_and(|(node, _)| input.state.members.contains_key(node));
    let oldest = recent_source(input).and_then(|it| it.oldest_wal);
    let is_on_source = oldest
        .zip(local.wal.settled.as_ref())
        .is_some_and(|(oldest, own)| oldest <= own.end);
    local.stream.receivers.are_rejected()
        && !has_left_relay(input)
        && (has_left_member || !is_on_source)
}

/// Serves reads until the source answers.
pub(super) fn wait_for_source(input: &Input<'_>, source: &Source, decision: &mut Decision) {
    let role = match input.local.tree {
        Tree::Standby { .. } => Role::Replica,
        Tree::Unknown | Tree::Empty | Tree::Primary { .. } => Role::None,
    };
    // A failover there, or a planned switch of sites, is over within seconds.
    let since = input
        .local
        .stream
        .source
        .as_ref()
        .map_or(input.since.phase, |it| it.at);
    let is_overdue =
        input.now >= since + ABSENCE_TIMEOUT && input.local.stream.source_error.is_some();
    let reason = if is_overdue {
        Reason::SourceUnavailable
    } else {
        Reason::StandbyCluster
    };
    decision.set_state(role, MemberState::Fenced, reason);
    let why = input.local.stream.source_error.as_deref();
    let why = why.unwrap_or("no response yet");
    decision.why.detail = Some(format!("waiting for {}: {why}", source.name()));
}

/// The upstream to follow. The present one stays if there is no other, and until rewound data is
/// consistent.
pub(super) fn upstream(input: &Input<'_>, source: &Source) -> Option<Upstream> {
    let (present, best) = (
        input.local.run.upstream.clone(),
        best_upstream(input, source),
    );
    match input.local.wal.rewound {
        Some(_) => present.or(best),
        None => best.or(present),
    }
}

/// The member that an operator named while it streams, or else the relay, or else the source.
fn best_upstream(input: &Input<'_>, source: &Source) -> Option<Upstream> {
    let own = input.state.members.get(&input.me.name)?;
    let named = own.tags.replicate_from.as_ref();
    let through = named.filter(|name| {
        streaming_report(input, name).is_some() && !is_cycle(input.state, &input.me.name, name)
    });
    if let Some(name) = through.or_else(|| relay(input).filter(|_| named.is_none())) {
        return Some(Upstream {
            node: name.clone(),
            epoch: input.state.epoch,
            slot: String::new(),
            address: input.state.members.get(name)?.addresses.postgres.clone(),
        });
    }
    source_upstream(input, source).filter(|_| named.is_none() || !own.tags.no_fallback)
}

/// The first member by name that streams from the source. The others stream from it, so WAL crosses
/// between sites only once.
fn relay<'a>(input: &Input<'a>) -> Option<&'a MemberName> {
    let (state, local) = (input.state, input.local);
    let earlier = state
        .data_members()
        .filter(|(name, member)| **name < input.me.name && member.tags.replicate_from.is_none());
    earlier.map(|(name, _)| name).find(|name| {
        let Some(report) = streaming_report(input, name) else {
            return false;
        };
        let is_first = (report.upstream.as_ref()).is_some_and(|it| !state.members.contains_key(it));
        let is_present = local
            .run
            .upstream
            .as_ref()
            .is_some_and(|it| it.node == **name);
        let ends = local.run.probe.as_ref().zip(report.received);
        let is_close =
            ends.is_some_and(|(own, end)| own.received.0.abs_diff(end.0) <= RELAY_LAG_MAX);
        is_first && (is_present || is_close && may_return_to(input, name))
    })
}

/// Whether the last upstream was a member that no operator has named. The source may still have the
/// WAL that it lacked.
fn has_left_relay(input: &Input<'_>) -> bool {
    let (members, left) = (
        &input.state.members,
        input.local.stream.left_upstream.as_ref(),
    );
    let named = members
        .get(&input.me.name)
        .and_then(|own| own.tags.replicate_from.as_ref());
    named.is_none() && left.is_some_and(|(node, _)| members.contains_key(node))
}

pub(super) fn source_upstream(input: &Input<'_>, source: &Source) -> Option<Upstream> {
    let observed = usable_source(input, source)?;
    Some(Upstream {
        node: source_name(observed),
        epoch: input.state.epoch,
        slot: observed.slot.clone().unwrap_or_default(),
        address: observed.address.clone(),
    })
}

/// Names the source by its address. This cannot collide, because no member name has a port.
pub(super) fn source_name(observed: &ObservedSource) -> MemberName {
    MemberName(observed.address.clone())
}

/// The report of a member that is streaming the cluster's data.
fn streaming_report<'a>(input: &'a Input<'_>, name: &MemberName) -> Option<&'a MemberReport> {
    input.live_report(name).filter(|report| {
        report.state == MemberState::Streaming
            && report.system_identifier == input.state.system_identifier
    })
}

/// A streaming member, so that the data crosses between sites only once, or else the source.
pub(super) fn clone_source(input: &Input<'_>, observed: &ObservedSource) -> MemberName {
    let is_source = |name: &&MemberName| {
        streaming_report(input, name)
            .is_some_and(|it| is_clone_source(input, it, Some(observed.status.end)))
    };
    let member = input.peers.keys().find(is_source);
    member.cloned().unwrap_or_else(|| source_name(observed))
}

/// Without a primary to assign turns, members clone in the order of their names.
pub(super) fn has_turn(input: &Input<'_>) -> bool {
    !input
        .live_reports()
        .any(|report| report.wants_clone && report.name < input.me.name)
}
