//! Findings derived from the members' reports.

use jiff::{SignedDuration, Timestamp};
use pgha_core::Severity;
use pgha_core::journal::JournalEntry;
use pgha_core::lineage::TIMELINES_MAX;
use pgha_core::report::{Finding, MemberReport, MemberState, Role};
use pgha_core::settings::SyncMode;
use pgha_core::{ClusterState, MemberName, Reason};
use pgha_node::context::Joined;
use pgha_node::findings::{COMMITS_BLOCKED, WRAPAROUND_STOP};
use pgha_node::peers::LatestReports;
use pgha_node::status;
use pgha_proto::v1;
use pgha_raft::StateView;

use super::{CheckStatus, Findings, hiccups, invariants, level, primary};

/// Long enough for operators to see the warning.
const LOSS_WARNING_WINDOW: SignedDuration = SignedDuration::from_hours(24);

pub(super) fn check(joined: &Joined, findings: &mut Findings) {
    let view = joined.raft.state().borrow().clone();
    let role = joined.raft.role().borrow().clone();
    let latest = joined.latest_reports();
    let state = &view.state;
    let reason = Reason::NoQuorum;
    let hint = reason.hint(None);
    let no_quorum = || (level(reason), reason.summary().to_owned(), hint.as_str());
    let no_quorum = (!role.quorum_fresh).then(no_quorum);
    findings.check("quorum", Some("a quorum is reachable"), no_quorum);
    let voters = role.voters.len();
    let few = (voters == 2 || voters == 1).then(|| {
        let text = format!("too few voters ({voters}): losing one stops writes");
        let advice =
            "start any members that are down, or add a member with `pgha-ctl member add NAME`";
        (CheckStatus::Warning, text, advice)
    });
    let silent = joined.silent_voters(&role);
    let few = few.or_else(|| {
        let text = format!(
            "fault tolerance is reduced: {} of {voters} voters unreachable",
            silent.len()
        );
        let advice = "check that pgha is running on each voter and is reachable over the network: \
                      writes require a majority of voters";
        (!silent.is_empty()).then_some((CheckStatus::Warning, text, advice))
    });
    findings.check(
        "voters",
        Some("the cluster can tolerate the loss of one voter"),
        few,
    );
    let timelines = state.lineage.forks.len();
    let too_many = (timelines > TIMELINES_MAX / 10 * 9).then(|| {
        let text =
            format!("the cluster has had {timelines} timelines, and pgha supports {TIMELINES_MAX}");
        let advice =
            "a major upgrade, or a dump and restore into a new cluster, begins again at timeline 1";
        (CheckStatus::Warning, text, advice)
    });
    findings.check("timelines", None, too_many);
    let planned = latest.view(state);
    primary::check(&view, &latest, findings);
    let primary = latest.primary(&view).and_then(|name| latest.report(&name));
    let max_age = invariants::gate_report_max_age(state);
    let reports = state
        .members
        .keys()
        .filter_map(|name| latest.report_within(name, max_age));
    let reports: Vec<_> = reports.collect();
    invariants::check(findings, state, role.voters.iter(), &reports);
    for (name, known) in &state.members {
        if state.is_ruled_out(known) {
            let (check, reason) = (format!("member {name}"), Reason::RuledOut);
            let text = "lost its vote in a quorum recovery and has not rejoined";
            findings.add(level(reason), &check, text, &reason.hint(None));
        } else {
            check_member(&latest, name, planned.is_in_maintenance(name), findings);
        }
    }
    let leader = role.leader.as_ref().map(|leader| &leader.name);
    if state
        .primary()
        .is_some_and(|record| leader == Some(&record.node))
        && voters > 2
    {
        let text = "the primary is also the Raft leader";
        let advice = "Raft leadership moves automatically; until then, a failover needs an additional Raft election";
        findings.add(CheckStatus::Warning, "leadership", text, advice);
    }
    let bypassed = status::bypassed_standbys(state, &latest);
    let sync = status::sync_status(&view, &latest);
    if state.source.is_some() {
        findings.add(
            CheckStatus::Ok,
            "commits",
            "a standby cluster has no commits of its own",
            "",
        );
    } else if status::commits_alone(state) {
        let text = "commits exist on one host only, because the cluster has one data member";
        findings.add(CheckStatus::Ok, "commits", text, "");
    } else {
        let opted_out = primary.and_then(|it| it.standbys.as_ref()?.opted_out.as_deref());
        let is_alone = primary.is_some() && sync.count == 0 && status::expects_standbys(state);
        check_commit_durability(&sync, is_alone, bypassed.as_ref(), opted_out, findings);
    }
    if bypassed.is_none() {
        check_wal_receiver(state, findings);
    }
    check_alter_system(state, &latest, bypassed.is_some(), findings);
    check_backups(&latest, &view, findings);
    check_drill(joined, findings);
    let good = "no known loss of commits from primary changes in the last 24 hours";
    let now = Timestamp::now();
    let lost = recent_loss(&state.journal, state.settings.sync_mode, now);
    let discarded = recent_discard(state, now);
    findings.check("loss", discarded.is_none().then_some(good), lost);
    findings.check("loss", None, discarded);
    let reports = state.members.keys().filter_map(|name| latest.report(name));
    let recent = reports.flat_map(|report| &report.facts.hiccups);
    hiccups::check(recent, state.settings.lease(), now, findings);
}

