//! The pooler in front of the ports.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use crate::address::{collide, parse_listen};
use crate::error::ConfigError;
use crate::listeners::Listeners;
use crate::resolver::Resolver;

const LISTEN: &str = "pooler.listen";
const READ_ONLY: &str = "pooler.read_only";
const MODE: &str = "pooler.mode";
const PARAMETERS: &str = "pooler.parameters";

/// PgBouncer, as this member runs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolerConfig {
    /// In front of the read-write port.
    pub read_write: Option<SocketAddr>,
    /// In front of the read-only port.
    pub read_only: Option<SocketAddr>,
    pub mode: PoolMode,
    pub size: u32,
    pub clients: u32,
    pub parameters: BTreeMap<String, String>,
}

pub(crate) fn parse(
    resolver: &mut Resolver,
    listeners: &Listeners,
    postgres: SocketAddr,
    witness: bool,
) -> Result<Option<PoolerConfig>, ConfigError> {
    let ports = listeners.ports(postgres);
    let mut listen = |key: &'static str, other: Option<SocketAddr>| {
        let Some(address) = resolver.optional(key, parse_listen)? else {
            return Ok(None);
        };
        if witness {
            let what = "a witness cannot run the pooler, which needs a local PostgreSQL to look \
                        up users; remove this setting";
            return Err(resolver.refusal(key, what));
        }
        let mut taken = ports.into_iter().chain(other.map(|other| (LISTEN, other)));
        match taken.find(|(_, taken)| collide(address, *taken)) {
            Some((other, taken)) => {
                let what = format!("conflicts with {other} = {taken}; use different ports");
                Err(resolver.refusal(key, what))
            }
            None => Ok(Some(address)),
        }
    };
    let read_write = listen(LISTEN, None)?;
    let read_only = listen(READ_ONLY, read_write)?;
    let mode = resolver.optional(MODE, str::parse)?;
    let size = resolver.number("pooler.size", 1..=10_000)?;
    let clients = resolver.number("pooler.clients", 1..=100_000)?;
    let parameters = parameters(resolver)?;
    if read_write.is_none() && read_only.is_none() {
        return Ok(None);
    }
    let mode = mode.ok_or_else(|| ConfigError::Refused {
        key: MODE,
        what: "the pooler needs a mode: session works with every application; transaction shares \
               connections, so that one client can inherit the settings of another"
            .to_owned(),
    })?;
    Ok(Some(PoolerConfig {
        read_write,
        read_only,
        mode,
        size,
        clients,
        parameters,
    }))
}

fn parameters(resolver: &mut Resolver) -> Result<BTreeMap<String, String>, ConfigError> {
    resolver.record(PARAMETERS, resolver.items(PARAMETERS).join("; "));
    let mut parameters = BTreeMap::new();
    for item in resolver.items(PARAMETERS) {
        let refused = |accepted: &str| resolver.refusal(PARAMETERS, accepted);
        let pair = item.split_once('=');
        let (key, value) = pair.ok_or_else(|| refused("expected KEY=VALUE"))?;
        let (key, value) = (key.trim().to_ascii_lowercase(), value.trim());
        let plain = |text: &str| !text.contains(char::is_control);
        if key.is_empty() || !plain(&key) || !plain(value) || key.starts_with(['[', ';', '#', '%'])
        {
            return Err(refused("expected KEY=VALUE, as in pgbouncer.ini"));
        }
        if MANAGED_SETTINGS.contains(&key.as_str()) {
            let what = format!("{key} is managed by pgha; remove it");
            return Err(resolver.refusal(PARAMETERS, what));
        }
        // PgBouncer runs in a directory of its own.
        let is_path = key.ends_with("_file") || key == "resolv_conf";
        let path = std::path::absolute(value).ok().filter(|_| is_path);
        let value = path.map_or_else(|| value.to_owned(), |it| it.display().to_string());
        parameters.insert(key, value);
    }
    Ok(parameters)
}

/// When a client's server connection returns to the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolMode {
    /// After each transaction.
    Transaction,
    /// When the client disconnects.
    Session,
    /// After each statement.
    Statement,
}

impl fmt::Display for PoolMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Transaction => "transaction",
            Self::Session => "session",
            Self::Statement => "statement",
        })
    }
}

impl FromStr for PoolMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Transaction, Self::Session, Self::Statement].into_iter();
        let found = all.find(|mode| mode.to_string() == text);
        found.ok_or_else(|| "expected transaction, session or statement".to_owned())
    }
}

/// Settings that pgha manages and users may not set.
const MANAGED_SETTINGS: [&str; 14] = [
    "auth_file",
    "auth_query",
    "auth_type",
    "auth_user",
    "default_pool_size",
    "listen_addr",
    "listen_port",
    "logfile",
    "max_client_conn",
    "pidfile",
    "pool_mode",
    "unix_socket_dir",
    "user",
    "conffile",
];
