//! The findings that the web UI shows, with hints.

use pgha_core::Reason;
use pgha_proto::json::status::{Member, SLOW_DISKS, Status};
use serde::Serialize;

use super::checks::CheckSummary;

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct UiFinding {
    level: Level,
    /// The affected members; empty if the finding is about the whole cluster.
    members: Vec<String>,
    what: String,
    /// Commands are between backquotes, ready to paste.
    #[serde(rename = "way_out")]
    hint: String,
    /// Further detail, as given by other tools or by operators.
    detail: String,
}

/// The severities of `doctor`, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Problem,
    Warning,
}

/// The meaning of a reason code, or the code if this binary does not know it.
pub(super) fn meaning(code: &str) -> String {
    Reason::from_code(code)
        .map_or(code, |it| it.summary())
        .to_owned()
}

/// All findings, worst first. A finding shared by several members appears once.
pub(super) fn collect_findings(status: &Status, checks: Option<&CheckSummary>) -> Vec<UiFinding> {
    let mut all = Vec::new();
    let of_cluster = status.reason.as_deref();
    all.extend(of_cluster.map(|code| UiFinding {
        members: Vec::new(),
        ..from_reason(code, status.detail.as_ref(), &status.answered_by)
    }));
    if status.paused {
        let what = "the cluster is paused: automatic failover is disabled";
        all.push(warning(&[], what, "run `pgha-ctl resume` to enable it"));
    }
    for member in &status.members {
        let is_known = member.reason.as_deref() == of_cluster;
        if !(is_known && (member.detail.is_none() || member.detail == status.detail)) {
            all.extend(member_finding(member));
        }
        all.extend(pending_restart(member));
        let warnings = member.facts.warnings.values();
        all.extend(warnings.map(|it| warning(&[&member.name], &it.text, &it.hint)));
        all.extend(member.troubles.iter().map(|finding| UiFinding {
            level: Level::Problem,
            ..warning(&[&member.name], &finding.text, &finding.way_out)
        }));
    }
    all.extend(status.notices.iter().map(|text| warning(&[], text, "")));
    let found = checks.into_iter().flat_map(|checks| &checks.findings);
    // `doctor` repeats the problems that the status already has.
    let is_live = |text: &str| {
        let mut live = status.members.iter().flat_map(|member| &member.troubles);
        live.any(|finding| finding.text == text)
    };
    let problems = found.filter(|found| found.level == "problem" && !is_live(&found.text));
    all.extend(problems.map(|found| UiFinding {
        level: Level::Problem,
        members: Vec::new(),
        what: found.check.clone(),
        hint: found.way_out.clone(),
        detail: found.text.clone(),
    }));
    all.sort_by_key(|finding| finding.level);
    merge_duplicates(all)
}

fn from_reason(code: &str, detail: Option<&String>, name: &str) -> UiFinding {
    let (what, reason) = (meaning(code), Reason::from_code(code));
    let has_own_hint = detail.is_some_and(|detail| detail.starts_with(SLOW_DISKS));
    let hint = reason
        .filter(|_| !has_own_hint)
        .map(|it| it.hint(Some(name)));
    UiFinding {
        level: match reason.is_none_or(Reason::is_problem) {
            true => Level::Problem,
            false => Level::Warning,
        },
        members: vec![name.to_owned()],
        detail: detail
            .filter(|detail| **detail != what)
            .cloned()
            .unwrap_or_default(),
        what,
        hint: hint.unwrap_or_default(),
    }
}

/// A member's finding, if any. Transient steps are shown in the member table instead.
fn member_finding(member: &Member) -> Option<UiFinding> {
    let Some(code) = &member.reason else {
        let detail = member.detail.as_ref()?;
        return Some(warning(&[&member.name], detail, ""));
    };
    let finding = from_reason(code, member.detail.as_ref(), &member.name);
    (finding.level == Level::Problem).then_some(finding)
}

fn pending_restart(member: &Member) -> Option<UiFinding> {
    let values = member
        .restart_pending
        .iter()
        .map(|name| match member.restart_values.get(name) {
            Some(value) => format!("{name} {} → {}", value.running, value.configured),
            None => name.clone(),
        });
    let detail = values.collect::<Vec<_>>().join(", ");
    let hint = "run `pgha-ctl restart --pending` at a convenient time";
    let what = "changed parameters require a restart of PostgreSQL";
    (!detail.is_empty()).then(|| UiFinding {
        detail,
        ..warning(&[&member.name], what, hint)
    })
}

fn warning(members: &[&str], what: &str, hint: &str) -> UiFinding {
    UiFinding {
        level: Level::Warning,
        members: members.iter().map(|name| (*name).to_owned()).collect(),
        what: what.to_owned(),
        hint: hint.to_owned(),
        detail: String::new(),
    }
}

/// Merges findings that differ only in the member.
fn merge_duplicates(all: Vec<UiFinding>) -> Vec<UiFinding> {
    let mut joined: Vec<UiFinding> = Vec::new();
    for finding in all {
        let is_same = |known: &&mut UiFinding| {
            let members = known.members.clone();
            let of_them = UiFinding {
                members,
                ..finding.clone()
            };
            !known.members.is_empty() && **known == of_them
        };
        match joined.iter_mut().find(is_same) {
            Some(known) if !finding.members.is_empty() => known.members.extend(finding.members),
            _ => joined.push(finding),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use pgha_proto::v1;

    use super::*;

    fn member(name: &str, reason: Option<Reason>) -> v1::MemberStatus {
        v1::MemberStatus {
            name: name.to_owned(),
            reason: reason.map(|reason| reason.code().to_owned()),
            ..v1::MemberStatus::default()
        }
    }

    fn found(members: Vec<v1::MemberStatus>, reason: Option<Reason>) -> Vec<UiFinding> {
        let reply = v1::StatusReply {
            members,
            reason: reason.map(|reason| reason.code().to_owned()),
            ..v1::StatusReply::default()
        };
        collect_findings(&reply.into(), None)
    }

    #[test]
    fn identical_findings_are_merged() {
        let fenced = member("n1", Some(Reason::NoQuorum));
        let lost = found(vec![fenced], Some(Reason::NoQuorum));
        assert_eq!(lost.len(), 1, "{lost:?}");
        assert!(lost[0].hint.contains("`pgha-ctl quorum recover`"));

        let failed = |name| member(name, Some(Reason::StartFailed));
        let two = found(vec![member("n1", None), failed("n2"), failed("n3")], None);
        assert_eq!(two.len(), 1, "{two:?}");
        assert_eq!(two[0].members, ["n2", "n3"]);
        assert_eq!(two[0].what, "PostgreSQL failed to start");
    }

    #[test]
    fn a_member_that_is_down_is_a_problem_and_commands_have_its_name() {
        let members = vec![
            member("n1", Some(Reason::Cloning)),
            member("n2", Some(Reason::StoppedByOperator)),
            member("n3", Some(Reason::Unreachable)),
        ];
        let all = found(members, None);
        let names: Vec<_> = all.iter().map(|finding| &finding.members[0]).collect();
        assert_eq!(names, ["n2", "n3"], "a clone finishes automatically");
        assert!(all.iter().all(|finding| finding.level == Level::Problem));
        assert!(all[0].hint.contains("`pgha-ctl start n2`"), "{all:?}");
    }
}
