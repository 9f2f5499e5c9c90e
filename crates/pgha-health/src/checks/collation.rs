//! Detects collation mismatches: keeps the collation record current on the primary, compares it on
//! other members, and names the affected indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pgha_core::report::{Finding, MemberState, Role};
use pgha_core::{Reason, StartKind};
use pgha_data::config::quote_identifier;
use pgha_node::context::{Joined, Published};
use pgha_node::postgres::{CLIENTS_FIRST_DELAY, LocalPostgres, STATEMENT_TIMEOUT};
use pgha_postgres::session::collation::{Indexes, RecordPhase};
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use tokio::time::{Instant, sleep};

use super::join_truncated;
use crate::HealthMonitor;

const NAME: &str = "sorting";
const VERSIONS: &str = "collation versions";
const AMCHECK: &str = "index order";
/// A check visits every database, so the interval grows with their number.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(60);
const CHECK_INTERVAL_FACTOR: u32 = 500;
/// Used while operators repair a mismatch, and after a failed check.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(3);
const RETRY_DELAY_FACTOR: u32 = 20;
/// Further databases are named once these are repaired.
const DATABASES_MAX: usize = 5;
const INDEXES_MAX: usize = 10;

/// The role of this member's PostgreSQL for the collation check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LocalRole {
    Primary(RecordPhase),
    Replica,
    None,
}

fn local_role(published: &Published) -> LocalRole {
    let why = &published.why;
    match (why.role, why.state, why.reason) {
        (Role::Primary, MemberState::Running, _) => LocalRole::Primary(RecordPhase::Serving),
        (Role::None, MemberState::Fenced, Some(Reason::SortsDifferently)) => {
            LocalRole::Primary(RecordPhase::ClientsBlocked)
        }
        (Role::Replica, ..) => LocalRole::Replica,
        _ => LocalRole::None,
    }
}

/// Checks collations until the process exits.
pub(super) async fn watch(monitor: Arc<HealthMonitor>, server: Arc<LocalPostgres>) {
    let mut published = loop {
        match monitor.node.joined() {
            Some(joined) => break joined.published.clone(),
            None => sleep(Duration::from_secs(1)).await,
        }
    };
    let mut collations = monitor.checks.collations.subscribe();
    let mut check = CollationCheck {
        monitor: &monitor,
        server: &server,
        local_role: LocalRole::None,
        stale_versions: None,
    };
    let mut has_failed = false;
    loop {
        let (now, began) = (local_role(&published.borrow()), Instant::now());
        collations.mark_unchanged();
        if std::mem::replace(&mut check.local_role, now) != now {
            check.stale_versions = None;
            has_failed = false;
            monitor.node.findings.warn_unchecked(AMCHECK, None);
        }
        let result = check.run().await;
        let retry_delay = RETRY_DELAY_MIN.max(began.elapsed() * RETRY_DELAY_FACTOR);
        let pause = match &result {
            Ok(true) => CHECK_INTERVAL_MIN.max(began.elapsed() * CHECK_INTERVAL_FACTOR),
            Ok(false) => retry_delay,
            // A stop of PostgreSQL or a dropped database explains a single failure.
            Err(_) if !has_failed => RETRY_DELAY_MIN,
            Err(error) => {
                server.set_collations_unchecked(error);
                monitor.node.wake.wake();
                retry_delay.min(CHECK_INTERVAL_MIN)
            }
        };
        has_failed = result.is_err();
        tokio::select! {
            () = sleep(pause) => {}
            () = until_unchecked(&server), if !has_failed => {}
            _ = collations.changed() => {}
            Ok(_) = published.wait_for(|published| local_role(published) != now) => {}
        }
        let next = local_role(&published.borrow());
        if next != now && next == LocalRole::Primary(RecordPhase::Serving) {
            sleep(CLIENTS_FIRST_DELAY).await;
        }
    }
}

/// Returns once a comparison at a start or in an election has failed.
async fn until_unchecked(server: &LocalPostgres) {
    loop {
        tick::next(super::POLL_INTERVAL).await;
        if server.collations_unchecked().is_some() {
            return;
        }
    }
}

