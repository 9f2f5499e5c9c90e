//! A sidecar's local configuration, read once and parsed into validated values.
//!
//! Cluster-wide settings are in the replicated state instead.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod address;
mod backup;
mod error;
mod file;
mod flags;
mod http;
mod ignored;
mod initial;
mod keys;
mod layers;
mod listeners;
mod names;
mod parse;
mod paths;
mod patroni;
mod peers;
mod pooler;
mod postgres;
mod reload;
mod remote_peers;
mod resolver;
mod secret;
mod standby;
mod virtual_ip;
mod warning;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pgha_core::free_space::Reserve;
use pgha_core::{Addresses, MemberName, Settings, Source};
use pgha_runtime::environment::host_name;
use pgha_runtime::live::Live;
use pgha_runtime::logging::LogConfig;
use pgha_runtime::scripts::Scripts;
use pgha_tls::{OwnFiles, Secrets};

pub use address::HostPort;
pub use backup::BackupConfig;
pub use error::ConfigError;
pub use flags::ConfigArgs;
pub use http::{HttpConfig, read_tokens};
pub use keys::DATA_DIR;
pub use layers::ProcessEnv;
pub use listeners::{Advertised, Listeners};
pub use names::{is_stored_as, parse_member};

pub use paths::watchdog_obstacle;
pub use peers::PeerList;
pub use pooler::{PoolMode, PoolerConfig};
pub use postgres::{InitdbConfig, PostgresConfig};
pub use remote_peers::load_members;
pub use resolver::{Effective, ReportFormat, report};
pub use virtual_ip::VirtualIpConfig;
pub use warning::Warning;

/// Everything that a sidecar knows about itself before it starts.
#[derive(Clone, Debug)]
pub struct Config {
    pub cluster: String,
    pub name: MemberName,
    /// Directory of the sidecar, absolute.
    pub data_dir: PathBuf,
    pub listeners: Listeners,
    pub http: HttpConfig,
    pub advertised: Advertised,
    /// Members of a new cluster, this one included; empty for a cluster of one.
    pub peers: PeerList,
    /// Members of a running cluster that this one joins; empty where it forms one.
    pub join: Vec<HostPort>,
    /// A name that resolves to all members.
    pub discover: Option<HostPort>,
    /// How many members form the cluster that `discover` finds.
    pub expect: usize,
    /// The secrets that members authenticate with. `None` if there are none.
    pub secrets: Option<Secrets>,
    /// The file with the secrets, unless they come from a variable.
    pub secret_file: Option<PathBuf>,
    /// The certificate files that this member authenticates with, in addition to the secret or
    /// instead of it.
    pub tls: Option<OwnFiles>,
    /// Whether any host may control this member while the cluster requires no secret.
    pub insecure: bool,
    /// Whether this member only votes, without a PostgreSQL.
    pub witness: bool,
    /// The tags that this member has when it first joins.
    pub tags: BTreeMap<String, String>,
    /// The host's watchdog device, which is armed while this member is the primary.
    pub watchdog: Option<PathBuf>,
    /// The free-space reserve on each disk, if enabled.
    pub reserve: Option<Reserve>,
    /// The pooler in front of the ports, if enabled.
    pub pooler: Option<PoolerConfig>,
    /// The backup configuration, if enabled.
    pub backup: Option<BackupConfig>,
    pub virtual_ip: VirtualIpConfig,
    pub postgres: PostgresConfig,
    pub scripts: Live<Scripts>,
    /// The file that lists the notification targets.
    pub notify_file: Option<PathBuf>,
    /// Settings of a new cluster, valid one by one and together.
    pub initial: Settings,
    /// The source of a new standby cluster.
    pub source: Option<Source>,
    /// The keys that `initial` sets explicitly, or that other keys imply.
    pub initial_keys: BTreeSet<String>,
    /// Whether the file was written for Patroni, which replicates asynchronously by default.
    pub is_patroni: bool,
    /// Why the initial settings are invalid. Irrelevant once the cluster exists.
    pub initial_error: Option<String>,
    /// The lease is no longer renewed once the agent loop has stalled for this long.
    pub agent_stall: Duration,
    /// PostgreSQL counts as hung once its probe has failed, or new logins have (which takes seven
    /// seconds to detect), for this long.
    pub primary_hang: Duration,
    pub log: LogConfig,
    pub warnings: Live<Vec<Warning>>,
    /// Each key with its effective value and source, in the order of the reference.
    pub effective: Live<Vec<Effective>>,
    /// The command line, for a reload.
    args: ConfigArgs,
}

impl Config {
    /// Reads the file, if one is named, and parses all sources. Nothing else is touched.
    pub fn load(args: &ConfigArgs, env: &ProcessEnv) -> Result<Self, ConfigError> {
        match Self::load_leniently(args, env)? {
            (config, errors) if errors.is_empty() => Ok(config),
            (_, errors) => Err(ConfigError::all_of(errors)),
        }
    }

