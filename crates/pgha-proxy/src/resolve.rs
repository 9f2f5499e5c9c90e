//! Cached DNS lookups with timeouts: forward for members, reverse for clients.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a lookup result is cached.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// The cache is cleared at this size, which exceeds any cluster's member count.
const NAMES_MAX: usize = 64;

type LookupResult = Result<Vec<IpAddr>, String>;

#[derive(Default)]
struct Cache {
    entries: HashMap<String, CacheEntry>,
    /// Lookups in progress. A slow name service gets one query, however many connections wait.
    pending: HashMap<String, watch::Receiver<Option<LookupResult>>>,
}

struct CacheEntry {
    at: Instant,
    addresses: Vec<IpAddr>,
}

/// Resolves `host:port`. If the name service fails, the last good answer is used: an outage of the
/// name service must not add to the outage of a primary. Answers are remembered by host, as the
/// next primary's port may never have been used before.
#[derive(Default)]
pub(crate) struct Resolver(Arc<Mutex<Cache>>);

impl Resolver {
    /// All addresses of `host:port`, or why there is none.
    pub(crate) async fn resolve(
        &self,
        address: &str,
        limit: Duration,
    ) -> Result<Vec<SocketAddr>, String> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let parts = address.rsplit_once(':');
        let parts = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = parts.ok_or_else(|| format!("{address} has no port"))?;
        let found = self.addresses_of(host, limit).await?.into_iter();
        Ok(found.map(|ip| SocketAddr::new(ip, port)).collect())
    }

    async fn addresses_of(&self, host: &str, limit: Duration) -> LookupResult {
        if let Some(fresh) = self.cached(host, Some(CACHE_TTL)) {
            return Ok(fresh);
        }
        let mut answer = self.lookup(host);
        let error = match timeout(limit, answer.wait_for(Option::is_some)).await {
            Ok(Ok(answer)) => match answer.clone() {
                Some(Ok(found)) => return Ok(found),
                Some(Err(error)) => error,
                None => "no response".to_owned(),
            },
            Ok(Err(_)) => "no response".to_owned(),
            Err(_) => format!("timed out after {limit:?}"),
        };
        // Treat the stale result as fresh, or every connection would wait for the unresponsive name
        // service.
        let stale = self.cached(host, None);
        let stale = stale.ok_or_else(|| format!("could not resolve {host}: {error}"))?;
        self.0.lock().insert(host, stale.clone());
        Ok(stale)
    }

    /// Starts a lookup. The result is cached even if no connection waits for it any more.
    fn lookup(&self, host: &str) -> watch::Receiver<Option<LookupResult>> {
        let mut cache = self.0.lock();
        if let Some(asked) = cache.pending.get(host) {
            return asked.clone();
        }
        let (answered, answer) = watch::channel(None);
        cache.pending.insert(host.to_owned(), answer.clone());
        let (shared, host) = (Arc::clone(&self.0), host.to_owned());
        tokio::spawn(async move {
            let found = tokio::net::lookup_host((host.as_str(), 0)).await;
            let found = found.map(|found| found.map(|address| address.ip()).collect::<Vec<_>>());
            let mut cache = shared.lock();
            cache.pending.remove(&host);
            if let Ok(found) = &found {
                cache.insert(&host, found.clone());
            }
            drop(cache);
            answered.send_replace(Some(found.map_err(|error| error.to_string())));
        });
        answer
    }

    fn cached(&self, host: &str, ttl: Option<Duration>) -> Option<Vec<IpAddr>> {
        let cache = self.0.lock();
        let entry = cache.entries.get(host)?;
        let usable = ttl.is_none_or(|age_max| entry.at.elapsed() < age_max);
        usable.then(|| entry.addresses.clone())
    }
}

impl Cache {
    fn insert(&mut self, host: &str, addresses: Vec<IpAddr>) {
        if self.entries.len() >= NAMES_MAX {
            self.entries.clear();
        }
        let at = Instant::now();
        self.entries
            .insert(host.to_owned(), CacheEntry { at, addresses });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cached_name_serves_any_port_during_dns_outage() {
        let resolver = Resolver::default();
        let limit = Duration::from_secs(5);
        let found = resolver.resolve("localhost:1", limit).await;
        let found = found.expect("known everywhere");
        assert!(found.iter().all(|address| address.port() == 1), "{found:?}");
        // This name never resolves, so only the cache can answer.
        let gone = "no-such-host.invalid";
        assert!(resolver.resolve(&format!("{gone}:1"), limit).await.is_err());
        let ip = IpAddr::from([10, 0, 0, 3]);
        resolver.0.lock().insert(gone, vec![ip]);
        if let Some(known) = resolver.0.lock().entries.get_mut(gone) {
            known.at = Instant::now().checked_sub(CACHE_TTL * 2).expect("long up");
        }
        let found = resolver.resolve(&format!("{gone}:5432"), limit).await;
        assert_eq!(found, Ok(vec![SocketAddr::new(ip, 5432)]));
        let without_port = resolver.resolve("localhost", limit).await;
        assert!(without_port.is_err());
    }
}
