//! Injects and heals faults. Dropped frames and hiccups are handled here; each other kind of fault
//! has its own file.

mod clock;
mod disk;
mod flush;
mod processes;
mod rate;
mod store;

use anyhow::Context;

use super::{Entry, Kind};
use crate::cluster::Cluster;
use crate::ctl::CommandOutput;
use crate::hiccup::{ActiveHiccup, Hiccup, Hosts};
use crate::member::Component;
use crate::netns::{Cut, Network, POSTGRES, RAFT, READ_ONLY, READ_WRITE};
use crate::scratch;
use crate::tracer::{self, Tracer};

pub(super) use processes::switch_to;

/// Outlasts a [`Kind::ShortCut`] and the retransmissions after it.
const DELAYED_FAILOVER: &str = "failover_delay_ms=20000";

/// A fault that was injected and healed normally but had no effect, possibly because of another
/// fault.
#[derive(Debug)]
pub struct NoEffect(String);

impl std::fmt::Display for NoEffect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NoEffect {}

/// The state of an active fault that healing must undo.
pub(super) enum ActiveFault {
    /// Nothing.
    Nothing,
    /// Members whose sidecar a service manager would start again.
    Down(Vec<String>),
    /// Processes that were stopped.
    Frozen(Vec<(String, Component)>),
    /// Frames that are dropped.
    Cuts(Vec<Cut>),
    /// A fault of the network, the hosts or their disks.
    Hiccup(ActiveHiccup),
    /// Flushes that are traced, and whose they are.
    Flushes(Tracer, String),
    /// A full disk, and a writer that needs space on it.
    FullDisk(disk::FullDisk),
    /// A Raft store that was corrupted while the member was down, which it must detect.
    CorruptStore(store::CorruptStore),
    /// An old copy of a store, to be put in place.
    StaleStore(store::StaleStore),
    /// A member whose wall clock is wrong.
    Clock(clock::SkewedClock),
    /// A switchover under way.
    Switchover(tokio::task::JoinHandle<anyhow::Result<CommandOutput>>),
}

impl Kind {
    /// Returns why it cannot be injected here, if so. Namespaces, which all faults need, are
    /// checked separately.
    pub fn unavailable_reason(self) -> Option<String> {
        match self {
            Self::PostgresFsyncError
            | Self::PostgresFsyncSlow
            | Self::StoreFsyncError
            | Self::StoreFsyncSlow
            | Self::AllFsyncSlow
            | Self::SlowDiskFailover => tracer::unavailable_reason(),
            Self::AllPaused => Hiccup::Pause.unavailable_reason(),
            Self::DiskStalled | Self::DiskHung => Hiccup::HungDisk(None).unavailable_reason(),
            Self::WallClockStep | Self::WallClockRate => clock::unavailable_reason(),
            Self::ClockRate => rate::unavailable_reason(),
            Self::WalDiskFull | Self::DataDiskFull | Self::StoreDiskFull => {
                scratch::mount_unavailable_reason()
            }
            _ => None,
        }
    }
}

/// Prepares what a fault needs, such as a separate disk or a settable clock.
pub(super) async fn prepare(
    cluster: &mut Cluster,
    entry: Entry,
    victims: &[String],
) -> anyhow::Result<()> {
    let victim = victims.first().context("nobody is there")?;
    match entry.kind {
        Kind::WalDiskFull => disk::prepare(cluster, victim, disk::Volume::Wal).await,
        Kind::DataDiskFull => {
            disk::prepare(cluster, victim, disk::Volume::Data).await?;
            disk::prepare(cluster, victim, disk::Volume::Wal).await
        }
        Kind::StoreDiskFull => disk::prepare(cluster, victim, disk::Volume::Store).await,
        Kind::WallClockStep | Kind::WallClockRate => clock::prepare(cluster, victim).await,
        Kind::ClockRate => rate::prepare(cluster, victims, entry.dose).await,
        // A synchronous cluster would not replace a primary that has committed alone.
        Kind::RewindInterrupted => {
            let set = ["settings", "set", "--yes", "sync.mode=async"];
            cluster.ctl().run_ok(&set).await.map(drop)
        }
        Kind::ShortCut => {
            let set = ["settings", "set", "--yes", DELAYED_FAILOVER];
            cluster.ctl().run_ok(&set).await.map(drop)
        }
        _ => Ok(()),
    }
}

