//! Keeps this member able to take over, whatever people change. `status` says what keeps it from that before the primary is lost.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::report::Trouble;
use pgha_node::context::{Context, Event};
use pgha_node::postgres::{LocalPostgres, STATEMENT_MAX, SYNCS_SINCE};
use pgha_postgres::config::{self, altered, fingerprint, lines_left_out, restore_include};
use pgha_postgres::{Session, has_unread_rules};
use tokio::time::Instant;

use super::serves;
use crate::tell;

const LOOK: Duration = Duration::from_secs(5);
/// A start is tried once more after this time, or once a file has changed: a port, memory or a disk may be the cause as well.
const TRIED_FOR: Duration = Duration::from_secs(600);
/// The same while something is in the way.
const REFUSED_FOR: Duration = Duration::from_secs(20);

/// What was found when a start was last tried.
struct Tried {
    at: Instant,
    /// Of all that the start depends on.
    fingerprint: u64,
    obstacles: Vec<String>,
}

struct Watch {
    context: Arc<Context>,
    server: Arc<LocalPostgres>,
    /// Shows without a new login who may log in where.
    session: Option<Session>,
    database: Option<String>,
    tried: Option<Tried>,
    /// What `ALTER SYSTEM` has set, as it was last told.
    altered: BTreeMap<String, u64>,
    /// The sizes that fitted at the last look.
    fitted: BTreeMap<String, String>,
}

/// Looks until the process ends.
pub(super) async fn watch(context: Arc<Context>) {
    let Some(server) = context.server.clone() else {
        return;
    };
    let mut watch = Watch {
        context,
        server,
        session: None,
        database: None,
        tried: None,
        altered: BTreeMap::new(),
        fitted: BTreeMap::new(),
    };
    loop {
        tokio::time::sleep(LOOK).await;
        watch.look().await;
    }
}

impl Watch {
    async fn look(&mut self) {
        let Some(joined) = self.context.joined() else {
            return;
        };
        let serves = serves(&self.context);
        let state = joined.raft.state().borrow().state.clone();
        self.restore_files(serves).await;
        if !serves {
            return;
        }
        // People set a size in PostgreSQL's files, or change the limit of a container, without a word to pgha.
        let fitted = self.server.fitted(&state);
        if std::mem::replace(&mut self.fitted, fitted) != self.fitted {
            self.tell(Event::ApplyParameters);
        }
        self.look_at_roles().await;
        self.try_start(&state).await;
    }

    fn tell(&self, event: Event) {
        tell(&self.context, event);
    }

