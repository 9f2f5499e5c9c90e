//! Merges configuration sources by precedence: flag, variable, file, default.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::{Duration, Instant};

use pgha_runtime::environment::{hidden, host_name};

use crate::address::HostPort;
use crate::error::{ConfigError, Source};
use crate::flags::ConfigArgs;
use crate::keys::{FileValues, KEYS, VARIABLE_PREFIX};
use crate::resolver::GivenItems;

/// The variable that names the configuration file.
pub(crate) const CONFIG_VARIABLE: &str = "PGHA_CONFIG";
/// How long the name of another member may take to resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// Prefix of Patroni's variables.
pub(crate) const PATRONI_PREFIX: &str = "PATRONI_";

/// The process's environment variables and host name.
#[derive(Clone, Debug, Default)]
pub struct ProcessEnv {
    /// Variables whose names begin with `PGHA_`; an empty one counts as absent.
    pub(crate) variables: BTreeMap<String, String>,
    /// Patroni's variables without their prefix, for use with a Patroni file.
    pub(crate) patroni_variables: BTreeMap<String, String>,
    /// The host name, if it is valid UTF-8.
    pub(crate) host_name: Option<String>,
    /// Whether other hosts may be looked up.
    pub(crate) has_network: bool,
}

impl ProcessEnv {
    /// Extracts pgha's and Patroni's variables.
    pub fn new(
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        host_name: Option<String>,
    ) -> Result<Self, ConfigError> {
        let (mut ours, mut patroni_variables) = (BTreeMap::new(), BTreeMap::new());
        for (name, value) in variables {
            let Ok(name) = name.into_string() else {
                continue;
            };
            if let (Some(name), Some(value)) = (name.strip_prefix(PATRONI_PREFIX), value.to_str())
                && !value.is_empty()
            {
                patroni_variables.insert(name.to_owned(), value.to_owned());
            }
            if !name.starts_with(VARIABLE_PREFIX) || value.is_empty() {
                continue;
            }
            let Ok(value) = value.into_string() else {
                return Err(ConfigError::NotText(name));
            };
            ours.insert(name, value);
        }
        Ok(Self {
            variables: ours,
            patroni_variables,
            host_name,
            has_network: false,
        })
    }

    /// The environment of this process.
    pub fn current() -> Result<Self, ConfigError> {
        let variables = std::env::vars_os().chain(hidden());
        let env = Self::new(variables, host_name())?;
        Ok(Self {
            has_network: true,
            ..env
        })
    }

    /// Returns the local address of the route to `other`, at which other members can reach this
    /// host. Sends no packets. Retries, as a service name may resolve only seconds after its
    /// containers start. Prefers IPv4 if `listen` is IPv4, since no other address would reach it.
    pub(crate) fn address_towards(&self, other: &HostPort, listen: IpAddr) -> Option<IpAddr> {
        let until = Instant::now() + RESOLVE_TIMEOUT;
        let address = || {
            let remote: Vec<_> = other.to_string().to_socket_addrs().ok()?.collect();
            let mut reached = remote
                .iter()
                .filter(|remote| listen.is_ipv6() || remote.is_ipv4());
            let remote = *reached.next().or_else(|| remote.first())?;
            source_address(remote)
        };
        if !self.has_network {
            return None;
        }
        loop {
            match address() {
                Some(address) => return Some(address),
                None if Instant::now() >= until => return None,
                None => std::thread::sleep(RESOLVE_RETRY_INTERVAL),
            }
        }
    }
}

/// The local address of the route to `remote`. Sends no packets.
pub(crate) fn source_address(remote: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The items of each key that was given, from its highest source. Lists are not merged.
/// `of_variables` are the keys of the file whose values are from variables of Patroni.
pub(crate) fn merge(
    args: &ConfigArgs,
    env: &ProcessEnv,
    mut file: FileValues,
    of_variables: &BTreeSet<&'static str>,
) -> BTreeMap<&'static str, GivenItems> {
    let mut given = BTreeMap::new();
    for key in KEYS {
        let mut variables = key.variables().into_iter();
        let variable = variables.find_map(|name| env.variables.get(&name));
        let (items, source) = if let Some(items) = args.given.get(key.name) {
            (items.clone(), Source::Flag)
        } else if let Some(text) = variable {
            (key.split(text), Source::Environment)
        } else if let Some(items) = file.remove(key.name) {
            let source = match of_variables.contains(key.name) {
                true => Source::Environment,
                false => Source::File,
            };
            (items, source)
        } else {
            continue;
        };
        given.insert(key.name, GivenItems { items, source });
    }
    given
}

/// Removes the item or key that `error` is about, so that parsing can find the next error. Returns
/// false if that is not possible.
pub(crate) fn remove_refused(
    given: &mut BTreeMap<&'static str, GivenItems>,
    error: &ConfigError,
) -> bool {
    let (key, value) = match error {
        ConfigError::Value { key, value, .. } => (key, Some(value)),
        ConfigError::Refused { key, .. } | ConfigError::Unreadable { key, .. } => (key, None),
        _ => return false,
    };
    let items = given.get_mut(key).map(|it| &mut it.items);
    if let Some(items) = items.filter(|items| items.len() > 1)
        && let Some(at) = items.iter().position(|item| Some(item) == value)
    {
        items.remove(at);
        return true;
    }
    // Other keys derive from these, and would get errors that the user has not made.
    !["name", "data_dir", "postgres.data_dir"].contains(key) && given.remove(key).is_some()
}
