//! Why a member must not, or cannot, recover the quorum alone.

use std::collections::BTreeSet;

use pgha_core::report::MemberReport;
use pgha_core::{ClusterState, Fitness, MemberName, Phase, Reason};
use pgha_node::context::{Context, Joined};
use pgha_proto::v1;
use pgha_proto::v1::hello_reply::State;
use pgha_raft::{RoleView, StateView};

use super::{HelloReplies, fitness, leader};

/// The first obstacle to a recovery on this member, if any.
pub(super) fn obstacle(
    context: &Context,
    joined: &Joined,
    view: &StateView,
    role: &RoleView,
    answers: &HelloReplies,
) -> Option<String> {
    let facts = Facts {
        me: &context.node.config.name,
        is_witness: context.node.config.witness,
        state: &view.state,
        role,
        answers,
        report: joined.published.borrow().report.clone(),
        fitness: fitness(joined, view),
    };
    facts.obstacle()
}

/// The facts that the answer depends on.
struct Facts<'a> {
    me: &'a MemberName,
    is_witness: bool,
    state: &'a ClusterState,
    role: &'a RoleView,
    answers: &'a HelloReplies,
    report: Option<MemberReport>,
    fitness: Option<Fitness>,
}

impl Facts<'_> {
    fn obstacle(&self) -> Option<String> {
        let me = self.me;
        if self.is_witness {
            return Some(format!(
                "{me} is a witness and has no data: recover on a surviving data member; if there \
                 is none, create a new cluster and restore a dump into it"
            ));
        }
        if self.role.quorum_fresh {
            let leader = leader(self.role).unwrap_or_else(|| "not known yet".to_owned());
            return Some(format!(
                "the cluster has quorum (the Raft leader is {leader}): there is nothing to recover"
            ));
        }
        self.already_recovered()
            .or_else(|| self.quorum_still_alive())
            .or_else(|| self.unusable_data())
    }

    /// Another member has recovered the quorum already.
    fn already_recovered(&self) -> Option<String> {
        let mine = self.state.generation;
        let cluster_id = &self.state.cluster_id.0;
        let replies = self.answers.iter();
        let replies = replies.filter_map(|(name, reply)| Some((name, reply.as_ref()?)));
        let mut same = replies.filter(|(_, reply)| reply.cluster_id == *cluster_id);
        let (name, reply) = same.find(|(_, reply)| reply.generation > mine.0)?;
        Some(format!(
            "{name} is at generation {} and this member is at generation {mine}: the cluster was \
             already recovered, and this member will rejoin automatically",
            reply.generation
        ))
    }

    /// The members that answer are a quorum together with this one, so they are not lost.
    fn quorum_still_alive(&self) -> Option<String> {
        let Self { me, role, .. } = self;
        let voters = role.voters.iter().filter_map(|id| role.members.get(id));
        let alive: BTreeSet<&MemberName> = voters
            .filter(|peer| {
                let reply = self.answers.get(&peer.name).and_then(Option::as_ref);
                let is_same_member = |r: &v1::HelloReply| {
                    r.store_id == peer.store_id.0 && r.state() == State::Member
                };
                peer.name == **me || reply.is_some_and(is_same_member)
            })
            .map(|peer| &peer.name)
            .collect();
        if alive.len() * 2 <= role.voters.len() {
            return None;
        }
        let names: Vec<&str> = alive.iter().map(|name| name.as_str()).collect();
        Some(format!(
            "{} of {} voters are reachable ({}): they will elect a Raft leader once they can \
             reach each other, so no recovery is needed",
            names.len(),
            role.voters.len(),
            names.join(", ")
        ))
    }

    fn unusable_data(&self) -> Option<String> {
        let me = self.me;
        if matches!(self.state.phase, Phase::Empty | Phase::Bootstrap { .. }) {
            let text = "the cluster never had a primary, so there is no data to recover";
            return Some(format!(
                "{text}; remove its directories and create it again"
            ));
        }
        let Some(report) = &self.report else {
            return Some(format!("{me} is starting: try again shortly"));
        };
        let why = report.reason.map_or("", Reason::code);
        if report.system_identifier != self.state.system_identifier {
            return Some(format!(
                "{me} has no data from this cluster ({} {why}): recover on a member that does",
                report.state
            ));
        }
        if let Some(Fitness::Unfit { why }) = &self.fitness {
            return Some(format!(
                "the data on {me} cannot be used for a primary: {why}; recover on another \
                 surviving data member, or create a new cluster and restore a dump into it"
            ));
        }
        report.received.is_none().then(|| {
            format!(
                "the WAL position of {me} is unknown ({} {why}): PostgreSQL must first be running there as a fenced standby",
                report.state
            )
        })
    }
}

#[cfg(test)]
mod tests;
