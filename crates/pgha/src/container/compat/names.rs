//! The list of PostDock and docker-pgrepl variables. deploy/compose/README.md has the same list.

/// How pgha treats a legacy variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// Equivalent to this pgha variable.
    Is(&'static str),
    /// Handled specially, as the README describes.
    Read,
    /// Ignored, for this reason.
    Gone(&'static str),
}

use Meaning::{Gone, Is, Read};

const FAILURE: &str = "`pgha-ctl settings set lease_ms=...` says how soon a primary is given up";
const PATIENCE: &str = "a start, a copy and a recovery may take as long as they need";
const FILES: &str = "the cluster remembers which member is primary";
const LOGINS: &str = "clients log in to PostgreSQL itself, with the roles of the database";
const PORTS: &str = "members reach each other on ports 7400 and 5433";
const REWIND: &str =
    "a former primary is rewound, and its data is copied anew only where that is needed";
const STOP: &str = "a stop hands over first, and then ends all sessions";
const PCP: &str = "`pgha-ctl` shows and changes the cluster in the place of PCP";

pub(super) const NAMES: [(&str, Meaning); 43] = [
    ("CLUSTER_NAME", Is("PGHA_CLUSTER")),
    ("NODE_NAME", Is("PGHA_NAME")),
    ("CLUSTER_NODE_NETWORK_NAME", Read),
    ("REPLICATION_PRIMARY_HOST", Read),
    ("PARTNER_NODES", Read),
    ("NODE_PRIORITY", Read),
    ("REPLICATION_USER", Read),
    ("REPLICATION_PASSWORD", Read),
    ("REPLICATION_DB", Read),
    ("CONFIGS", Read),
    ("CONFIGS_DELIMITER_SYMBOL", Read),
    ("CONFIGS_ASSIGNMENT_SYMBOL", Read),
    ("USE_REPLICATION_SLOTS", Read),
    ("LOG_LEVEL", Read),
    ("BACKENDS", Read),
    ("REQUIRE_MIN_BACKENDS", Read),
    ("PGREPL_ROLE", Read),
    ("PGREPL_MASTER_IP", Read),
    ("PGREPL_TOKEN", Read),
    ("NODE_ID", Gone("members are known by their names")),
    ("REPLICATION_PRIMARY_PORT", Gone(PORTS)),
    ("PGREPL_MASTER_PORT", Gone(PORTS)),
    ("CLEAN_OVER_REWIND", Gone(REWIND)),
    ("SSH_ENABLE", Gone("members need no SSH")),
    ("CONNECT_TIMEOUT", Gone(FAILURE)),
    ("RECONNECT_ATTEMPTS", Gone(FAILURE)),
    ("RECONNECT_INTERVAL", Gone(FAILURE)),
    ("MASTER_RESPONSE_TIMEOUT", Gone(FAILURE)),
    ("REPMGR_DEGRADED_MONITORING_TIMEOUT", Gone(FAILURE)),
    ("REPMGR_WAIT_POSTGRES_START_TIMEOUT", Gone(PATIENCE)),
    ("LAUNCH_RECOVERY_CHECK_INTERVAL", Gone(PATIENCE)),
    ("WAIT_BACKEND_TIMEOUT", Gone(PATIENCE)),
    ("STOPPING_TIMEOUT", Gone(STOP)),
    ("MASTER_ROLE_LOCK_FILE_NAME", Gone(FILES)),
    ("STANDBY_ROLE_LOCK_FILE_NAME", Gone(FILES)),
    ("INITIAL_NODE_TYPE", Gone(FILES)),
    ("DB_USERS", Gone(LOGINS)),
    ("CHECK_USER", Gone(LOGINS)),
    ("CHECK_PASSWORD", Gone(LOGINS)),
    ("CHECK_PGCONNECT_TIMEOUT", Gone(LOGINS)),
    ("PCP_USER", Gone(PCP)),
    ("PCP_PASSWORD", Gone(PCP)),
    ("PGREPL_DEBUG", Gone("set PGHA_LOG_LEVEL=debug")),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_every_name() {
        let page = include_str!("../../../../../deploy/compose/README.md");
        for (name, _) in NAMES {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
