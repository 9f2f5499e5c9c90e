//! Finds, while the old server still runs, what would otherwise show only during the downtime.

use std::io::ErrorKind;
use std::net::TcpListener;

use pgha_core::{Source, SystemIdentifier};
use pgha_data::config::RESTORE_COMMAND;
use pgha_data::environment::is_inherited;
use pgha_data::existing::{AdoptedServer, read_server_settings};
use pgha_postgres::SourceError;
use serde::Serialize;

use super::existing::unpreservable_rejects;
use super::running::Process;
use crate::postgres::{LocalPostgres, check_own_parameters, probe_source_addresses};

/// Prefixes of the variables that a shell or a service manager sets for every process.
const USUAL_VARIABLES: &str = "_ HOME INVOCATION_ID JOURNAL_STREAM LANG LC_ LOGNAME MAIL MEMORY_PRESSURE_ \
    OLDPWD PATH PG_OOM_ PWD SHELL SHLVL SUDO_ SYSTEMD_ TERM USER XDG_";

/// Each obstacle, with its fix.
pub(super) fn obstacles(
    server: &LocalPostgres,
    adopted: &AdoptedServer,
    data: SystemIdentifier,
) -> Vec<String> {
    let config = &server.config;
    let mut found = unpreservable_rejects(&adopted.access);
    let mut changed = adopted.settings.changed.iter();
    let delay = changed.find(|it| it.name == "recovery_min_apply_delay");
    if let Some(delay) = delay.filter(|_| !config.tags.contains_key("apply_delay")) {
        found.push(format!(
            "recovery_min_apply_delay would be lost: add `apply_delay: {}` to tags, or remove the parameter",
            delay.was
        ));
    }
    found.extend(check_own_parameters(config).err().map(|it| it.to_string()));
    // The other ports are those of the server or its manager, and will be free.
    let ports = [
        ("listen", config.listeners.grpc),
        ("postgres.listen", config.postgres.listen),
        ("proxy.read_only", config.listeners.proxy_read_only),
    ];
    for (key, address) in ports.into_iter().filter(|it| it.1.port() != adopted.port) {
        if TcpListener::bind(address).is_err_and(|it| it.kind() == ErrorKind::AddrInUse) {
            found.push(format!(
                "{address} is in use by another process: free that port, or choose another with {key}"
            ));
        }
    }
    found.extend(
        config
            .source
            .as_ref()
            .and_then(|it| source_obstacle(it, data)),
    );
    found
}

/// Unlike a plain standby, the members also query their source.
fn source_obstacle(source: &Source, data: SystemIdentifier) -> Option<String> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let answers = runtime
        .enable_all()
        .build()
        .ok()?
        .block_on(probe_source_addresses(source));
    let user = &source.user;
    let missing_grant = || SourceError::NotAllowed {
        user: user.clone(),
        what: "read the files that a rewind needs",
    };
    let obstacles = answers.into_iter().map(|(address, answer)| match answer {
        Ok(it) if it.history.system_identifier != data => Some(format!(
            "{address} is not the source of this data: correct standby.source"
        )),
        Ok(it) => it.oldest_wal.is_none().then(|| missing_grant().to_string()),
        Err(SourceError::Session(error)) => Some(format!(
            "could not query the source {address}: {error}; its pg_hba.conf must also let {user} \
             connect to the database postgres. Besides, {}",
            missing_grant()
        )),
        Err(error) => Some(error.to_string()),
    });
    // One usable address is enough.
    let obstacles: Option<Vec<String>> = obstacles.collect();
    obstacles?.into_iter().next()
}

/// Variables of the running server that pgha's service would lack.
#[derive(Debug, Serialize)]
pub(super) struct Environment {
    names: Vec<String>,
    /// Copies them to the file that the package's service reads, without showing their values.
    pub(super) command: String,
}

pub(super) fn environment(server: &LocalPostgres, postmaster: &Process) -> Option<Environment> {
    let settings = read_server_settings(&server.layout.data_dir).ok()?;
    let archives = ["archive_command", "archive_library", RESTORE_COMMAND];
    settings
        .iter()
        .find(|it| archives.contains(&it.name.as_str()) && !it.value.is_empty())?;
    let is_needed = |name: &String| {
        is_inherited(name)
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !USUAL_VARIABLES.split(' ').any(|it| name.starts_with(it))
    };
    let names: Vec<String> = postmaster
        .environment()
        .into_keys()
        .filter(is_needed)
        .collect();
    (!names.is_empty()).then(|| Environment {
        command: format!(
            r#"(umask 077; grep -zE '^({})=' /proc/{}/environ | sed -z 's/["\]/\\&/g; s/=/="/; s/$/"/' | tr '\0' '\n' >> /etc/default/pgha)"#,
            names.join("|"),
            postmaster.pid
        ),
        names,
    })
}
