//! The faults that a cluster must survive without an operator. Injects and heals one under an
//! insert load, then checks the final state and the acknowledged writes.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::cluster::Cluster;
use crate::load::{Load, LoadOptions, Record};
use crate::member::Part;
use crate::netns::Cut;
use crate::sql::Target;
use crate::{checker, plain};

/// Time limit for writes to work again, even on a busy machine.
const SERVICE_WITHIN: Duration = Duration::from_secs(40);
/// Time limit for all members to stream again after the fault is healed, including rewind or clone.
const CONVERGED_WITHIN: Duration = Duration::from_secs(90);
/// Default of `max_lag_on_failover`.
const LAG_MAX: u64 = 16 << 20;
/// A renewal interval and two thirds of the lease, at the default of 1500 ms (P3).
pub const EXPOSED: Duration = Duration::from_millis(1150);

/// Runs clients beside the insert load through a fault; see the client mix.
pub trait Companion {
    /// Called once the load writes again after the fault, before persistent faults are healed.
    fn service_is_back(&mut self) -> impl Future<Output = anyhow::Result<()>>;
}

/// The insert load alone.
pub struct Alone;

impl Companion for Alone {
    async fn service_is_back(&mut self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// Injects the fault while `writer` inserts, waits for service, heals the fault, waits for
/// convergence, and checks the rows.
pub async fn survive(
    cluster: &mut Cluster,
    fault: Fault,
    writer: i32,
    companion: &mut impl Companion,
) -> anyhow::Result<()> {
    let victim = fault.victim(cluster).await?;
    let before = placement(cluster).await?;
    let targets = ports_for(cluster, fault, &victim)?;
    let load = Load::start(LoadOptions::new(writer, targets)).await?;
    load.advance(60, SERVICE_WITHIN).await?;
    eprintln!("{fault:?} on {victim}");
    let struck = Instant::now();
    fault.strike(cluster, &victim).await?;
    if fault.impact() == Impact::EveryPortEnds {
        fault.heal(cluster, &victim, struck).await?;
    }
    load.advance(30, SERVICE_WITHIN).await?;
    companion.service_is_back().await?;
    if fault.impact() != Impact::EveryPortEnds {
        fault.heal(cluster, &victim, struck).await?;
    }
    load.advance(30, SERVICE_WITHIN).await?;
    cluster.wait_healthy(CONVERGED_WITHIN).await?;
    let record = load.stop().await?;
    cluster
        .ends_in_one_primary_and_all_streaming(CONVERGED_WITHIN)
        .await?;
    let after = placement(cluster).await?;
    judge(cluster, record, before == after).await
}

/// Who is primary on which timeline.
async fn placement(cluster: &Cluster) -> anyhow::Result<(Option<String>, Option<u32>)> {
    let status = cluster.status().await?;
    Ok((status.primary, status.timeline))
}

/// The ports of the members that the fault leaves alone; all where it spares none.
pub fn ports_for(cluster: &Cluster, fault: Fault, victim: &str) -> anyhow::Result<Vec<Target>> {
    match fault.impact() {
        Impact::PrimaryEnds if fault == Fault::Switchover => cluster.read_write_except(&[]),
        Impact::EveryPortEnds => cluster.read_write_except(&[]),
        Impact::PrimaryEnds | Impact::Untouched => cluster.read_write_except(&[victim]),
    }
}

/// Checks the acknowledged rows against the database, and against the journal if a failover may
/// have lost some.
pub async fn judge(cluster: &Cluster, record: Record, in_place: bool) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    let present = checker::read_rows(&cluster.direct(&primary)?).await?;
    let verdict = checker::judge(&record.attempts, &present)?;
    if in_place {
        return verdict.nothing_lost();
    }
    let exposed_bytes = checker::wal_bytes_in_any(&record.attempts, EXPOSED);
    let journal = cluster.history().await?;
    verdict.losses_reported(&journal, LAG_MAX + exposed_bytes)
}

/// A fault to inject into a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// `kill -9` of the primary's postmaster.
    PostmasterKilled,
    /// `kill -9` of the primary's sidecar; the service manager starts it again.
    SidecarKilled,
    /// `kill -9` of the primary's guard.
    GuardKilled,
    /// `kill -9` of everything of the primary at once; started again.
    NodeKilled,
    /// SIGSTOP of the primary's sidecar, SIGCONT later.
    SidecarFrozen(Duration),
    /// SIGSTOP of everything of the primary, SIGCONT later.
    NodeFrozen(Duration),
    /// The primary's host neither receives nor sends packets; healed later.
    NetworkCut(Duration),
    /// An operator runs `pg_ctl stop` on the primary.
    StoppedByHand,
    /// An operator runs `pg_ctl promote` on a replica.
    PromotedByHand,
    /// The data directory of a replica is gone.
    ReplicaRemoved,
    /// The data directory of the primary is gone, and with it its processes.
    PrimaryRemoved,
    /// `kill -9` of everything everywhere; started again.
    AllKilled,
    /// No fault: `pgha-ctl switchover` without a target.
    Switchover,
}

