//! Reads the variables of PostDock, whose nodes know the first primary and usually each other, and
//! of docker-pgrepl, whose standbys have a link to the primary or its address.

use std::net::IpAddr;

use anyhow::{anyhow, ensure};

use super::node::Node;
use super::{Compat, backends};

pub(super) const DEFAULT_PASSWORD: &str = "replication_pass";
const DEFAULT_USER: &str = "replication_user";
const DEFAULT_DATABASE: &str = "replication_db";
pub(super) const DEFAULT_CLUSTER: &str = "pg_cluster";
/// The highest priority that a member can have.
const PRIORITY_MAX: u64 = 1000;
const DEFAULT_POOLER: &str = "pgpool";

impl Compat {
    pub(super) fn read_postdock(&mut self, node: &Node<'_>) -> anyhow::Result<()> {
        let primary = node.var("REPLICATION_PRIMARY_HOST");
        let primary = primary.filter(|host| !node.is_local_host(host));
        let partners = node.hosts("PARTNER_NODES");
        let backends = backends::parse(&node.var("BACKENDS").unwrap_or_default())?;
        self.warnings.extend(backends.warnings);
        self.no_load_balance = backends.no_load_balance;
        let is_pooler = !backends.hosts.is_empty();
        let is_node = primary.is_some() || node.var("CLUSTER_NODE_NETWORK_NAME").is_some();
        ensure!(
            is_pooler || is_node || node.var("PCP_USER").is_none(),
            "pgha: BACKENDS is not set: with PCP_USER, this container replaces Pgpool and \
             requires the list of nodes, for example BACKENDS=0:pgmaster,1:pgslave1"
        );
        self.is_first = primary.is_none() && !is_pooler;
        // A node with partners follows whichever of them is primary.
        self.upstream = primary.clone().filter(|_| partners.is_empty());
        for host in primary.into_iter().chain(partners).chain(backends.hosts) {
            if !node.is_local_host(&host) && !self.peers.contains(&host) {
                self.peers.push(host);
            }
        }
        self.password = node.var_or("REPLICATION_PASSWORD", DEFAULT_PASSWORD);
        let network_name = node.network_name();
        let network_name = network_name.filter(|name| name.parse::<IpAddr>().is_err());
        if let Some(name) = &network_name {
            let label = name.split('.').next().unwrap_or(name);
            self.variables.insert("PGHA_NAME", label.to_owned());
        }
        let slots = node.var("USE_REPLICATION_SLOTS").unwrap_or_default();
        if ["0", "false", "off", "no"].contains(&slots.to_ascii_lowercase().as_str()) {
            let settings = "use_slots=false".to_owned();
            self.variables.insert("PGHA_INITIAL", settings);
        }
        if let Some(level) = node.var("LOG_LEVEL") {
            let level = log_level(&level).to_owned();
            self.variables.insert("PGHA_LOG_LEVEL", level);
        }
        self.priority = node.var("NODE_PRIORITY").filter(|_| !is_pooler);
        let given = self.priority.as_ref().and_then(|given| given.parse().ok());
        if given.is_some_and(|given: u64| given > PRIORITY_MAX) {
            self.priority = Some(PRIORITY_MAX.to_string());
        }
        if is_pooler {
            self.variables.insert("PGHA_WITNESS", "true".to_owned());
            let name = DEFAULT_POOLER.to_owned();
            self.variables.insert("PGHA_NAME", name);
            if node.var("CONFIGS").is_some() {
                self.warn("CONFIGS has no effect when BACKENDS is set: this container does not run Pgpool");
            }
            return Ok(());
        }
        if self.is_first {
            let user = node.var_or("REPLICATION_USER", DEFAULT_USER);
            let database = node.var_or("REPLICATION_DB", DEFAULT_DATABASE);
            self.sql = Some(create_roles_sql(&user, &self.password, &database));
        }
        self.read_configs(node)
    }

    fn read_configs(&mut self, node: &Node<'_>) -> anyhow::Result<()> {
        let Some(text) = node.var("CONFIGS") else {
            return Ok(());
        };
        if node.variables.get("PGHA_PG_PARAMETERS").is_some() {
            self.warn("CONFIGS has no effect when PGHA_PG_PARAMETERS is set");
            return Ok(());
        }
        let delimiter = node.var_or("CONFIGS_DELIMITER_SYMBOL", ",");
        let assignment = node.var_or("CONFIGS_ASSIGNMENT_SYMBOL", ":");
        let read = parse_configs(&text, &delimiter, &assignment);
        let read = read.map_err(|what| anyhow!("pgha: {what}"))?;
        self.parameters = read.parameters;
        self.warnings.extend(read.warnings);
        Ok(())
    }
}

/// Maps a repmgr log level to pgha's.
fn log_level(level: &str) -> &'static str {
    match level.to_ascii_uppercase().as_str() {
        "DEBUG" => "debug",
        "INFO" | "NOTICE" => "info",
        "WARNING" | "WARN" => "warn",
        _ => "error",
    }
}

/// Returns SQL that creates, if missing, the role and database that monitoring scripts use, and the
/// superuser for `gosu postgres psql`.
fn create_roles_sql(user: &str, password: &str, database: &str) -> String {
    let [user, password, database] =
        [user, password, database].map(|text| text.replace('\'', "''"));
    format!(
        "SELECT 'CREATE ROLE postgres LOGIN SUPERUSER'
WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'postgres') \\gexec
SELECT format('CREATE ROLE %I LOGIN REPLICATION PASSWORD %L', '{user}', '{password}')
WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{user}') \\gexec
SELECT format('CREATE DATABASE %I OWNER %I', '{database}', '{user}')
WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = '{database}') \\gexec
"
    )
}