/// Injects a fault. Fails if its target does not exist.
pub(super) async fn start(
    cluster: &mut Cluster,
    entry: Entry,
    victims: &[String],
) -> anyhow::Result<ActiveFault> {
    let victim = victims.first().context("nobody is there")?;
    let kill = |cluster: &mut Cluster, part| processes::kill(cluster, victims, part);
    let freeze = |cluster: &Cluster, part| processes::freeze(cluster, victims, part);
    let host = cluster.index(victim)?;
    match entry.kind {
        Kind::SidecarKilled => kill(cluster, Component::Sidecar),
        Kind::GuardKilled => kill(cluster, Component::Guard),
        Kind::PostmasterKilled => kill(cluster, Component::Postmaster),
        Kind::BackendKilled => kill(cluster, Component::Backend),
        Kind::NodeKilled | Kind::AllKilled => kill(cluster, Component::Node),
        Kind::SidecarFrozen => freeze(cluster, Component::Sidecar),
        Kind::GuardFrozen => freeze(cluster, Component::Guard),
        Kind::PostmasterFrozen => freeze(cluster, Component::Postmaster),
        Kind::PostgresFrozen => freeze(cluster, Component::Postgres),
        Kind::NodeFrozen | Kind::AllFrozen => freeze(cluster, Component::Node),
        Kind::HostCut => cut(cluster, vec![Cut::Host(host)]),
        Kind::SendingCut => cut(cluster, vec![Cut::From(host)]),
        Kind::ReceivingCut => cut(cluster, vec![Cut::To(host)]),
        Kind::PairCut => {
            let other = victims.get(1).context("a pair needs two members")?;
            let other = cluster.index(other)?;
            cut(cluster, vec![Cut::Between(host, other)])
        }
        Kind::RaftCut => cut(cluster, vec![Cut::Port(host, RAFT)]),
        Kind::ReplicationCut => cut(cluster, vec![Cut::Port(host, POSTGRES)]),
        Kind::ClientCut => {
            let ports = [READ_WRITE, READ_ONLY].map(|port| Cut::Port(host, port));
            cut(cluster, ports.to_vec())
        }
        Kind::PacketLoss => cut(cluster, vec![Cut::Loss(host, entry.dose.percent()?)]),
        Kind::Latency => hiccup(cluster, Hiccup::Latency(Some(host), entry.dose.delay()?)).await,
        Kind::NetworkBlip => hiccup(cluster, Hiccup::Blip).await,
        Kind::AllPaused => hiccup(cluster, Hiccup::Pause).await,
        Kind::ShortCut => hiccup(cluster, Hiccup::Isolated(host)).await,
        Kind::DiskStalled | Kind::DiskHung => hiccup(cluster, Hiccup::HungDisk(Some(host))).await,
        Kind::AllFsyncSlow => hiccup(cluster, Hiccup::SlowFsync(entry.dose.delay()?)).await,
        Kind::AllLatency => hiccup(cluster, Hiccup::Latency(None, entry.dose.delay()?)).await,
        Kind::AllPacketLoss => hiccup(cluster, Hiccup::PacketLoss(entry.dose.percent()?)).await,
        Kind::PostgresFsyncError => {
            flush::inject_into_postgres(cluster, victim, tracer::INJECT_EIO).await
        }
        Kind::PostgresFsyncSlow => {
            flush::inject_into_postgres(cluster, victim, &tracer::delay(entry.dose.delay()?)).await
        }
        Kind::StoreFsyncError => {
            flush::inject_into_store(cluster, victim, tracer::INJECT_EIO).await
        }
        Kind::StoreFsyncSlow => {
            flush::inject_into_store(cluster, victim, &tracer::delay(entry.dose.delay()?)).await
        }
        Kind::WalDiskFull => disk::fill(cluster, victim, disk::Volume::Wal),
        Kind::DataDiskFull => disk::fill(cluster, victim, disk::Volume::Data),
        Kind::StoreDiskFull => disk::fill(cluster, victim, disk::Volume::Store),
        Kind::StoreDamaged => store::corrupt(cluster, victim, entry.dose),
        Kind::StoreDeleted => store::delete(cluster, victim),
        Kind::StoreRestored => store::copy(cluster, victim),
        Kind::WallClockStep | Kind::WallClockRate => clock::set(cluster, victim, entry.dose),
        Kind::ClockRate => rate::assert_preloaded(cluster, victims),
        Kind::CloneInterrupted => processes::interrupt_clone(cluster, victim).await,
        Kind::RewindInterrupted => processes::interrupt_rewind(cluster, victim).await,
        Kind::Switchover => Ok(processes::switchover(cluster)),
        Kind::PromotedByHand => processes::promote(cluster, victim).await,
        Kind::StoppedByHand => processes::stop(cluster, victim),
        Kind::DataRemoved => processes::remove_data(cluster, victim),
        Kind::DataRemovedWhileRunning => {
            cluster.member(victim)?.remove_postgres_directory()?;
            Ok(ActiveFault::Nothing)
        }
        Kind::FlappingCut | Kind::DistantFailover | Kind::SlowDiskFailover | Kind::Mixed => {
            anyhow::bail!("a schedule, not a fault")
        }
    }
}