struct CollationCheck<'a> {
    monitor: &'a HealthMonitor,
    server: &'a LocalPostgres,
    local_role: LocalRole,
    /// The databases with stale collation versions. `None` until all were visited in the current
    /// role.
    stale_versions: Option<BTreeSet<String>>,
}

impl CollationCheck<'_> {
    /// Runs one check. Returns true if no early recheck is needed.
    async fn run(&mut self) -> Result<bool, SessionError> {
        let (monitor, server) = (self.monitor, self.server);
        // Unless it is the cluster's first, a waiting primary is about to stop and must leave the
        // collation record unchanged.
        let is_leaving = self.local_role == LocalRole::Primary(RecordPhase::ClientsBlocked)
            && !is_initial_start(monitor);
        if self.local_role == LocalRole::None || is_leaving {
            return Ok(true);
        }
        let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?;
        let mut indexes = Indexes::default();
        if let LocalRole::Primary(occasion) = self.local_role {
            let status = session
                .record_collations(occasion, STATEMENT_TIMEOUT)
                .await?;
            indexes = status.stale;
            let warning = status.amcheck_error.map(|error| Finding {
text: format!("amcheck could not verify that indexes built without pgha match this host's collations: {error}"),
hint: "install PostgreSQL's contrib modules if amcheck is missing; pgha retries automatically".to_owned(),
});
            monitor.node.findings.warn_unchecked(AMCHECK, warning);
        }
        let stale = indexes.0.values().map(|names| names.len() as u64).sum();
        monitor.checks.stale_indexes.store(stale, Relaxed);
        server.compare_collations(&session).await?;
        monitor.node.wake.wake();
        let differing = server.differing_collations();
        if self.local_role == LocalRole::Replica && !differing.is_empty() {
            // Without the locale it cannot even open the database.
            let listed = session
                .indexes_using_collations(&differing, STATEMENT_TIMEOUT)
                .await;
            indexes = listed.unwrap_or_default();
        }
        let finding = self.finding(&differing, &indexes);
        // A replica is repaired by a restart, and its mismatch may last for weeks.
        let awaits_repair = finding.is_some() && self.local_role != LocalRole::Replica;
        monitor.node.findings.set(NAME, finding);
        // Without a locale it cannot visit every database.
        let versions_ok = !differing.is_empty() || self.check_versions(&session).await?;
        Ok(versions_ok && !awaits_repair)
    }

    fn finding(&self, differing: &[String], indexes: &Indexes) -> Option<Finding> {
        let name = &self.monitor.node.config.name;
        let (rebuild, accept) = (
            reindex_hint(indexes),
            format!("`pgha-ctl accept-collation {name}`"),
        );
        let differs = format!(
            "collation mismatch: this host's sort order differs from that of the indexes ({})",
            differing.join(", ")
        );
        let (text, hint) = match self.local_role {
            LocalRole::Primary(RecordPhase::Serving) if !indexes.is_empty() => (
                "collation mismatch: indexes were built with a different sort order than this \
                 host's, so queries may miss rows and unique indexes may accept duplicates"
                    .to_owned(),
                rebuild,
            ),
            _ if differing.is_empty() => return None,
            LocalRole::Primary(RecordPhase::Serving) => (
                format!(
                    "this host lacks a locale that the data uses ({})",
                    differing.join(", ")
                ),
                "install the locale, then run `pgha-ctl switchover`".to_owned(),
            ),
            LocalRole::Primary(_) => {
                let options = self.server.session_options();
                let psql = format!(
                    "psql -h {} -p {} -U {}",
                    options.socket_dir.display(),
                    options.port,
                    options.superuser
                );
                (
                    format!("{differs}, so client connections are blocked"),
                    format!(
                        "connect on this host with `{psql}` and {rebuild}. Clients can then \
                         connect. To admit them earlier, at the risk of duplicate keys, run \
                         {accept}"
                    ),
                )
            }
            LocalRole::Replica | LocalRole::None => (
                format!("{differs}, so this member serves no reads and will not be promoted"),
                format!(
                    "install the same locales and libraries as on the primary, then run `pgha-ctl \
                     restart {name}`. Alternatively, run {accept}, make this member the primary, \
                     and then {rebuild}"
                ),
            ),
        };
        Some(Finding { text, hint })
    }

    /// Checks collation versions. Returns true if there is nothing that operators could repair now.
    async fn check_versions(&mut self, session: &Session) -> Result<bool, SessionError> {
        let among = self.stale_versions.as_ref();
        if among.is_some_and(BTreeSet::is_empty) {
            return Ok(true);
        }
        let writes = self.local_role != LocalRole::Replica;
        let found = session
            .stale_collation_versions(writes, among, STATEMENT_TIMEOUT)
            .await?;
        self.monitor
            .node
            .findings
            .warn(VERSIONS, versions_warning(&found, writes));
        let is_ok = found.is_empty() || !writes;
        self.stale_versions = Some(found.into_keys().collect());
        Ok(is_ok)
    }
}