    /// Brings back what pgha wrote, and, while no job replaces the data, the line by which PostgreSQL reads it.
    async fn restore_files(&mut self, serves: bool) {
        let server = Arc::clone(&self.server);
        let looked = tokio::task::spawn_blocking(move || {
            let include = match serves {
                true => restore_include(&server.layout.data_dir),
                false => Ok(false),
            };
            let data_dir = &server.layout.data_dir;
            let by_hand = (has_unread_rules(data_dir), altered(data_dir));
            (server.is_written_over(), include, by_hand)
        });
        let Ok((is_written_over, include, by_hand)) = looked.await else {
            return;
        };
        if serves {
            self.note_by_hand(by_hand);
        }
        if self.server.has_moved() {
            tracing::info!("this host has other addresses: the rules for logins are written again");
            self.tell(Event::WriteAccess);
        }
        if is_written_over {
            tracing::warn!("somebody changed a file of pgha's: the sidecar writes it again");
            self.tell(Event::WriteAccess);
        }
        match include {
            Ok(true) => {
                tracing::warn!("somebody wrote postgresql.conf anew: it has pgha's settings again");
                self.tell(Event::ApplyParameters);
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "postgresql.conf lacks pgha's settings");
            }
        }
    }

    /// What people changed in PostgreSQL's own files, and what does not go as far as they may think.
    fn note_by_hand(&mut self, (has_unread_rules, altered): (bool, BTreeMap<String, String>)) {
        let unread = has_unread_rules.then(|| Trouble {
            text: "pg_hba.conf in the data directory was edited, and PostgreSQL does not read it".to_owned(),
            way_out: "`pgha-ctl settings set postgres.hba.NAME=LINE` for each rule, then put the file back as it was, or delete its first line".to_owned(),
        });
        self.context.troubles.note("pg_hba.conf", unread);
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

    /// Learns where sessions are taken, and who is a superuser, while a session is still open.
    async fn look_at_roles(&mut self) {
        let serves = match &self.session {
            Some(session) => !session.is_closed() && !session.has_lost_rights(STATEMENT_MAX).await,
            None => false,
        };
        if !serves {
            let options = self.server.session_options();
            self.session = Session::connect(&options, STATEMENT_MAX).await.ok();
        }
        let Some(session) = &self.session else {
            return;
        };
        // Only a primary can make it, and replicas get it from there.
        if let Err(error) = session.ensure_clients_function(STATEMENT_MAX).await {
            tracing::debug!(%error, "there is no function pgha.clients()");
        }
        let found = session.superuser(&self.server.config.postgres.superuser, STATEMENT_MAX);
        let found = found.await.ok().flatten();
        let database = session.database().to_owned();
        if found.is_some_and(|name| self.server.knows_superuser(name)) {
            self.tell(Event::WriteAccess);
        }
        let before = self.database.replace(database);
        let syncs = self.server.installation().version.major >= SYNCS_SINCE;
        if syncs && before.is_some() && before != self.database {
            // The worker that copies logical slots reads them in a database.
            self.tell(Event::ApplyParameters);
        }
    }

    /// Tries a start where anything that it depends on has changed.
    async fn try_start(&mut self, state: &ClusterState) {
        let parameters = self.server.parameters(state);
        let server = Arc::clone(&self.server);
        let given = parameters.clone();
        let known = self.tried.as_ref().map(|tried| tried.fingerprint);
        let looked = tokio::task::spawn_blocking(move || {
            let data_dir = &server.layout.data_dir;
            let mut hasher = DefaultHasher::new();
            (fingerprint(data_dir), server.hash_of_written()).hash(&mut hasher);
            given.iter().for_each(|pair| pair.hash(&mut hasher));
            let print = hasher.finish();
            (print, (known != Some(print)).then(|| refused(&server)))
        });
        let Ok((fingerprint, refused)) = looked.await else {
            return;
        };
        if let Some(refused) = refused {
            self.context.troubles.note("configuration", refused);
        }
        let holds = |tried: &Tried| {
            let limit = match tried.obstacles.is_empty() {
                true => TRIED_FOR,
                false => REFUSED_FOR,
            };
            tried.fingerprint == fingerprint && tried.at.elapsed() < limit
        };
        if self.tried.as_ref().is_some_and(holds) {
            return;
        }
        let obstacles = self.server.obstacles(&parameters).await;
        // A server that was stopped meanwhile refused the login for that.
        if !serves(&self.context) {
            return;
        }
        self.context.troubles.note("takeover", keeps(&obstacles));
        self.tried = Some(Tried {
            at: Instant::now(),
            fingerprint,
            obstacles,
        });
    }
}

/// What PostgreSQL refuses of its configuration files, and what was left out of them for that.
pub async fn refused_lines(server: &Arc<LocalPostgres>) -> Option<Trouble> {
    let server = Arc::clone(server);
    let asked = tokio::task::spawn_blocking(move || refused(&server)).await;
    asked.ok().flatten()
}

fn refused(server: &LocalPostgres) -> Option<Trouble> {
    let data_dir = &server.layout.data_dir;
    let program = server.installation().program("postgres");
    let mut lines = config::refused_lines(&program, data_dir).unwrap_or_default();
    lines.extend(lines_left_out(data_dir));
    (!lines.is_empty()).then(|| Trouble {
        text: format!("PostgreSQL refuses a line of its files: {}", lines.join("; ")),
        way_out: "correct the line, then `pgha-ctl reload`. pgha turns it into a comment where PostgreSQL has to read its files"
            .to_owned(),
    })
}

fn keeps(obstacles: &[String]) -> Option<Trouble> {
    (!obstacles.is_empty()).then(|| Trouble {
        text: obstacles.join("; "),
        way_out: "mend it before the primary is lost: this member could not take over, or would not come back"
            .to_owned(),
    })
}
