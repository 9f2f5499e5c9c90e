//! What clients and tools will find different after adoption. Parameters are compared with the files
//! and the command line that pgha would generate.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use pgha_core::redact;
use pgha_core::settings::{LISTEN_ADDRESSES, parse_pg_bool};
use pgha_data::config::conf::parse_entry;
use pgha_data::config::{ManagedSettings, ServerCertificate, UserParameters};
use pgha_data::existing::{
    AdoptedServer, HOST_FILE, find_config_file, list_items, read_server_settings, rules_by_address,
};
use pgha_data::sockets::socket_path;
use serde::{Deserialize, Serialize};

use super::existing::default_value;
use super::services;
use crate::postgres::LocalPostgres;

/// Parameters whose values follow the member's role and the cluster's state.
const OF_REPLICATION: [&str; 8] = [
    "max_replication_slots",
    "max_wal_senders",
    "primary_conninfo",
    "primary_slot_name",
    "recovery_target_timeline",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    "wal_keep_size",
];
/// How many scheduled jobs are named.
const JOBS_MAX: usize = 20;

/// One thing that adoption changes.
#[derive(Debug, Serialize, Deserialize)]
pub struct Difference {
    /// A parameter, or another property of the server.
    pub name: String,
    pub was: String,
    pub now: String,
    /// The clients, jobs and tools that notice it.
    pub affects: Vec<String>,
}

impl Difference {
    fn new(name: &str, was: impl fmt::Display, now: impl fmt::Display) -> Self {
        Self {
            name: name.to_owned(),
            was: was.to_string(),
            now: now.to_string(),
            affects: Vec::new(),
        }
    }

    fn affecting(mut self, what: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.affects.extend(what.into_iter().map(Into::into));
        self
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [was, now] = [&self.was, &self.now].map(|it| match it.is_empty() {
            true => "(empty)",
            false => it.as_str(),
        });
        write!(f, "{}: {was} becomes {now}", self.name)?;
        let mut affects = self.affects.iter();
        affects.try_for_each(|what| write!(f, "\n    affects {what}"))
    }
}

struct Comparison<'a> {
    server: &'a LocalPostgres,
    adopted: &'a AdoptedServer,
    /// The parameters that the old server sets.
    given: BTreeMap<String, String>,
}

/// All differences, those that clients notice first.
pub(super) fn find(
    server: &LocalPostgres,
    adopted: &AdoptedServer,
) -> anyhow::Result<Vec<Difference>> {
    let given = read_server_settings(&server.layout.data_dir)?.into_iter();
    let given = given.map(|it| (it.name, it.value)).collect();
    let comparison = Comparison {
        server,
        adopted,
        given,
    };
    let mut found = comparison.endpoints();
    found.extend(comparison.rules());
    found.extend(comparison.additions());
    found.extend(comparison.parameters()?);
    Ok(found)
}