fn is_initial_start(monitor: &HealthMonitor) -> bool {
    let kind = |joined: &Joined| Some(joined.raft.state().borrow().state.primary()?.kind);
    monitor.node.joined().and_then(kind) == Some(StartKind::Initial)
}

/// The `REINDEX` statements by database. A database with many affected indexes is reindexed as a
/// whole.
fn reindex_hint(indexes: &Indexes) -> String {
    if indexes.is_empty() {
        return "rebuild any indexes listed by `pgha-ctl status`".to_owned();
    }
    let each = indexes.0.iter().map(|(database, names)| {
        let statements: Vec<String> = match (names.len() > INDEXES_MAX, quote_identifier(database))
        {
            (true, Ok(quoted)) => vec![format!("REINDEX DATABASE {quoted}")],
            _ => names
                .iter()
                .map(|name| format!("REINDEX INDEX {name}"))
                .collect(),
        };
        format!("run `{}` in database {database}", statements.join("; "))
    });
    join_truncated(each, DATABASES_MAX, ", ")
}

fn versions_warning(found: &BTreeMap<String, Vec<String>>, writes: bool) -> Option<Finding> {
    let each = found
        .iter()
        .map(|(name, statements)| format!("`{}` in database {name}", statements.join("; ")));
    let when = if writes {
        ""
    } else {
        "once this member is the primary, "
    };
    (!found.is_empty()).then(|| Finding {
        text: format!(
            "collation version mismatch in {}: text was sorted with a different library version \
             than this host's, so the sort order may differ",
            join_truncated(found.keys().cloned(), DATABASES_MAX, ", ")
        ),
        hint: format!("{when}run {}", join_truncated(each, DATABASES_MAX, ", ")),
    })
}

/// Allows this member to become primary despite a collation mismatch. Returns instructions for the
/// operator.
pub async fn accept(monitor: &HealthMonitor, server: &LocalPostgres) -> String {
    let listed = async {
        let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?;
        session
            .indexes_using_collations(&server.differing_collations(), STATEMENT_TIMEOUT)
            .await
    };
    let indexes = listed.await.unwrap_or_default();
    let minutes = server.accept_collation_mismatch().as_secs() / 60;
    monitor.node.wake.wake();
    let name = &monitor.node.config.name;
    format!(
        "{name} is eligible for promotion for the next {minutes} minutes. As soon as it is the primary, {}",
        reindex_hint(&indexes)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_names_databases_and_statements() {
        let named = |count: usize| {
            (0..count)
                .map(|number| format!("public.i{number}"))
                .collect()
        };
        let indexes = Indexes(
            [
                ("a".to_owned(), named(2)),
                ("my shop".to_owned(), named(11)),
            ]
            .into(),
        );
        let hint = "run `REINDEX INDEX public.i0; REINDEX INDEX public.i1` in database a, run `REINDEX DATABASE \"my shop\"` in database my shop";
        assert_eq!(reindex_hint(&indexes), hint);
    }
}
