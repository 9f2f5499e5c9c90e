//! Whether the cluster is healthy: a primary serves, and every other member follows it. A member
//! that is permanently broken, or cannot reach a member that it needs, is exempt.

use std::collections::BTreeSet;

use pgha_core::decide::Action;
use pgha_core::major_upgrade::Stage;
use pgha_core::report::MemberState;
use pgha_core::{Command, MemberKind, RaftId, Reason};

use crate::faults::fault::PermanentFault;
use crate::model::World;
use crate::model::node::Node;

/// Why the cluster is not healthy, or `None` if it is.
pub(super) fn unhealthy_reason(world: &World) -> Option<String> {
    let Some(record) = world.truth.primary() else {
        return Some(format!(
            "no primary: {:?} {}",
            world.truth.phase,
            describe_members(world)
        ));
    };
    if !record.opened {
        return Some(format!(
            "{} has not opened: {}",
            record.node,
            describe_members(world)
        ));
    }
    let primary = world.index_of(&record.node);
    let data = primary.and_then(|primary| world.nodes[primary].disk.data.as_ref());
    let (Some(primary), Some(data)) = (primary, data) else {
        return Some(format!("the primary {} has no data", record.node));
    };
    if world.truth.handover.is_some() {
        return Some("a handover is under way".to_owned());
    }
    if let Some(record) = world.truth.operations.running().next() {
        return Some(format!(
            "the {} is at {:?}: {}",
            record.title,
            record.step(),
            describe_members(world)
        ));
    }
    if let Some(problem) = upgrade_problem(world) {
        return Some(problem);
    }
    let mut members = world.truth.data_members();
    let tagged = members.any(|(_, member)| member.tags.replicate_from.is_some());
    let tagged = tagged && world.transcript.is_none();
    if world.truth.paused || world.truth.scheduled.is_some() || tagged {
        return Some("an operator's order is in force".to_owned());
    }
    if let Some(problem) = membership_problem(world).or_else(|| level_problem(world)) {
        return Some(problem);
    }
    // A hung agent does not resume its pooler, just as it does not update its routes.
    let acts = (0..world.nodes.len())
        .filter(|node| !world.has_permanent_fault(*node, PermanentFault::Agent));
    let runs = acts.filter_map(|node| world.nodes[node].sidecar.as_ref());
    let mut pools = runs.flat_map(|sidecar| &sidecar.local.planned.pools);
    if pools.any(|pool| pool.paused.is_some()) {
        return Some("a pooler holds its clients".to_owned());
    }
    let mut sidecars = world.nodes.iter().filter_map(|it| it.sidecar.as_ref());
    if sidecars.any(|it| it.local.planned.shutting_down) {
        return Some("a sidecar is about to exit".to_owned());
    }
    let end = data.end();
    for (index, node) in world.nodes.iter().enumerate() {
        // A member that cannot be promoted still has to stream.
        let may_be_absent = is_exempt(world, index)
            && !world.has_permanent_fault(index, PermanentFault::Promotions);
        if index != primary && may_be_absent {
            continue;
        }
        let Some(sidecar) = &node.sidecar else {
            return Some(format!("{} does not run", node.name));
        };
        let good = match node.kind {
            MemberKind::Witness => true,
            MemberKind::Data if index == primary => {
                sidecar.gate.epoch == record.epoch
                    && sidecar.gate.is_open(node.now(world.now))
                    && sidecar.why.state != MemberState::Stopping
            }
            MemberKind::Data => {
                sidecar.why.state == MemberState::Streaming
                    && (sidecar.local.slots.copies.ready.is_empty() || !is_turn_taken(world))
                    && node
                        .disk
                        .data
                        .as_ref()
                        .is_some_and(|data| data.end().bytes_behind(end) < 64 << 10)
            }
        };
        if !good {
            return Some(describe_members(world));
        }
    }
    None
}

/// Whether a replica restarts for its slot copies. The next one waits, even for a broken member.
fn is_turn_taken(world: &World) -> bool {
    let mut sidecars = world.nodes.iter().filter_map(|it| it.sidecar.as_ref());
    sidecars.any(|it| it.why.reason == Some(Reason::TakesSlots))
}

