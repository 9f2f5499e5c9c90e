//! Keeps this member ready for failover despite manual changes. `status` shows any obstacle before
//! the primary is lost.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::report::Finding;
use pgha_data::config::{
    self, UserParameters, alter_system_settings, disabled_lines, fingerprint, restore_include,
};
use pgha_data::{FileError, has_ignored_hba_edits};
use pgha_node::context::Event;
use pgha_node::findings::TAKEOVER;
use pgha_node::postgres::{LocalPostgres, SLOT_SYNC_MIN_VERSION, STATEMENT_TIMEOUT};
use pgha_postgres::Session;
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::HealthMonitor;

const LOOK: Duration = Duration::from_secs(5);
/// The trial start is repeated after this time even if no file has changed, because a port, memory
/// or a disk can also make it fail.
const TRIED_FOR: Duration = Duration::from_secs(600);
/// The interval between trial starts while there is an obstacle.
const REFUSED_FOR: Duration = Duration::from_secs(20);

/// The result of the last trial start.
struct Tried {
    at: Instant,
    /// A hash of everything that the start depends on.
    fingerprint: u64,
    has_passed: bool,
}

struct Watch {
    monitor: Arc<HealthMonitor>,
    server: Arc<LocalPostgres>,
    /// The shared session, used to check who may log in where without a new login.
    session: watch::Receiver<Option<Arc<Session>>>,
    database: Option<String>,
    tried: Option<Tried>,
    /// The `ALTER SYSTEM` settings as last reported.
    altered: BTreeMap<String, u64>,
    /// The automatically sized parameters at the last poll.
    fitted: BTreeMap<String, String>,
}

/// Polls until the process exits.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    session: watch::Receiver<Option<Arc<Session>>>,
) {
    let Some(server) = monitor.node.server.clone() else {
        return;
    };
    let mut watch = Watch {
        monitor,
        server,
        session,
        database: None,
        tried: None,
        altered: BTreeMap::new(),
        fitted: BTreeMap::new(),
    };
    loop {
        tick::next(LOOK).await;
        watch.look().await;
    }
}

/// What one poll reads from files. A hung disk blocks only the thread that reads them.
struct Found {
    has_moved: bool,
    is_written_over: bool,
    /// None while a job may replace the data.
    data: Option<InData>,
}

struct InData {
    /// Whether `postgresql.conf` had lost the line by which PostgreSQL reads pgha's settings.
    lost_include: Result<bool, FileError>,
    has_unread_rules: bool,
    altered: BTreeMap<String, String>,
    fitted: BTreeMap<String, String>,
    parameters: UserParameters,
    /// A hash of everything that a start depends on.
    fingerprint: u64,
}

impl Found {
    fn read(server: &LocalPostgres, state: &ClusterState, serves: bool) -> Self {
        let written = server.hash_generated_files();
        Self {
            is_written_over: server.differs_from_generated(written),
            has_moved: server.has_new_addresses(),
            data: serves.then(|| InData::read(server, state, written)),
        }
    }
}

impl InData {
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
            has_unread_rules: has_ignored_hba_edits(data_dir),
            altered: alter_system_settings(data_dir),
            fitted,
            parameters,
            fingerprint: hasher.finish(),
        }
    }
}

impl Watch {
    async fn look(&mut self) {
        let Some(joined) = self.monitor.node.joined() else {
            return;
        };
        let (server, serves) = (Arc::clone(&self.server), self.monitor.node.is_serving());
        let state = joined.raft.state().borrow().state.clone();
        let found = tokio::task::spawn_blocking(move || Found::read(&server, &state, serves));
        let Ok(found) = found.await else { return };
        if found.has_moved {
            tracing::info!("this host has other addresses: the rules for logins are written again");
            self.tell(Event::WriteAccess);
        }
        if found.is_written_over {
            tracing::warn!("somebody changed a file of pgha's: the sidecar writes it again");
            self.tell(Event::WriteAccess);
        }
        let Some(data) = found.data else { return };
        match data.lost_include {
            Ok(true) => {
                tracing::warn!("somebody wrote postgresql.conf anew: it has pgha's settings again");
                self.tell(Event::ApplyParameters);
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "postgresql.conf lacks pgha's settings"),
        }
        self.note_by_hand(data.has_unread_rules, data.altered);
        // Operators may set a size in PostgreSQL's files, or change a container's limit, without
        // going through pgha.
        if std::mem::replace(&mut self.fitted, data.fitted) != self.fitted {
            self.tell(Event::ApplyParameters);
        }
        self.look_at_roles().await;
        self.try_start(&data.parameters, data.fingerprint).await;
    }

