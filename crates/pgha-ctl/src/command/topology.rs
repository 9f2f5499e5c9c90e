//! `pgha-ctl topology`: which member streams from which.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::report::state_label;
use pgha_proto::v1;
use serde::Serialize;

use crate::error::Result;
use crate::output;
use crate::output::{human_bytes, on_one_line};
use crate::session::Session;

/// The role of the server that a standby cluster follows.
const SOURCE: &str = "source";

#[derive(Debug, PartialEq, Serialize)]
struct Topology {
    cluster: String,
    /// The roots of the replication trees.
    members: Vec<TreeNode>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
struct TreeNode {
    name: String,
    role: String,
    /// Null for a source, which is no member.
    state: Option<String>,
    lag_bytes: Option<u64>,
    site: Option<String>,
    replicas: Vec<Self>,
}

pub(crate) async fn run(session: &Session) -> Result {
    let status = session.contact().await?.status;
    session.print(&Topology::from(status), text)
}

/// Renders the topology as text, for the bug report bundle.
pub(super) fn render(status: v1::StatusReply) -> String {
    text(&status.into())
}

/// Members that have no place in the tree yet, by name, each with its upstream.
type Unplaced = BTreeMap<String, (Option<String>, TreeNode)>;

impl From<v1::StatusReply> for Topology {
    fn from(status: v1::StatusReply) -> Self {
        let mut unplaced = Unplaced::new();
        for mut member in status.members {
            let upstream = member.upstream.take();
            unplaced.insert(member.name.clone(), (upstream, member.into()));
        }
        let names: Vec<String> = unplaced.keys().cloned().collect();
        let upstreams = unplaced
            .values()
            .filter_map(|(upstream, _)| upstream.clone());
        // Member names have no colon. An unknown name belongs to a member that was just removed.
        let sources: BTreeSet<String> = upstreams.filter(|name| name.contains(':')).collect();
        let mut members: Vec<TreeNode> = sources
            .into_iter()
            .map(|name| TreeNode {
                role: SOURCE.to_owned(),
                replicas: streaming_from(&name, &mut unplaced),
                name,
                ..TreeNode::default()
            })
            .collect();
        let is_root = |(name, (upstream, node)): (&String, &(Option<String>, TreeNode))| {
            let is_root = upstream.is_none();
            is_root.then(|| (node.role != "primary", name.clone()))
        };
        let mut roots: Vec<_> = unplaced.iter().filter_map(is_root).collect();
        roots.sort();
        // Two members may each have reported the other one, at different times.
        let all = roots.into_iter().map(|(_, name)| name).chain(names);
        for name in all {
            members.extend(take_subtree(&name, &mut unplaced));
        }
        Self {
            cluster: status.cluster,
            members,
        }
    }
}

fn take_subtree(name: &str, unplaced: &mut Unplaced) -> Option<TreeNode> {
    let (_, mut node) = unplaced.remove(name)?;
    node.replicas = streaming_from(name, unplaced);
    Some(node)
}

fn streaming_from(upstream: &str, unplaced: &mut Unplaced) -> Vec<TreeNode> {
    let follows = |(name, (from, _)): (&String, &(Option<String>, TreeNode))| {
        (from.as_deref() == Some(upstream)).then(|| name.clone())
    };
    let names: Vec<String> = unplaced.iter().filter_map(follows).collect();
    let nodes = names.iter().filter_map(|name| take_subtree(name, unplaced));
    nodes.collect()
}

impl From<v1::MemberStatus> for TreeNode {
    fn from(mut member: v1::MemberStatus) -> Self {
        Self {
            name: member.name,
            role: member.role,
            state: Some(member.state),
            lag_bytes: member.lag_bytes,
            site: member.tags.remove("site"),
            replicas: Vec::new(),
        }
    }
}

fn text(topology: &Topology) -> String {
    if topology.members.is_empty() {
        return "there are no members yet; see `pgha-ctl status`\n".to_owned();
    }
    let mut rows = Vec::new();
    for node in &topology.members {
        rows.push(row("", node));
        branches("", &node.replicas, &mut rows);
    }
    output::format_table(&["MEMBER", "ROLE", "STATE", "LAG", "SITE"], rows)
}

/// Draws the branches in ASCII, so that they can be pasted anywhere.
fn branches(before: &str, nodes: &[TreeNode], rows: &mut Vec<Vec<String>>) {
    for (at, node) in nodes.iter().enumerate() {
        let is_last = at + 1 == nodes.len();
        let (branch, below) = match is_last {
            true => ("`- ", "   "),
            false => ("|- ", "|  "),
        };
        rows.push(row(&format!("{before}{branch}"), node));
        branches(&format!("{before}{below}"), &node.replicas, rows);
    }
}

fn row(branch: &str, node: &TreeNode) -> Vec<String> {
    vec![
        format!("{branch}{}", node.name),
        node.role.clone(),
        output::cell(
            node.state
                .as_ref()
                .map(|state| state_label(&node.role, state)),
        ),
        output::cell(node.lag_bytes.map(human_bytes)),
        output::cell(node.site.as_deref().map(on_one_line)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, role: &str, upstream: Option<&str>) -> v1::MemberStatus {
        let streams = role == "replica";
        v1::MemberStatus {
            name: name.to_owned(),
            role: role.to_owned(),
            state: if streams { "streaming" } else { "running" }.to_owned(),
            lag_bytes: streams.then_some(2048),
            upstream: upstream.map(str::to_owned),
            ..v1::MemberStatus::default()
        }
    }

    fn drawn(primary: Option<&str>, members: Vec<v1::MemberStatus>) -> String {
        render(v1::StatusReply {
            primary: primary.map(str::to_owned),
            members,
            ..v1::StatusReply::default()
        })
    }

    #[test]
    fn cascades_hang_from_the_member_that_they_stream_from() {
        let mut east = member("n4", "replica", Some("n3"));
        east.tags.insert("site".to_owned(), "east".to_owned());
        let members = vec![
            member("n1", "witness", None),
            member("n2", "primary", None),
            member("n3", "replica", Some("n2")),
            east,
            member("n5", "replica", Some("n3")),
            member("n6", "replica", Some("n2")),
        ];
        let wanted = "\
MEMBER       ROLE     STATE      LAG      SITE
n2           primary  running    -        -
|- n3        replica  streaming  2.0 KiB  -
|  |- n4     replica  streaming  2.0 KiB  east
|  `- n5     replica  streaming  2.0 KiB  -
`- n6        replica  streaming  2.0 KiB  -
n1           witness  running    -        -
";
        assert_eq!(
            split_cells(&drawn(Some("n2"), members)),
            split_cells(wanted)
        );
    }

    #[test]
    fn a_standby_cluster_hangs_from_its_source() {
        let members = vec![
            member("n1", "replica", Some("10.0.0.9:5432")),
            member("n2", "replica", Some("n1")),
        ];
        let drawn = drawn(None, members);
        let names: Vec<&str> = drawn.lines().skip(1).map(|line| &line[..13]).collect();
        assert_eq!(names, ["10.0.0.9:5432", "`- n1        ", "   `- n2     "]);
        assert!(drawn.contains("source"), "{drawn}");
    }

    #[test]
    fn two_members_that_follow_each_other_are_shown_once() {
        let members = vec![
            member("n1", "replica", Some("n2")),
            member("n2", "replica", Some("n1")),
        ];
        let drawn = drawn(None, members);
        assert_eq!(drawn.lines().count(), 3, "{drawn}");
    }

    /// Splits a table into cells, ignoring column widths.
    fn split_cells(text: &str) -> Vec<Vec<&str>> {
        let lines = text.lines();
        lines
            .map(|line| line.split_whitespace().collect())
            .collect()
    }
}