/// Parameters from PostDock's PostgreSQL versions that current versions reject.
const REMOVED_PARAMETERS: [&str; 6] = [
    "default_with_oids",
    "min_parallel_relation_size",
    "operator_precedence_warning",
    "replacement_sort_tuples",
    "sql_inheritance",
    "vacuum_cleanup_index_scale_factor",
];
/// Libraries that the image of PostDock loads for itself.
const REPMGR_LIBRARIES: [&str; 2] = ["repmgr", "repmgr_funcs"];
const SEGMENT_MB: u64 = 16;

/// The parsed `CONFIGS` variable: PostgreSQL parameters as `name:value,name:value`.
#[derive(Debug, Default)]
pub(super) struct Configs {
    pub(super) parameters: Vec<(String, String)>,
    /// Warnings about ignored parameters.
    pub(super) warnings: Vec<String>,
}

/// Parses `CONFIGS`. Outside quotes, any character of `delimiters` separates pairs, and the first
/// character from `assignments` separates name and value.
pub(super) fn parse_configs(
    text: &str,
    delimiters: &str,
    assignments: &str,
) -> Result<Configs, String> {
    let mut read = Configs::default();
    let mut quoted = false;
    let pairs = text.split(|c: char| {
        quoted ^= c == '\'';
        !quoted && (delimiters.contains(c) || c == '\n')
    });
    for pair in pairs.map(str::trim).filter(|pair| !pair.is_empty()) {
        let parts = pair.split_once(|c: char| assignments.contains(c));
        let (name, value) = parts.ok_or_else(|| {
            format!(
                "invalid parameter {pair:?} in CONFIGS: expected NAME{assignments}VALUE pairs separated by {delimiters:?}"
            )
        })?;
        let name = name.trim().to_ascii_lowercase();
        let value = unquote(value.trim());
        match name.as_str() {
            "wal_keep_segments" => {
                let segments: u64 = value.parse().map_err(|_| {
                    format!("invalid {name} = {value:?} in CONFIGS: expected a number")
                })?;
                let size = format!("{}MB", segments.saturating_mul(SEGMENT_MB));
                read.parameters.push(("wal_keep_size".to_owned(), size));
            }
            "shared_preload_libraries" => {
                let libraries = value.split(',').map(str::trim);
                let own: Vec<&str> = libraries
                    .filter(|name| !REPMGR_LIBRARIES.contains(name))
                    .collect();
                read.parameters.push((name, own.join(",")));
            }
            removed if REMOVED_PARAMETERS.contains(&removed) => {
                let why = "the parameter was removed from PostgreSQL";
                let warning = format!("{name} in CONFIGS has no effect: {why}");
                read.warnings.push(warning);
            }
            _ => read.parameters.push((name, value)),
        }
    }
    if quoted {
        return Err("unterminated quoted string in CONFIGS".to_owned());
    }
    Ok(read)
}

/// Removes `postgresql.conf` quoting from a value.
fn unquote(value: &str) -> String {
    let inner = value
        .strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''));
    inner.map_or_else(|| value.to_owned(), |inner| inner.replace("''", "'"))
}

pub(super) const DEFAULT_TOKEN: &str = "abc123";
/// The Docker link alias that docker-pgrepl users give to the primary.
const PRIMARY_LINK: &str = "postgres";

impl Compat {
    pub(super) fn read_pgrepl(&mut self, node: &Node<'_>) {
        let role = node.var_or("PGREPL_ROLE", "PRIMARY");
        self.is_first = !role.eq_ignore_ascii_case("STANDBY");
        self.generates_password = true;
        let role = if self.is_first { "PRIMARY" } else { "STANDBY" };
        self.role = Some(role.to_owned());
        self.password = node.var_or("PGREPL_TOKEN", DEFAULT_TOKEN);
        if !self.is_first {
            // Prefer the link's name: unlike its address variable, it stays valid when the primary
            // restarts.
            let linked = || {
                let address = node.var("POSTGRES_PORT_5432_TCP_ADDR");
                address.filter(|_| (node.resolve)(PRIMARY_LINK).is_empty())
            };
            let primary = node.var("PGREPL_MASTER_IP").or_else(linked);
            let primary = primary.unwrap_or_else(|| PRIMARY_LINK.to_owned());
            self.upstream = Some(primary.clone());
            self.peers = vec![primary];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configs_accepts_common_formats() {
        for (text, [delimiters, assignments], wanted) in [
            (
                "listen_addresses:'*';max_replication_slots:5",
                [";", ":"],
                "listen_addresses=* max_replication_slots=5",
            ),
            (
                "listen_addresses)'some_host'|max_replication_slots)55",
                ["|", ")"],
                "listen_addresses=some_host max_replication_slots=55",
            ),
            (
                " work_mem : 8MB ,\r\n archive_command:'cp %p /wal:1/%f, ''x''' ,",
                [",", ":"],
                "work_mem=8MB archive_command=cp %p /wal:1/%f, 'x'",
            ),
            (
                "wal_keep_segments:250,shared_preload_libraries:'repmgr, pglogical',sql_inheritance:on",
                [",", ":"],
                "wal_keep_size=4000MB shared_preload_libraries=pglogical",
            ),
        ] {
            let read = parse_configs(text, delimiters, assignments).expect(text);
            let pairs = read.parameters.into_iter();
            let pairs = pairs.map(|(name, value)| format!("{name}={value}"));
            assert_eq!(pairs.collect::<Vec<_>>().join(" "), wanted, "{text}");
        }
        for wrong in ["work_mem", "wal_keep_segments:x", "a:'b"] {
            assert!(parse_configs(wrong, ",", ":").is_err(), "{wrong}");
        }
    }
}