impl Comparison<'_> {
    fn data_dir(&self) -> &Path {
        &self.server.layout.data_dir
    }

    fn is_on(&self, name: &str) -> bool {
        self.given.get(name).and_then(|it| parse_pg_bool(it)) == Some(true)
    }

    fn endpoints(&self) -> Vec<Difference> {
        let (adopted, listeners) = (self.adopted, &self.server.config.listeners);
        let (port, mut found) = (listeners.proxy_read_write, Vec::new());
        if port.port() != adopted.port {
            let moved = Difference::new("port for applications", adopted.port, port.port());
            found.push(moved.affecting(["every client, unless you set proxy.read_write"]));
        }
        let listened = adopted.listen_addresses.as_deref().unwrap_or_default();
        let restriction = adopted.settings.cluster.get(LISTEN_ADDRESSES);
        let was = Vec::from_iter(listened.iter().map(IpAddr::to_string)).join(",");
        let is_served = |it: &&IpAddr| match port.ip() {
            ip if ip.is_unspecified() => ip.is_ipv6() || it.is_ipv4(),
            ip => ip == **it,
        };
        let lost = listened.iter().filter(|it| !is_served(it));
        let lost = lost.map(|it| format!("clients of {it}, unless you set proxy.read_write"));
        let now = match restriction.filter(|_| port.ip().is_unspecified()) {
            Some(networks) => {
                format!("{networks}; on other addresses, the ports admit only members")
            }
            None => port.ip().to_string(),
        };
        found.push(Difference::new("addresses", was, now).affecting(lost));
        let kept = adopted.host.socket_dirs().unwrap_or_default();
        let listed = list_items(adopted.host.socket_dirs.as_deref().unwrap_or_default());
        for directory in listed.map(Path::new) {
            let was = socket_path(directory, adopted.port);
            let is_kept =
                kept.iter().any(|it| it == directory) && !directory.starts_with(self.data_dir());
            let now = match is_kept {
                true if port.port() == adopted.port => continue,
                true => socket_path(directory, port.port()),
                false => socket_path(&self.server.layout.socket_dir, port.port()),
            };
            let moved = Difference::new("Unix socket", was.display(), now.display());
            found.push(moved.affecting(["its clients"]));
        }
        let role = Difference::new("role of this host", "fixed", "primary or replica");
        let role = role.affecting(["clients of the Unix socket, which can only read on a replica"]);
        found.push(role.affecting(services::backup_units(Path::new("/"))));
        if adopted.host.log_file.is_none() && !self.is_on("logging_collector") {
            let now = format!(
                "{}, unless you set log_file in {HOST_FILE}",
                self.server.log_path().display()
            );
            found.push(Difference::new("log", "standard error", now));
        }
        found
    }

    fn rules(&self) -> Vec<Difference> {
        let own = self.server.config.postgres.server_hba.get();
        let changed = rules_by_address(&[own, self.adopted.access.clone()].concat()).changed;
        let difference = |(was, now)| Difference::new("pg_hba.conf", was, now);
        changed.into_iter().map(difference).collect()
    }

    fn additions(&self) -> Vec<Difference> {
        let config = &self.server.config;
        let roles = format!("pgha_sidecar, {}", config.postgres.replication_user);
        let library = "pgha's library, which checks the lease, keeps commits waiting for a standby, \
                       and stops tables from growing on a full disk";
        let mut found = vec![
            Difference::new("added roles", "none", roles),
            Difference::new("LD_PRELOAD", "", library),
        ];
        if self
            .adopted
            .settings
            .cluster
            .get("sync.mode")
            .is_none_or(|it| it != "async")
        {
            let standbys = self.given.get("synchronous_standby_names");
            let was = standbys.filter(|it| !it.is_empty());
            let was = was.map_or("no standby", String::as_str);
            let waits = Difference::new("commits wait for", was, "a member, if one is streaming");
            found.push(waits.affecting(["the duration of commits"]));
        }
        found
    }

    /// The parameters that pgha sets, with their values.
    fn generated(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let server = self.server;
        let mut moved = self.adopted.settings.cluster.clone();
        moved.retain(|name, _| !name.contains('.'));
        moved.extend(server.config.initial.postgres_parameters.clone());
        let parameters = UserParameters::from_file(&moved)?.overridden_by(&server.own_parameters());
        let is_own = self.is_on("ssl");
        let generated = ServerCertificate {
            certificate: server.layout.certificate(),
            key: server.layout.certificate_key(),
        };
        let settings = ManagedSettings {
            certificate: (server.config.authenticates_members() && !is_own).then_some(generated),
            supports_syncfs: server.supports_syncfs(),
            parameters: parameters.clone(),
            ..ManagedSettings::default()
        };
        let (file, command) = (settings.render("")?, server.command(None, parameters)?);
        let arguments = command.args.iter().filter_map(|it| it.split_once('='));
        let arguments = arguments.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let lines = file.lines().filter(|it| !it.starts_with("include"));
        let lines = lines.filter_map(parse_entry);
        let mut all: BTreeMap<_, _> = lines.chain(arguments).collect();
        all.retain(|name, _| !name.starts_with("pgha."));
        let conf = self.data_dir().join("postgresql.conf");
        let conf = format!(
            "{}, rewritten without comments and includes",
            conf.display()
        );
        all.insert("config_file".to_owned(), conf);
        all.insert("external_pid_file".to_owned(), String::new());
        all.extend(OF_REPLICATION.map(|name| (name.to_owned(), "managed by pgha".to_owned())));
        let more = server.client_socket_dirs(&self.adopted.host);
        if let Some(sockets) = all.get_mut("unix_socket_directories") {
            sockets.extend(more.iter().map(|it| format!(",{}", it.display())));
        }
        Ok(all)
    }

    fn parameters(&self) -> anyhow::Result<Vec<Difference>> {
        let mut given = self.given.clone();
        if let Some(file) = find_config_file(self.data_dir()) {
            given.insert("config_file".to_owned(), file.display().to_string());
        }
        let is_same = |was: &str, now: &str| {
            was == now || parse_pg_bool(was).is_some_and(|it| Some(it) == parse_pg_bool(now))
        };
        let mut found = Vec::new();
        for (name, now) in self.generated()? {
            // This version may not have the parameter.
            let was = given.get(&name).cloned();
            let Some(was) = was.or_else(|| default_value(self.server, &name)) else {
                continue;
            };
            if !is_same(&was, &now) {
                let was = redact::value(&name, &was);
                found.push(Difference::new(&name, was, now).affecting(self.affected_by(&name)));
            }
        }
        Ok(found)
    }

    fn affected_by(&self, parameter: &str) -> Vec<String> {
        let what = match parameter {
            "port" => return self.cron_jobs(),
            "ssl" => {
                "clients that prefer TLS: hostssl rules match them, and hostnossl rules do not"
            }
            "config_file" => "edits: change this file on each member, or use `pgha-ctl settings`",
            "hba_file" => {
                "edits: change pgha.hba in each data directory, or use `pgha-ctl settings`"
            }
            "ident_file" => "edits: change pgha.ident in each data directory",
            "external_pid_file" if self.adopted.host.pid_file.is_some() => {
                "nothing, because pgha writes that file"
            }
            "password_encryption" => "clients without SCRAM, once their password is set again",
            "superuser_reserved_connections" => "the number of connections left for other roles",
            _ => return Vec::new(),
        };
        vec![what.to_owned()]
    }

    /// What the change of port means for `pg_cron`, with the jobs of the running server.
    fn cron_jobs(&self) -> Vec<String> {
        let libraries = self.given.get("shared_preload_libraries");
        if !libraries.is_some_and(|it| it.contains("pg_cron")) {
            return Vec::new();
        }
        let postgres = &self.server.config.postgres;
        let database = self.given.get("cron.database_name");
        let sql = format!(
            "SELECT format('cron.job %s, which connects to %s:%s as %s from whichever host is primary', \
             jobid, nodename, nodeport, username) FROM cron.job ORDER BY jobid LIMIT {JOBS_MAX}"
        );
        let socket = self.adopted.host.socket_dirs().unwrap_or_default().pop();
        let mut psql = Command::new(self.server.installation().binary("psql"));
        psql.args(["-XAtw", "-U", &postgres.superuser, "-c", &sql])
            .env("PGHOST", socket.unwrap_or_default())
            .env("PGPORT", self.adopted.port.to_string())
            .env("PGDATABASE", database.map_or("postgres", String::as_str))
            .env("PGCONNECT_TIMEOUT", "5")
            .env("PGOPTIONS", "-c statement_timeout=5s");
        let mut jobs = match psql.output() {
            Ok(output) if output.status.success() => {
                let rows = String::from_utf8_lossy(&output.stdout);
                rows.lines().map(str::to_owned).collect()
            }
            _ => vec!["the rows of cron.job, which could not be read".to_owned()],
        };
        jobs.push(format!(
            "new pg_cron jobs, which store port {}: give every host a ~/.pgpass for both ports",
            postgres.listen.port()
        ));
        jobs
    }
}
