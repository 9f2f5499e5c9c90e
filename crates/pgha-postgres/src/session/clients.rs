//! Migrates `pgha.clients()`, which releases before 0.7 stored in the sidecar's database.

use std::time::Duration;

use super::{Session, SessionError};

/// A role that can see a session in `pg_stat_activity` can see its client address.
const FUNCTION: &str = r"
CREATE OR REPLACE FUNCTION pgha.clients() RETURNS TABLE (pid integer, client_addr inet, client_port integer)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $function$
 SELECT a.pid, a.client_addr, a.client_port FROM pg_stat_get_activity(NULL) AS a
 WHERE a.client_addr IS NOT NULL
  AND (pg_has_role(session_user, a.usesysid, 'USAGE') OR pg_has_role(session_user, 'pg_read_all_stats', 'USAGE'))
$function$";

impl Session {
    /// On a primary, replaces the stored function if it still reads a file that is no longer written.
    pub async fn migrate_clients_function(&self, limit: Duration) -> Result<(), SessionError> {
        let is_old = "SELECT NOT pg_catalog.pg_is_in_recovery() AND EXISTS (SELECT FROM pg_catalog.pg_proc \
             WHERE oid = pg_catalog.to_regprocedure('pgha.clients()') AND prosrc LIKE '%pg_read_file%')";
        if self.value(is_old, limit).await?.as_deref() == Some("t") {
            self.query(FUNCTION, limit).await?;
        }
        Ok(())
    }
}