/// Heals a fault. Fails if that is impossible, or if the fault had no effect.
pub(super) async fn heal(
    cluster: &mut Cluster,
    fault: ActiveFault,
    alone: bool,
) -> anyhow::Result<()> {
    match fault {
        ActiveFault::Nothing => Ok(()),
        ActiveFault::Down(names) => processes::start(cluster, &names),
        ActiveFault::Frozen(parts) => processes::thaw(cluster, &parts),
        ActiveFault::Cuts(cuts) => heal_cuts(cluster, &cuts),
        ActiveFault::Hiccup(active) => active.end(Hosts::of(cluster)?),
        ActiveFault::Flushes(tracer, name) => {
            let flushed = tracer.detach();
            processes::start(cluster, &[name]).and(flushed)
        }
        ActiveFault::FullDisk(full_disk) => full_disk.heal(cluster).await,
        ActiveFault::CorruptStore(corrupt) => corrupt.wait_detected(cluster).await,
        ActiveFault::StaleStore(old) => old.restore(cluster).await,
        ActiveFault::Clock(skewed) => clock::reset(cluster, skewed).await,
        ActiveFault::Switchover(task) => processes::await_switchover(task, alone).await,
    }
}

fn network(cluster: &Cluster) -> anyhow::Result<&Network> {
    cluster.network.as_ref().context("no namespaces to cut")
}

/// Starts dropping frames.
pub(super) fn cut(cluster: &Cluster, cuts: Vec<Cut>) -> anyhow::Result<ActiveFault> {
    for cut in &cuts {
        network(cluster)?.cut(*cut)?;
    }
    Ok(ActiveFault::Cuts(cuts))
}

/// Heals the cuts. Fails with `NoEffect` if they dropped no frame.
pub(super) fn heal_cuts(cluster: &Cluster, cuts: &[Cut]) -> anyhow::Result<()> {
    let mut dropped = 0;
    for cut in cuts {
        dropped += network(cluster)?.heal_cut(*cut)?;
    }
    if dropped == 0 {
        return Err(NoEffect(format!("{cuts:?} dropped nothing")).into());
    }
    Ok(())
}

async fn hiccup(cluster: &Cluster, hiccup: Hiccup) -> anyhow::Result<ActiveFault> {
    hiccup
        .begin(Hosts::of(cluster)?)
        .await
        .map(ActiveFault::Hiccup)
}
