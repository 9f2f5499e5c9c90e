//! Reconciles roles and databases with a declarative file: docs/reference/apply.md. Every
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
use step::{LOOK_MAX, Steps};

pub use declared::Objects;

/// Generous, because creating a database copies its template, and an extension may fill tables.
const STEP_MAX: Duration = Duration::from_secs(600);
/// Unlike pgha's own writes, these behave like a user's, and must not cause a long lock queue.
const AS_A_USER: &str =
    "SET synchronous_commit = on; SET session_replication_role = origin; SET lock_timeout = '10s'";

/// One reconciliation run over a file.
pub struct Run {
    is_dry: bool,
    /// Descriptions of the changes made so far, or that a dry run would make.
    pub changes: Vec<String>,
    /// Effective privileges beyond the file that no change removes. Only a dry run without changes
    /// lists them.
    pub differences: Vec<String>,
}

impl Run {
    /// Creates a reconciler. A dry run changes nothing.
    pub const fn new(is_dry: bool) -> Self {
        Self {
            is_dry,
            changes: Vec::new(),
            differences: Vec::new(),
        }
    }

    /// Applies the file. Stops at the first statement that fails, and names it in the error.
    pub async fn apply(&mut self, session: &Session, wanted: &Objects) -> Result<(), String> {
        check(session, wanted).await?;
        as_superuser(session)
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
            self.take(Some(session), &format!("role {name}"), steps)
                .await?;
        }
        for (name, role) in roles(false) {
            let steps = role::relations(session, name, role).await;
            self.take(Some(session), &format!("role {name}"), steps)
                .await?;
        }
        for (name, database) in &wanted.databases {
            let (what, steps) = (
                format!("database {name}"),
                database::attributes(session, name, database).await,
            );
            self.take(Some(session), &what, steps).await?;
            if !database.absent {
                let there = visit(session, name).await;
                let there = there.map_err(|error| format!("{what}: {error}"))?;
                self.fill(there.as_ref(), &what, database).await?;
            }
        }
        for (name, _) in roles(true) {
            if !self.is_dry {
                let revoked = revoke_everywhere(session, name).await;
                revoked.map_err(|error| format!("role {name}: DROP: {error}"))?;
            }
            let steps = role::removal(session, name).await;
            self.take(Some(session), &format!("role {name}"), steps)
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
    async fn fill(
        &mut self,
        there: Option<&Session>,
        what: &str,
        wanted: &Database,
    ) -> Result<(), String> {
        self.schemas(there, what, wanted, false).await?;
        for (name, extension) in &wanted.extensions {
            let steps = database::extension(there, name, extension).await;
            self.take(there, &format!("{what}, extension {name}"), steps)
                .await?;
        }
        self.schemas(there, what, wanted, true).await?;
        for (role, level) in &wanted.grants {
            let what = format!("{what}, grant to {role}");
            let steps = privileges::grants(there, role, *level).await;
            self.take(there, &what, steps).await?;
            if let Some(there) = there.filter(|_| self.is_dry && self.changes.is_empty()) {
                let excess = privileges::excess(there, role, *level).await;
                let excess = excess.map_err(|error| format!("{what}: {error}"))?;
                self.differences
                    .extend(excess.iter().map(|text| format!("{what}: {text}")));
            }
        }
        Ok(())
    }

    async fn schemas(
        &mut self,
        there: Option<&Session>,
        what: &str,
        wanted: &Database,
        absent: bool,
    ) -> Result<(), String> {
        for (name, schema) in wanted.schemas.iter().filter(|(_, it)| it.absent == absent) {
            let steps = database::schema(there, (name, schema), wanted.owner.as_deref()).await;
            self.take(there, &format!("{what}, schema {name}"), steps)
                .await?;
        }
        Ok(())
    }

    async fn take(
        &mut self,
        session: Option<&Session>,
        what: &str,
        steps: Steps,
    ) -> Result<(), String> {
        for step in steps.map_err(|error| format!("{what}: {error}"))? {
            let change = format!("{what}: {}", step.text);
            let done = match session.filter(|_| !self.is_dry) {
                Some(session) if step.is_secret => {
                    session
                        .in_silence(&format!("{};", step.sql), STEP_MAX)
                        .await
                }
                Some(session) => session.query(&step.sql, STEP_MAX).await.map(drop),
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
        let Some(there) = visit(session, &database).await? else {
            continue;
        };
        // `DROP OWNED` alone misses other grantors, and takes from other roles what this one has
        // granted them.
        let steps = privileges::grants(Some(&there), name, Level::None).await?;
        let mut statements: Vec<_> = steps.into_iter().map(|step| step.sql).collect();
        statements.push(role::revoke_all(name)?);
        there.query(&statements.join(";\n"), STEP_MAX).await?;
    }
    Ok(())
}

/// Rejects a file that is known to fail halfway.
async fn check(session: &Session, wanted: &Objects) -> Result<(), String> {
    let said = |error: SessionError| error.to_string();
    let is_there = async |catalog, name| {
        Ok::<_, String>(
            database::find(Some(session), catalog, name)
                .await
                .map_err(said)?
                .first()
                .is_some(),
        )
    };
    for name in wanted.needed_roles() {
        let will_be = match wanted.roles.get(name) {
            Some(role) => !role.absent,
            None => is_there(("1", "pg_roles", "rolname"), name).await?,
        };
        if !will_be {
            return Err(format!("there is no role {name}: add it under `roles`"));
        }
    }
    for (name, database) in wanted.databases.iter().filter(|(_, it)| !it.absent) {
        let found = database::row_of(session, name).await.map_err(said)?;
        if let Some(why) = database::lasting_difference(&found, database) {
            return Err(format!("database {name}: {why}"));
        }
        for (name, _) in database.extensions.iter().filter(|(_, it)| !it.absent) {
            if !is_there(("1", "pg_available_extensions", "name"), name).await? {
                return Err(format!(
                    "the extension {name} is not installed: install its package on every host"
                ));
            }
        }
    }
    Ok(())
}

/// Connects to a database. Returns `None` if it does not exist yet, as in a dry run.
async fn visit(session: &Session, name: &str) -> Result<Option<Session>, SessionError> {
    if database::row_of(session, name).await?.first().is_none() {
        return Ok(None);
    }
    let there = session.visit(name, LOOK_MAX).await?;
    as_superuser(&there).await?;
    Ok(Some(there))
}

/// Switches to the oldest superuser. pgha's own role must own nothing: it is dropped when a server
/// leaves pgha.
async fn as_superuser(session: &Session) -> Result<(), SessionError> {
    let first = "SELECT rolname FROM pg_authid WHERE rolsuper ORDER BY oid LIMIT 1";
    let first = session.value(first, LOOK_MAX).await?.unwrap_or_default();
    let sql = format!("{AS_A_USER}; SET ROLE {}", quote_identifier(&first)?);
    session.query(&sql, LOOK_MAX).await.map(drop)
}