/// Reports the result of the last failover drill.
fn check_drill(joined: &Joined, findings: &mut Findings) {
    let Some(last) = joined.last_drill() else {
        return;
    };
    let text = format!(
        "{}: {}",
        pgha_node::operations::describe::format_time(last.at),
        last.summary()
    );
    let hint = "fix the cause, then run `pgha-ctl rehearse`";
    let bad = (!last.faults().is_empty()).then(|| (CheckStatus::Problem, text.clone(), hint));
    findings.check("rehearsal", Some(&text), bad);
}

/// Reports whether a failover could lose commits now.
fn check_commit_durability(
    sync: &v1::SyncStatus,
    is_alone: bool,
    bypassed: Option<&Finding>,
    opted_out: Option<&str>,
    findings: &mut Findings,
) {
    let mode = &sync.mode;
    let lost = (mode != "async" && !sync.keeps_commits).then(|| {
        let (cause, hint) = match bypassed {
            Some(Finding { text, hint }) => (text.clone(), hint.as_str()),
            None => (
                format!("sync.mode is {mode}, but commits are not waiting for any replica"),
                "run `pgha-ctl status` to see why no replica is keeping up",
            ),
        };
        let text = format!("{cause}: a failover may lose commits");
        match is_alone {
            true => (CheckStatus::Problem, text, hint),
            false => (CheckStatus::Warning, text, hint),
        }
    });
    let good = match sync.keeps_commits {
        true => "a failover will not lose acknowledged commits",
        false => {
            "a failover may lose the most recent commits; set `sync.mode` for synchronous replication"
        }
    };
    let exception = opted_out.filter(|_| sync.keeps_commits).map(|it| {
        format!(", except those of {it}, whose default synchronous_commit waits for no standby")
    });
    findings.check(
        "commits",
        Some(&format!("{good}{}", exception.unwrap_or_default())),
        lost,
    );
}

/// Warns of parameters that `ALTER SYSTEM` has set only on the primary. They are lost with the next
/// change of primary. A `synchronous_commit` that bypasses the standbys must be removed instead.
fn check_alter_system(
    state: &ClusterState,
    latest: &LatestReports,
    is_bypassed: bool,
    findings: &mut Findings,
) {
    let reports = state
        .data_members()
        .filter_map(|(name, _)| latest.report(name));
    let reports: Vec<_> = reports.collect();
    let Some(primary) = reports.iter().find(|report| report.role == Role::Primary) else {
        return;
    };
    // Members of other pgha versions may not report these.
    let others = reports
        .iter()
        .filter(|report| report.version == primary.version);
    let differs = |name: &&String| {
        let value = primary.altered.get(*name);
        let mut others = others.clone();
        let is_shared = state.settings.postgres_parameters.contains_key(*name);
        !is_shared && others.any(|report| report.altered.get(*name) != value)
    };
    let names = primary.altered.keys().filter(differs);
    let names = names.filter(|name| !(is_bypassed && *name == "synchronous_commit"));
    let names: Vec<_> = names.cloned().collect();
    let alone = (!names.is_empty()).then(|| {
        let text = format!(
            "ALTER SYSTEM set {} only on {}: this will not apply after a failover or switchover",
            names.join(", "),
            primary.name
        );
        let hint = "for each parameter, run `pgha-ctl settings set postgres.parameters.NAME=VALUE`, then ALTER SYSTEM RESET";
        (CheckStatus::Warning, text, hint)
    });
    findings.check("ALTER SYSTEM", None, alone);
}

