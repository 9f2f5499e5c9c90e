//! Reads the `synchronous_commit` that PostgreSQL runs with, which its own files may set too.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::settings::parse_pg_bool;
use pgha_core::text::single_line;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::Session;
use pgha_runtime::tick;
use tokio::sync::watch;

use crate::HealthMonitor;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// pgha's session sets its own value, so this reads the one that `RESET` would restore. If the
/// session's database has a default that hides the server's value, the files decide.
const SERVER_VALUE: &str = "\
SELECT CASE WHEN EXISTS (
  SELECT FROM pg_catalog.pg_db_role_setting s, pg_catalog.unnest(s.setconfig) AS c,
   pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) a
  WHERE s.setdatabase = a.datid AND s.setrole = 0 AND c LIKE 'synchronous_commit=%')
 THEN COALESCE((SELECT pg_catalog.lower(f.setting) FROM pg_catalog.pg_show_all_file_settings() f
  WHERE pg_catalog.lower(f.name) = 'synchronous_commit' ORDER BY f.seqno DESC LIMIT 1), boot_val)
 ELSE reset_val END
FROM pg_catalog.pg_show_all_settings() WHERE name = 'synchronous_commit'";

/// The first roles and databases with a default that waits for no standby.
const OPTED_OUT: &str = "\
SELECT pg_catalog.string_agg(whose, ', ') FROM (
  SELECT COALESCE(NULLIF(pg_catalog.concat_ws(' in ', 'role ' || r.rolname, 'database ' || d.datname), ''), 'all roles')
  FROM pg_catalog.pg_db_role_setting s
    CROSS JOIN pg_catalog.unnest(s.setconfig) AS c
    LEFT JOIN pg_catalog.pg_authid r ON r.oid = s.setrole
    LEFT JOIN pg_catalog.pg_database d ON d.oid = s.setdatabase
  WHERE c ~* '^synchronous_commit=(off|local|false|no|0)$' AND r.rolname IS DISTINCT FROM current_user
  ORDER BY 1 LIMIT 10) AS defaults(whose)";

/// Polls until the process exits. A replica is polled too, so that its value is known as soon as it
/// is promoted.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    mut sessions: watch::Receiver<Option<Arc<Session>>>,
) {
    let Some(server) = &monitor.node.server else {
        return;
    };
    loop {
        tokio::select! {
            () = tick::next(POLL_INTERVAL) => {}
            Ok(()) = sessions.changed() => {}
        }
        let Some(session) = sessions.borrow().clone() else {
            continue;
        };
        let Ok(value) = session.value(SERVER_VALUE, STATEMENT_TIMEOUT).await else {
            continue;
        };
        // A file may spell `off` in several ways.
        let value = value.map(|value| match parse_pg_bool(&value) {
            Some(false) => "off".to_owned(),
            Some(true) | None => value,
        });
        let before = std::mem::replace(&mut server.run.lock().synchronous_commit, value.clone());
        if before != value {
            monitor.node.wake.wake();
        }
        if let Ok(names) = session.value(OPTED_OUT, STATEMENT_TIMEOUT).await {
            server.run.lock().opted_out = names.map(|it| single_line(&it));
        }
    }
}
