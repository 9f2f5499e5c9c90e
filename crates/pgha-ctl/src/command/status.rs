//! `pgha-ctl status`: the cluster's members, roles, lag and problems.

use std::fmt::Write;

use pgha_core::Reason;
use pgha_core::report::human_micros;
use pgha_core::text::human_seconds;
use pgha_proto::json::status::{Member, SLOW_DISKS, Status};
use pgha_proto::v1::Trouble;

use crate::error::Result;
use crate::output;
use crate::output::{human_bytes, on_one_line};
use crate::session::Session;

/// The output mentions the age of an answer that is older than this.
const STALE_MS_MAX: u64 = 3000;
/// The version assumed for a member that reports none, like the first release.
const FIRST_RELEASE: &str = "0.1.0";

pub(crate) async fn run(session: &Session) -> Result {
    session.print(&fetch(session).await?, text)
}

/// Fetches the status, preferably from a member that sees a quorum.
pub(crate) async fn fetch(session: &Session) -> Result<Status> {
    Ok(session.contact().await?.status.into())
}

/// Formats the header, the member table and the explanations.
pub(crate) fn text(status: &Status) -> String {
    let mut text = header(status);
    text.push_str("\n\n");
    if !status.members.is_empty() {
        text.push_str(&members(status));
    }
    let (mut why, findings) = (sentences(status), grouped_findings(status));
    why.extend(status.members.iter().filter_map(hiccups));
    if !why.is_empty() || !findings.is_empty() {
        text.push('\n');
    }
    for sentence in why {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{sentence}");
    }
    for (members, finding) in findings {
        let _ = writeln!(text, "{members}: {}", on_one_line(&finding.text));
        if !finding.way_out.is_empty() {
            let _ = writeln!(text, "    -> {}", on_one_line(&finding.way_out));
        }
    }
    text
}

fn header(status: &Status) -> String {
    let quorum = if status.quorum { "yes" } else { "NO" };
    let mode = Some(&status.sync.mode).filter(|mode| !mode.is_empty());
    let mut sync = output::cell(mode);
    if !status.sync.standbys.is_empty() {
        let _ = write!(sync, " ({})", status.sync.standbys.join(", "));
    }
    let open = if status.open { ", open" } else { "" };
    let until = status.pause_until.as_ref();
    let until = until.map_or_else(String::new, |until| format!(" until {until}"));
    let paused = match status.paused {
        true => format!("  PAUSED{until}"),
        false => String::new(),
    };
    let planned = status.switchover_planned.as_ref();
    let planned = planned.map_or_else(String::new, |at| {
        let to = status.switchover_to.as_deref();
        let to = to.unwrap_or("the best replica");
        format!("\na switchover to {to} is planned for {at}")
    });
    format!(
        "cluster {}  primary {}  epoch {}  timeline {}  quorum {quorum}  sync {sync}{paused}\n\
         as of {} ms ago, answered by {}, feature level {}{open}{planned}{}",
        status.cluster,
        output::cell(status.primary.as_ref()),
        output::cell(status.epoch),
        output::cell(status.timeline),
        status.stale_ms,
        status.answered_by,
        status.feature_level.unwrap_or(1),
        latency_line(status).unwrap_or_default(),
    )
}

/// A line with the longest round trip and the slowest fsync that members report.
fn latency_line(status: &Status) -> Option<String> {
    let members = status.members.iter();
    let round_trips = members.clone().flat_map(|from| {
        let each = from.facts.round_trip_us.iter();
        each.map(|(to, us)| (*us, format!("{} to {to}", from.name)))
    });
    let fsyncs = members.filter_map(|it| Some((it.facts.fsync_us?, it.name.clone())));
    let worst = [("round trip", round_trips.max()), ("fsync", fsyncs.max())];
    let worst = worst.into_iter().filter_map(|(what, worst)| {
        let (us, whose) = worst?;
        Some(format!("{what} up to {} ({whose})", human_micros(us)))
    });
    let line = worst.collect::<Vec<_>>().join(", ");
    (!line.is_empty()).then(|| format!("\n{line}"))
}

fn members(status: &Status) -> String {
    let row = |member: &Member| {
        [
            member.name.clone(),
            member.role.clone(),
            member.state_label().to_owned(),
            output::cell(member.lag_bytes.map(human_bytes)),
            output::cell(member.timeline),
            raft_role(status, &member.name).to_owned(),
            addresses(member),
        ]
    };
    let headings = ["MEMBER", "ROLE", "STATE", "LAG", "TL", "RAFT", "ADDRESSES"];
    output::format_table(&headings, status.members.iter().map(row))
}

