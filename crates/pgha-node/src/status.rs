//! What `pgha-ctl status` shows: the replicated state, and each member as it last reported.

use std::collections::BTreeSet;
use std::time::Duration;

use pgha_core::membership::has_pending_voters;
use pgha_core::report::{Finding, MemberReport, MemberState, Role};
use pgha_core::settings::{SyncMode, waits_for_replicas};
use pgha_core::{ClusterState, Lsn, MemberKind, MemberName, Phase, RaftId, Reason};
use pgha_guard::clock;
use pgha_proto::v1;
use pgha_raft::{RoleView, StateView};

use crate::context::{Context, Joined};
use crate::findings::{COMMITS_BLOCKED, WRAPAROUND_STOP};
use crate::lag::lag_of;
use crate::latency::slow_disks;
use crate::operations::describe::reverted_setting;
use crate::operations::follow;
use crate::peers::LatestReports;

/// The member of a standby cluster that Patroni would call its leader: the first by name of those
/// that stream from the source.
pub fn standby_leader<'a, 'b>(
    state: &'a ClusterState,
    report_of: impl Fn(&MemberName) -> Option<&'b MemberReport>,
) -> Option<&'a MemberName> {
    let source = state.source.as_ref()?;
    let streams = |report: &MemberReport| {
        let upstream = report.upstream.as_ref();
        let is_source = upstream.is_some_and(|name| source.addresses.contains(&name.0));
        is_source && report.state == MemberState::Streaming
    };
    let mut members = state.members.keys();
    members.find(|name| report_of(name).is_some_and(streams))
}

/// The cluster status as seen from this member.
pub fn status(context: &Context) -> v1::StatusReply {
    let Some(joined) = context.node.joined() else {
        return unformed_status(context);
    };
    let view = joined.raft.state().borrow().clone();
    if !view.state.is_created() {
        return unformed_status(context);
    }
    let role = joined.raft.role().borrow().clone();
    let mut reports = joined.latest_reports();
    if context.holder.agent_age(clock::now()) > context.node.config.stall_timeout() {
        // The agent is stalled, so the other members receive no reports from it either.
        reports.forget_own();
    }
    let primary = reports.primary(&view);
    let (reason, detail) = explain_missing_primary(joined, &view, &role, primary.as_ref());
    let age = age(joined, &role).unwrap_or_else(|| clock::now().since(context.started));
    let scheduled = view.state.scheduled.as_ref();
    let admitted = view.state.admitted.iter();
    let bypassed = bypassed_standbys(&view.state, &reports);
    v1::StatusReply {
        cluster: view.state.cluster.clone(),
        cluster_id: Some(view.state.cluster_id.0.clone()),
        generation: view.state.generation.0,
        quorum: role.quorum_fresh,
        stale_ms: age_ms(&role, age).max(store_blocked_ms(joined)),
        system_identifier: view.state.system_identifier.map(|id| id.0),
        epoch: Some(view.state.epoch.0),
        timeline: (view.state.lineage.head.0 > 0).then_some(view.state.lineage.head.0),
        primary: primary.map(|name| name.0),
        paused: view.state.paused,
        raft: Some(raft_status(&role)),
        sync: Some(sync_status(&view, &reports)),
        members: members(&reports, &view, &role, &context.node.config.name),
        reason,
        detail,
        answered_by: context.node.config.name.0.clone(),
        served_epoch: Some(view.state.last_primary.as_ref().map_or(0, |l| l.epoch.0)),
        feature_level: Some(view.state.level.0),
        pause_ends: view.state.pause_ends,
        switchover_at: scheduled.map(|plan| plan.at),
        switchover_to: scheduled.and_then(|plan| Some(plan.to.as_ref()?.0.clone())),
        admitted: admitted.map(|name| name.0.clone()).collect(),
        notices: view
            .state
            .reverted_settings()
            .map(reverted_setting)
            .chain(bypassed.map(|Finding { text, hint }| format!("{text}: {hint}")))
            .collect(),
        open: Some(context.node.access.is_open()),
        operations: running_operations(&view.state, &reports),
    }
}

/// The running operations, without those that are steps of another.
fn running_operations(state: &ClusterState, reports: &LatestReports) -> Vec<v1::Operation> {
    let running = state.operations.running().filter(|it| it.parent.is_none());
    running
        .map(|record| follow::describe(&reports.view(state), record))
        .collect()
}

