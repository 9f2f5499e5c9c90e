//! Load balancing of read-only sessions across the replicas.

mod affinity;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::routes::{ReadOnlyAddress, ReadOnlyTarget};
use affinity::Affinities;

/// For how long a target that failed comes last.
const AVOID_FOR: Duration = Duration::from_secs(2);
/// Targets remembered; far more than a cluster has members.
const TARGETS_MAX: usize = 64;

#[derive(Default)]
struct Load {
    sessions: Arc<AtomicUsize>,
    avoid_until: Option<Instant>,
}

/// Ranks the replicas for each new session: first the one that the client's address already uses,
/// then by fewest sessions per weight, as counted by this sidecar. Ties are broken round-robin.
#[derive(Default)]
pub(crate) struct Balancer {
    loads: Mutex<HashMap<String, Load>>,
    turn: AtomicUsize,
    affinities: Affinities,
}

impl Balancer {
    /// The targets in the order in which to try them.
    pub(crate) fn rank<'a>(
        &self,
        targets: &'a [ReadOnlyTarget],
        client: Option<IpAddr>,
    ) -> Vec<(&'a ReadOnlyTarget, Arc<AtomicUsize>)> {
        let now = Instant::now();
        let preferred = client.and_then(|client| self.affinities.target_of(client, now));
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut loads = self.loads.lock();
        if loads.len() > TARGETS_MAX {
            loads.retain(|_, load| load.sessions.load(Ordering::Relaxed) > 0);
        }
        let mut order: Vec<_> = targets
            .iter()
            .enumerate()
            .map(|(index, target)| {
                let name = key(target);
                let elsewhere = preferred.as_ref() != Some(&name);
                let load = loads.entry(name).or_default();
                let avoided = load.avoid_until.is_some_and(|until| now < until);
                let sessions = load.sessions.load(Ordering::Relaxed) as u64;
                // In thousandths, so that loads still differ for weights up to a thousand.
                let share = sessions * 1000 / u64::from(target.weight.max(1));
                let place = (index + targets.len() - turn % targets.len()) % targets.len();
                (
                    (avoided, target.is_distant, elsewhere, share, place),
                    (target, Arc::clone(&load.sessions)),
                )
            })
            .collect();
        order.sort_by_key(|(rank, _)| *rank);
        order.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Notes that a session of `client` begins at the target with this key. Returns the client's
    /// own count there, if the session belongs to it.
    pub(crate) fn record_session(&self, client: IpAddr, key: &str) -> Option<Arc<AtomicUsize>> {
        self.affinities.record_session(client, key, Instant::now())
    }

    /// Puts a target last for a while.
    pub(crate) fn avoid(&self, key: &str) {
        let mut loads = self.loads.lock();
        if let Some(load) = loads.get_mut(key) {
            load.avoid_until = Some(Instant::now() + AVOID_FOR);
        }
    }
}

/// The key that identifies a target.
pub(crate) fn key(target: &ReadOnlyTarget) -> String {
    match &target.address {
        ReadOnlyAddress::Local { .. } => "local".to_owned(),
        ReadOnlyAddress::Remote { address } => address.clone(),
        ReadOnlyAddress::Member { port } => port.to_string(),
    }
}

/// Counts a session for its target, and for its client there.
pub(crate) struct LoadTicket(Vec<Arc<AtomicUsize>>);

impl LoadTicket {
    pub(crate) fn take(sessions: Arc<AtomicUsize>) -> Self {
        let mut ticket = Self(Vec::new());
        ticket.count_with(Some(sessions));
        ticket
    }

    pub(crate) fn count_with(&mut self, sessions: Option<Arc<AtomicUsize>>) {
        if let Some(sessions) = sessions {
            sessions.fetch_add(1, Ordering::Relaxed);
            self.0.push(sessions);
        }
    }
}

impl Drop for LoadTicket {
    fn drop(&mut self) {
        for sessions in &self.0 {
            sessions.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(name: &str, weight: u32) -> ReadOnlyTarget {
        ReadOnlyTarget {
            member: name.into(),
            address: ReadOnlyAddress::Remote {
                address: format!("{name}:1"),
            },
            weight,
            is_distant: false,
        }
    }

    fn open(balancer: &Balancer, targets: &[ReadOnlyTarget]) -> (String, LoadTicket) {
        let (first, sessions) = balancer.rank(targets, None).swap_remove(0);
        (first.member.to_string(), LoadTicket::take(sessions))
    }

    #[tokio::test]
    async fn balances_by_weight_and_open_sessions() {
        let balancer = Balancer::default();
        let targets = [target("n1", 1), target("n2", 2)];
        let sessions: Vec<_> = (0..30).map(|_| open(&balancer, &targets)).collect();
        let on_n1 = sessions.iter().filter(|(name, _)| name == "n1").count();
        assert_eq!(on_n1, 10);
        let (ended, kept): (Vec<_>, Vec<_>) =
            sessions.into_iter().partition(|(name, _)| name == "n2");
        drop(ended);
        assert!((0..10).all(|_| open(&balancer, &targets).0 == "n2"));
        drop(kept);
    }

    /// `pg_dump -j 8` finds the snapshot that it shares, and an application does not leave replicas
    /// idle.
    #[tokio::test]
    async fn sessions_of_one_address_are_sticky_up_to_a_limit() {
        let balancer = Balancer::default();
        let targets = [target("n1", 12), target("n2", 12)];
        let client = "10.0.0.7".parse().expect("an address");
        let sessions = (0..20).map(|_| {
            let (first, sessions) = balancer.rank(&targets, Some(client)).swap_remove(0);
            let mut ticket = LoadTicket::take(sessions);
            ticket.count_with(balancer.record_session(client, &key(first)));
            (first.member.to_string(), ticket)
        });
        let sessions: Vec<_> = sessions.collect();
        let on_first = |range: &[(String, LoadTicket)]| {
            let first = &sessions[0].0;
            range.iter().filter(|(name, _)| name == first).count()
        };
        assert_eq!(on_first(&sessions[..9]), 9);
        assert_eq!(on_first(&sessions), 10);
    }

    #[tokio::test]
    async fn idle_targets_take_turns_and_a_failed_one_comes_last() {
        let balancer = Balancer::default();
        let targets = [target("n1", 1), target("n2", 1), target("n3", 1)];
        let firsts: Vec<_> = (0..3).map(|_| open(&balancer, &targets).0).collect();
        assert_eq!(firsts, ["n1", "n2", "n3"]);
        balancer.avoid("n2:1");
        for _ in 0..3 {
            let order = balancer.rank(&targets, None);
            assert_eq!(order[2].0.member.as_str(), "n2");
        }
    }
}
