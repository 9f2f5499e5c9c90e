//! What logical replication leaves out, and pgha carries over itself: sequences, and roles with their rights and settings.

use std::collections::HashSet;

use super::SHORT;
use crate::session::reload::literals;
use crate::session::{OWN_ROLE, Session, SessionError};

const SHARED: &str = include_str!("shared.sql");
/// PostgreSQL 15 has brought these.
const PARAMETER_RIGHTS: &str = "UNION ALL SELECT 1, format('the rights on PARAMETER %s: %s', parname, \
     (SELECT array_agg(a::text ORDER BY a::text) FROM unnest(paracl) a)), NULL, NULL FROM pg_parameter_acl";
const WITHOUT_PASSWORDS: &str = "(SELECT oid, rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, \
     rolreplication, rolbypassrls, rolconnlimit, NULL AS rolpassword, rolvaliduntil FROM pg_roles) AS r";
/// Each sequence takes a lock until the end of its batch.
const BATCH: usize = 200;

/// The sequences of one database.
#[derive(Debug, Default)]
pub struct Sequences {
    /// For each one, a query for the statement that sets it to where it is.
    queries: Vec<String>,
}

impl Sequences {
    /// Those of the session's database. Unlogged ones are left out, as their tables are.
    pub async fn of(session: &Session) -> Result<Self, SessionError> {
        let sql = "SELECT format('SELECT format(%L, %L, last_value, is_called) FROM %s', 'SELECT setval(%L, %s, %L)', \
                   oid::regclass, oid::regclass) FROM pg_class WHERE relkind = 'S' AND relpersistence = 'p'";
        Ok(Self {
            queries: session.rows(sql, SHORT).await?.first_column(),
        })
    }

    /// Sets each sequence of `to` that is elsewhere in `from`. A standby shows a value that is at least the primary's.
    pub async fn carry(&self, from: &Session, to: &Session) -> Result<(), SessionError> {
        for queries in self.queries.chunks(BATCH) {
            let queries = queries.join(";");
            let (wanted, found) =
                tokio::try_join!(from.query(&queries, SHORT), to.query(&queries, SHORT))?;
            let pairs = wanted
                .iter()
                .zip(&found)
                .map(|(one, other)| (one.first_column(), other.first_column()));
            let moved: Vec<_> = pairs
                .filter(|(wanted, found)| wanted != found)
                .flat_map(|(wanted, _)| wanted)
                .collect();
            if !moved.is_empty() {
                to.query(&moved.join(";"), SHORT).await?;
            }
        }
        Ok(())
    }
}

/// A row of [`SHARED`].
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Fact {
    pub(super) name: String,
    pub(super) make: Option<String>,
    pub(super) undo: Option<String>,
}

impl Session {
    /// Gives the server of `to` the roles of this one, with their passwords, rights and settings. Returns the first difference
    /// that cannot be carried over. `replication` is a role that pgha keeps by itself.
    pub async fn carry_roles(
        &self,
        to: &Self,
        replication: &str,
    ) -> Result<Option<String>, SessionError> {
        let (wanted, found) =
            tokio::try_join!(self.facts(to, replication), to.facts(self, replication))?;
        let names: HashSet<&str> = wanted.iter().map(|fact| fact.name.as_str()).collect();
        let known: HashSet<&Fact> = found.iter().collect();
        let gone = found
            .iter()
            .rev()
            .filter(|fact| !names.contains(fact.name.as_str()));
        // A role can be dropped once another one owns its databases.
        let (roles, rights): (Vec<_>, Vec<_>) =
            gone.partition(|fact| fact.name.starts_with("ROLE "));
        let new = wanted.iter().filter(|fact| !known.contains(fact));
        let steps = (rights.into_iter().map(|fact| (fact, &fact.undo)))
            .chain(new.map(|fact| (fact, &fact.make)))
            .chain(roles.into_iter().map(|fact| (fact, &fact.undo)));
        let steps: Vec<_> = steps.collect();
        if let Some((fact, _)) = steps.iter().find(|(_, statement)| statement.is_none()) {
            return Ok(Some(format!("{} was made, changed or dropped", fact.name)));
        }
        for (fact, statement) in steps {
            let statement = statement.as_deref().unwrap_or_default();
            match to.in_silence(&format!("{statement};\n"), SHORT).await {
                Err(SessionError::Server { message, .. }) => {
                    return Ok(Some(format!("{} has changed, and {message}", fact.name)));
                }
                done => done?,
            }
        }
        Ok(None)
    }

    /// Whether this session may read the roles' passwords.
    pub(super) async fn reads_passwords(&self) -> Result<bool, SessionError> {
        Ok(self.role == OWN_ROLE
            || self
                .has_any("SELECT WHERE has_table_privilege('pg_authid', 'SELECT')")
                .await?)
    }

    /// The rows of [`SHARED`], as far as both servers know such facts. Only a superuser reads passwords.
    pub(super) async fn facts(
        &self,
        other: &Self,
        replication: &str,
    ) -> Result<Vec<Fact>, SessionError> {
        let oldest = self.version.major.min(other.version.major);
        let roles = match self.reads_passwords().await? {
            true => "pg_authid",
            false => WITHOUT_PASSWORDS,
        };
        let sql = SHARED
            .replace("{roles}", roles)
            .replace("{has_options}", &(oldest >= 16).to_string())
            .replace(
                "{parameters}",
                if oldest >= 15 { PARAMETER_RIGHTS } else { "" },
            )
            .replace("{own}", &literals([OWN_ROLE, replication].into_iter())?);
        let rows = self.rows(&sql, SHORT).await?;
        let facts = rows.iter().map(|row| {
            Ok(Fact {
                name: row.required("fact")?,
                make: row.optional("make")?,
                undo: row.optional("undo")?,
            })
        });
        facts.collect()
    }
}