/// The mode, the standbys that a commit waits for now, and what a failover would cost.
pub fn sync_status(view: &StateView, reports: &LatestReports) -> v1::SyncStatus {
    let state = &view.state;
    let set = state.sync_set();
    let is_bypassed = bypassed_standbys(state, reports).is_some();
    let count = if is_bypassed { 0 } else { set.count() };
    let waits = count > 0;
    let names = set.names().iter().filter(|_| waits);
    let synchronous = state.synchronous.as_ref().filter(|_| waits);
    let primary = state
        .primary()
        .and_then(|record| reports.report(&record.node));
    let standbys = primary.and_then(|primary| primary.standbys.as_ref());
    // Until PostgreSQL acts on the set, a commit may be missing at the receiver.
    let done = standbys.and_then(|standbys| standbys.done);
    let is_done = done == state.synchronous.as_ref().map(|it| it.index);
    let receiver = set.receiver().filter(|_| is_done && !is_bypassed);
    v1::SyncStatus {
        mode: state.settings.sync_mode.as_str().to_owned(),
        standbys: names.map(|name| name.0.clone()).collect(),
        count: u32::try_from(count).unwrap_or(u32::MAX),
        unconfirmed: 0,
        since: synchronous.map(|synchronous| synchronous.since.clone()),
        behind_bytes: primary.and_then(|primary| best_candidate_lag(state, reports, primary)),
        keeps_commits: synchronous.is_some_and(|it| it.is_guaranteed && it.in_force.count() > 0),
        receiver: receiver.map(|receiver| receiver.0.clone()),
    }
}

/// Why the primary of `report` completes no commits, although it holds the lease.
pub fn write_obstacle(report: &MemberReport) -> Option<Finding> {
    if report.reason == Some(Reason::Hung) {
        let text = report
            .detail
            .as_deref()
            .unwrap_or("PostgreSQL is not responding");
        let hint = "repair the primary's host; pgha fails over once a replica is known to be \
                    healthy and to have the data";
        return Some(Finding {
            text: text.to_owned(),
            hint: hint.to_owned(),
        });
    }
    [COMMITS_BLOCKED, WRAPAROUND_STOP]
        .iter()
        .find_map(|name| report.findings.get(*name).cloned())
}

/// Whether the cluster is in `sync` mode, but has no second data member or WAL receiver to wait for.
/// That is the normal state of a single server.
pub fn commits_alone(state: &ClusterState) -> bool {
    state.settings.sync_mode == SyncMode::Sync
        && state.data_members().count() == 1
        && state.receiver().is_none()
}

/// Whether commits should wait for a standby, and have before. The first clone of a replica can take
/// hours, in which a single server is as safe as it was.
pub fn expects_standbys(state: &ClusterState) -> bool {
    state.settings.sync_mode != SyncMode::Async
        && !commits_alone(state)
        && state.guaranteed_sets().is_some()
}

/// Reports that the primary's `synchronous_commit` defeats `sync.mode`. `settings set` rejects such
/// a value, but it can also come from PostgreSQL's own files or a member's configuration.
pub fn bypassed_standbys(state: &ClusterState, reports: &LatestReports) -> Option<Finding> {
    const NAME: &str = "synchronous_commit";
    let (mode, primary) = (state.settings.sync_mode, &state.primary()?.node);
    let report = reports.report(primary);
    let running = report.and_then(|it| it.standbys.as_ref()?.synchronous_commit.clone());
    let value = running
        .or_else(|| report?.own_parameters.get(NAME).cloned())
        .or_else(|| Some(state.parameter_of(primary, NAME)?.1))?;
    let expects_standbys = mode != SyncMode::Async && !commits_alone(state);
    (expects_standbys && !waits_for_replicas(&value)).then(|| Finding {
        text: format!(
            "sync.mode is {}, but commits are not waiting for any replica, because {primary} runs \
             with {NAME} = {value}",
            mode.as_str()
        ),
        hint: format!(
            "remove {NAME} = {value} from where `pgha-ctl settings show` lists it, or else run \
             `ALTER SYSTEM RESET {NAME}` on {primary} and check its postgresql.conf; then run \
             `pgha-ctl reload`. To keep the parameter, set sync.mode=async"
        ),
    })
}

/// The lag of the best failover candidate in bytes, according to the latest reports.
fn best_candidate_lag(
    state: &ClusterState,
    reports: &LatestReports,
    primary: &MemberReport,
) -> Option<u64> {
    let others = state.data_members();
    let others = others.filter(|(_, member)| member.no_failover_reason().is_none());
    let replicas = others.filter_map(|(name, _)| reports.report(name));
    let replicas = replicas.filter(|report| report.role == Role::Replica);
    let best = replicas.filter_map(|report| report.received).max()?;
    Some(best.bytes_behind(primary.received?))
}

