//! `pgha-ctl status`: the cluster's members, roles, lag and problems.

use std::fmt::Write;

use pgha_core::Reason;
use pgha_core::report::{Finding, human_micros};
use pgha_core::text::human_seconds;
use pgha_proto::json::status::{Member, SLOW_DISKS, Status};
use pgha_proto::v1::{self, Trouble};

use crate::error::Result;
use crate::output;
use crate::output::{human_bytes, on_one_line};
use crate::session::Session;

/// The output mentions the age of an answer that is older than this.
const STALE_MS_MAX: u64 = 3000;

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
    let mut notes = Vec::from_iter(status.operations.iter().map(operation));
    notes.extend(findings(status));
    let hiccups = status.members.iter().filter_map(hiccups);
    let guarantee = describe_sync(status).filter(|_| status.sync.keeps_commits);
    notes.extend(
        guarantee
            .into_iter()
            .chain(hiccups)
            .map(|text| note(text, "")),
    );
    if !notes.is_empty() {
        text.push('\n');
    }
    for note in notes {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{}", on_one_line(&note.text));
        if !note.hint.is_empty() {
            let _ = writeln!(text, "    -> {}", on_one_line(&note.hint));
        }
    }
    text
}

fn note(text: String, hint: &str) -> Finding {
    let hint = hint.to_owned();
    Finding { text, hint }
}

fn operation(it: &v1::Operation) -> Finding {
    let progress = match it.text.is_empty() || it.text == it.title {
        true => String::new(),
        false => format!(": {}", it.text),
    };
    let text = format!(
        "running since {}: {}, requested by {}{progress}",
        it.at, it.title, it.by
    );
    note(
        text,
        &format!("to follow it, run `pgha-ctl operations follow {}`", it.id),
    )
}

