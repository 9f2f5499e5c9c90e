//! Keeps this member ready for failover despite manual changes. `status` shows any obstacle before
//! the primary is lost.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::profile::Readiness;
use pgha_core::report::Finding;
use pgha_data::config::{
    self, UserParameters, alter_system_settings, disabled_lines, fingerprint, restore_include,
};
use pgha_data::existing::{edited_original_rules, edited_original_settings};
use pgha_data::{FileError, has_ignored_hba_edits};
use pgha_node::context::Event;
use pgha_node::postgres::{LocalPostgres, SLOT_SYNC_MIN_VERSION, STATEMENT_TIMEOUT};
use pgha_postgres::Session;
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::HealthMonitor;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The trial start is repeated after this time even if no file has changed, because a port, memory
/// or a disk can also make it fail.
const TRIAL_INTERVAL: Duration = Duration::from_secs(600);
/// The interval between trial starts while there is an obstacle.
const FAILED_TRIAL_INTERVAL: Duration = Duration::from_secs(20);

/// The result of the last trial start.
struct TrialStart {
    at: Instant,
    /// A hash of everything that the start depends on.
    fingerprint: u64,
    has_passed: bool,
}

struct TakeoverMonitor {
    monitor: Arc<HealthMonitor>,
    server: Arc<LocalPostgres>,
    /// The shared session, used to check who may log in where without a new login.
    session: watch::Receiver<Option<Arc<Session>>>,
    database: Option<String>,
    last_trial: Option<TrialStart>,
    /// The `ALTER SYSTEM` settings as last reported.
    altered: BTreeMap<String, u64>,
    /// The automatically sized parameters at the last poll.
    fitted: BTreeMap<String, String>,
    /// Why the certificate in PostgreSQL's own files was unusable at the last poll.
    certificate_error: Option<String>,
}

/// Polls until the process exits.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    session: watch::Receiver<Option<Arc<Session>>>,
) {
    let Some(server) = monitor.node.server.clone() else {
        return;
    };
    let mut watch = TakeoverMonitor {
        monitor,
        server,
        session,
        database: None,
        last_trial: None,
        altered: BTreeMap::new(),
        fitted: BTreeMap::new(),
        certificate_error: None,
    };
    loop {
        tick::next(POLL_INTERVAL).await;
        watch.poll().await;
    }
}

/// What one poll reads from files. A hung disk blocks only the thread that reads them.
struct FileState {
    has_new_addresses: bool,
    is_overwritten: bool,
    /// None while a job may replace the data.
    data: Option<DataDirState>,
}

struct DataDirState {
    /// Whether `postgresql.conf` had lost the line by which PostgreSQL reads pgha's settings.
    lost_include: Result<bool, FileError>,
    unread_rules: Option<PathBuf>,
    unread_settings: Option<(PathBuf, Vec<String>)>,
    certificate_error: Option<String>,
    missing_host_files: Option<Finding>,
    small_shm: Option<Finding>,
    altered: BTreeMap<String, String>,
    fitted: BTreeMap<String, String>,
    parameters: UserParameters,
    /// A hash of everything that a start depends on.
    fingerprint: u64,
}

impl FileState {
    fn read(server: &LocalPostgres, state: &ClusterState, serves: bool) -> Self {
        let written = server.hash_generated_files();
        Self {
            is_overwritten: server.differs_from_generated(written),
            has_new_addresses: server.has_new_addresses(),
            data: serves.then(|| DataDirState::read(server, state, written)),
        }
    }
}

impl DataDirState {
    fn read(server: &LocalPostgres, state: &ClusterState, written: u64) -> Self {
        let data_dir = &server.layout.data_dir;
        let lost_include = restore_include(data_dir);
        let fitted = server.fitted_sizes(state);
        let parameters = server.parameters_with(state, fitted.clone());
        let mut hasher = DefaultHasher::new();
        (fingerprint(data_dir), written).hash(&mut hasher);
        parameters.iter().for_each(|pair| pair.hash(&mut hasher));
        Self {
            lost_include,
            unread_rules: has_ignored_hba_edits(data_dir)
                .then(|| data_dir.join("pg_hba.conf"))
                .or_else(|| edited_original_rules(data_dir, server.marked_at()?)),
            unread_settings: (server.marked_at())
                .and_then(|since| edited_original_settings(data_dir, since, &parameters)),
            certificate_error: (server.certificate_in_files(&parameters))
                .and_then(|files| files.read_error()),
            missing_host_files: server.publish_host_files(),
            small_shm: server.shm_warning(state),
            altered: alter_system_settings(data_dir),
            fitted,
            parameters,
            fingerprint: hasher.finish(),
        }
    }
}

