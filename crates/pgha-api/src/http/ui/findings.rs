//! The findings that the web UI shows, with hints.

use pgha_core::{Reason, Severity};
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

/// The severity, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    #[serde(rename = "trouble")]
    Problem,
    Notice,
    Step,
}

impl From<Severity> for Level {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Normal => Self::Step,
            Severity::Notice => Self::Notice,
            Severity::Problem => Self::Problem,
        }
    }
}

fn reason_by_code(code: &str) -> Option<Reason> {
    let mut all = Reason::ALL.iter().copied();
    all.find(|reason| reason.code() == code)
}

/// The meaning of a reason code, and its hint. A newer member may report a code that this binary
/// does not know.
pub(super) fn meaning(code: &str) -> (String, String) {
    let sentence = reason_by_code(code).map_or(code, |reason| reason.sentence());
    let (what, hint) = sentence.split_once(": ").unwrap_or((sentence, ""));
    (what.to_owned(), hint.to_owned())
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
        let what = "the cluster is paused: no primary changes by itself";
        all.push(notice(&[], what, "`pgha-ctl resume` ends the pause"));
    }
    let no_quorum = of_cluster == Some(Reason::NoQuorum.code());
    for member in &status.members {
        // The cluster's finding already names the unreachable members.
        let is_known = member.reason.as_deref() == of_cluster
            || no_quorum && member.reason.as_deref() == Some(Reason::Unreachable.code());
        if !(is_known && (member.detail.is_none() || member.detail == status.detail)) {
            all.extend(member_finding(member));
        }
        all.extend(pending_restart(member));
        all.extend(member.troubles.iter().map(|finding| UiFinding {
            level: Level::Problem,
            ..notice(&[&member.name], &finding.text, &finding.way_out)
        }));
    }
    all.extend(status.notices.iter().map(|text| notice(&[], text, "")));
    let found = checks.into_iter().flat_map(|checks| &checks.findings);
    let problems = found.filter(|found| found.level == "problem");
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
    let (what, mut hint) = meaning(code);
    if detail.is_some_and(|detail| detail.starts_with(SLOW_DISKS)) {
        hint.clear();
    }
    UiFinding {
        level: reason_by_code(code).map_or(Level::Notice, |reason| reason.severity().into()),
        members: vec![name.to_owned()],
        detail: detail
            .filter(|detail| **detail != what)
            .cloned()
            .unwrap_or_default(),
        what,
        hint: hint.replace("NAME", name),
    }
}

/// A member's finding, if any. Transient steps are shown in the member table instead.
fn member_finding(member: &Member) -> Option<UiFinding> {
    let Some(code) = &member.reason else {
        let detail = member.detail.as_ref()?;
        return Some(notice(&[&member.name], detail, ""));
    };
    let finding = from_reason(code, member.detail.as_ref(), &member.name);
    (finding.level != Level::Step).then_some(finding)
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
    let hint = "when it suits, `pgha-ctl restart --pending`";
    let what = "settings wait for a restart of PostgreSQL";
    (!detail.is_empty()).then(|| UiFinding {
        detail,
        ..notice(&[&member.name], what, hint)
    })
}

fn notice(members: &[&str], what: &str, hint: &str) -> UiFinding {
    UiFinding {
        level: Level::Notice,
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
        let away = |name| member(name, Some(Reason::Unreachable));
        let fenced = member("n1", Some(Reason::NoQuorum));
        let lost = found(vec![fenced, away("n2"), away("n3")], Some(Reason::NoQuorum));
        assert_eq!(lost.len(), 1, "{lost:?}");
        assert!(lost[0].hint.contains("`pgha-ctl quorum recover`"));

        let two = found(vec![member("n1", None), away("n2"), away("n3")], None);
        assert_eq!(two.len(), 1, "{two:?}");
        assert_eq!(two[0].members, ["n2", "n3"]);
        assert_eq!(two[0].what, "the member does not answer");
    }

    #[test]
    fn the_worst_is_first_and_commands_have_the_name() {
        let members = vec![
            member("n1", Some(Reason::Cloning)),
            member("n2", Some(Reason::StoppedByOperator)),
            member("n3", Some(Reason::StartFailed)),
        ];
        let all = found(members, None);
        let names: Vec<_> = all.iter().map(|finding| &finding.members[0]).collect();
        assert_eq!(names, ["n3", "n2"], "a copy ends by itself");
        assert!(all[1].hint.contains("`pgha-ctl start n2`"), "{all:?}");
    }
}
