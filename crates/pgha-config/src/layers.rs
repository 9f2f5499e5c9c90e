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
const RESOLVES_WITHIN: Duration = Duration::from_secs(10);
const RESOLVE_PAUSE: Duration = Duration::from_millis(300);
/// Prefix of Patroni's variables.
pub(crate) const PATRONI_PREFIX: &str = "PATRONI_";

/// The process's environment variables and host name.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Variables whose names begin with `PGHA_`; an empty one counts as absent.
    pub(crate) variables: BTreeMap<String, String>,
    /// Patroni's variables without their prefix, for use with a Patroni file.
    pub(crate) of_patroni: BTreeMap<String, String>,
    /// The host name, if it is valid UTF-8.
    pub(crate) host_name: Option<String>,
    /// Whether other hosts may be looked up.
    has_network: bool,
}

impl Surroundings {
    /// Extracts pgha's and Patroni's variables.
    pub fn new(
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        host_name: Option<String>,
    ) -> Result<Self, ConfigError> {
        let (mut ours, mut of_patroni) = (BTreeMap::new(), BTreeMap::new());
        for (name, value) in variables {
            let Ok(name) = name.into_string() else {
                continue;
            };
            if let (Some(name), Some(value)) = (name.strip_prefix(PATRONI_PREFIX), value.to_str())
                && !value.is_empty()
            {
                of_patroni.insert(name.to_owned(), value.to_owned());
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
            of_patroni,
            host_name,
            has_network: false,
        })
    }

    /// The environment of this process.
    pub fn of_this_process() -> Result<Self, ConfigError> {
        let variables = std::env::vars_os().chain(hidden());
        let around = Self::new(variables, host_name())?;
        Ok(Self {
            has_network: true,
            ..around
        })
    }

    /// Returns the local address of the route to `other`, at which other members can reach this
    /// host. Sends no packets. Retries, as a service name may resolve only seconds after its
    /// containers start. Prefers IPv4 if `listen` is IPv4, since no other address would reach it.
    pub(crate) fn address_towards(&self, other: &HostPort, listen: IpAddr) -> Option<IpAddr> {
        let until = Instant::now() + RESOLVES_WITHIN;
        let address = || {
            let there: Vec<_> = other.to_string().to_socket_addrs().ok()?.collect();
            let mut reached = there
                .iter()
                .filter(|there| listen.is_ipv6() || there.is_ipv4());
            let there = *reached.next().or_else(|| there.first())?;
            let any: IpAddr = match there {
                SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
            };
            let socket = UdpSocket::bind((any, 0)).ok()?;
            socket.connect(there).ok()?;
            Some(socket.local_addr().ok()?.ip())
        };
        if !self.has_network {
            return None;
        }
        loop {
            match address() {
                Some(address) => return Some(address),
                None if Instant::now() >= until => return None,
                None => std::thread::sleep(RESOLVE_PAUSE),
            }
        }
    }
}

/// The items of each key that was given, from its highest source. Lists are not merged.
/// `of_variables` are the keys of the file whose values are from variables of Patroni.
pub(crate) fn merge(
    args: &ConfigArgs,
    around: &Surroundings,
    mut file: FileValues,
    of_variables: &BTreeSet<&'static str>,
) -> BTreeMap<&'static str, GivenItems> {
    let mut given = BTreeMap::new();
    for key in KEYS {
        let mut variables = key.variables().into_iter();
        let variable = variables.find_map(|name| around.variables.get(&name));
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