fn raft_role(status: &Status, name: &str) -> &'static str {
    let listed = |names: &[String]| names.iter().any(|listed| listed == name);
    let raft = &status.raft;
    if raft.leader.as_deref() == Some(name) {
        "leader"
    } else if listed(&raft.voters) {
        "voter"
    } else if listed(&raft.learners) {
        "learner"
    } else {
        "-"
    }
}

/// The host once, then the ports that are on it.
fn addresses(member: &Member) -> String {
    let all = [
        ("raft", &member.raft),
        ("pg", &member.postgres),
        ("rw", &member.proxy_rw),
        ("ro", &member.proxy_ro),
        ("http", &member.http),
    ];
    let known = all
        .iter()
        .filter_map(|(what, address)| Some((what, address.as_ref()?)));
    let mut text = String::new();
    let mut host_before = None;
    for (what, address) in known {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        if host_before != Some(host) {
            let separator = if host_before.is_some() { " " } else { "" };
            let _ = write!(text, "{separator}{host}");
            host_before = Some(host);
        }
        let _ = write!(text, " {what}:{port}");
    }
    text
}

/// Returns one sentence for each current problem.
pub(super) fn problems(status: &Status) -> Vec<String> {
    let good =
        describe_sync(status).filter(|_| status.sync.keeps_commits && status.sync.unconfirmed == 0);
    let mut sentences = sentences(status);
    sentences.retain(|sentence| Some(sentence) != good.as_ref());
    let findings = grouped_findings(status).into_iter();
    let findings = findings.map(|(members, finding)| match finding.way_out.as_str() {
        "" => format!("{members}: {}", finding.text),
        hint => format!("{members}: {} -> {hint}", finding.text),
    });
    sentences.extend(findings);
    sentences
}

/// Returns the members' findings. Identical ones appear once, with all their members.
fn grouped_findings(status: &Status) -> Vec<(String, &Trouble)> {
    let mut found: Vec<(String, &Trouble)> = Vec::new();
    for member in &status.members {
        for finding in &member.troubles {
            match found.iter_mut().find(|(_, known)| *known == finding) {
                Some((members, _)) => {
                    let _ = write!(members, ", {}", member.name);
                }
                None => found.push((member.name.clone(), finding)),
            }
        }
    }
    found
}

/// Returns explanations and hints: for the cluster, then for each member.
fn sentences(status: &Status) -> Vec<String> {
    let mut sentences = Vec::new();
    let of_cluster = match (&status.reason, status.quorum) {
        (None, false) => Some(Reason::NoQuorum.code()),
        (reason, _) => reason.as_deref(),
    };
    let detail = status.detail.as_deref();
    sentences.extend(sentence(&status.cluster, of_cluster, detail));
    // Skip a member whose reason repeats the cluster's.
    let is_known = |member: &Member| {
        of_cluster.is_some()
            && member.reason.as_deref() == of_cluster
            && (member.detail.is_none() || member.detail == status.detail)
    };
    let members = status.members.iter().filter(|member| !is_known(member));
    sentences.extend(members.filter_map(|member| {
        sentence(
            &member.name,
            member.reason.as_deref(),
            member.detail.as_deref(),
        )
    }));
    sentences.extend(describe_sync(status));
    let notices = status.notices.iter();
    sentences.extend(notices.map(|notice| format!("{}: {notice}", status.cluster)));
    sentences.extend(status.members.iter().filter_map(describe_pending_restart));
    sentences.extend(status.members.iter().flat_map(warnings));
    sentences.extend(versions(status).map(|versions| {
        format!("an upgrade is under way: {versions}; see `pgha-ctl upgrade --check`")
    }));
    if status.stale_ms > STALE_MS_MAX {
        let (by, age) = (&status.answered_by, status.stale_ms);
        sentences.push(format!(
            "{by}: last heard from a quorum {age} ms ago; things may have changed since"
        ));
    }
    sentences
}

/// Which versions run, while there are several: `n1 runs 0.1.0, n2 runs 0.2.0`.
pub(super) fn versions(status: &Status) -> Option<String> {
    let reachable = status.members.iter().filter(|member| is_reachable(member));
    let runs: Vec<(&str, &str)> = reachable.map(|m| (m.name.as_str(), version(m))).collect();
    let differ = runs.iter().any(|(_, version)| *version != runs[0].1);
    // A member of the first release does not report the others' versions.
    let runs = runs
        .iter()
        .map(|(name, version)| format!("{name} runs {version}"));
    let runs: Vec<String> = runs.collect();
    (differ && status.feature_level.is_some()).then(|| runs.join(", "))
}

