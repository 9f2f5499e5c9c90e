//! Samples which servers accept writes, independently of pgha, to detect split brain. It writes
//! through every port and directly to every server, and polls the health checks. Each target has
//! its own lane, which polls every 50 ms if the previous poll was answered; the actual pauses are
//! measured.
//!
//! Nothing is checked during the run: each response is recorded with its time interval.

mod writes;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::client_group::{ClientGroup, Recorder, ticks};
use crate::cluster::Cluster;
use crate::http;
use crate::netns::Namespace;

pub use writes::{Lane, LaneStats, TABLE, two_starts};

/// Interval between two polls of one lane.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than any poll may take.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The route of a write.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Via {
    /// The read-write port of that member.
    Port(String),
    /// PostgreSQL of that member itself, from its own host.
    Direct(String),
}

impl fmt::Display for Via {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(name) => write!(f, "port of {name}"),
            Self::Direct(name) => write!(f, "server of {name}"),
        }
    }
}

/// The server that accepted a write, as it identifies itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Server {
    /// Address and port on which it was reached.
    pub address: String,
    /// `pg_postmaster_start_time()`, microseconds since 1970.
    pub started_us: i64,
    /// Its timeline.
    pub timeline: u32,
}

/// A write that was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// Its route.
    pub via: Via,
    /// When it was sent, on the sampler's clock.
    pub sent: Duration,
    /// When it was acknowledged, on the sampler's clock.
    pub ended: Duration,
    /// The server that accepted it.
    pub server: Server,
    /// The epoch of the accepting member's gate, if it was open for the same epoch before and after
    /// the write.
    pub epoch: Option<u64>,
}

/// A health check that answered 200 to `/primary`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenGate {
    /// Who answered.
    pub member: String,
    /// For which epoch.
    pub epoch: u64,
    /// When the request was sent, on the sampler's clock.
    pub sent: Duration,
    /// When the response arrived, on the sampler's clock.
    pub ended: Duration,
}

/// Everything that the sampler recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Samples {
    /// Acknowledged writes.
    pub writes: Vec<Write>,
    /// Health checks that reported an open gate.
    pub open: Vec<OpenGate>,
    /// When each port and server was polled.
    pub lanes: BTreeMap<Via, Lane>,
    /// When sampling stopped, on the sampler's clock.
    pub ended: Duration,
}

/// A running sampler.
pub struct Sampler {
    pollers: ClientGroup<Samples>,
    members: Arc<BTreeMap<String, String>>,
}

/// The latest result of a member's health check.
#[derive(Debug, Clone, Copy)]
struct Gate {
    /// For which epoch it is open.
    epoch: Option<u64>,
    /// When that was asked.
    sent: Duration,
}

/// State shared by all lanes.
#[derive(Clone)]
struct SamplerState {
    recorder: Recorder<Samples>,
    /// The latest gate state of each member.
    gates: Arc<Mutex<BTreeMap<String, Gate>>>,
    /// Members by the address of their server.
    members: Arc<BTreeMap<String, String>>,
}

impl SamplerState {
    fn gates(&self) -> MutexGuard<'_, BTreeMap<String, Gate>> {
        self.gates.lock()
    }
}

impl Sampler {
    /// Starts sampling every member. The table must exist. Times are relative to `origin`.
    pub fn start(cluster: &Cluster, origin: Instant) -> anyhow::Result<Self> {
        let mut pollers = ClientGroup::new(origin);
        let state = SamplerState {
            recorder: pollers.recorder.clone(),
            gates: Arc::default(),
            members: Arc::new(members(cluster)),
        };
        for member in &cluster.members {
            let name = &member.name;
            for (via, target) in [
                (Via::Port(name.clone()), cluster.read_write(name)?),
                (Via::Direct(name.clone()), cluster.direct(name)?),
            ] {
                pollers.spawn(writes::run_lane(state.clone(), via, target));
            }
            let from = cluster.client().cloned();
            let at = member.addresses.http;
            pollers.spawn(poll_gate(state.clone(), name.clone(), from, at));
        }
        Ok(Self {
            pollers,
            members: state.members,
        })
    }

