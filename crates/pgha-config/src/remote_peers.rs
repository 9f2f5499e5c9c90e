//! Members on other hosts, which cannot be told from strangers without a secret.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;

use pgha_core::MemberName;

use crate::layers::{ProcessEnv, source_address};
use crate::{Config, ConfigError, MEMBERS_FILE};

/// The addresses of the other members, as this member last saved them.
pub fn load_members(data_dir: &Path) -> BTreeMap<MemberName, String> {
    let text = std::fs::read(data_dir.join(MEMBERS_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

impl Config {
    /// The address of a configured or known member that may be on another host. Resolves names.
    pub fn remote_peer(&self) -> Option<String> {
        // More hosts can appear behind the name at any time.
        let discovered = self.discover.iter().map(ToString::to_string);
        let peers = self.peers.iter().filter(|(name, _)| **name != self.name);
        let configured = peers.map(|(_, address)| address).chain(&self.join);
        let configured = configured.map(ToString::to_string);
        let known = configured.chain(load_members(&self.data_dir).into_values());
        let remote = known.filter(|address| !is_this_host(address));
        discovered.chain(remote).next()
    }
}

fn is_this_host(address: &str) -> bool {
    let is_loopback = |ip: IpAddr| ip.to_canonical().is_loopback();
    let is_own = |it: SocketAddr| is_loopback(it.ip()) || source_address(it) == Some(it.ip());
    let resolved = address.to_socket_addrs();
    resolved.is_ok_and(|mut resolved| resolved.all(is_own))
}

/// Refuses a member that would have to accept any host in order to accept its peers.
pub(crate) fn require_secret(config: &Config, env: &ProcessEnv) -> Result<(), ConfigError> {
    if config.authenticates_members() || config.insecure || !env.has_network {
        return Ok(());
    }
    config.remote_peer().map_or(Ok(()), |peer| {
        let file = config.data_dir.join("secret");
        Err(ConfigError::NoSecret { peer, file })
    })
}
