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
                "{me} is a witness and has no data: recover on a data member that is left; where there \
                 is none, form a new cluster and load a dump into it"
            ));
        }
        if self.role.quorum_fresh {
            let leader = leader(self.role).unwrap_or_else(|| "not known yet".to_owned());
            return Some(format!(
                "a quorum answers (the Raft leader is {leader}): there is nothing to recover"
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
            "{name} answers in generation {}, this member is of generation {mine}: the cluster was \
             recovered without it, and it comes back by itself",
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
            "{} of {} voting members answer ({}): they are not lost, and elect a Raft leader once they \
             reach each other",
            names.len(),
            role.voters.len(),
            names.join(", ")
        ))
    }

    fn unusable_data(&self) -> Option<String> {
        let me = self.me;
        if matches!(self.state.phase, Phase::Empty | Phase::Bootstrap { .. }) {
            let text = "the cluster never had a primary: there is no data to go on with";
            return Some(format!("{text}; remove the directories and form it anew"));
        }
        let Some(report) = &self.report else {
            return Some(format!("{me} is starting: ask again in a moment"));
        };
        let why = report.reason.map_or("", Reason::code);
        if report.system_identifier != self.state.system_identifier {
            return Some(format!(
                "{me} has no data of this cluster ({} {why}): recover on a member that has",
                report.state
            ));
        }
        if let Some(Fitness::Unfit { why }) = &self.fitness {
            return Some(format!(
                "the data of {me} cannot be a primary's: {why}; recover on another data member that is \
                 left, or form a new cluster and load a dump into it"
            ));
        }
        report.received.is_none().then(|| {
            format!(
                "how far the data of {me} goes is not known ({} {why}): its PostgreSQL has to run as a \
                 fenced standby first",
                report.state
            )
        })
    }
}

#[cfg(test)]
mod tests;
