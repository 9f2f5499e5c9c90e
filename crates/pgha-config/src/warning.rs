//! Warnings about a configuration that is accepted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pgha_data::existing::reject_ident;

use crate::address::HostPort;
use crate::error::{ConfigError, Source};
use crate::ignored::Severity;
use crate::keys::{KEYS, Key, Kind, VARIABLE_PREFIX, closest, find};
use crate::layers::{CONFIG_VARIABLE, ProcessEnv};
use crate::paths::watchdog_obstacle;
use crate::resolver::Resolver;
use crate::{Config, secret};

/// Read by `pgha-ctl`, `pgha move` and `pgha proxy`, often set beside ours.
const FOREIGN_VARIABLES: [&str; 20] = [
    "PGHA_ENDPOINTS",
    "PGHA_HEALTH_ROOTCERT",
    "PGHA_HOLD_MS",
    "PGHA_IDENTITY",
    "PGHA_KEEP_SESSIONS",
    "PGHA_LISTEN_READ_ONLY",
    "PGHA_PROXY_HTTP_LISTEN",
    "PGHA_PROXY_LISTEN",
    "PGHA_PROXY_LOG_LEVEL",
    "PGHA_REQUIRE_CHANNEL_BINDING",
    "PGHA_RESTORE_TIMEOUT_MS",
    "PGHA_SEND_PROXY",
    "PGHA_SERVERS",
    "PGHA_SOURCE_PASSWORD",
    "PGHA_SSLHOST",
    "PGHA_SSLMODE",
    "PGHA_SSLROOTCERT",
    "PGHA_TARGET_PASSWORD",
    "PGHA_TEST_RECONNECT",
    "PGHA_TRUST_FUNCTIONS",
];

/// Not wrong, but probably not what was meant, or not safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Warning {
    #[error("peers is not set: this is a single-member cluster, so failover is not possible")]
    ClusterOfOne,
    #[error(
        "peers lists only two members: writes stop if either fails; add a witness or a third member"
    )]
    TwoVoters,
    #[error(
        "{key} is advertised as {address}, which other hosts cannot reach; specify this host's network address"
    )]
    LoopbackAdvertised {
        key: &'static str,
        address: HostPort,
    },
    /// Settings for a new cluster that this version refuses.
    #[error(
        "{0}; the cluster already exists and has its own settings: remove this setting from `initial`"
    )]
    RefusedInitial(String),
    #[error(
        "postgres.parameters sets an archive command but not archive_mode=on: WAL is not archived"
    )]
    ArchivesNothing,
    /// A file with a secret is world-readable. Group access is allowed, as the group may be the
    /// service's.
    #[error("{0:?} contains a secret and is world-readable: run `chmod o-r {0:?}`")]
    ReadableSecret(PathBuf),
    #[error(
        "the configuration file was written for another tool; ignoring keys that do not apply to pgha: {0}"
    )]
    IrrelevantKeys(String),
    #[error("{0}")]
    Doubtful(String),
    #[error("ignoring {0}")]
    Ignored(String),
    #[error("in the configuration file, {0}")]
    InFile(String),
    #[error("ignoring `{key}` in the configuration file: {instead}")]
    UnsupportedKey { key: String, instead: String },
    #[error(
        "watchdog.device: {0}; this member cannot become primary until the device is available"
    )]
    NoWatchdog(String),
    /// The member serves without notifications.
    #[error("notify_file: {0}; no notifications are sent until this is fixed")]
    NotifyFile(String),
    /// The member serves without the virtual addresses.
    #[error(
        "virtual_ip: this member cannot hold the virtual IP because pgha lacks CAP_NET_ADMIN and \
         CAP_NET_RAW; see docs/load-balancers.md for how to grant them"
    )]
    MissingCapabilities,
    #[error(
        "{key} is {stored} because pgha 0.2 stored the configured name as a number; change it to \
         {stored} in the configuration"
    )]
    StoredName { key: &'static str, stored: String },
    #[error(
        "postgres.hba: `{0}` cannot authenticate clients on pgha's ports, because ident cannot \
         reach the client's host; use scram-sha-256"
    )]
    Ident(String),
    #[error(
        "the new value of {0} takes effect when the sidecar restarts: run `pgha-ctl restart \
         --sidecars`, or send SIGUSR2"
    )]
    NeedsRestart(String),
    #[error("ignoring unknown environment variable {variable}{hint}")]
    UnknownVariable { variable: String, hint: String },
}