fn header(status: &Status) -> String {
    let quorum = if status.quorum { "yes" } else { "NO" };
    let mode = output::cell(Some(&status.sync.mode).filter(|mode| !mode.is_empty()));
    let open = if status.open { ", unauthenticated" } else { "" };
    let until = status.pause_until.as_ref();
    let until = until.map_or_else(String::new, |until| format!(" until {until}"));
    let paused = match status.paused {
        true => format!(", PAUSED{until}"),
        false => String::new(),
    };
    let planned = status.switchover_planned.as_ref();
    let planned = planned.map_or_else(String::new, |at| {
        let to = status.switchover_to.as_deref();
        let to = to.unwrap_or("the best replica");
        format!("\nA switchover to {to} is scheduled for {at}")
    });
    let no_primary = match status.reason.as_deref() == Some(Reason::StandbyCluster.code()) {
        true => "none (standby cluster)",
        false => "NONE",
    };
    format!(
        "Cluster {}: primary {}, quorum {quorum}, replication {mode}{open}{paused}\n\
         Timeline {}, epoch {}, Raft leader {}, feature level {}, reported by {}{planned}{}",
        status.cluster,
        status.primary.as_deref().unwrap_or(no_primary),
        output::cell(status.timeline),
        output::cell(status.epoch),
        output::cell(status.raft.leader.as_ref()),
        status.feature_level.unwrap_or(1),
        status.answered_by,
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
    (!line.is_empty()).then(|| format!("\nLatency: {line}"))
}

fn members(status: &Status) -> String {
    let has_sites = status.members.iter().any(|it| it.tags.contains_key("site"));
    let row = |member: &Member| {
        let is_voter = status.raft.voters.contains(&member.name);
        let mut row = vec![
            member.name.clone(),
            member.role.clone(),
            member.state_label().to_owned(),
            output::cell(member.lag_bytes.map(human_bytes)),
            output::cell(member.timeline),
            if is_voter { "yes" } else { "no" }.to_owned(),
        ];
        row.extend(has_sites.then(|| output::cell(member.tags.get("site"))));
        row.push(addresses(member));
        row
    };
    let mut headings = vec!["MEMBER", "ROLE", "STATE", "LAG", "TL", "VOTER"];
    headings.extend(has_sites.then_some("SITE"));
    headings.push("ADDRESSES");
    output::format_table(&headings, status.members.iter().map(row))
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
    let sentence = |Finding { text, hint }| match hint.as_str() {
        "" => text,
        hint => format!("{text} -> {hint}"),
    };
    findings(status).into_iter().map(sentence).collect()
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
fn findings(status: &Status) -> Vec<Finding> {
    let mut found = Vec::new();
    let of_cluster = match (&status.reason, status.quorum) {
        (None, false) => Some(Reason::NoQuorum.code()),
        (reason, _) => reason.as_deref(),
    };
    let detail = status.detail.as_deref();
    found.extend(explain_reason(&status.cluster, None, of_cluster, detail));
    // Skip a member whose reason repeats the cluster's.
    let is_known = |member: &Member| {
        of_cluster.is_some()
            && member.reason.as_deref() == of_cluster
            && (member.detail.is_none() || member.detail == status.detail)
    };
    let members = status.members.iter().filter(|member| !is_known(member));
    found.extend(members.filter_map(|member| {
        let (reason, detail) = (member.reason.as_deref(), member.detail.as_deref());
        explain_reason(&member.name, Some(&member.name), reason, detail)
    }));
    let degraded = describe_sync(status).filter(|_| !status.sync.keeps_commits);
    let notices = status.notices.iter();
    let notices = notices.map(|notice| format!("{}: {notice}", status.cluster));
    found.extend(
        degraded
            .into_iter()
            .chain(notices)
            .map(|text| note(text, "")),
    );
    found.extend(status.members.iter().filter_map(describe_pending_restart));
    found.extend(status.members.iter().flat_map(warnings));
    found.extend(versions(status).map(|versions| {
        let text = format!("a pgha upgrade is in progress: {versions}");
        note(text, "run `pgha-ctl upgrade --check` for the next step")
    }));
    if status.stale_ms > STALE_MS_MAX {
        let (by, age) = (&status.answered_by, human_seconds(status.stale_ms));
        let text =
            format!("{by}: last heard from a quorum {age} ago, so this status may be out of date");
        found.push(note(text, ""));
    }
    let grouped = grouped_findings(status).into_iter();
    found.extend(grouped.map(|(members, it)| note(format!("{members}: {}", it.text), &it.way_out)));
    found
}

/// Which versions run, while there are several: `n1 runs 0.6.0, n2 runs 0.7.0`.
pub(super) fn versions(status: &Status) -> Option<String> {
    let runs: Vec<(&str, &str)> = (status.members.iter())
        .filter(|member| is_reachable(member))
        .filter_map(|member| Some((member.name.as_str(), member.version.as_deref()?)))
        .collect();
    let differ = runs.iter().any(|(_, version)| *version != runs[0].1);
    let runs = runs
        .iter()
        .map(|(name, version)| format!("{name} runs {version}"));
    let runs: Vec<String> = runs.collect();
    differ.then(|| runs.join(", "))
}

pub(super) fn is_reachable(member: &Member) -> bool {
    member.state != "unreachable"
}

/// With synchronous replication, describes what commits wait for and what a failover could lose.
fn describe_sync(status: &Status) -> Option<String> {
    let (cluster, sync) = (&status.cluster, &status.sync);
    if matches!(sync.mode.as_str(), "" | "async") || status.primary.is_none() || !status.quorum {
        return None;
    }
    // A single server has no standby to miss.
    let data_members = status.members.iter().filter(|it| it.kind != "witness");
    if sync.mode == "sync" && sync.receiver.is_none() && data_members.count() == 1 {
        return None;
    }
    let receiver = sync.receiver.as_ref();
    let receiver = receiver.map_or_else(String::new, |receiver| format!(" and for {receiver}"));
    if !sync.keeps_commits && !sync.standbys.is_empty() {
        let names = sync.standbys.join(", ");
        return Some(format!(
            "{cluster}: synchronous replication is starting: commits wait for {names}{receiver}, but \
             a failover may lose data until they have caught up"
        ));
    }
    if !sync.keeps_commits {
        let behind = sync.behind_bytes.map_or_else(
            || "no replica can be promoted".to_owned(),
            |bytes| format!("the best replica is {} behind", human_bytes(bytes)),
        );
        let but = sync.receiver.as_ref();
        let but = but.map_or_else(String::new, |receiver| {
            format!(" (commits wait only for {receiver})")
        });
        return Some(format!(
            "{cluster}: no synchronous standby{but}, so a failover may lose data: {behind}"
        ));
    }
    let (count, names) = (sync.count, sync.standbys.join(", "));
    let since = sync.since.as_ref();
    let since = since.map_or_else(String::new, |since| format!(" (since {since})"));
    Some(format!(
        "{cluster}: synchronous replication is active{since}: each commit waits for {count} of {names}{receiver}"
    ))
}

/// Describes the changes that take effect when the member's PostgreSQL restarts.
fn describe_pending_restart(member: &Member) -> Option<Finding> {
    let values = member.restart_values.iter();
    let values = values.map(|(name, value)| {
        let (running, configured) = (&value.running, &value.configured);
        format!("{name} {running} -> {configured}")
    });
    let values: Vec<String> = values.collect();
    let (name, values) = (&member.name, values.join(", "));
    let text = format!("{name}: pending restart: {values}");
    (!values.is_empty()).then(|| note(text, "run `pgha-ctl restart --pending`"))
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

fn warnings(member: &Member) -> impl Iterator<Item = Finding> {
    let warnings = member.facts.warnings.values();
    warnings.map(|it| note(format!("{}: {}", member.name, it.text), &it.hint))
}

/// Explains a reason code of the cluster or of `member`.
fn explain_reason(
    subject: &str,
    member: Option<&str>,
    code: Option<&str>,
    detail: Option<&str>,
) -> Option<Finding> {
    let Some(code) = code else {
        return Some(note(format!("{subject}: {}", detail?), ""));
    };
    // With slow disks, the usual hint about lost members would mislead.
    let has_own_hint = detail.is_some_and(|it| it.starts_with(SLOW_DISKS));
    let detail = detail.map_or_else(String::new, |detail| format!(" ({detail})"));
    Some(match Reason::from_code(code).filter(|_| !has_own_hint) {
        Some(reason) => Finding {
            text: format!("{subject}: {code}: {}{detail}", reason.summary()),
            hint: reason.hint(member),
        },
        None => note(format!("{subject}: {code}{detail}"), ""),
    })
}