    /// Like [`Self::load`], but leaves out what is wrong in a Patroni file, and returns the errors.
    /// No member may run with the result unless there are none.
    pub fn load_leniently(
        args: &ConfigArgs,
        env: &ProcessEnv,
    ) -> Result<(Self, Vec<ConfigError>), ConfigError> {
        let named = env.variables.get(layers::CONFIG_VARIABLE);
        let path = args.file.clone().or_else(|| named.map(PathBuf::from));
        let flags = layers::merge(args, env, BTreeMap::new(), &BTreeSet::new());
        let before = patroni::Overrides {
            variables: &env.patroni_variables,
            initial: flags.get("initial").map_or(&[], |given| &given.items),
        };
        let read = |path: &PathBuf| file::read(path, before);
        let mut content = path.as_ref().map(read).transpose()?.unwrap_or_default();
        let mut explicit: BTreeSet<&str> = flags.keys().copied().collect();
        explicit.extend(&content.own_keys);
        if content.is_patroni {
            content.yield_to(&explicit);
        }
        let together = content.values.get("initial").cloned();
        let mut given = layers::merge(args, env, content.values, &content.from_variables);
        if content.is_patroni {
            if let Some((given, together)) = given.get_mut("initial").zip(together) {
                given.items = together;
            }
            patroni::translate_member_slots(&mut given);
        }
        let mut errors = Vec::new();
        let parsed = loop {
            match parse::parse(given.clone(), env, path.as_deref()) {
                Err(error) if content.is_patroni && layers::remove_refused(&mut given, &error) => {
                    errors.push(error);
                }
                parsed => break parsed,
            }
        };
        let is_new = !parsed.as_ref().is_ok_and(|it| it.raft_dir().exists());
        let (blocking, ignored): (Vec<_>, Vec<_>) = (content.unsupported.into_iter())
            .partition(|it| it.severity.blocks_start(&explicit, is_new));
        errors.extend(blocking.into_iter().map(|it| ConfigError::File {
            path: path.clone().unwrap_or_default(),
            what: format!("cannot apply `{}`: {}", it.key, it.instead),
        }));
        let mut config = match parsed {
            Ok(config) => config,
            Err(error) => {
                errors.insert(0, error);
                return Err(ConfigError::all_of(errors));
            }
        };
        (config.is_patroni, config.args) = (content.is_patroni, args.clone());
        errors.extend(remote_peers::require_secret(&config, env).err());
        let mut warnings = config.warnings.get();
        content.overridden.retain(|key, _| !flags.contains_key(key));
        errors.extend(patroni::refuse_moved_data(&config, &content.overridden).err());
        if !content.irrelevant.is_empty() {
            let keys = content.irrelevant.join(", ");
            warnings.push(Warning::IrrelevantKeys(keys));
        }
        warnings.extend(content.typographic_quotes.map(Warning::InFile));
        match warning::unknown_variables(env, &explicit, is_new, path.is_some()) {
            Ok(more) => warnings.extend(more),
            Err(error) => errors.push(error),
        }
        let ignored = ignored.into_iter();
        let ignored = ignored.filter(|it| !it.severity.is_replaced(&explicit));
        warnings.extend(ignored.map(|it| Warning::UnsupportedKey {
            key: it.key,
            instead: it.instead,
        }));
        config.warnings.set(warnings);
        Ok((config, errors))
    }

    /// Whether this member can authenticate other members.
    pub const fn authenticates_members(&self) -> bool {
        self.secrets.is_some() || self.tls.is_some()
    }

    /// The addresses that the cluster stores for this member.
    pub fn addresses(&self) -> Addresses {
        Addresses::from(&self.advertised)
    }

    /// How long the agent must be silent to count as stalled.
    pub fn stall_timeout(&self) -> Duration {
        self.agent_stall.max(STALL_TIMEOUT_MIN)
    }

    /// The name under which this host sends mail.
    pub fn host_name(&self) -> String {
        let name = host_name().filter(|name| !name.is_empty());
        name.unwrap_or_else(|| self.name.to_string())
    }

    /// Raft's store.
    pub fn raft_dir(&self) -> PathBuf {
        self.data_dir.join(RAFT_DIR)
    }

    /// Process ids, locks and, unless set otherwise, PostgreSQL's socket.
    pub fn run_dir(&self) -> PathBuf {
        self.data_dir.join(RUN_DIR)
    }
}

/// An idle agent loops once a second, which is not a stall however short `agent_stall_ms` is.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// The file in `data_dir` with the name that this member had at its last start.
pub const NAME_FILE: &str = "member-name";
/// The file in `data_dir` with the addresses of the other members.
pub const MEMBERS_FILE: &str = "members.json";
/// The file in `data_dir` with the name of the cluster, where 0.2.0 stored it as a number.
pub const CLUSTER_FILE: &str = "cluster-name";
const RAFT_DIR: &str = "raft";
const RUN_DIR: &str = "run";

/// The variables that hold a secret.
pub fn secret_variables() -> impl Iterator<Item = String> {
    let keys = keys::KEYS.iter();
    let secrets = keys.filter(|key| key.kind == keys::Kind::Secret);
    let of_patroni = ["SUPERUSER", "REPLICATION", "REWIND", "RESTAPI", "CTL"];
    let of_patroni = of_patroni.map(|role| format!("{}{role}_PASSWORD", layers::PATRONI_PREFIX));
    secrets.flat_map(keys::Key::variables).chain(of_patroni)
}

/// PostgreSQL refuses root, and so does everything that starts it.
pub fn refuse_root(effective_user: nix::unistd::Uid) -> Result<(), ConfigError> {
    if effective_user.is_root() {
        return Err(ConfigError::Root);
    }
    Ok(())
}

/// Rejects an OS user without a name: PostgreSQL needs it for peer authentication of the sidecar.
pub fn refuse_nameless(name: Option<&str>, witness: bool) -> Result<(), ConfigError> {
    if name.is_none() && !witness {
        return Err(ConfigError::Nameless(nix::unistd::geteuid().as_raw()));
    }
    Ok(())
}

/// Whether one directory is the other or lies in it.
fn overlaps(left: &Path, right: &Path) -> bool {
    left.starts_with(right) || right.starts_with(left)
}
