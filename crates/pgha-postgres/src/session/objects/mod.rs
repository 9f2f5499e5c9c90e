//! Reconciles roles and databases with a declarative file: docs/apply.md. Every
//! difference is read from the catalogs, so it is idempotent.

mod database;
mod declared;
mod memberships;
mod privileges;
mod role;
mod step;

use std::time::Duration;

use pgha_data::config::quote_identifier;

use crate::{Session, SessionError};
use declared::{Database, Level};
use step::{DdlSteps, QUERY_TIMEOUT};

pub use declared::Objects;

/// Generous, because creating a database copies its template, and an extension may fill tables.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);
/// Unlike pgha's own writes, these behave like a user's, and must not cause a long lock queue.
const USER_WRITE_SETTINGS: &str =
    "SET synchronous_commit = on; SET session_replication_role = origin; SET lock_timeout = '10s'";

/// One reconciliation run over a file.
pub struct Reconciler {
    is_dry_run: bool,
    /// Descriptions of the changes made so far, or that a dry run would make.
    pub changes: Vec<String>,
    /// Effective privileges beyond the file that no change removes. Only a dry run without changes
    /// lists them.
    pub differences: Vec<String>,
}

impl Reconciler {
    /// Creates a reconciler. A dry run changes nothing.
    pub const fn new(is_dry_run: bool) -> Self {
        Self {
            is_dry_run,
            changes: Vec::new(),
            differences: Vec::new(),
        }
    }

    /// Applies the file. Stops at the first statement that fails, and names it in the error.
    pub async fn apply(&mut self, session: &Session, wanted: &Objects) -> Result<(), String> {
        check(session, wanted).await?;
        set_superuser_role(session)
            .await
            .map_err(|error| error.to_string())?;
        let roles = |absent| {
            wanted
                .roles
                .iter()
                .filter(move |(_, it)| it.absent == absent)
        };
        for (name, role) in roles(false) {
            let steps = role::attributes(session, name, role).await;
            self.apply_changes(Some(session), &format!("role {name}"), steps)
                .await?;
        }
        for (name, role) in roles(false) {
            let steps = role::memberships_and_parameters(session, name, role).await;
            self.apply_changes(Some(session), &format!("role {name}"), steps)
                .await?;
        }
        for (name, database) in &wanted.databases {
            let (what, steps) = (
                format!("database {name}"),
                database::attributes(session, name, database).await,
            );
            self.apply_changes(Some(session), &what, steps).await?;
            if !database.absent {
                let db_session = connect_if_exists(session, name).await;
                let db_session = db_session.map_err(|error| format!("{what}: {error}"))?;
                self.reconcile_database(db_session.as_ref(), &what, database)
                    .await?;
            }
        }
        for (name, _) in roles(true) {
            if !self.is_dry_run {
                let revoked = revoke_everywhere(session, name).await;
                revoked.map_err(|error| format!("role {name}: DROP: {error}"))?;
            }
            let steps = role::removal(session, name).await;
            self.apply_changes(Some(session), &format!("role {name}"), steps)
                .await?;
        }
        if !self.changes.is_empty() {
            // The changes may remove them.
            self.differences.clear();
        }
        Ok(())
    }

    /// Reconciles a database's schemas, extensions and grants. An extension may live in a schema,
    /// so schemas are created before extensions and dropped after them.
    async fn reconcile_database(
        &mut self,
        db_session: Option<&Session>,
        what: &str,
        wanted: &Database,
    ) -> Result<(), String> {
        self.reconcile_schemas(db_session, what, wanted, false)
            .await?;
        for (name, extension) in &wanted.extensions {
            let steps = database::extension(db_session, name, extension).await;
            self.apply_changes(db_session, &format!("{what}, extension {name}"), steps)
                .await?;
        }
        self.reconcile_schemas(db_session, what, wanted, true)
            .await?;
        for (role, level) in &wanted.grants {
            let what = format!("{what}, grant to {role}");
            let steps = privileges::grants(db_session, role, *level).await;
            self.apply_changes(db_session, &what, steps).await?;
            if let Some(db_session) =
                db_session.filter(|_| self.is_dry_run && self.changes.is_empty())
            {
                let excess = privileges::excess(db_session, role, *level).await;
                let excess = excess.map_err(|error| format!("{what}: {error}"))?;
                self.differences
                    .extend(excess.iter().map(|text| format!("{what}: {text}")));
            }
        }
        Ok(())
    }