/// Collects all warnings, in a fixed order.
pub(crate) fn collect(config: &Config, resolver: &Resolver, file: Option<&Path>) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (key, stored) in [("cluster", &config.cluster), ("name", &config.name.0)] {
        if resolver.text(key).is_some_and(|typed| typed != stored) {
            let stored = stored.clone();
            warnings.push(Warning::StoredName { key, stored });
        }
    }
    let lines = config.postgres.hba.get().into_iter();
    warnings.extend(
        lines
            .filter(|line| reject_ident(line) != *line)
            .map(Warning::Ident),
    );
    match config.peers.len() {
        0 if config.join.is_empty() && config.discover.is_none() => {
            warnings.push(Warning::ClusterOfOne);
        }
        2 => warnings.push(Warning::TwoVoters),
        _ => {}
    }
    warnings.extend(config.initial_error.clone().map(Warning::RefusedInitial));
    if config.postgres.parameters.get().has_unused_archiver() {
        warnings.push(Warning::ArchivesNothing);
    }
    warnings.extend(loopbacks(config));
    warnings.extend(readable_secrets(resolver, file));
    let watchdog = config.watchdog.as_deref().and_then(watchdog_obstacle);
    warnings.extend(watchdog.map(Warning::NoWatchdog));
    let notifies = config.notify_file.as_ref();
    let notifies =
        notifies.and_then(|path| pgha_notify_targets::read(path, &config.host_name()).err());
    warnings.extend(notifies.map(|why| Warning::NotifyFile(why.to_string())));
    warnings
}

/// Warns of unknown variables with pgha's prefix, and refuses those that seem to affect access.
pub(crate) fn unknown_variables(
    env: &ProcessEnv,
    given: &BTreeSet<&str>,
    is_new: bool,
    has_file: bool,
) -> Result<Vec<Warning>, ConfigError> {
    let mut known: Vec<String> = KEYS.iter().flat_map(Key::variables).collect();
    known.push(CONFIG_VARIABLE.to_owned());
    let mut warnings = Vec::new();
    for variable in env.variables.keys().cloned() {
        if known.contains(&variable) || FOREIGN_VARIABLES.contains(&variable.as_str()) {
            continue;
        }
        let similar = closest(&variable, known.iter().map(String::as_str));
        let name = variable.trim_start_matches(VARIABLE_PREFIX);
        let severity = match similar {
            // Kubernetes sets these for every service whose name starts with pgha.
            _ if name
                .split('_')
                .any(|word| ["SERVICE", "PORT"].contains(&word)) =>
            {
                Severity::Minor
            }
            // The whole file would be ignored.
            Some(CONFIG_VARIABLE) if !has_file && name.starts_with("CONF") => Severity::Critical,
            _ => Severity::of_variable(name),
        };
        let meant = match severity {
            Severity::Misspelt(key) => find(key).map(Key::variable),
            _ => similar.map(str::to_owned),
        };
        let hint = meant.map_or_else(String::new, |meant| format!(", did you mean {meant}?"));
        if severity.blocks_start(given, is_new) {
            return Err(ConfigError::UnknownVariable { variable, hint });
        }
        warnings.push(Warning::UnknownVariable { variable, hint });
    }
    Ok(warnings)
}

/// Warns of advertised loopback addresses. A trial cluster on one host uses only loopback; a
/// mixture is a mistake.
fn loopbacks(config: &Config) -> Vec<Warning> {
    let mut peers = config.peers.iter();
    if peers.all(|(_, address)| address.is_loopback()) {
        return Vec::new();
    }
    let advertised = &config.advertised;
    let all = [
        ("listen", &advertised.raft),
        ("postgres.listen", &advertised.postgres),
        ("http.listen", &advertised.http),
        ("proxy.read_write", &advertised.proxy_read_write),
        ("proxy.read_only", &advertised.proxy_read_only),
    ];
    let unreachable = all.into_iter().filter(|(_, address)| address.is_loopback());
    unreachable
        .map(|(key, address)| Warning::LoopbackAdvertised {
            key,
            address: address.clone(),
        })
        .collect()
}

/// Warns of world-readable files with a secret. A world-readable `secret_file` was already
/// rejected.
fn readable_secrets(resolver: &Resolver, file: Option<&Path>) -> Vec<Warning> {
    let mut secrets = KEYS.iter().filter(|key| key.kind == Kind::Secret);
    let in_config = secrets.any(|key| resolver.source(key.name) == Source::File);
    let own_file = resolver.text(secret::PASSWORD_FILE).map(Path::new);
    let files = file.filter(|_| in_config).into_iter().chain(own_file);
    let readable = files.filter(|path| secret::readable_by_others(path));
    readable
        .map(|path| Warning::ReadableSecret(path.to_owned()))
        .collect()
}
