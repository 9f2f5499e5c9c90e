//! Shows and changes the cluster's settings.

mod resolve;
mod sizes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::operation::{Change, Record, Update};
use pgha_core::settings::{KEYS, MEMBER_PREFIX, PARAMETER_PREFIX};
use pgha_core::{ClusterState, Command, MemberName, Refusal, Settings};
use pgha_guard::clock;
use pgha_health::HealthMonitor;
use pgha_health::doctor::examine;
use pgha_node::context::{Joined, PROPOSE_TIMEOUT};
use pgha_node::operations::requested;
use pgha_node::peers::LatestReports;
use pgha_proto::v1;
use pgha_raft::{ProposeError, RaftNode};
use tonic::Status;

pub(super) use resolve::resolve;
pub(super) use sizes::sizes;

/// The state that a change is resolved against. Fails if the settings have changed since they were
/// shown as version `expected`.
pub(super) async fn current(
    joined: &Joined,
    expected: Option<u64>,
) -> Result<Arc<ClusterState>, Status> {
    let mut view = joined.raft.state().borrow().clone();
    if expected.is_some_and(|expected| expected > view.state.settings.version) {
        // Another member has shown a version that this one has not applied yet.
        let newest = joined.raft.confirm_quorum(PROPOSE_TIMEOUT).await;
        view = newest.map_err(|error| Status::unavailable(error.to_string()))?;
    }
    check_version(&view.state.settings, expected)?;
    Ok(view.state.clone())
}

fn check_version(current: &Settings, expected: Option<u64>) -> Result<(), Status> {
    let found = current.version;
    match expected.filter(|expected| *expected != found) {
        Some(expected) => Err(refused(Refusal::SettingsVersion { expected, found })),
        None => Ok(()),
    }
}

fn refused(why: impl ToString) -> Status {
    Status::invalid_argument(why.to_string())
}

/// The Raft command for the change, which every member applies as is. `by` is the requester.
pub(super) fn command(
    state: &ClusterState,
    changed: &Settings,
    by: &str,
) -> Result<(Command, Record), Status> {
    let change = state.settings.change_to(changed, state.level);
    let change = change.map_err(refused)?;
    let version = change.expected_version + 1;
    // The event has the values.
    let record = requested(by).record("settings", &format!("settings version {version}"));
    let change = Change::Settings(Box::new(change));
    let command = Command::Track(Box::new(Update::start(record.clone(), Some(change))));
    if let Err(error) = command.clone().into_entries(state.level) {
        return Err(refused(format!(
            "settings not changed: {error}; split it into smaller changes, or upgrade all members"
        )));
    }
    Ok((command, record))
}

/// Asks each data member whether its PostgreSQL would start with the changed settings. A
/// certificate or memory may be missing on one member only, which would otherwise show at its next
/// start. Returns the parameters that will need a restart, by member.
pub(super) async fn try_on_members(
    monitor: &Arc<HealthMonitor>,
    current: &Settings,
    changed: &Settings,
) -> Result<Restarts, Status> {
    let new_lines = changed.lines != current.lines;
    let same_parameters = changed.postgres_parameters == current.postgres_parameters
        && changed.scoped_parameters == current.scoped_parameters
        && changed.sizes == current.sizes;
    if same_parameters && !new_lines {
        return Ok(Restarts::new());
    }
    let examined = examine::all_members(monitor, Some(changed)).await;
    if new_lines && !examined.values().any(|found| found.tried) {
        // With an invalid line, PostgreSQL on every member would stop reloading these files, and
        // fail at its next start.
        let text = "settings not changed: no PostgreSQL is available to validate these lines; start a data member";
        return Err(Status::failed_precondition(text));
    }
    let restarts = examined.iter();
    let restarts = restarts.map(|(name, found)| (name.clone(), found.restarts.clone()));
    let restarts: Restarts = restarts.collect();
    // Such a parameter would require a restart of PostgreSQL at every change of role.
    let of_roles = &changed.changed_role_parameters(current) & &restart_parameters(&restarts);
    if !of_roles.is_empty() {
        let names = of_roles.into_iter().collect::<Vec<_>>().join(", ");
        let text = format!(
            "settings not changed: changing {names} requires a PostgreSQL restart, so the value \
             cannot differ between primary and replica; use {PARAMETER_PREFIX}NAME or \
             {MEMBER_PREFIX}MEMBER.NAME"
        );
        return Err(refused(text));
    }
    let obstacles = examine::obstacles(examined);
    if obstacles.is_empty() {
        return Ok(restarts);
    }
    Err(refused(start_failure_message(obstacles)))
}

/// Parameters that take effect when PostgreSQL starts the next time, by member.
pub(super) type Restarts = BTreeMap<MemberName, Vec<String>>;

pub(super) fn restart_parameters(restarts: &Restarts) -> BTreeSet<String> {
    restarts.values().flatten().cloned().collect()
}

