//! `pgha.clients()`, which lists the addresses of clients.

use std::time::Duration;

use super::{Session, SessionError};

/// Defines `pgha.clients()`. A role that can see a session in `pg_stat_activity` can see its client
/// address. The bootstrap superuser owns the function, so that pgha's own role can be dropped and
/// recreated.
const FUNCTION: &str = r"
CREATE SCHEMA IF NOT EXISTS pgha;
GRANT USAGE ON SCHEMA pgha TO PUBLIC;
CREATE OR REPLACE FUNCTION pgha.clients() RETURNS TABLE (pid integer, client_addr inet, client_port integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $function$
 SELECT a.pid, a.client_addr, a.client_port FROM pg_stat_get_activity(NULL) AS a
 WHERE a.client_addr IS NOT NULL
  AND (pg_has_role(session_user, a.usesysid, 'USAGE') OR pg_has_role(session_user, 'pg_read_all_stats', 'USAGE'))
$function$;
DO $owner$ DECLARE first name := (SELECT rolname FROM pg_roles WHERE oid = 10); BEGIN
 EXECUTE format('ALTER SCHEMA pgha OWNER TO %I', first);
 EXECUTE format('ALTER FUNCTION pgha.clients() OWNER TO %I', first);
END $owner$";

impl Session {
    /// Creates `pgha.clients()` in this database if the server is a primary. It replaces the
    /// function of earlier releases, which read a file.
    pub async fn ensure_clients_function(&self, limit: Duration) -> Result<(), SessionError> {
        let is_missing = "SELECT NOT pg_catalog.pg_is_in_recovery() AND NOT EXISTS (SELECT FROM pg_catalog.pg_proc \
             WHERE oid = pg_catalog.to_regprocedure('pgha.clients()') AND prosrc NOT LIKE '%pg_read_file%')";
        if self.value(is_missing, limit).await?.as_deref() == Some("t") {
            self.query(FUNCTION, limit).await?;
        }
        Ok(())
    }
}