fn unformed_status(context: &Context) -> v1::StatusReply {
    let (reason, detail) = context.node.waiting.borrow().clone();
    v1::StatusReply {
        cluster: context.node.config.cluster.clone(),
        raft: Some(v1::RaftStatus::default()),
        sync: Some(v1::SyncStatus {
            mode: "async".to_owned(),
            ..v1::SyncStatus::default()
        }),
        members: Vec::new(),
        reason: Some(reason.code().to_owned()),
        detail: Some(detail),
        answered_by: context.node.config.name.0.clone(),
        open: Some(context.node.access.is_open()),
        ..v1::StatusReply::default()
    }
}

/// The age of this member's view. Greater than any other member's if this process has had no
/// contact with a Raft leader.
pub fn stale_ms(joined: &Joined, role: &RoleView) -> u64 {
    age_ms(role, age(joined, role).unwrap_or(Duration::MAX)).min(u64::MAX / 2)
}

fn age_ms(role: &RoleView, age: Duration) -> u64 {
    if role.quorum_fresh {
        return 0;
    }
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}

/// How long the Raft store has been blocked, or 0. A member with a blocked store still reaches a
/// quorum but applies nothing.
fn store_blocked_ms(joined: &Joined) -> u64 {
    const SLOW_FSYNC_MAX: Duration = Duration::from_secs(3);
    let blocked = joined.raft.store().fsync_time();
    let blocked = blocked.filter(|time| *time > SLOW_FSYNC_MAX);
    blocked.map_or(0, |time| {
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
    })
}

/// The time since the last contact with a Raft leader or, on the leader, with a quorum.
fn age(joined: &Joined, role: &RoleView) -> Option<Duration> {
    if role.is_leader {
        return joined.raft.quorum_age();
    }
    let last_contact = joined.raft.last_leader_contact();
    last_contact.map(|at| clock::now().since(at))
}

fn raft_status(role: &RoleView) -> v1::RaftStatus {
    let names = |ids: &BTreeSet<RaftId>| {
        let peers = ids.iter().filter_map(|id| role.members.get(id));
        let mut names: Vec<String> = peers.map(|peer| peer.name.0.clone()).collect();
        names.sort();
        names
    };
    let leader = role.leader.as_ref().filter(|_| role.quorum_fresh);
    v1::RaftStatus {
        leader: leader.map(|leader| leader.name.0.clone()),
        term: role.term,
        voters: names(&role.voters),
        learners: names(&role.learners),
    }
}

fn explain_missing_primary(
    joined: &Joined,
    view: &StateView,
    role: &RoleView,
    primary: Option<&MemberName>,
) -> (Option<String>, Option<String>) {
    if !role.quorum_fresh {
        let silent = joined.silent_voters(role).join(", ");
        let detail = (!silent.is_empty()).then(|| format!("unreachable: {silent}"));
        let detail = slow_disks(joined).or(detail);
        return (Some(Reason::NoQuorum.code().to_owned()), detail);
    }
    if primary.is_some() {
        return (None, None);
    }
    if let Some((reason, text)) = joined.cluster_reason(role) {
        return (Some(reason), Some(text));
    }
    let is_renewed = |epoch| {
        let reports = joined.latest_reports();
        let grant = reports.report(joined.peers.me()).map(|it| &it.grant);
        grant.is_some_and(|it| it.epoch == epoch && it.promised && !it.silent)
    };
    let awaits_standbys = |name| {
        let reports = joined.latest_reports();
        reports.report(name).and_then(|it| it.reason) == Some(Reason::AwaitsStandbys)
    };
    let (reason, text) = match &view.state.phase {
        Phase::Primary(record) if record.opened && awaits_standbys(&record.node) => (
            Reason::NoPrimary,
            format!("{} is waiting for a synchronous standby", record.node),
        ),
        Phase::Primary(record) if record.opened && is_renewed(record.epoch) => {
            let name = &record.node;
            let text = format!(
                "{name} still renews its lease and may be accepting writes, but does not report \
                 so: check that its Raft port is reachable"
            );
            (Reason::NoPrimary, text)
        }
        Phase::Primary(record) if record.opened => (
            Reason::NoPrimary,
            format!("{} is unreachable or not accepting writes", record.node),
        ),
        Phase::Primary(record) => (
            Reason::Promoting,
            format!("{} is becoming primary", record.node),
        ),
        Phase::Bootstrap { node, .. } => {
            let text = format!("{node} is initializing the first data directory");
            (Reason::Initializing, text)
        }
        Phase::Empty | Phase::Revoked(_) => {
            (Reason::NoPrimary, "an election is in progress".to_owned())
        }
    };
    (Some(reason.code().to_owned()), Some(text))
}

