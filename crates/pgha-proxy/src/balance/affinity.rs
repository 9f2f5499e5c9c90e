//! Sticky sessions: the replica that each client address reads from. A client's connections may
//! share a snapshot, as with `pg_dump -j`, or one may cancel another's query, which the proxy
//! cannot see if it is encrypted.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// For how long an address without sessions keeps its replica.
const AFFINITY_TIMEOUT: Duration = Duration::from_secs(60);
/// An address with more sessions than this is an application's, or that of many clients: further
/// sessions are spread over the replicas. `pg_dump -j 8` has one for each job and one more.
const STICKY_SESSIONS_MAX: usize = 9;
/// How many addresses are remembered before expired ones are forgotten.
const ADDRESSES_MAX: usize = 4096;

struct Affinity {
    target: String,
    sessions: Arc<AtomicUsize>,
    seen: Instant,
}

impl Affinity {
    fn is_expired(&self, now: Instant) -> bool {
        self.sessions.load(Ordering::Relaxed) == 0 && now >= self.seen + AFFINITY_TIMEOUT
    }
}

/// The replica of each address.
#[derive(Default)]
pub(super) struct Affinities(Mutex<HashMap<IpAddr, Affinity>>);

impl Affinities {
    /// The replica for the next session of `client`, if it has one.
    pub(super) fn target_of(&self, client: IpAddr, now: Instant) -> Option<String> {
        let affinities = self.0.lock();
        let affinity = affinities.get(&client)?;
        let is_below_limit = affinity.sessions.load(Ordering::Relaxed) < STICKY_SESSIONS_MAX;
        (is_below_limit && !affinity.is_expired(now)).then(|| affinity.target.clone())
    }

    /// Notes that a session of `client` begins at `target`. Returns the count that the session
    /// belongs to, if any.
    pub(super) fn record_session(
        &self,
        client: IpAddr,
        target: &str,
        now: Instant,
    ) -> Option<Arc<AtomicUsize>> {
        let mut affinities = self.0.lock();
        if affinities.len() >= ADDRESSES_MAX {
            affinities.retain(|_, affinity| !affinity.is_expired(now));
        }
        let affinity = affinities
            .entry(client)
            .or_insert_with(|| Affinity::new(target, now));
        // The session went elsewhere because the sticky limit was reached or the client's replica
        // no longer serves.
        let crowded = affinity.sessions.load(Ordering::Relaxed) >= STICKY_SESSIONS_MAX;
        if affinity.target != target && !crowded {
            *affinity = Affinity::new(target, now);
        }
        affinity.seen = now;
        (affinity.target == target).then(|| Arc::clone(&affinity.sessions))
    }
}

impl Affinity {
    fn new(target: &str, seen: Instant) -> Self {
        Self {
            target: target.to_owned(),
            sessions: Arc::default(),
            seen,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn affinity_expires_and_moves_when_its_replica_is_gone() {
        let (affinities, now) = (Affinities::default(), Instant::now());
        assert_eq!(affinities.target_of(CLIENT, now), None);
        affinities
            .record_session(CLIENT, "n1", now)
            .expect("its home");
        let soon = now + AFFINITY_TIMEOUT / 2;
        assert_eq!(affinities.target_of(CLIENT, soon).as_deref(), Some("n1"));
        affinities
            .record_session(CLIENT, "n2", soon)
            .expect("n1 did not serve it");
        assert_eq!(affinities.target_of(CLIENT, soon).as_deref(), Some("n2"));
        assert_eq!(affinities.target_of(CLIENT, soon + AFFINITY_TIMEOUT), None);
    }

    #[test]
    fn open_session_keeps_affinity_and_excess_is_spread() {
        let (affinities, now) = (Affinities::default(), Instant::now());
        let sessions = affinities
            .record_session(CLIENT, "n1", now)
            .expect("its home");
        sessions.fetch_add(1, Ordering::Relaxed);
        let later = now + AFFINITY_TIMEOUT * 10;
        assert_eq!(affinities.target_of(CLIENT, later).as_deref(), Some("n1"));
        sessions.store(STICKY_SESSIONS_MAX, Ordering::Relaxed);
        assert_eq!(affinities.target_of(CLIENT, later), None);
        let elsewhere = affinities.record_session(CLIENT, "n2", later);
        assert!(elsewhere.is_none(), "not counted with them");
        sessions.store(1, Ordering::Relaxed);
        assert_eq!(affinities.target_of(CLIENT, later).as_deref(), Some("n1"));
    }
}