impl TakeoverMonitor {
    async fn poll(&mut self) {
        let Some(joined) = self.monitor.node.joined() else {
            return;
        };
        let (server, serves) = (Arc::clone(&self.server), self.monitor.node.is_serving());
        let state = joined.raft.state().borrow().state.clone();
        let found = tokio::task::spawn_blocking(move || FileState::read(&server, &state, serves));
        let Ok(found) = found.await else { return };
        if found.has_new_addresses {
            tracing::info!(
                "this host's addresses changed: regenerating the client authentication rules"
            );
            self.send_event(Event::WriteAccess);
        }
        if found.is_overwritten {
            tracing::warn!("a file managed by pgha was modified externally: regenerating it");
            self.send_event(Event::WriteAccess);
        }
        let Some(data) = found.data else { return };
        match data.lost_include {
            Ok(true) => {
                tracing::warn!(
                    "postgresql.conf was overwritten externally: restored the include of pgha's settings"
                );
                self.send_event(Event::ApplyParameters);
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "could not restore the include of pgha's settings in postgresql.conf");
            }
        }
        self.report_manual_changes(data.unread_rules, data.altered);
        let findings = &self.monitor.node.findings;
        findings.warn("host files", data.missing_host_files);
        findings.warn("shared memory", data.small_shm);
        findings.warn(
            "postgresql.conf",
            data.unread_settings.map(unread_settings_finding),
        );
        self.check_certificate(data.certificate_error);
        // Operators may set a size in PostgreSQL's files, or change a container's limit, without
        // going through pgha.
        if std::mem::replace(&mut self.fitted, data.fitted) != self.fitted {
            self.send_event(Event::ApplyParameters);
        }
        self.check_roles().await;
        self.try_start(&data.parameters, data.fingerprint).await;
    }

    fn send_event(&self, event: Event) {
        self.monitor.node.send(event);
    }

    /// Reports manual changes to PostgreSQL's own files that have less effect than operators may
    /// expect.
    fn report_manual_changes(
        &mut self,
        unread_rules: Option<PathBuf>,
        altered: BTreeMap<String, String>,
    ) {
        let unread = unread_rules.map(|file| Finding {
            text: format!(
                "{} was edited, but PostgreSQL does not use that file",
                file.display()
            ),
            hint: "add each rule with `pgha-ctl settings set postgres.hba.NAME=LINE`, then revert \
                   the file"
                .to_owned(),
        });
        self.monitor.node.findings.set("pg_hba.conf", unread);
        let altered = altered.into_iter().map(|(name, value)| {
            let mut hasher = DefaultHasher::new();
            value.hash(&mut hasher);
            (name, hasher.finish())
        });
        let altered: BTreeMap<_, _> = altered.collect();
        if altered != self.altered {
            self.altered.clone_from(&altered);
            self.send_event(Event::Altered(altered));
        }
    }

    /// A member that lacks an adopted server's certificate uses a generated one until it gets it.
    fn check_certificate(&mut self, error: Option<String>) {
        let finding = error.as_ref().map(|why| Finding {
            text: format!(
                "clients cannot verify this member, which lacks the server's certificate: {why}"
            ),
            hint: "copy the certificate and its key to this host, with their owner and mode"
                .to_owned(),
        });
        let findings = &self.monitor.node.findings;
        findings.set_ranked("server certificate", finding, Readiness::Differs);
        if std::mem::replace(&mut self.certificate_error, error) != self.certificate_error {
            self.send_event(Event::ApplyParameters);
        }
    }

    /// Finds which database accepts sessions and which role is a superuser, while a session is
    /// still open.
    async fn check_roles(&mut self) {
        let Some(session) = self.session.borrow().clone() else {
            return;
        };
        let migrated = session.migrate_clients_function(STATEMENT_TIMEOUT).await;
        // The member's state explains a closed session.
        let error = migrated.err().filter(|_| !session.is_closed());
        (self.monitor.node.findings).attempted_minor("update function pgha.clients()", error);
        let found = session.superuser(&self.server.config.postgres.superuser, STATEMENT_TIMEOUT);
        let found = found.await.ok().flatten();
        let database = session.database().to_owned();
        if found.is_some_and(|name| self.server.set_superuser(name)) {
            self.send_event(Event::WriteAccess);
        }
        if self.server.check_own_role(&session).await {
            self.send_event(Event::WriteAccess);
        }
        let before = self.database.replace(database);
        let syncs = self.server.installation().version.major >= SLOT_SYNC_MIN_VERSION;
        if syncs && before.is_some() && before != self.database {
            // The slot sync worker connects to this database.
            self.send_event(Event::ApplyParameters);
        }
    }

    /// Does a trial start if anything that it depends on has changed.
    async fn try_start(&mut self, parameters: &UserParameters, fingerprint: u64) {
        if self.last_trial.as_ref().map(|trial| trial.fingerprint) != Some(fingerprint) {
            let refused = refused_lines(&self.server).await;
            self.monitor.node.findings.set("configuration", refused);
        }
        let is_current = |trial: &TrialStart| {
            let limit = match trial.has_passed {
                true => TRIAL_INTERVAL,
                false => FAILED_TRIAL_INTERVAL,
            };
            trial.fingerprint == fingerprint && trial.at.elapsed() < limit
        };
        if self.last_trial.as_ref().is_some_and(is_current) {
            return;
        }
        let (obstacles, untried) = self.server.obstacles(parameters).await;
        // If the server has stopped meanwhile, that is why the login failed.
        if !self.monitor.node.is_serving() {
            return;
        }
        self.monitor.node.findings.set_ranked(
            "takeover",
            obstacles_finding(&obstacles),
            Readiness::Differs,
        );
        self.last_trial = Some(TrialStart {
            at: Instant::now(),
            fingerprint,
            has_passed: obstacles.is_empty() && untried.is_none(),
        });
        let warning = untried.map(|why| Finding {
            text: format!("could not check whether PostgreSQL can restart: {why}"),
            hint: "check the PostgreSQL installation and the host's load; until then, this member \
                   is the last choice for promotion"
                .to_owned(),
        });
        self.monitor.node.findings.warn_unchecked("start", warning);
    }
}

