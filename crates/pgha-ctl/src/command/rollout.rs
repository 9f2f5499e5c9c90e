//! `pgha-ctl upgrade --check`: guides the rollout of a new pgha version. Reports which member is
//! next, and whether it can be upgraded now.

use std::cmp::Ordering;

use pgha_core::Reason;
use pgha_proto::json::outcome::{MemberVersion, Rollout};
use pgha_proto::json::status::Status;
use semver::Version;

use super::member;
use super::status::{self, is_reachable};
use super::wait::pending_voter;
use crate::error::{CtlError, Result};
use crate::output;
use crate::session::Session;

pub(crate) async fn run(session: &Session) -> Result {
    let status = status::fetch(session).await?;
    let rollout = plan_rollout(&status, env!("CARGO_PKG_VERSION"));
    session.print(&rollout, |rollout| {
        text(rollout) + &replacement_hints(&status)
    })?;
    if !rollout.obstacles.is_empty() {
        let obstacles = rollout.obstacles.join("; ");
        let text = format!("cannot upgrade the next member yet: {obstacles}");
        return Err(CtlError::Refused(text));
    }
    Ok(())
}

fn plan_rollout(status: &Status, own: &str) -> Rollout {
    let members = status.members.iter().map(|member| MemberVersion {
        name: member.name.clone(),
        role: member.role.clone(),
        version: member.version.clone().filter(|_| is_reachable(member)),
    });
    let members: Vec<MemberVersion> = members.collect();
    let known = members
        .iter()
        .filter_map(|member| member.version.as_deref());
    let target = known
        .chain([own])
        .max_by(|left, right| compare_versions(left, right));
    let target = target.unwrap_or(own).to_owned();
    let is_behind = |version: &str| compare_versions(version, &target) == Ordering::Less;
    let is_old = |member: &&MemberVersion| member.version.as_deref().is_some_and(is_behind);
    // Replacing the Raft leader costs an election, and replacing the primary a handover, so both
    // come last.
    let cost = |member: &&MemberVersion| {
        let is = |name: &Option<String>| name.as_ref() == Some(&member.name);
        (is(&status.primary), is(&status.raft.leader))
    };
    let next = members.iter().filter(is_old).min_by_key(cost);
    let obstacles = obstacles(status);
    let next = next.filter(|_| obstacles.is_empty());
    let next = next.map(|next| next.name.clone());
    let is_new = |member: &MemberVersion| member.version.as_deref().is_some_and(|v| !is_behind(v));
    Rollout {
        feature_level: status.feature_level.unwrap_or(1),
        done: members.iter().all(is_new),
        next_is_primary: next.is_some() && next == status.primary,
        next,
        obstacles,
        target,
        members,
    }
}

/// Returns what prevents upgrading the next member. It will be down briefly, so everything else
/// must be healthy.
pub(super) fn obstacles(status: &Status) -> Vec<String> {
    let mut obstacles = Vec::new();
    if !status.quorum {
        obstacles.push("there is no quorum".to_owned());
    }
    let is_standby_cluster = status.reason.as_deref() == Some(Reason::StandbyCluster.code());
    if status.primary.is_none() && !is_standby_cluster {
        obstacles.push("there is no primary".to_owned());
    }
    for member in &status.members {
        let (name, state) = (&member.name, member.state_label());
        let is_healthy = state == "running" || member.is_following();
        let is_voter = status.raft.voters.contains(name);
        if !is_healthy {
            obstacles.push(format!("{name} is {state}"));
        } else if !is_voter
            && (!status.raft.learners.contains(name) || pending_voter(status).is_some())
        {
            obstacles.push(format!("{name} is not a voter yet"));
        } else if is_voter && member.supports_primary == Some(false) {
            // With another voter down, the primary would lose its lease.
            obstacles.push(format!(
                "{name} has just started and is not renewing the primary's lease yet"
            ));
        }
    }
    obstacles
}

/// Compares by SemVer precedence: `0.10.2` is above `0.9.3`, and a member on `0.2.0-rc1` still
/// needs `0.2.0`. An unparsable version sorts lowest.
fn compare_versions(left: &str, right: &str) -> Ordering {
    match (Version::parse(left), Version::parse(right)) {
        (Ok(left), Ok(right)) => left.cmp_precedence(&right),
        (left, right) => left.is_ok().cmp(&right.is_ok()),
    }
}

/// Explains how to replace unreachable members. The feature level waits for every member.
fn replacement_hints(status: &Status) -> String {
    let unreachable = status.members.iter().filter(|member| !is_reachable(member));
    let lines = unreachable.map(|member| {
        format!(
            "start {name}; if its host is permanently lost, replace it with a new one. {}\n",
            member::join_instructions(&member.name, status),
            name = member.name,
        )
    });
    lines.collect()
}

