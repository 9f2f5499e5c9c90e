//! Checks connectivity between members. A firewall or route can cause an asymmetric partition, in
//! which each side considers the other dead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use pgha_core::MemberName;
use pgha_core::report::MemberState;
use pgha_node::context::Joined;
use pgha_proto::v1;
use pgha_proto::v1::admin_client::AdminClient;
use tokio::time::timeout;

use super::{CheckStatus, Findings};

/// The links of a member that does not answer within this time are unknown.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// For each member, the members that it reports as reachable.
#[derive(Clone, Debug, Default)]
pub(super) struct Links(BTreeMap<String, BTreeSet<String>>);

impl Links {
    /// Queries every member, or only those that answered `before`.
    pub(super) async fn probe(joined: Option<&Joined>, before: Option<&Self>) -> Self {
        let Some(joined) = joined else {
            return Self::default();
        };
        let state = joined.raft.state().borrow().state.clone();
        let (me, reports) = (joined.peers.me(), joined.latest_reports());
        let known = state.members.iter();
        let known = known.filter(|(_, member)| !state.is_ruled_out(member));
        let own = known.clone().map(|(name, _)| name);
        let own = own.filter(|name| *name != me && reports.report(name).is_some());
        let own = own.map(|name| name.0.clone()).collect();
        let answered = |name: &MemberName| before.is_none_or(|it| it.0.contains_key(&name.0));
        let others = known.filter(|(name, _)| *name != me && answered(name));
        let answers = others.map(|(name, member)| async move {
            let status = timeout(REPLY_TIMEOUT, status(&member.addresses.raft)).await;
            Some((name.0.clone(), reached_by(name, status.ok()??)?))
        });
        let answers = join_all(answers).await.into_iter().flatten();
        Self(answers.chain([(me.0.clone(), own)]).collect())
    }

    /// Pairs in which the first member cannot reach the second, although the second is alive: it
    /// answered, or a third member reaches it.
    fn broken_links(&self) -> impl Iterator<Item = (&String, &String)> {
        let alive = self.0.keys().chain(self.0.values().flatten());
        let alive: BTreeSet<&String> = alive.collect();
        self.0.iter().flat_map(move |(from, reached)| {
            let cut = alive.clone().into_iter();
            let cut = cut.filter(move |to| *to != from && !reached.contains(*to));
            cut.map(move |to| (from, to))
        })
    }

    /// Reports the links that were also broken `before`. A busy member can miss a few reports.
    pub(super) fn check(&self, before: &Self, findings: &mut Findings) {
        let was_broken: BTreeSet<_> = before.broken_links().collect();
        let cut = self.broken_links().filter(|it| was_broken.contains(it));
        let cut =
            cut.map(|(from, to)| format!("{from} cannot reach {to}, although {to} is running"));
        let cut: Vec<String> = cut.collect();
        let hint = "check firewalls and routes between these hosts, and verify the addresses in `pgha-ctl status`";
        let bad = (!cut.is_empty()).then(|| (CheckStatus::Problem, cut.join("; "), hint));
        let good = (self.0.len() > 1).then_some("all responding members can reach each other");
        findings.check("links", good, bad);
    }
}

impl From<&Links> for Vec<v1::Reach> {
    fn from(links: &Links) -> Self {
        let each = links.0.iter();
        let each = each.map(|(member, others)| v1::Reach {
            member: member.clone(),
            others: others.iter().cloned().collect(),
        });
        each.collect()
    }
}

async fn status(address: &str) -> Option<v1::StatusReply> {
    let mut client = AdminClient::new(pgha_runtime::net::channel(address)?);
    let reply = client.status(v1::StatusRequest {}).await;
    Some(reply.ok()?.into_inner())
}

/// The members that `name` reaches. The address may belong to another process by now.
fn reached_by(name: &MemberName, status: v1::StatusReply) -> Option<BTreeSet<String>> {
    let silent = MemberState::Unreachable.to_string();
    let others = status.members.into_iter();
    let others = others.filter(|other| other.name != name.0 && other.state != silent);
    (status.answered_by == name.0).then(|| others.map(|other| other.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Reached<'a> = [(&'a str, &'a [&'a str])];

    fn links(reached: &Reached<'_>) -> Links {
        let links = reached.iter().map(|(from, reached)| {
            let reached = reached.iter().map(|name| (*name).to_owned());
            ((*from).to_owned(), reached.collect())
        });
        Links(links.collect())
    }

    fn found_after(before: &Reached<'_>, now: &Reached<'_>) -> Option<(String, String)> {
        let mut findings = Findings::default();
        links(now).check(&links(before), &mut findings);
        let found = findings.0.pop();
        found.map(|found| (found.level, found.text))
    }

    fn found(reached: &Reached<'_>) -> Option<(String, String)> {
        found_after(reached, reached)
    }

    #[test]
    fn a_link_must_be_broken_in_both_probes() {
        let all: &Reached<'_> = &[("n1", &["n2"]), ("n2", &["n1"])];
        let n1_misses: &Reached<'_> = &[("n1", &[]), ("n2", &["n1"])];
        let n2_misses: &Reached<'_> = &[("n1", &["n2"]), ("n2", &[])];
        for (before, expected) in [(all, "ok"), (n1_misses, "ok"), (n2_misses, "problem")] {
            let level = found_after(before, n2_misses).map(|(level, _)| level);
            assert_eq!(level.as_deref(), Some(expected), "{before:?}");
        }
    }

    #[test]
    fn a_link_that_is_cut_in_one_direction_is_a_problem() {
        let whole = found(&[
            ("n1", &["n2", "n3"]),
            ("n2", &["n1", "n3"]),
            ("n3", &["n1", "n2"]),
        ]);
        assert_eq!(whole.map(|(level, _)| level).as_deref(), Some("ok"));
        let problem = |text: &str| Some(("problem".to_owned(), text.to_owned()));
        let one_way = found(&[
            ("n1", &["n2"]),
            ("n2", &["n1", "n3"]),
            ("n3", &["n1", "n2"]),
        ]);
        assert_eq!(
            one_way,
            problem("n1 cannot reach n3, although n3 is running")
        );
        // The member that is asked cannot ask n3 itself.
        let by_another = found(&[("n1", &["n2"]), ("n2", &["n1", "n3"])]);
        assert_eq!(
            by_another,
            problem("n1 cannot reach n3, although n3 is running")
        );
    }

    #[test]
    fn a_member_that_is_down_is_no_broken_link() {
        let down = found(&[("n1", &["n2"]), ("n2", &["n1"])]);
        assert_eq!(down.map(|(level, _)| level).as_deref(), Some("ok"));
        assert_eq!(found(&[("n1", &[])]), None);
    }

    #[test]
    fn a_reply_from_another_process_is_ignored() {
        let member = |name: &str, state: &str| v1::MemberStatus {
            name: name.to_owned(),
            state: state.to_owned(),
            ..v1::MemberStatus::default()
        };
        let status = v1::StatusReply {
            answered_by: "n2".to_owned(),
            members: vec![
                member("n1", "streaming"),
                member("n2", "running"),
                member("n3", "unreachable"),
            ],
            ..v1::StatusReply::default()
        };
        let reached = reached_by(&"n2".into(), status.clone());
        assert_eq!(reached, Some(["n1".to_owned()].into()));
        assert_eq!(reached_by(&"n1".into(), status), None);
    }
}
