//! The environment of PostgreSQL, which `archive_command` and `restore_command` inherit.

use std::collections::BTreeMap;
use std::path::Path;

/// Prefixes of variables that configure an HA manager, and so may hold its secrets.
const MANAGER_PREFIXES: [&str; 5] = ["PGHA_", "PATRONI_", "POSTGRES_", "REPLICATION_", "ETCD"];
/// libpq's variables (manual, "Environment Variables") would apply to replication and to foreign
/// servers.
const LIBPQ_PREFIXES: &str = "PGAPPNAME PGCHANNELBINDING PGCLIENTENCODING PGCONNECT_TIMEOUT PGDATA \
    PGDATESTYLE PGGEQO PGGSS PGHOST PGKRBSRVNAME PGLOADBALANCEHOSTS PGLOCALEDIR PGMAXPROTOCOLVERSION \
    PGMINPROTOCOLVERSION PGOAUTH PGOPTIONS PGPASS PGPORT PGREQUIRE PGSSL \
    PGTARGETSESSIONATTRS PGTZ PGUSER";
const WITHHELD: [&str; 10] = [
    // Unlike the location of the service file, it applies to every connection.
    "PGSERVICE",
    // Passwords of PostDock's image.
    "CHECK_PASSWORD",
    "PCP_PASSWORD",
    // pgha reads PostgreSQL's messages, and preloads its own library.
    "LANGUAGE",
    "LD_PRELOAD",
    // These address the sidecar.
    "LISTEN_FDS",
    "NOTIFY_SOCKET",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
    // PostgreSQL would ignore a lock file that names this process.
    crate::IGNORED_PID,
];

/// Keeps a child from inheriting the sidecar's protection from the OOM killer, which would kill a
/// backend in its place.
pub fn reset_oom_score(pid: Option<u32>) {
    let Some(pid) = pid else { return };
    let file = format!("/proc/{pid}/oom_score_adj");
    // The child may have exited already.
    if std::fs::read_to_string(&file).is_ok_and(|score| score.starts_with('-')) {
        let _ = std::fs::write(file, "0");
    }
}

/// The sidecar's environment without pgha's secrets.
pub fn postgres_environment(data_dir: &Path) -> BTreeMap<String, String> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut environment: BTreeMap<_, _> =
        variables.filter(|(name, _)| is_inherited(name)).collect();
    environment.insert("LC_ALL".to_owned(), "C.UTF-8".to_owned());
    // As `pg_ctl` does. In a container, the sidecar's own value is the whole volume.
    environment.insert("PGDATA".to_owned(), data_dir.display().to_string());
    environment
}

/// Whether PostgreSQL gets this variable of the sidecar's environment.
pub fn is_inherited(name: &str) -> bool {
    let mut prefixes = MANAGER_PREFIXES
        .into_iter()
        .chain(LIBPQ_PREFIXES.split(' '));
    !WITHHELD.contains(&name) && !prefixes.any(|it| name.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archivers_get_their_variables_and_no_secret_of_pgha() {
        for name in [
            "AWS_SECRET_ACCESS_KEY",
            "WALG_S3_PREFIX",
            "PGBACKREST_REPO1_S3_KEY",
            "PG_OOM_ADJUST_FILE",
            "PGARCHIVE",
            "PGSERVICEFILE",
            "https_proxy",
        ] {
            assert!(is_inherited(name), "{name}");
        }
        for name in [
            "PGHA_SECRET",
            "PGPASSWORD",
            "PGPORT",
            "PGSERVICE",
            "PGDATABASE",
            "REPLICATION_PASSWORD",
        ] {
            assert!(!is_inherited(name), "{name}");
        }
    }
}
