//! Detects members that already run: a host that replaces one must not create a new secret.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use pgha_config::ConfigArgs;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the address of another member that accepts connections. Without the secret it cannot be
/// asked for more.
pub(super) fn find_running(config: &ConfigArgs) -> Option<&str> {
    let items = |key| config.get(key).unwrap_or_default();
    let own = items("name").concat();
    let peers = items("peers")
        .iter()
        .filter_map(|peer| peer.split_once('='));
    let others = peers.filter_map(|(name, address)| (name != own).then_some(address));
    let mut addresses = others.chain(items("discover").iter().map(String::as_str));
    addresses.find(|address| {
        let mut resolved = address.to_socket_addrs().into_iter().flatten();
        resolved.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
    })
}