/// How a fault affects client sessions on the surviving members' ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impact {
    /// Their primary stops.
    PrimaryEnds,
    /// All ports go down too.
    EveryPortEnds,
    /// Nothing that they talk to is touched.
    Untouched,
}

impl Fault {
    /// What it means for clients of other members.
    pub const fn impact(self) -> Impact {
        match self {
            Self::PromotedByHand | Self::ReplicaRemoved => Impact::Untouched,
            Self::AllKilled => Impact::EveryPortEnds,
            Self::PostmasterKilled
            | Self::SidecarKilled
            | Self::GuardKilled
            | Self::NodeKilled
            | Self::SidecarFrozen(_)
            | Self::NodeFrozen(_)
            | Self::NetworkCut(_)
            | Self::StoppedByHand
            | Self::PrimaryRemoved
            | Self::Switchover => Impact::PrimaryEnds,
        }
    }

    /// Returns the member to hit: the primary, or the first replica for a replica fault.
    pub async fn victim(self, cluster: &Cluster) -> anyhow::Result<String> {
        let primary = cluster.primary().await?;
        match self {
            Self::PromotedByHand | Self::ReplicaRemoved => {
                let mut others = cluster.names().into_iter().filter(|name| *name != primary);
                others.next().context("a cluster of one has no replica")
            }
            _ => Ok(primary),
        }
    }

    /// Injects the fault.
    pub async fn strike(self, cluster: &mut Cluster, victim: &str) -> anyhow::Result<()> {
        let member = cluster.member_mut(victim)?;
        match self {
            Self::PostmasterKilled => member.kill(Part::Postmaster),
            Self::SidecarKilled => member.kill(Part::Sidecar),
            Self::GuardKilled => member.kill(Part::Guard),
            Self::NodeKilled => member.kill(Part::Node),
            Self::SidecarFrozen(_) => member.freeze(Part::Sidecar),
            Self::NodeFrozen(_) => member.freeze(Part::Node),
            Self::ReplicaRemoved => member.remove_postgres_directory(),
            Self::PrimaryRemoved => {
                member.remove_postgres_directory()?;
                crate::process::signal_all(
                    &member.postgres_processes(),
                    nix::sys::signal::Signal::SIGKILL,
                );
                Ok(())
            }
            Self::NetworkCut(_) => {
                let index = cluster.index(victim)?;
                let network = cluster.network.as_ref().context("no namespaces to cut")?;
                network.cut(Cut::Host(index))
            }
            Self::StoppedByHand => pg_ctl(cluster, victim, &["stop", "-m", "fast"]),
            Self::PromotedByHand => pg_ctl(cluster, victim, &["promote"]),
            Self::AllKilled => {
                for member in &mut cluster.members {
                    member.kill(Part::Node)?;
                }
                Ok(())
            }
            Self::Switchover => cluster
                .ctl()
                .done(&["switchover", "--yes"])
                .await
                .map(|_| ()),
        }
    }

    /// Heals a persistent fault once its duration has elapsed: thaws processes, heals the network,
    /// and restarts what a service manager would.
    pub async fn heal(
        self,
        cluster: &mut Cluster,
        victim: &str,
        struck: Instant,
    ) -> anyhow::Result<()> {
        if let Self::SidecarFrozen(length) | Self::NodeFrozen(length) | Self::NetworkCut(length) =
            self
        {
            tokio::time::sleep(length.saturating_sub(struck.elapsed())).await;
        }
        match self {
            // The guard kills its tree and exits; the sidecar may have been terminated with it.
            Self::SidecarFrozen(_) => cluster.member(victim)?.thaw(Part::Sidecar)?,
            Self::NodeFrozen(_) => cluster.member(victim)?.thaw(Part::Node)?,
            Self::NetworkCut(_) => cluster.network.as_ref().context("no network")?.heal()?,
            _ => {}
        }
        cluster.restart_fallen()
    }
}

/// Runs `pg_ctl` manually as the owner of the data directory, bypassing the sidecar.
pub fn pg_ctl(cluster: &Cluster, name: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let directory = cluster.member(name)?.postgres_directory();
    let directory = directory.display().to_string();
    let arguments = [arguments, &["--no-wait", "-D", &directory]].concat();
    plain::program(&cluster.account, "pg_ctl", &arguments).map(|_| ())
}