fn members(
    reports: &LatestReports,
    view: &StateView,
    role: &RoleView,
    me: &MemberName,
) -> Vec<v1::MemberStatus> {
    let of_primary = || {
        let primary = reports.report(&view.state.primary()?.node)?;
        primary.received.filter(|_| primary.role == Role::Primary)
    };
    let end = match view.state.source {
        Some(_) => reports.source_wal_end(&view.state),
        None => of_primary(),
    };
    let awaits_votes = has_pending_voters(&view.state, &role.voters, |_| true);
    let known = view.state.members.iter();
    known
        .map(|(name, member)| {
            let mut status = v1::MemberStatus {
                name: name.0.clone(),
                kind: match member.kind {
                    MemberKind::Data => "data".to_owned(),
                    MemberKind::Witness => "witness".to_owned(),
                },
                addresses: Some((&member.addresses).into()),
                tags: member.shown_tags(),
                ..v1::MemberStatus::default()
            };
            match reports.report(name) {
                Some(report) => {
                    fill_from_report(&mut status, report, end);
                    let grant = &report.grant;
                    let epoch = view.state.primary().map(|record| record.epoch);
                    status.supports_primary =
                        epoch.map(|epoch| grant.promised && grant.epoch == epoch);
                }
                None => {
                    mark_unreachable(&mut status, member.kind);
                    // This member's own report is missing only if its agent has stalled.
                    status.detail = (name != me).then(|| reports.absence(name));
                }
            }
            if view.state.is_ruled_out(member) {
                status.reason = Some(Reason::RuledOut.code().to_owned());
            } else if awaits_votes
                && !role.voters.contains(&member.raft_id)
                && status.detail.is_none()
            {
                status.detail = Some("not a voter yet: its Raft log is catching up".to_owned());
            }
            status
        })
        .collect()
}

fn fill_from_report(status: &mut v1::MemberStatus, report: &MemberReport, end: Option<Lsn>) {
    status.role = report.role.to_string();
    status.state = report.state.to_string();
    status.reason = report.reason.map(|reason| reason.code().to_owned());
    status.detail.clone_from(&report.detail);
    status.upstream = report.upstream.as_ref().map(|name| name.0.clone());
    status.timeline = report.timeline.map(|timeline| timeline.0);
    status.restart_pending.clone_from(&report.restart_pending);
    status.own_parameters.clone_from(&report.own_parameters);
    status.secrets.clone_from(&report.secrets);
    let pools = report.pools.iter().map(|pool| v1::Pool {
        port: pool.port.into(),
        read_only: pool.read_only,
        paused: pool.paused.is_some(),
        clients: pool.clients,
        waiting: pool.waiting,
        sessions: pool.servers,
    });
    status.pools = pools.collect();
    let findings = report.findings.iter().map(|(name, finding)| v1::Trouble {
        name: name.clone(),
        text: finding.text.clone(),
        way_out: finding.hint.clone(),
    });
    status.troubles = findings.collect();
    let waiting = report.restart_values.iter().map(|(name, value)| {
        let value = v1::WaitingValue {
            running: value.running.clone(),
            configured: value.configured.clone(),
        };
        (name.clone(), value)
    });
    status.restart_values = waiting.collect();
    status.version = Some(report.version.clone()).filter(|version| !version.is_empty());
    status.knows_level = Some(report.knows.0);
    status.facts = serde_json::to_string(&report.facts).unwrap_or_default();
    status.received_lsn = report.received.map(|lsn| lsn.0);
    status.replayed_lsn = report.replayed.map(|lsn| lsn.0);
    status.lag_bytes = match report.role {
        Role::Primary => report.replayed.map(|_| 0),
        _ if report.catches_up => None,
        _ => lag_of(report, end),
    };
}

fn mark_unreachable(status: &mut v1::MemberStatus, kind: MemberKind) {
    let role = match kind {
        MemberKind::Witness => Role::Witness,
        MemberKind::Data => Role::None,
    };
    status.role = role.to_string();
    status.state = MemberState::Unreachable.to_string();
    status.reason = Some(Reason::Unreachable.code().to_owned());
}