pub(super) fn is_reachable(member: &Member) -> bool {
    member.state != "unreachable"
}

pub(super) fn version(member: &Member) -> &str {
    member.version.as_deref().unwrap_or(FIRST_RELEASE)
}

/// With synchronous replication, describes what commits wait for and what a failover could lose.
fn describe_sync(status: &Status) -> Option<String> {
    let (cluster, sync) = (&status.cluster, &status.sync);
    if matches!(sync.mode.as_str(), "" | "async") {
        return None;
    }
    let unconfirmed = match sync.unconfirmed {
        0 => String::new(),
        count => format!("; {count} gave up waiting, and may be lost"),
    };
    let receiver = sync.receiver.as_ref();
    let receiver = receiver.map_or_else(String::new, |receiver| format!(" and for {receiver}"));
    if !sync.keeps_commits && !sync.standbys.is_empty() {
        let names = sync.standbys.join(", ");
        return Some(format!(
            "{cluster}: commits begin to wait for {names}{receiver}: until these have all that is there, a failover may lose some{unconfirmed}"
        ));
    }
    if !sync.keeps_commits {
        let behind = sync.behind_bytes.map_or_else(
            || "no replica could take over".to_owned(),
            |bytes| format!("the best replica is {} behind", human_bytes(bytes)),
        );
        let but = sync.receiver.as_ref();
        let but = but.map_or_else(String::new, |receiver| format!(", only for {receiver}"));
        return Some(format!(
            "{cluster}: commits wait for no replica now{but}, and a failover may lose some: {behind}{unconfirmed}"
        ));
    }
    let (count, names) = (sync.count, sync.standbys.join(", "));
    let since = sync.since.as_ref();
    let since = since.map_or_else(String::new, |since| format!(" since {since}"));
    Some(format!(
        "{cluster}: each commit waits for {count} of {names}{receiver}{since}, and a failover loses none{unconfirmed}"
    ))
}

/// Describes the changes that take effect when the member's PostgreSQL restarts.
fn describe_pending_restart(member: &Member) -> Option<String> {
    let values = member.restart_values.iter();
    let values = values.map(|(name, value)| {
        let (running, configured) = (&value.running, &value.configured);
        format!("{name} {running} -> {configured}")
    });
    let values: Vec<String> = values.collect();
    let (name, values) = (&member.name, values.join(", "));
    (!values.is_empty())
        .then(|| format!("{name}: waits for `pgha-ctl restart --pending`: {values}"))
}

fn hiccups(member: &Member) -> Option<String> {
    let recent = member.facts.hiccups.iter().rev().take(3);
    let each = recent.map(|it| format!("{} at {}", human_seconds(it.ms), it.at));
    let each = each.collect::<Vec<_>>().join(", ");
    let more = match member.facts.hiccups.len().saturating_sub(3) {
        0 => String::new(),
        count => format!(", and {count} more"),
    };
    let name = &member.name;
    (!each.is_empty()).then(|| format!("{name}: lost contact with a quorum for {each}{more}"))
}

fn warnings(member: &Member) -> impl Iterator<Item = String> {
    let warnings = member.facts.warnings.values();
    warnings.map(|it| format!("{}: {}; {}", member.name, it.text, it.hint))
}

fn sentence(who: &str, reason: Option<&str>, detail: Option<&str>) -> Option<String> {
    // A newer member may report a reason that this client does not know.
    let meaning = |code: &str| match Reason::ALL.iter().find(|reason| reason.code() == code) {
        Some(reason) => format!("{code}: {}", reason.sentence()),
        None => code.to_owned(),
    };
    let meaning = |code: &str| match detail.is_some_and(|it| it.starts_with(SLOW_DISKS)) {
        true => code.to_owned(),
        false => meaning(code),
    };
    match (reason.map(meaning), detail) {
        (Some(meaning), Some(detail)) => Some(format!("{who}: {meaning} ({detail})")),
        (Some(meaning), None) => Some(format!("{who}: {meaning}")),
        (None, Some(detail)) => Some(format!("{who}: {detail}")),
        (None, None) => None,
    }
}