/// Checks that commits wait for the synchronous WAL receiver, if one is configured.
fn check_wal_receiver(state: &ClusterState, findings: &mut Findings) {
    let Some(slot) = state.settings.synchronous_slot() else {
        return;
    };
    let set = state.sync_set();
    let missing = set.receiver().is_none().then(|| {
        let (text, hint) = if state.members.contains_key(&slot.into()) {
            (
                format!("commits do not wait for WAL receiver {slot}: a member has the same name"),
                "use a different slot name",
            )
        } else if state.receiver().is_none() {
            (
                format!("commits do not wait for WAL receiver {slot}, because it does not replay WAL"),
                "set postgres.parameters.synchronous_commit to a value other than remote_apply",
            )
        } else if state.settings.sync_mode == SyncMode::Async {
            (
                format!(
                    "slots.{slot} is synchronous, but sync.mode is async: commits do not wait for it"
                ),
                "set sync.mode to sync or strict",
            )
        } else {
            (
                format!("the WAL receiver on slot {slot} is disconnected or lagging, so commits are not waiting for it"),
                "check the log of `pgha receive` on the receiver's host",
            )
        };
        (CheckStatus::Warning, text, hint)
    });
    let good = "the external WAL receiver has every commit";
    findings.check("receiver", Some(good), missing);
}

/// Reports the members' backup state.
fn check_backups(latest: &LatestReports, view: &StateView, findings: &mut Findings) {
    let reports = view
        .state
        .members
        .keys()
        .filter_map(|name| latest.report(name));
    let reports = reports.filter_map(|report| Some((report, report.backup.as_ref()?)));
    let primary = latest.primary(view);
    // No warning, because another tool may take the backups.
    if primary.is_some() && reports.clone().next().is_none() {
        let text =
            "none, so pgha takes no backups; set `backup.repository` unless another tool does";
        findings.add(CheckStatus::Ok, "repository", text, "");
    }
    let mut state = None;
    for (
        MemberReport {
            name,
            findings: member_findings,
            ..
        },
        report,
    ) in reports
    {
        for (finding, (text, hint)) in &report.findings {
            // Newer members include it in their other findings.
            let finding = format!("backup {finding}");
            if !member_findings.contains_key(&finding) {
                findings.add(
                    CheckStatus::Problem,
                    &format!("{finding} on {name}"),
                    text,
                    hint,
                );
            }
        }
        if primary.as_ref() == Some(name) && report.findings.is_empty() {
            state = Some(match &report.kept {
                Some(kept) if kept.count > 0 => "WAL archiving and backups are working",
                _ => "the first backup is in progress",
            });
        }
    }
    findings.check("backups", state, None);
}

/// The data lost by changes of primary in the last day, in bytes and, if the old primary's WAL was
/// read, in commits. PostgreSQL's internal WAL is no loss. Older losses appear only in the history,
/// because a permanent warning would hide the next one.
fn recent_loss(
    journal: &[JournalEntry],
    mode: SyncMode,
    now: Timestamp,
) -> Option<(CheckStatus, String, &'static str)> {
    let costly = journal
        .iter()
        .filter(|entry| is_recent(&entry.at, now))
        .filter(|entry| entry.lost_commits.is_some() || !entry.keeps_acknowledged_commits())
        .filter(|entry| entry.lost_commits != Some(0) && entry.completed_restore().is_none());
    let is_unconfirmed = (costly.clone()).all(|it| it.is_synchronous)
        && journal.iter().all(|it| it.local_commits.is_none());
    let kind = if is_unconfirmed { "unconfirmed " } else { "" };
    let lost = costly.filter_map(|entry| Some((entry.lost?, entry.lost_commits)));
    let lost: Vec<_> = lost.collect();
    let bytes: u64 = lost.iter().map(|(range, _)| range.bytes()).sum();
    let commits: u64 = lost.iter().filter_map(|(_, commits)| *commits).sum();
    let is_known = lost.iter().all(|(_, commits)| commits.is_some());
    let least = if is_known { "" } else { "at least " };
    let what = if commits == 1 { "commit" } else { "commits" };
    let commits = match commits {
        0 => "an unknown number of commits".to_owned(),
        _ => format!("{least}{commits} {kind}{what}"),
    };
    let text =
        format!("primary changes in the last 24 hours lost {commits} ({bytes} bytes of WAL)");
    let hint = match mode {
        SyncMode::Async => {
            "see `pgha-ctl history` for the lost WAL ranges; to prevent such losses, run \
             `pgha-ctl settings set sync.mode=sync`"
        }
        SyncMode::Sync | SyncMode::Strict => "see `pgha-ctl history` for the lost WAL ranges",
    };
    (bytes > 0).then_some((CheckStatus::Warning, text, hint))
}