    fn tell(&self, event: Event) {
        self.monitor.node.send(event);
    }

    /// Reports manual changes to PostgreSQL's own files that have less effect than operators may
    /// expect.
    fn note_by_hand(&mut self, has_unread_rules: bool, altered: BTreeMap<String, String>) {
        let unread = has_unread_rules.then(|| Finding {
            text: "pg_hba.conf in the data directory was edited, and PostgreSQL does not read it".to_owned(),
            hint: "`pgha-ctl settings set postgres.hba.NAME=LINE` for each rule, then put the file back as it was, or delete its first line".to_owned(),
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
            self.tell(Event::Altered(altered));
        }
    }

    /// Finds which database accepts sessions and which role is a superuser, while a session is
    /// still open.
    async fn look_at_roles(&mut self) {
        let Some(session) = self.session.borrow().clone() else {
            return;
        };
        // Only the primary can create the function; replicas get it through replication.
        if let Err(error) = session.ensure_clients_function(STATEMENT_TIMEOUT).await {
            tracing::debug!(%error, "there is no function pgha.clients()");
        }
        let found = session.superuser(&self.server.config.postgres.superuser, STATEMENT_TIMEOUT);
        let found = found.await.ok().flatten();
        let database = session.database().to_owned();
        if found.is_some_and(|name| self.server.set_superuser(name)) {
            self.tell(Event::WriteAccess);
        }
        if self.server.check_own_role(&session).await {
            self.tell(Event::WriteAccess);
        }
        let before = self.database.replace(database);
        let syncs = self.server.installation().version.major >= SLOT_SYNC_MIN_VERSION;
        if syncs && before.is_some() && before != self.database {
            // The slot sync worker connects to this database.
            self.tell(Event::ApplyParameters);
        }
    }

    /// Does a trial start if anything that it depends on has changed.
    async fn try_start(&mut self, parameters: &UserParameters, fingerprint: u64) {
        if self.tried.as_ref().map(|tried| tried.fingerprint) != Some(fingerprint) {
            let refused = refused_lines(&self.server).await;
            self.monitor.node.findings.set("configuration", refused);
        }
        let holds = |tried: &Tried| {
            let limit = match tried.has_passed {
                true => TRIED_FOR,
                false => REFUSED_FOR,
            };
            tried.fingerprint == fingerprint && tried.at.elapsed() < limit
        };
        if self.tried.as_ref().is_some_and(holds) {
            return;
        }
        let (obstacles, untried) = self.server.obstacles(parameters).await;
        // If the server has stopped meanwhile, that is why the login failed.
        if !self.monitor.node.is_serving() {
            return;
        }
        self.monitor.node.findings.set(TAKEOVER, keeps(&obstacles));
        self.tried = Some(Tried {
            at: Instant::now(),
            fingerprint,
            has_passed: obstacles.is_empty() && untried.is_none(),
        });
        let warning = untried.map(|why| Finding {
            text: format!("it is unknown whether PostgreSQL would start again: {why}"),
            hint: "check its installation and the load of its host; until then this member is the last choice as primary".to_owned(),
        });
        self.monitor.node.findings.warn_unchecked("start", warning);
    }
}

/// Reports the configuration lines that PostgreSQL rejects, including those already commented out
/// for that reason.
pub async fn refused_lines(server: &Arc<LocalPostgres>) -> Option<Finding> {
    let server = Arc::clone(server);
    let asked = tokio::task::spawn_blocking(move || refused(&server)).await;
    asked.ok().flatten()
}

fn refused(server: &LocalPostgres) -> Option<Finding> {
    let data_dir = &server.layout.data_dir;
    let program = server.installation().binary("postgres");
    let mut lines = config::config_errors(&program, data_dir).unwrap_or_default();
    lines.extend(disabled_lines(data_dir));
    (!lines.is_empty()).then(|| Finding {
        text: format!("PostgreSQL refuses a line of its files: {}", lines.join("; ")),
        hint: "correct the line, then `pgha-ctl reload`. pgha turns it into a comment where PostgreSQL has to read its files"
            .to_owned(),
    })
}

fn keeps(obstacles: &[String]) -> Option<Finding> {
    (!obstacles.is_empty()).then(|| Finding {
        text: obstacles.join("; "),
        hint: "mend it before the primary is lost: this member could not take over, or would not come back"
            .to_owned(),
    })
}