/// Waits until the members report the pending restarts, so that `restart --pending` finds them
/// right after a change.
pub(super) async fn wait_for_pending_restarts(joined: &Joined, restarts: &Restarts) {
    let is_shown = |latest: &LatestReports| {
        restarts.iter().all(|(name, parameters)| {
            let report = latest.report(name);
            let waits = |parameter| report.is_some_and(|r| r.restart_pending.contains(parameter));
            parameters.iter().all(waits)
        })
    };
    let end = clock::now() + PENDING_RESTART_TIMEOUT;
    while clock::now() < end && !is_shown(&joined.latest_reports()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The report may never come: PostgreSQL may already run with the value, or be stopped.
const PENDING_RESTART_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Describes why PostgreSQL would not start, grouping members with the same reason.
fn start_failure_message(obstacles: Vec<(MemberName, String)>) -> String {
    let mut by_reason = BTreeMap::<String, Vec<String>>::new();
    for (name, why) in obstacles {
        by_reason.entry(why).or_default().push(name.to_string());
    }
    let each = by_reason.into_iter();
    let each = each.map(|(why, names)| format!("on {}: {why}", names.join(", ")));
    let each = each.collect::<Vec<_>>().join("; and ");
    format!("settings not changed: they would prevent PostgreSQL from starting {each}")
}

/// Proposes a change. Without `wait` the cluster decides on it later. Returns false if this member
/// is not the Raft leader any more, so that nothing was written.
pub(super) async fn propose(
    raft: &Arc<RaftNode>,
    command: Command,
    wait: bool,
) -> Result<bool, Status> {
    if wait {
        return propose_and_wait(raft, command).await;
    }
    let raft = Arc::clone(raft);
    tokio::spawn(async move {
        let why = match propose_and_wait(&raft, command).await {
            Ok(true) => return,
            Ok(false) => "this member is no longer the Raft leader".to_owned(),
            Err(status) => status.message().to_owned(),
        };
        let text = "could not apply a settings change that was submitted without waiting";
        tracing::warn!(why, "{text}");
    });
    Ok(true)
}

async fn propose_and_wait(raft: &RaftNode, command: Command) -> Result<bool, Status> {
    match raft.propose(command, PROPOSE_TIMEOUT).await {
        Ok(Ok(())) => Ok(true),
        Err(ProposeError::NotLeader { .. }) => Ok(false),
        Ok(Err(refusal)) => Err(refused(refusal)),
        // The proposal may still be committed.
        Err(error) if error.is_outcome_unknown() => Err(Status::unknown(error.to_string())),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

pub(super) fn settings(joined: &Joined) -> v1::SettingsReply {
    let view = joined.raft.state().borrow().clone();
    let settings = &view.state.settings;
    let defaults = Settings {
        sync_mode: resolve::default_sync_mode(settings),
        ..Settings::default()
    };
    let defaults = defaults.values();
    let mut values = settings.values();
    // Members of an older version have no such setting, and it cannot be set before they are
    // upgraded.
    let above = KEYS.iter().filter(|key| key.level > view.state.level);
    above.for_each(|key| drop(values.remove(key.name)));
    let changed = values.iter();
    let changed = changed.filter(|(key, value)| defaults.get(*key) != Some(value));
    let changed = changed.map(|(key, _)| key.clone()).collect();
    let report = joined.published.borrow().report.clone();
    let pending = report.map(|report| report.restart_pending);
    v1::SettingsReply {
        version: settings.version,
        values,
        changed,
        restart_pending: pending.unwrap_or_default(),
        own_parameters: own_parameters(joined, &view.state),
        sizes: Vec::new(),
    }
}

/// The parameters that reachable members set in their own configuration.
fn own_parameters(joined: &Joined, state: &ClusterState) -> Vec<v1::OwnParameters> {
    let latest = joined.latest_reports();
    let reports = state.members.keys().filter_map(|name| latest.report(name));
    let reports = reports.filter(|report| !report.own_parameters.is_empty());
    let own = reports.map(|report| v1::OwnParameters {
        member: report.name.to_string(),
        values: report.own_parameters.clone(),
    });
    own.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::single_member::SingleMember;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    /// This also applies if the client does not wait for the outcome.
    #[test]
    fn a_change_based_on_another_settings_version_is_refused_at_once() {
        let current = Settings {
            version: 4,
            ..Settings::default()
        };
        check_version(&current, Some(3)).expect_err("the settings changed since they were shown");
        check_version(&current, Some(5))
            .expect_err("the settings are older than those that were shown");
        check_version(&current, Some(4)).expect("as shown");
        check_version(&current, None).expect("whatever they are");
    }

    /// This group has no leader, so that nothing can be committed.
    #[tokio::test]
    async fn without_a_wait_the_answer_comes_before_the_outcome() {
        let dir = tempfile::tempdir().expect("a directory");
        let raft = SingleMember::bound(&dir).await.raft;
        let command = || Command::SetSettings {
            expected_version: 0,
            set: map(&[("lease_ms", "2000")]),
            unset: Vec::new(),
        };
        let is_taken = propose(&raft, command(), true).await;
        assert!(!is_taken.expect("nothing was written"), "no leader");
        let is_taken = propose(&raft, command(), false).await;
        assert!(is_taken.expect("no outcome yet"));
    }
}