/// Commits dropped in the last day that no change of primary accounts for, or that were not saved.
fn recent_discard(
    state: &ClusterState,
    now: Timestamp,
) -> Option<(CheckStatus, String, &'static str)> {
    let wal = state.discarded.iter().rfind(|wal| {
        let is_journaled = state
            .journal
            .iter()
            .any(|it| it.epoch == wal.epoch && it.lost.is_some());
        is_recent(&wal.at, now)
            && wal.commits != Some(0)
            && (!is_journaled || wal.problem.is_some())
    })?;
    Some((
        CheckStatus::Warning,
        wal.to_string(),
        "see docs/lost-commits.md for what can be recovered",
    ))
}

fn is_recent(at: &str, now: Timestamp) -> bool {
    at.parse()
        .ok()
        .is_none_or(|at| now.duration_since(at) < LOSS_WARNING_WINDOW)
}

/// Being out of service on purpose is no problem, but a fault meanwhile is.
const fn member_level(reason: Option<Reason>, is_planned: bool) -> CheckStatus {
    match reason {
        Some(reason) if !is_planned || !matches!(reason.severity(), Severity::Notice) => {
            level(reason)
        }
        None if !is_planned => CheckStatus::Problem,
        _ => CheckStatus::Warning,
    }
}

fn check_member(
    latest: &LatestReports,
    name: &MemberName,
    is_planned: bool,
    findings: &mut Findings,
) {
    match latest.report(name) {
        Some(report) => check_report(report, is_planned, findings),
        None => {
            let (check, reason) = (format!("member {name}"), Reason::Unreachable);
            let text = format!("unreachable {}", latest.absence(name));
            findings.add(
                member_level(Some(reason), is_planned),
                &check,
                &text,
                &reason.hint(Some(name.as_str())),
            );
        }
    }
}

fn check_report(report: &MemberReport, is_planned: bool, findings: &mut Findings) {
    let check = format!("member {}", report.name);
    let good = matches!(report.state, MemberState::Running | MemberState::Streaming);
    if report.reason == Some(Reason::ApplyDelay) {
        findings.add(CheckStatus::Ok, &check, Reason::ApplyDelay.summary(), "");
    } else if good || report.role == Role::Witness {
        let text = format!("{} {}", report.role, report.state);
        findings.add(CheckStatus::Ok, &check, &text, "");
        if let Some(detail) = &report.detail {
            findings.add(
                CheckStatus::Warning,
                &check,
                detail,
                "check the member's log",
            );
        }
    } else {
        let level = member_level(report.reason, is_planned);
        let (what, hint) = match report.reason {
            Some(reason) => (
                reason.summary().to_owned(),
                reason.hint(Some(report.name.as_str())),
            ),
            None => (
                report.state.to_string(),
                "check the member's log".to_owned(),
            ),
        };
        let detail = report.detail.as_ref().map(|detail| format!(" ({detail})"));
        findings.add(level, &check, &(what + &detail.unwrap_or_default()), &hint);
    }
    // The check of the primary has reported these.
    let is_reported = |name: &str| {
        report.gate_open.is_some() && [COMMITS_BLOCKED, WRAPAROUND_STOP].contains(&name)
    };
    for (name, finding) in report.findings.iter().filter(|it| !is_reported(it.0)) {
        let check = format!("{name} on {}", report.name);
        findings.add(CheckStatus::Problem, &check, &finding.text, &finding.hint);
    }
    for (name, warning) in &report.facts.warnings {
        let check = format!("{name} on {}", report.name);
        findings.add(CheckStatus::Warning, &check, &warning.text, &warning.hint);
    }
    if !report.restart_pending.is_empty() {
        let text = format!("restart pending for: {}", report.restart_pending.join(", "));
        let hint =
            "run `pgha-ctl restart --pending` when convenient; `pgha-ctl status` shows the values";
        findings.add(CheckStatus::Warning, &check, &text, hint);
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Severity;

    use super::*;
    use crate::initial_report;

    fn found(state: MemberState, reason: Option<Reason>) -> String {
        let report = MemberReport {
            state,
            reason,
            ..initial_report("n1")
        };
        let mut findings = Findings::default();
        check_report(&report, false, &mut findings);
        findings.0[0].level.clone()
    }

    #[test]
    fn a_member_that_does_not_serve_is_a_problem_unless_that_is_transient() {
        assert_eq!(found(MemberState::Streaming, None), "ok");
        assert_eq!(found(MemberState::Stopped, None), "problem");
        assert_eq!(found(MemberState::Fenced, Some(Reason::ApplyDelay)), "ok");
        for reason in Reason::ALL.iter().filter(|it| **it != Reason::ApplyDelay) {
            let is_step = reason.severity() == Severity::Normal;
            let wanted = if is_step { "warning" } else { "problem" };
            let level = found(MemberState::Stopped, Some(*reason));
            assert_eq!(level, wanted, "{reason}");
        }
    }
}