    async fn reconcile_schemas(
        &mut self,
        db_session: Option<&Session>,
        what: &str,
        wanted: &Database,
        absent: bool,
    ) -> Result<(), String> {
        for (name, schema) in wanted.schemas.iter().filter(|(_, it)| it.absent == absent) {
            let steps = database::schema(db_session, (name, schema), wanted.owner.as_deref()).await;
            self.apply_changes(db_session, &format!("{what}, schema {name}"), steps)
                .await?;
        }
        Ok(())
    }

    async fn apply_changes(
        &mut self,
        session: Option<&Session>,
        what: &str,
        steps: DdlSteps,
    ) -> Result<(), String> {
        for step in steps.map_err(|error| format!("{what}: {error}"))? {
            let change = format!("{what}: {}", step.text);
            let done = match session.filter(|_| !self.is_dry_run) {
                Some(session) if step.is_secret => {
                    session
                        .execute_without_logging(&format!("{};", step.sql), CHANGE_TIMEOUT)
                        .await
                }
                Some(session) => session.query(&step.sql, CHANGE_TIMEOUT).await.map(drop),
                None => Ok(()),
            };
            done.map_err(|error| format!("{change}: {error}"))?;
            self.changes.push(change);
        }
        Ok(())
    }
}

/// Revokes a role's privileges in all databases: PostgreSQL cannot drop a role that has any.
async fn revoke_everywhere(session: &Session, name: &str) -> Result<(), SessionError> {
    for database in role::databases_with_privileges(session, name).await? {
        let Some(db_session) = connect_if_exists(session, &database).await? else {
            continue;
        };
        // `DROP OWNED` alone misses other grantors, and takes from other roles what this one has
        // granted them.
        let steps = privileges::grants(Some(&db_session), name, Level::None).await?;
        let mut statements: Vec<_> = steps.into_iter().map(|step| step.sql).collect();
        statements.push(role::revoke_all(name)?);
        db_session
            .query(&statements.join(";\n"), CHANGE_TIMEOUT)
            .await?;
    }
    Ok(())
}

/// Rejects a file that is known to fail halfway.
async fn check(session: &Session, wanted: &Objects) -> Result<(), String> {
    let describe = |error: SessionError| error.to_string();
    let exists = async |catalog, name| {
        Ok::<_, String>(
            database::find(Some(session), catalog, name)
                .await
                .map_err(describe)?
                .first()
                .is_some(),
        )
    };
    for name in wanted.needed_roles() {
        let will_exist = match wanted.roles.get(name) {
            Some(role) => !role.absent,
            None => exists(("1", "pg_roles", "rolname"), name).await?,
        };
        if !will_exist {
            return Err(format!("role {name} does not exist; add it under `roles`"));
        }
    }
    for (name, database) in wanted.databases.iter().filter(|(_, it)| !it.absent) {
        let found = database::row_of(session, name).await.map_err(describe)?;
        if let Some(why) = database::immutable_difference(&found, database) {
            return Err(format!("database {name}: {why}"));
        }
        for (name, _) in database.extensions.iter().filter(|(_, it)| !it.absent) {
            if !exists(("1", "pg_available_extensions", "name"), name).await? {
                return Err(format!(
                    "extension {name} is not available; install its package on every host"
                ));
            }
        }
    }
    Ok(())
}

/// Connects to a database. Returns `None` if it does not exist yet, as in a dry run.
async fn connect_if_exists(session: &Session, name: &str) -> Result<Option<Session>, SessionError> {
    if database::row_of(session, name).await?.first().is_none() {
        return Ok(None);
    }
    let db_session = session.connect_to_database(name, QUERY_TIMEOUT).await?;
    set_superuser_role(&db_session).await?;
    Ok(Some(db_session))
}

/// Switches to the oldest superuser. pgha's own role must own nothing: it is dropped when a server
/// leaves pgha.
async fn set_superuser_role(session: &Session) -> Result<(), SessionError> {
    let first = "SELECT rolname FROM pg_authid WHERE rolsuper ORDER BY oid LIMIT 1";
    let first = session
        .value(first, QUERY_TIMEOUT)
        .await?
        .unwrap_or_default();
    let sql = format!(
        "{USER_WRITE_SETTINGS}; SET ROLE {}",
        quote_identifier(&first)?
    );
    session.query(&sql, QUERY_TIMEOUT).await.map(drop)
}
