//! What an operator sees before confirming a quorum recovery.

use pgha_core::report::MemberReport;
use pgha_core::{ClusterState, Fitness, Lsn, MemberKind, TimelineId};
use pgha_node::context::{Context, Joined};
use pgha_node::status;
use pgha_proto::v1;
use pgha_raft::{RoleView, StateView};

use super::obstacle::obstacle;
use super::{
    HelloReplies, current_views, fitness, last_primary, last_reported_lsn, leader, probe_peers,
};

/// What this member has, and which other members answer.
pub(in crate::services::admin) async fn view(
    context: &Context,
    joined: &Joined,
) -> v1::QuorumReply {
    let (view, role) = current_views(joined);
    let state = &view.state;
    let report = joined.published.borrow().report.clone();
    let answers = probe_peers(joined, &view).await;
    let left = match fitness(joined, &view) {
        Some(Fitness::Diverged { at }) => Some(at),
        Some(Fitness::OnHistory | Fitness::Unfit { .. }) | None => None,
    };
    let extent = joined.raft.log_extent();
    v1::QuorumReply {
        cluster: state.cluster.clone(),
        cluster_id: state.cluster_id.0.clone(),
        generation: state.generation.0,
        name: joined.peers.me().0.clone(),
        quorum: role.quorum_fresh,
        leader: leader(&role),
        epoch: state.epoch.0,
        adopted_epoch: joined.grants.adopted().0,
        last_primary: last_primary(&view).map(|record| record.node.0.clone()),
        primary_flush_lsn: last_reported_lsn(joined, &view).map(|lsn| lsn.0),
        timeline: report.as_ref().and_then(|r| r.timeline).map(|t| t.0),
        end_of_wal: report.as_ref().and_then(|r| r.received).map(|lsn| lsn.0),
        stale_ms: status::stale_ms(joined, &role),
        last_index: extent.last,
        committed_index: extent.committed,
        members: members(joined, &view, &role, &answers),
        obstacle: obstacle(context, joined, &view, &role, &answers),
        state: report.map_or_else(String::new, |r| describe_state(&r)),
        left_line_at: left.map(|lsn| lsn.0),
    }
}

fn describe_state(report: &MemberReport) -> String {
    let state = format!("{} {}", report.role, report.state);
    match report.reason {
        Some(reason) => format!("{state} ({})", reason.code()),
        None => state,
    }
}

fn members(
    joined: &Joined,
    view: &StateView,
    role: &RoleView,
    answers: &HelloReplies,
) -> Vec<v1::QuorumMember> {
    let received = joined.peers.reports();
    let listed = view.state.members.iter();
    listed
        .map(|(name, member)| {
            let reply = answers.get(name).and_then(Option::as_ref);
            let last_report = received
                .get(name)
                .filter(|received| received.refused_at.is_none());
            let report = reply.and(last_report).map(|received| &received.report);
            let data = report.and_then(|report| report.timeline.zip(report.received));
            let position = report.and_then(|report| position_in_history(&view.state, report));
            v1::QuorumMember {
                name: name.0.clone(),
                kind: match member.kind {
                    MemberKind::Data => "data".to_owned(),
                    MemberKind::Witness => "witness".to_owned(),
                },
                votes: role.voters.contains(&member.raft_id),
                address: member.addresses.raft.clone(),
                answer: if name == joined.peers.me() {
                    Some("this member".to_owned())
                } else {
                    reply.map(|reply| describe_reply(reply, data))
                },
                timeline: position.map(|(timeline, _)| timeline.0),
                end_of_wal: position.map(|(_, end)| end.0),
            }
        })
        .collect()
}

/// A member's WAL position in the cluster's timeline history. A manually promoted member is not
/// ahead in that history, and cannot continue the cluster. An unknown timeline may still be the
/// cluster's if the other member has adopted a later epoch: this member's Raft log is no longer
/// updated, and cannot distinguish the two cases.
fn position_in_history(state: &ClusterState, report: &MemberReport) -> Option<(TimelineId, Lsn)> {
    let data = report.timeline.zip(report.received);
    // In an epoch without a known primary, one may have served without this member knowing.
    let is_later = report.adopted > state.epoch
        || (report.adopted == state.epoch && state.primary().is_none());
    data.filter(|(timeline, _)| is_later || state.lineage.path_to(*timeline).is_some())
}

fn describe_reply(reply: &v1::HelloReply, data: Option<(TimelineId, Lsn)>) -> String {
    let state = reply.state().as_str_name();
    let state = state.trim_start_matches("STATE_").to_lowercase();
    let wal = data.map_or_else(String::new, |(timeline, end)| {
        format!(", timeline {timeline}, end of WAL {end}")
    });
    format!("{state} of generation {}{wal}", reply.generation)
}

#[cfg(test)]
mod tests {
    use pgha_core::lineage::Lineage;
    use pgha_core::state::PrimaryRecord;
    use pgha_core::{Epoch, Nonce, Phase, StartKind};

    use super::*;
    use crate::initial_report;

    #[test]
    fn an_unknown_timeline_counts_where_its_member_knows_a_later_epoch() {
        let state = ClusterState {
            epoch: Epoch(3),
            phase: Phase::Primary(PrimaryRecord {
                epoch: Epoch(3),
                node: "n1".into(),
                nonce: Nonce(1),
                kind: StartKind::Initial,
                timeline: TimelineId(1),
                parent: TimelineId(1),
                lsn: Lsn(0),
                known_end: Lsn(0),
                opened: true,
                index: 9,
            }),
            lineage: Lineage::new(TimelineId(1)),
            ..ClusterState::default()
        };
        let data = (TimelineId(2), Lsn(100));
        let report = |adopted| MemberReport {
            adopted: Epoch(adopted),
            timeline: Some(data.0),
            received: Some(data.1),
            ..initial_report("n2")
        };
        assert_eq!(
            position_in_history(&state, &report(3)),
            None,
            "promoted by hand"
        );
        assert_eq!(
            position_in_history(&state, &report(4)),
            Some(data),
            "by a failover"
        );
        let empty = ClusterState {
            phase: Phase::Empty,
            ..state.clone()
        };
        let unknown = position_in_history(&empty, &report(3));
        assert_eq!(unknown, Some(data), "by one that is not known here");
        let first = MemberReport {
            timeline: Some(TimelineId(1)),
            ..report(3)
        };
        assert_eq!(
            position_in_history(&state, &first),
            Some((TimelineId(1), Lsn(100)))
        );
    }
}