fn text(rollout: &Rollout) -> String {
    let row = |member: &MemberVersion| {
        let version = output::cell(member.version.as_ref());
        [member.name.clone(), member.role.clone(), version]
    };
    let rows = rollout.members.iter().map(row);
    let mut text = output::format_table(&["MEMBER", "ROLE", "VERSION"], rows);
    let target = &rollout.target;
    text += &match (&rollout.next, rollout.next_is_primary) {
        _ if !rollout.obstacles.is_empty() => {
            format!("\nnot ready: {}\n", rollout.obstacles.join("; "))
        }
        (Some(next), true) => format!(
            "\nnext: {next}, the primary: install {target} there, then restart its sidecar, which switches over first\n"
        ),
        (Some(next), false) => {
            format!("\nnext: {next}: install {target} there, then restart its sidecar\n")
        }
        (None, _) => {
            let level = rollout.feature_level;
            format!("\nevery member runs {target}; the feature level is {level}\n")
        }
    };
    text
}

#[cfg(test)]
mod tests {
    use pgha_proto::v1;

    use super::*;

    fn member(name: &str, role: &str, version: &str) -> v1::MemberStatus {
        v1::MemberStatus {
            name: name.to_owned(),
            role: role.to_owned(),
            state: if role == "replica" {
                "streaming"
            } else {
                "running"
            }
            .to_owned(),
            version: Some(version.to_owned()),
            ..v1::MemberStatus::default()
        }
    }

    /// n1 is the primary, and n2 the Raft leader.
    fn status(versions: [&str; 3]) -> Status {
        let names = ["n1", "n2", "n3"];
        let roles = ["primary", "replica", "replica"];
        let members = names.iter().zip(roles).zip(versions);
        let members = members.map(|((name, role), version)| member(name, role, version));
        v1::StatusReply {
            quorum: true,
            primary: Some("n1".to_owned()),
            raft: Some(v1::RaftStatus {
                leader: Some("n2".to_owned()),
                voters: names.map(str::to_owned).to_vec(),
                ..v1::RaftStatus::default()
            }),
            members: members.collect(),
            ..v1::StatusReply::default()
        }
        .into()
    }

    #[test]
    fn replicas_come_first_and_the_primary_last() {
        let (old, new) = ("0.6.0", "0.7.0");
        for (versions, next) in [
            ([old, old, old], Some("n3")),
            ([old, old, new], Some("n2")),
            ([old, new, new], Some("n1")),
            ([new, new, new], None),
        ] {
            let rollout = plan_rollout(&status(versions), new);
            assert_eq!(rollout.next.as_deref(), next, "{versions:?}");
            assert_eq!(rollout.done, next.is_none());
            assert_eq!(rollout.next_is_primary, next == Some("n1"));
        }
    }

    #[test]
    fn the_newest_version_that_is_known_is_the_target() {
        for (versions, own, target) in [
            // An older `pgha-ctl` does not reverse a rollout.
            (["0.9.1", "0.10.0-rc1", "0.9.1"], "0.9.1", "0.10.0-rc1"),
            // A member still runs a release candidate. By the version numbers alone the rollout
            // would be done.
            (["0.2.0", "0.2.0", "0.2.0-rc1"], "0.2.0-rc2", "0.2.0"),
        ] {
            let rollout = plan_rollout(&status(versions), own);
            let actual = (rollout.target.as_str(), rollout.next.as_deref());
            assert_eq!(actual, (target, Some("n3")));
            assert!(!rollout.done);
        }
    }

    #[test]
    fn a_voter_that_grants_no_lease_yet_blocks_the_rollout() {
        let mut status = status(["0.6.0", "0.6.0", "0.7.0"]);
        status.members[2].supports_primary = Some(false);
        let obstacles = plan_rollout(&status, "0.7.0").obstacles;
        let is_reported = obstacles[0].starts_with("n3 has just started");
        assert!(is_reported, "{obstacles:?}");
    }

    #[test]
    fn a_permanent_non_voter_does_not_block_the_rollout() {
        let mut status = status(["0.6.0"; 3]);
        for (name, expected) in [("n4", 0), ("n5", 2)] {
            status.members.push(member(name, "replica", "0.6.0").into());
            status.raft.learners.push(name.to_owned());
            assert_eq!(obstacles(&status).len(), expected, "with {name}");
        }
    }

    #[test]
    fn an_unreachable_member_blocks_the_rollout() {
        let mut status = status(["0.6.0", "0.6.0", "0.7.0"]);
        status.members[2].state = "unreachable".to_owned();
        let rollout = plan_rollout(&status, "0.7.0");
        assert_eq!(rollout.next, None);
        assert_eq!(rollout.obstacles, ["n3 is unreachable"]);
        assert!(text(&rollout).contains("not ready: n3 is unreachable"));
        assert!(!rollout.done);
    }

    #[test]
    fn a_lost_host_can_be_replaced() {
        let mut status = status(["0.6.0", "0.6.0", "0.7.0"]);
        status.cluster = "main".to_owned();
        for member in &mut status.members {
            member.raft = Some(format!("{}:7400", member.name));
        }
        assert_eq!(replacement_hints(&status), "");
        status.members[2].state = "unreachable".to_owned();
        let text = replacement_hints(&status);
        let command = "\n  pgha run --name n3 --join n1:7400,n2:7400\n";
        assert!(text.contains(command), "{text}");
    }
}
