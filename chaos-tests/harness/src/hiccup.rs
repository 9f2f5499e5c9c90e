//! Faults of the network, the hosts and their disks. They do not depend on what runs on the hosts,
//! so the benchmark applies the same ones to Patroni.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use crate::cgroup::Freezer;
use crate::cluster::Cluster;
use crate::loop_disk::{FrozenDisk, LoopDisk};
use crate::netns::{Cut, Delay, Network};
use crate::process::Process;
use crate::tracer::{self, Tracer};

/// The hosts of a cluster.
#[derive(Debug, Clone, Copy)]
pub struct Hosts<'a> {
    /// Their network.
    pub network: &'a Network,
    /// One for each host, or none.
    pub disks: &'a [LoopDisk],
    /// A directory for logs.
    pub scratch: &'a Path,
}

impl<'a> Hosts<'a> {
    /// The hosts of a cluster in namespaces.
    pub fn of(cluster: &'a Cluster) -> anyhow::Result<Self> {
        Ok(Self {
            network: cluster.network.as_ref().context("no namespaces")?,
            disks: &cluster.loop_disks,
            scratch: cluster.scratch.path(),
        })
    }

    fn processes(self) -> Vec<Process> {
        let hosts = 0..self.network.members();
        hosts
            .flat_map(|host| self.network.host(host).processes())
            .collect()
    }
}

/// A temporary fault. Hosts are given by index, and `None` means all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hiccup {
    /// The whole network is down, for clients too.
    Blip,
    /// All hosts stand still while their clocks advance.
    Pause,
    /// A host reaches no other member, but clients reach it.
    Isolated(usize),
    /// Writes to the disk do not return.
    HungDisk(Option<usize>),
    /// Every fsync on every host takes this much longer.
    SlowFsync(Duration),
    /// Round trips between a host and the other members take this long.
    Latency(Option<usize>, Duration),
    /// This percentage of all frames is lost.
    PacketLoss(u8),
    /// Some links fail.
    Links(Cut),
}

/// A hiccup in progress. Drop it before the cluster, whose processes cannot exit while their disk
/// hangs.
#[derive(Default)]
pub struct ActiveHiccup {
    cut: Option<Cut>,
    delay: Option<Delay>,
    freezer: Option<Freezer>,
    hung: Vec<FrozenDisk>,
    tracer: Option<Tracer>,
}

impl Hiccup {
    /// Returns the reason why it cannot be injected here, if any. All hiccups also need namespaces.
    pub fn unavailable_reason(self) -> Option<String> {
        match self {
            Self::Pause => Freezer::unavailable_reason(),
            Self::HungDisk(_) => LoopDisk::unavailable_reason(),
            Self::SlowFsync(_) => tracer::unavailable_reason(),
            Self::Blip
            | Self::Isolated(_)
            | Self::Latency(..)
            | Self::PacketLoss(_)
            | Self::Links(_) => None,
        }
    }

    /// Injects it.
    pub async fn begin(self, hosts: Hosts<'_>) -> anyhow::Result<ActiveHiccup> {
        let mut active = ActiveHiccup::default();
        match self {
            Self::Blip => active.cut = Some(Cut::Everything),
            Self::Links(cut) => active.cut = Some(cut),
            Self::Isolated(host) => active.cut = Some(Cut::Isolated(host)),
            Self::PacketLoss(percent) => active.cut = Some(Cut::Lossy(percent)),
            Self::Latency(host, round_trip) => {
                active.delay = Some(Delay::start(hosts.network, host, round_trip / 2)?);
                active.cut = Some(Cut::Delayed(host));
            }
            Self::Pause => active.freezer = Some(Freezer::freeze(|| hosts.processes())?),
            Self::HungDisk(host) => {
                anyhow::ensure!(!hosts.disks.is_empty(), "the hosts have no loop disks");
                let disks = host.map_or(hosts.disks, |host| &hosts.disks[host..=host]);
                active.hung = disks.iter().map(LoopDisk::hang).collect::<Result<_, _>>()?;
            }
            Self::SlowFsync(delay) => {
                let (log, processes) = (hosts.scratch.join("all.strace"), hosts.processes());
                let pids: Vec<i32> = processes.iter().map(|process| process.pid).collect();
                active.tracer = Some(Tracer::attach(log, &pids, &tracer::delay(delay)).await?);
            }
        }
        if let Some(cut) = active.cut {
            hosts.network.cut(cut)?;
        }
        Ok(active)
    }

    /// Injects it, and ends it after `length`.
    pub async fn run(self, hosts: Hosts<'_>, length: Duration) -> anyhow::Result<()> {
        let active = self.begin(hosts).await?;
        tokio::time::sleep(length).await;
        active.end(hosts)
    }
}

impl ActiveHiccup {
    /// Ends it. Fails if it affected no frame or no fsync, because it then proves nothing.
    pub fn end(self, hosts: Hosts<'_>) -> anyhow::Result<()> {
        if let Some(cut) = self.cut {
            anyhow::ensure!(
                hosts.network.heal_cut(cut)? > 0,
                "{cut:?} affected no frame"
            );
        }
        self.tracer.map_or(Ok(()), Tracer::detach)
    }
}

impl fmt::Display for Hiccup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = |host: Option<usize>| {
            host.map_or_else(|| "all hosts".to_owned(), |host| format!("n{}", host + 1))
        };
        match *self {
            Self::Blip => f.write_str("network down"),
            Self::Pause => f.write_str("all hosts paused"),
            Self::Isolated(host) => write!(f, "{} cut off", on(Some(host))),
            Self::HungDisk(host) => write!(f, "disk stalled on {}", on(host)),
            Self::SlowFsync(delay) => write!(f, "fsync {} ms slower", delay.as_millis()),
            Self::Latency(host, round_trip) => {
                let ms = round_trip.as_millis();
                write!(f, "round trips of {ms} ms on {}", on(host))
            }
            Self::Links(cut) => write!(f, "{cut:?}"),
            Self::PacketLoss(percent) => write!(f, "{percent} % packet loss"),
        }
    }
}
