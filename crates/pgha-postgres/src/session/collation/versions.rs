//! Finds databases whose recorded collation version differs from this host's library. The sort
//! order may still be the same (manual, "ALTER COLLATION", "ALTER DATABASE").

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::fingerprint::INDEX_COLLATIONS;
use crate::session::{Session, SessionError};
use pgha_data::config::quote_identifier;

/// The first PostgreSQL version that records a collation version for each database.
const DATCOLLVERSION_SINCE: u32 = 15;

/// If this library has versions but none was recorded, another library sorted the data: Alpine's
/// musl has none. PostgreSQL refuses to refresh from no version, but only warns about an unknown
/// one.
const MARK_UNVERSIONED_DATABASES: &str = "UPDATE pg_database SET datcollversion = 'unknown'
    WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate AND datcollversion IS NULL
    AND pg_database_collation_actual_version(oid) IS NOT NULL";

const MARK_UNVERSIONED_COLLATIONS: &str = "UPDATE pg_collation SET collversion = 'unknown'
    WHERE collprovider = 'c' AND collversion IS NULL AND pg_collation_actual_version(oid) IS NOT NULL";

const STALE_DATABASES: &str = "SELECT datname FROM pg_database
    WHERE datallowconn AND datconnlimit <> -2 AND datcollversion <> pg_database_collation_actual_version(oid)";

/// Skips templates, which cannot be copied while a session is connected, and half-dropped databases
/// (-2), which reject connections.
const CONNECTABLE_DATABASES: &str = "SELECT datname FROM pg_database
    WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate";

/// Before version 15, a database's collation version is taken from the collation named after its
/// locale. A system that lists no locales, such as Alpine, has no such collation.
const BY_LOCALE: &str = "WITH own AS (
        SELECT lower(replace(datcollate, '-', '')) AS locale FROM pg_database
        WHERE datname = current_database() AND datcollate !~ '^(C|POSIX)($|[.])'
    ), named AS (
        SELECT c.oid, lower(replace(collcollate, '-', '')) AS locale, collnamespace::regnamespace || '.' || quote_ident(collname) AS name,
            collversion FROM pg_collation AS c WHERE collprovider = 'c' AND collcollate !~ '^(C|POSIX)($|[.])'
    )
    SELECT 'ALTER COLLATION ' || name || ' REFRESH VERSION' FROM named JOIN own USING (locale)
    WHERE collversion <> pg_collation_actual_version(oid)
    UNION ALL SELECT 'SELECT pg_import_system_collations(''pg_catalog'')' FROM own WHERE NOT EXISTS (SELECT FROM named)";

impl Session {
    /// Returns the databases with stale collation versions, each with the statements to run in it.
    /// Checks only those in `among`, if given. On a writable server, missing versions are first
    /// marked as unknown.
    pub async fn stale_collation_versions(
        &self,
        is_writable: bool,
        among: Option<&BTreeSet<String>>,
        limit: Duration,
    ) -> Result<BTreeMap<String, Vec<String>>, SessionError> {
        let has_datcollversion = self.version.major >= DATCOLLVERSION_SINCE;
        let is_selected = |name: &String| among.is_none_or(|among| among.contains(name));
        let mut found = BTreeMap::<String, Vec<String>>::new();
        if has_datcollversion {
            if is_writable {
                self.query(MARK_UNVERSIONED_DATABASES, limit).await?;
            }
            let databases = self.rows(STALE_DATABASES, limit).await?.first_column();
            for name in databases.into_iter().filter(is_selected) {
                let quoted = quote_identifier(&name)?;
                let refresh = format!("ALTER DATABASE {quoted} REFRESH COLLATION VERSION");
                found.insert(name, vec![refresh]);
            }
        }
        let databases = self
            .rows(CONNECTABLE_DATABASES, limit)
            .await?
            .first_column();
        for name in databases.into_iter().filter(is_selected) {
            let statements = self
                .collation_refresh_statements(&name, is_writable, limit)
                .await?;
            if !statements.is_empty() {
                found.entry(name).or_default().extend(statements);
            }
        }
        for (name, statements) in &mut found {
            statements.insert(0, format!("REINDEX DATABASE {}", quote_identifier(name)?));
        }
        Ok(found)
    }

    /// The statements that refresh a database's collation versions once its indexes are rebuilt.
    async fn collation_refresh_statements(
        &self,
        database: &str,
        is_writable: bool,
        limit: Duration,
    ) -> Result<BTreeSet<String>, SessionError> {
        let session = self.connect_to_database(database, limit).await?;
        if is_writable {
            session.query(MARK_UNVERSIONED_COLLATIONS, limit).await?;
        }
        // The version of an unused collation may not be known on this host.
        let stale = format!(
            "SELECT 'ALTER COLLATION ' || collnamespace::regnamespace || '.' || quote_ident(collname) || ' REFRESH VERSION'
            FROM pg_collation WHERE oid = ANY (ARRAY(SELECT DISTINCT collid FROM ({INDEX_COLLATIONS}) AS used))
            AND collprovider <> 'd' AND collversion <> pg_collation_actual_version(oid)"
        );
        let stale = session.rows(&stale, limit).await?.first_column();
        let mut statements = BTreeSet::from_iter(stale);
        if self.version.major < DATCOLLVERSION_SINCE {
            statements.extend(session.rows(BY_LOCALE, limit).await?.first_column());
        }
        Ok(statements)
    }
}