    /// Stops sampling and returns the samples.
    pub async fn stop(self) -> anyhow::Result<Samples> {
        let ended = self.pollers.recorder.now();
        let mut samples = self
            .pollers
            .finish("a look of the sampler", STOP_TIMEOUT)
            .await?;
        samples.ended = ended;
        confirm_epochs(&mut samples, &self.members);
        Ok(samples)
    }
}

fn members(cluster: &Cluster) -> BTreeMap<String, String> {
    let all = cluster.members.iter();
    all.map(|member| (member.addresses.postgres.to_string(), member.name.clone()))
        .collect()
}

async fn poll_gate(
    state: SamplerState,
    member: String,
    namespace: Option<Namespace>,
    address: SocketAddr,
) {
    let mut tick = ticks(POLL_INTERVAL);
    while !state.recorder.should_stop() {
        tick.tick().await;
        let sent = state.recorder.now();
        let request = http::get_from(namespace.as_ref(), address, "/primary");
        let answer = tokio::time::timeout(RESPONSE_TIMEOUT, request).await;
        let ended = state.recorder.now();
        let epoch = match answer {
            Ok(Ok(answer)) if answer.status == 200 => open_epoch(&answer.body),
            Ok(_) | Err(_) => None,
        };
        // Without a response the epoch is unknown: a row must not get a stale one.
        state.gates().insert(member.clone(), Gate { epoch, sent });
        state
            .recorder
            .lock()
            .open
            .extend(epoch.map(|epoch| OpenGate {
                member: member.clone(),
                epoch,
                sent,
                ended,
            }));
    }
}

/// The epoch of the open gate, from the body of a health check that answered 200.
pub(crate) fn open_epoch(body: &str) -> Option<u64> {
    serde_json::from_str::<serde_json::Value>(body)
        .ok()?
        .get("epoch")?
        .as_u64()
}

/// Clears a write's epoch unless its member's gate was still open for it afterwards, since another
/// epoch may have started in between.
///
/// Through the port of another member a write reaches the primary's gate, so the member that counts
/// is the one whose server took it.
fn confirm_epochs(samples: &mut Samples, members: &BTreeMap<String, String>) {
    let mut by_member: BTreeMap<&str, Vec<&OpenGate>> = BTreeMap::new();
    for open in &samples.open {
        by_member.entry(&open.member).or_default().push(open);
    }
    for write in &mut samples.writes {
        let member = members.get(&write.server.address);
        let polls = member.and_then(|name| by_member.get(name.as_str()));
        let after = polls.and_then(|polls| next_epoch(polls, write.ended));
        write.epoch = write.epoch.filter(|epoch| after == Some(*epoch));
    }
}

/// Returns the epoch of the first poll at or after `from`. One member's polls are sequential.
fn next_epoch(polls: &[&OpenGate], from: Duration) -> Option<u64> {
    let at = polls.partition_point(|open| open.sent < from);
    polls.get(at).map(|open| open.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(number: u64) -> Duration {
        Duration::from_millis(number)
    }

    #[test]
    fn an_epoch_is_kept_where_the_gate_of_the_server_had_it_before_and_after() {
        let write = |address: &str, ended, epoch| Write {
            via: Via::Port("n2".to_owned()),
            sent: ms(ended - 1),
            ended: ms(ended),
            server: Server {
                address: address.to_owned(),
                started_us: 1,
                timeline: 1,
            },
            epoch,
        };
        let open = |member: &str, epoch, sent| OpenGate {
            member: member.to_owned(),
            epoch,
            sent: ms(sent),
            ended: ms(sent + 1),
        };
        let mut samples = Samples {
            writes: vec![
                write("one", 10, Some(4)),
                write("one", 30, Some(4)),
                write("one", 31, None),
                write("one", 90, Some(5)),
                write("two", 10, Some(4)),
                write("nobody's", 10, Some(4)),
            ],
            open: vec![open("n1", 4, 20), open("n2", 6, 20), open("n1", 5, 50)],
            ..Samples::default()
        };
        let members = [("one", "n1"), ("two", "n2")];
        let members = members.map(|(at, name)| (at.to_owned(), name.to_owned()));
        confirm_epochs(&mut samples, &members.into());
        let epochs: Vec<Option<u64>> = samples.writes.iter().map(|write| write.epoch).collect();
        assert_eq!(epochs, [Some(4), None, None, None, None, None]);
    }
}
