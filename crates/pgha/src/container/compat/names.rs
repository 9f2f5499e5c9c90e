//! The list of PostDock and docker-pgrepl variables. deploy/compose/README.md has the same list.

/// How pgha treats a legacy variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mapping {
    /// Equivalent to this pgha variable.
    Alias(&'static str),
    /// Handled specially, as the README describes.
    Handled,
    /// Ignored, for this reason.
    Ignored(&'static str),
}

use Mapping::{Alias, Handled, Ignored};

const HINT_FAILOVER: &str =
    "set the failure detection timeout with `pgha-ctl settings set lease_ms=...`";
const HINT_NO_TIMEOUT: &str = "startup, cloning and recovery have no timeout";
const HINT_ROLE_FILES: &str = "the cluster state records which member is primary";
const HINT_LOGINS: &str = "clients are authenticated by PostgreSQL, using database roles";
const HINT_PORTS: &str = "members reach each other on ports 7400 and 5433";
const HINT_REWIND: &str = "a former primary is rewound, and re-cloned only if necessary";
const HINT_STOP: &str = "a shutdown performs a switchover first, then terminates all sessions";
const HINT_PCP: &str = "use `pgha-ctl` instead of PCP to manage the cluster";

pub(super) const LEGACY_VARIABLES: [(&str, Mapping); 43] = [
    ("CLUSTER_NAME", Alias("PGHA_CLUSTER")),
    ("NODE_NAME", Alias("PGHA_NAME")),
    ("CLUSTER_NODE_NETWORK_NAME", Handled),
    ("REPLICATION_PRIMARY_HOST", Handled),
    ("PARTNER_NODES", Handled),
    ("NODE_PRIORITY", Handled),
    ("REPLICATION_USER", Handled),
    ("REPLICATION_PASSWORD", Handled),
    ("REPLICATION_DB", Handled),
    ("CONFIGS", Handled),
    ("CONFIGS_DELIMITER_SYMBOL", Handled),
    ("CONFIGS_ASSIGNMENT_SYMBOL", Handled),
    ("USE_REPLICATION_SLOTS", Handled),
    ("LOG_LEVEL", Handled),
    ("BACKENDS", Handled),
    ("REQUIRE_MIN_BACKENDS", Handled),
    ("PGREPL_ROLE", Handled),
    ("PGREPL_MASTER_IP", Handled),
    ("PGREPL_TOKEN", Handled),
    ("NODE_ID", Ignored("members are identified by name")),
    ("REPLICATION_PRIMARY_PORT", Ignored(HINT_PORTS)),
    ("PGREPL_MASTER_PORT", Ignored(HINT_PORTS)),
    ("CLEAN_OVER_REWIND", Ignored(HINT_REWIND)),
    ("SSH_ENABLE", Ignored("members do not use SSH")),
    ("CONNECT_TIMEOUT", Ignored(HINT_FAILOVER)),
    ("RECONNECT_ATTEMPTS", Ignored(HINT_FAILOVER)),
    ("RECONNECT_INTERVAL", Ignored(HINT_FAILOVER)),
    ("MASTER_RESPONSE_TIMEOUT", Ignored(HINT_FAILOVER)),
    ("REPMGR_DEGRADED_MONITORING_TIMEOUT", Ignored(HINT_FAILOVER)),
    (
        "REPMGR_WAIT_POSTGRES_START_TIMEOUT",
        Ignored(HINT_NO_TIMEOUT),
    ),
    ("LAUNCH_RECOVERY_CHECK_INTERVAL", Ignored(HINT_NO_TIMEOUT)),
    ("WAIT_BACKEND_TIMEOUT", Ignored(HINT_NO_TIMEOUT)),
    ("STOPPING_TIMEOUT", Ignored(HINT_STOP)),
    ("MASTER_ROLE_LOCK_FILE_NAME", Ignored(HINT_ROLE_FILES)),
    ("STANDBY_ROLE_LOCK_FILE_NAME", Ignored(HINT_ROLE_FILES)),
    ("INITIAL_NODE_TYPE", Ignored(HINT_ROLE_FILES)),
    ("DB_USERS", Ignored(HINT_LOGINS)),
    ("CHECK_USER", Ignored(HINT_LOGINS)),
    ("CHECK_PASSWORD", Ignored(HINT_LOGINS)),
    ("CHECK_PGCONNECT_TIMEOUT", Ignored(HINT_LOGINS)),
    ("PCP_USER", Ignored(HINT_PCP)),
    ("PCP_PASSWORD", Ignored(HINT_PCP)),
    ("PGREPL_DEBUG", Ignored("set PGHA_LOG_LEVEL=debug")),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readme_lists_every_variable() {
        let page = include_str!("../../../../../deploy/compose/README.md");
        for (name, _) in LEGACY_VARIABLES {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