/// Reports the configuration lines that PostgreSQL rejects, including those already commented out
/// for that reason.
pub async fn refused_lines(server: &Arc<LocalPostgres>) -> Option<Finding> {
    let server = Arc::clone(server);
    let checked = tokio::task::spawn_blocking(move || check_config_files(&server)).await;
    checked.ok().flatten()
}

fn check_config_files(server: &LocalPostgres) -> Option<Finding> {
    let data_dir = &server.layout.data_dir;
    let binary = server.installation().binary("postgres");
    let mut lines = config::config_errors(&binary, data_dir).unwrap_or_default();
    lines.extend(disabled_lines(data_dir));
    (!lines.is_empty()).then(|| Finding {
        text: format!(
            "invalid line in the PostgreSQL configuration: {}",
            lines.join("; ")
        ),
        hint: "correct the line, then run `pgha-ctl reload`; pgha comments it out when PostgreSQL \
               needs to read its configuration"
            .to_owned(),
    })
}

fn unread_settings_finding((file, names): (PathBuf, Vec<String>)) -> Finding {
    Finding {
        text: format!(
            "{} was edited, but PostgreSQL does not use that file, so its values of {} are not in effect",
            file.display(),
            names.join(", ")
        ),
        hint: "set each with `pgha-ctl settings set postgres.parameters.NAME=VALUE`, or revert the file".to_owned(),
    }
}

fn obstacles_finding(obstacles: &[String]) -> Option<Finding> {
    (!obstacles.is_empty()).then(|| Finding {
        text: obstacles.join("; "),
        hint:
            "fix this before the next failover: this member would fail to be promoted or to restart"
                .to_owned(),
    })
}
