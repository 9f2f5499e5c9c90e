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
const STAYS_FOR: Duration = Duration::from_secs(60);
/// An address with more sessions than this is an application's, or that of many clients: further
/// sessions are spread over the replicas. `pg_dump -j 8` has one for each job and one more.
const TOGETHER_MAX: usize = 9;
/// How many addresses are remembered before expired ones are forgotten.
const ADDRESSES_MAX: usize = 4096;

struct Home {
    target: String,
    sessions: Arc<AtomicUsize>,
    seen: Instant,
}

impl Home {
    fn is_over(&self, now: Instant) -> bool {
        self.sessions.load(Ordering::Relaxed) == 0 && now >= self.seen + STAYS_FOR
    }
}

/// The replica of each address.
#[derive(Default)]
pub(super) struct Homes(Mutex<HashMap<IpAddr, Home>>);

impl Homes {
    /// The replica for the next session of `client`, if it has one.
    pub(super) fn of(&self, client: IpAddr, now: Instant) -> Option<String> {
        let homes = self.0.lock();
        let home = homes.get(&client)?;
        let has_room = home.sessions.load(Ordering::Relaxed) < TOGETHER_MAX;
        (has_room && !home.is_over(now)).then(|| home.target.clone())
    }

    /// Notes that a session of `client` begins at `target`. Returns the count that the session
    /// belongs to, if any.
    pub(super) fn begins(
        &self,
        client: IpAddr,
        target: &str,
        now: Instant,
    ) -> Option<Arc<AtomicUsize>> {
        let mut homes = self.0.lock();
        if homes.len() >= ADDRESSES_MAX {
            homes.retain(|_, home| !home.is_over(now));
        }
        let home = homes.entry(client).or_insert_with(|| Home::at(target, now));
        // The session went elsewhere because the sticky limit was reached or the client's replica
        // no longer serves.
        let crowded = home.sessions.load(Ordering::Relaxed) >= TOGETHER_MAX;
        if home.target != target && !crowded {
            *home = Home::at(target, now);
        }
        home.seen = now;
        (home.target == target).then(|| Arc::clone(&home.sessions))
    }
}

impl Home {
    fn at(target: &str, seen: Instant) -> Self {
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
    fn an_address_stays_for_a_while_and_moves_when_its_replica_is_gone() {
        let (homes, now) = (Homes::default(), Instant::now());
        assert_eq!(homes.of(CLIENT, now), None);
        homes.begins(CLIENT, "n1", now).expect("its home");
        let soon = now + STAYS_FOR / 2;
        assert_eq!(homes.of(CLIENT, soon).as_deref(), Some("n1"));
        homes
            .begins(CLIENT, "n2", soon)
            .expect("n1 did not serve it");
        assert_eq!(homes.of(CLIENT, soon).as_deref(), Some("n2"));
        assert_eq!(homes.of(CLIENT, soon + STAYS_FOR), None);
    }

    #[test]
    fn a_session_keeps_the_home_and_a_crowd_is_spread() {
        let (homes, now) = (Homes::default(), Instant::now());
        let sessions = homes.begins(CLIENT, "n1", now).expect("its home");
        sessions.fetch_add(1, Ordering::Relaxed);
        let later = now + STAYS_FOR * 10;
        assert_eq!(homes.of(CLIENT, later).as_deref(), Some("n1"));
        sessions.store(TOGETHER_MAX, Ordering::Relaxed);
        assert_eq!(homes.of(CLIENT, later), None);
        let elsewhere = homes.begins(CLIENT, "n2", later);
        assert!(elsewhere.is_none(), "not counted with them");
        sessions.store(1, Ordering::Relaxed);
        assert_eq!(homes.of(CLIENT, later).as_deref(), Some("n1"));
    }
}
