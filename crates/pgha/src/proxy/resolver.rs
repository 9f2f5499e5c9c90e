//! Resolves the members' names periodically: one name may stand for several members, and addresses
//! change.

use std::fmt;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::join_all;
use pgha_proxy::Listen;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::endpoints::Endpoint;

const ANSWER_MAX: Duration = Duration::from_secs(2);
/// A name service may answer with any number of addresses.
const PLACES_MAX: usize = 64;

/// A member at one of its addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The host as given on the command line.
    pub(super) host: String,
    pub(super) read_write: SocketAddr,
    pub(super) read_only: SocketAddr,
    pub(super) health: SocketAddr,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host == self.read_write.ip().to_string() {
            return write!(f, "{}", self.read_write);
        }
        write!(f, "{} ({})", self.host, self.read_write)
    }
}

/// An endpoint with its last successful resolution, so that a DNS outage does not compound a
/// member's outage.
struct Name {
    endpoint: Endpoint,
    found: Vec<SocketAddr>,
    /// The error that was logged last.
    trouble: Option<String>,
}

pub(super) struct Names {
    names: Vec<Name>,
    own: Vec<SocketAddr>,
}

impl Names {
    /// `own` are this process's listeners. Connecting to one of them would loop endlessly.
    pub(super) fn new(endpoints: Vec<Endpoint>, own: [Option<Listen>; 2]) -> Self {
        let name = |endpoint| Name {
            endpoint,
            found: Vec::new(),
            trouble: None,
        };
        Self {
            names: endpoints.into_iter().map(name).collect(),
            own: own.into_iter().flatten().map(|(own, _)| own).collect(),
        }
    }

    /// The members in the order of the endpoints, each address once.
    pub(super) async fn places(&mut self) -> Vec<Place> {
        join_all(self.names.iter_mut().map(|name| name.resolve(&self.own))).await;
        let mut places: Vec<Place> = Vec::new();
        for place in self.names.iter().flat_map(Name::places) {
            let is_known = |known: &Place| known.read_write == place.read_write;
            if places.len() < PLACES_MAX && !places.iter().any(is_known) {
                places.push(place);
            }
        }
        places
    }
}

impl Name {
    async fn resolve(&mut self, own: &[SocketAddr]) {
        let address = self.endpoint.read_write.to_string();
        let trouble = match timeout(ANSWER_MAX, lookup_host(&address)).await {
            Ok(Ok(found)) => {
                // Sort, because DNS may return a different order each time.
                let mut found: Vec<SocketAddr> = found.collect();
                found.sort_unstable();
                let all = found.len();
                found.retain(|address| !own.iter().any(|own| leads_back(*address, *own)));
                let leads_back = found.len() < all;
                self.found = found;
                leads_back.then(|| "it leads back to this process: name the members".to_owned())
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => {
                let why = "the name service does not answer in";
                Some(format!("{why} {ANSWER_MAX:?}"))
            }
        };
        if trouble != self.trouble {
            if let Some(trouble) = &trouble {
                tracing::warn!("--endpoints: {address}: {trouble}");
            }
            self.trouble = trouble;
        }
    }

    fn places(&self) -> impl Iterator<Item = Place> {
        let Endpoint {
            read_write,
            read_only,
            health,
        } = &self.endpoint;
        self.found.iter().map(|found| Place {
            host: read_write.host().to_owned(),
            read_write: *found,
            read_only: SocketAddr::new(found.ip(), *read_only),
            health: SocketAddr::new(found.ip(), *health),
        })
    }
}

fn leads_back(address: SocketAddr, own: SocketAddr) -> bool {
    let all = own.ip().is_unspecified() && is_of_this_host(address.ip());
    address.port() == own.port() && (address.ip() == own.ip() || all)
}

/// Only an address of this host can be bound.
fn is_of_this_host(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::super::endpoints;
    use super::*;

    fn names(text: &str, own: &str) -> Names {
        let endpoints = endpoints::parse(&[text.to_owned()], "2", "3").expect(text);
        Names::new(endpoints, [own.parse().ok().map(|own| (own, "")), None])
    }

    #[tokio::test]
    async fn each_address_is_there_once_and_this_process_is_not() {
        let mut names = names(
            "127.0.0.2:1,localhost:1,127.0.0.1:1,127.0.0.3:5",
            "0.0.0.0:5",
        );
        let places = names.places().await;
        let shown: Vec<String> = places.iter().map(Place::to_string).collect();
        assert_eq!(shown[..2], ["127.0.0.2:1", "localhost (127.0.0.1:1)"]);
        assert!(
            shown.iter().all(|place| !place.ends_with(":5")),
            "{shown:?}"
        );
        assert_eq!(places[0].read_only.to_string(), "127.0.0.2:2");
        assert_eq!(places[0].health.to_string(), "127.0.0.2:3");
    }

    #[tokio::test]
    async fn a_name_outlives_its_service() {
        let mut names = names("no-such-host.invalid", "127.0.0.1:5432");
        assert_eq!(names.places().await, []);
        let address: SocketAddr = "10.0.0.1:5432".parse().expect("an address");
        names.names[0].found.push(address);
        assert_eq!(names.places().await[0].read_write, address);
    }
}