pub(super) fn describe_members(world: &World) -> String {
    let of = |node: &Node| {
        node.sidecar.as_ref().map_or_else(
            || format!("{}: down", node.name),
            |s| {
                let why = &s.why;
                format!(
                    "{}: {:?} {:?} {:?} {:?}",
                    node.name, why.state, why.reason, why.detail, why.cluster
                )
            },
        )
    };
    world.nodes.iter().map(of).collect::<Vec<_>>().join("; ")
}

/// Describes the mismatch, unless every member votes under its Raft id from the cluster state.
fn membership_problem(world: &World) -> Option<String> {
    let newest = world.raft.newest_membership()?;
    let wanted: BTreeSet<RaftId> = world.truth.members.values().map(|m| m.raft_id).collect();
    let have: BTreeSet<RaftId> = world.nodes.iter().filter_map(|n| n.disk.raft_id).collect();
    let known: BTreeSet<RaftId> = newest.nodes.keys().copied().collect();
    let good = world.votes_are_settled(newest) && known == wanted && have == wanted;
    let stale = (0..world.nodes.len())
        .filter(|n| !is_exempt(world, *n))
        .find(|n| world.effective_membership(*n) != Some(newest));
    (!good || stale.is_some()).then(|| {
        format!(
            "voters {:?}, members {wanted:?}, running {have:?}",
            newest.sets
        )
    })
}

/// Describes an unfinished major upgrade or a leftover shadow instance. In a script, rollback may
/// stay available.
fn upgrade_problem(world: &World) -> Option<String> {
    if let Some(upgrade) = &world.truth.upgrade {
        let rests = world.transcript.is_some() && upgrade.stage == Stage::Switched;
        let stage = &upgrade.stage;
        return (!rests).then(|| {
            format!(
                "a change of version is {stage:?}: {}",
                describe_members(world)
            )
        });
    }
    let mut nodes = world.nodes.iter().enumerate();
    let (_, n) = nodes.find(|(node, n)| n.disk.shadow.is_some() && !is_exempt(world, *node))?;
    Some(format!(
        "{} keeps its twin: {}",
        n.name,
        describe_members(world)
    ))
}

/// Describes a feature level below that of the oldest binary. The level rises once all members are
/// present.
fn level_problem(world: &World) -> Option<String> {
    let lowest = world.nodes.iter().map(|node| node.supported_level).min()?;
    let level = world.truth.level;
    // A broken member may still report, once its leftover processes are gone.
    let can_rise =
        world.broken_member.is_none() || world.nodes.iter().any(|it| it.cleanup.is_some());
    let stays = level < lowest && can_rise && world.transcript.is_none();
    stays.then(|| format!("the feature level is {level} and every program knows {lowest}"))
}

/// Whether `node` is exempt from the check because it is broken or cannot reach a member that it
/// needs.
pub(super) fn is_exempt(world: &World, node: usize) -> bool {
    let Some(broken) = &world.broken_member else {
        return false;
    };
    if broken.fault != PermanentFault::Link {
        return broken.node == node;
    }
    let ends = [broken.node, broken.other];
    let needs = |other: usize| {
        let primary = world.truth.primary().map(|record| &record.node);
        primary == Some(&world.nodes[other].name) || world.raft.leader == Some(other)
    };
    ends.contains(&node) && ends.into_iter().any(|end| end != node && needs(end))
}

/// Whether `node` may keep retrying, as both endpoints of a cut link do.
pub(super) fn may_keep_retrying(world: &World, node: usize) -> bool {
    is_exempt(world, node) || is_link_endpoint(world, node)
}

/// Whether this action proposes a loss report from an endpoint of the cut link. A new Raft leader
/// may be the first to receive it.
pub(super) fn was_cut_off(world: &World, action: &Action) -> bool {
    let Action::Propose(command) = action else {
        return false;
    };
    let reporter = match command.as_ref() {
        Command::Lost { by, .. } => world.index_of(by),
        _ => None,
    };
    reporter.is_some_and(|by| is_link_endpoint(world, by))
}

fn is_link_endpoint(world: &World, node: usize) -> bool {
    let link = world
        .broken_member
        .as_ref()
        .filter(|m| m.fault == PermanentFault::Link);
    link.is_some_and(|m| [m.node, m.other].contains(&node))
}
