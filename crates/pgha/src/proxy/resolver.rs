//! Resolves the members' names periodically: one name may stand for several members, and addresses
//! change.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::join_all;
use pgha_proxy::Listen;
use pgha_session_proxy::MemberAddress;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::endpoints::Endpoint;

const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);
const DNS_TIMEOUT: Duration = Duration::from_secs(2);
/// A name service may answer with any number of addresses.
const ADDRESSES_MAX: usize = 64;

/// An endpoint with its last successful resolution, so that a DNS outage does not compound a
/// member's outage.
struct ResolvedEndpoint {
    endpoint: Endpoint,
    found: Vec<SocketAddr>,
    /// The error that was logged last.
    last_error: Option<String>,
}

pub(super) struct Resolver {
    names: Vec<ResolvedEndpoint>,
    own: Vec<SocketAddr>,
}

impl Resolver {
    /// `own` are this process's listeners. Connecting to one of them would loop endlessly.
    pub(super) fn new(endpoints: Vec<Endpoint>, own: [Option<Listen>; 2]) -> Self {
        let name = |endpoint| ResolvedEndpoint {
            endpoint,
            found: Vec::new(),
            last_error: None,
        };
        Self {
            names: endpoints.into_iter().map(name).collect(),
            own: own.into_iter().flatten().map(|(own, _)| own).collect(),
        }
    }

    pub(super) async fn run(mut self, addresses: watch::Sender<Vec<MemberAddress>>) -> ! {
        loop {
            addresses.send_replace(self.resolve_all().await);
            sleep(RESOLVE_INTERVAL).await;
        }
    }

    /// The members in the order of the endpoints, each address once.
    async fn resolve_all(&mut self) -> Vec<MemberAddress> {
        join_all(self.names.iter_mut().map(|name| name.resolve(&self.own))).await;
        let mut members: Vec<MemberAddress> = Vec::new();
        for member in self.names.iter().flat_map(ResolvedEndpoint::addresses) {
            let is_known = |known: &MemberAddress| known.read_write == member.read_write;
            if members.len() < ADDRESSES_MAX && !members.iter().any(is_known) {
                members.push(member);
            }
        }
        members
    }
}

impl ResolvedEndpoint {
    async fn resolve(&mut self, own: &[SocketAddr]) {
        let address = self.endpoint.read_write.to_string();
        let problem = match timeout(DNS_TIMEOUT, lookup_host(&address)).await {
            Ok(Ok(found)) => {
                // Sort, because DNS may return a different order each time.
                let mut found: Vec<SocketAddr> = found.collect();
                found.sort_unstable();
                let all = found.len();
                found.retain(|address| !own.iter().any(|own| is_own_listener(*address, *own)));
                let has_loop = found.len() < all;
                self.found = found;
                has_loop.then(|| {
                    "resolves to this proxy itself: specify the cluster members".to_owned()
                })
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => {
                let why = "host name lookup timed out after";
                Some(format!("{why} {DNS_TIMEOUT:?}"))
            }
        };
        if problem != self.last_error {
            if let Some(problem) = &problem {
                tracing::warn!("--servers: {address}: {problem}");
            }
            self.last_error = problem;
        }
    }

    fn addresses(&self) -> impl Iterator<Item = MemberAddress> {
        let Endpoint {
            read_write,
            read_only,
            health,
        } = &self.endpoint;
        self.found.iter().map(|found| MemberAddress {
            host: read_write.host().to_owned(),
            read_write: *found,
            read_only: SocketAddr::new(found.ip(), *read_only),
            health: SocketAddr::new(found.ip(), *health),
        })
    }
}

fn is_own_listener(address: SocketAddr, own: SocketAddr) -> bool {
    let all = own.ip().is_unspecified() && is_local_address(address.ip());
    address.port() == own.port() && (address.ip() == own.ip() || all)
}

/// Only an address of this host can be bound.
fn is_local_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::super::endpoints;
    use super::*;

    fn names(text: &str, own: &str) -> Resolver {
        let endpoints = endpoints::parse(&[text.to_owned()], "2", "3").expect(text);
        Resolver::new(endpoints, [own.parse().ok().map(|own| (own, "")), None])
    }

    #[tokio::test]
    async fn duplicates_and_own_listeners_are_excluded() {
        let mut names = names(
            "127.0.0.2:1,localhost:1,127.0.0.1:1,127.0.0.3:5",
            "0.0.0.0:5",
        );
        let members = names.resolve_all().await;
        let shown: Vec<String> = members.iter().map(MemberAddress::to_string).collect();
        assert_eq!(shown[..2], ["127.0.0.2:1", "localhost (127.0.0.1:1)"]);
        assert!(
            shown.iter().all(|member| !member.ends_with(":5")),
            "{shown:?}"
        );
        assert_eq!(members[0].read_only.to_string(), "127.0.0.2:2");
        assert_eq!(members[0].health.to_string(), "127.0.0.2:3");
    }

    #[tokio::test]
    async fn addresses_survive_a_dns_outage() {
        let mut names = names("no-such-host.invalid", "127.0.0.1:5432");
        assert_eq!(names.resolve_all().await, []);
        let address: SocketAddr = "10.0.0.1:5432".parse().expect("an address");
        names.names[0].found.push(address);
        assert_eq!(names.resolve_all().await[0].read_write, address);
    }
}
