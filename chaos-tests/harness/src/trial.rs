//! The faults that a cluster must survive without an operator. Injects and heals one under an
//! insert load, then checks the final state and the acknowledged writes.

use std::time::Duration;

use crate::checker;
use crate::cluster::Cluster;
use crate::load::{Load, LoadOptions, Record};
use crate::nemesis::{Entry, FaultTarget, Injection, Intensity, Kind, Roles};
use crate::sql::Target;

/// Time limit for writes to work again, even on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);
/// Time limit for all members to stream again after the fault is healed, including rewind or clone.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);
/// Default of `max_lag_on_failover`.
const LAG_MAX: u64 = 16 << 20;
/// A renewal interval and two thirds of the lease, at the default of 1500 ms (P3).
pub const LOSS_WINDOW: Duration = Duration::from_millis(1150);

/// Runs clients beside the insert load through a fault; see the client mix.
pub trait ExtraClients {
    /// Called once the load writes again after the fault, before persistent faults are healed.
    fn on_service_restored(&mut self) -> impl Future<Output = anyhow::Result<()>>;
}

/// The insert load alone.
pub struct NoExtraClients;

impl ExtraClients for NoExtraClients {
    async fn on_service_restored(&mut self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// Injects the fault while `writer` inserts, waits for service, heals the fault, waits for
/// convergence, and checks the rows. `length` is as for [`inject`].
pub async fn assert_survives(
    cluster: &mut Cluster,
    fault: Kind,
    length: Duration,
    writer: i32,
    extra_clients: &mut impl ExtraClients,
) -> anyhow::Result<()> {
    let roles = Roles::of(cluster).await?;
    let before = primary_and_timeline(cluster).await?;
    let keeps_commits = cluster.status().await?.sync.keeps_commits;
    let targets = ports_for(cluster, fault, &roles)?;
    let load = Load::start(LoadOptions::new(writer, targets)).await?;
    load.wait_for_rows(60, RECOVERY_TIMEOUT).await?;
    eprintln!("{fault:?} on {:?}", roles.resolve(target(fault)));
    let mut injection = inject(cluster, fault, length, &roles).await?;
    let hits_all = target(fault) == FaultTarget::All;
    if hits_all {
        heal(cluster, &mut injection).await?;
    }
    load.wait_for_rows(30, RECOVERY_TIMEOUT).await?;
    extra_clients.on_service_restored().await?;
    if !hits_all {
        heal(cluster, &mut injection).await?;
    }
    load.wait_for_rows(30, RECOVERY_TIMEOUT).await?;
    cluster.wait_healthy(CONVERGE_TIMEOUT).await?;
    let record = load.stop().await?;
    cluster.wait_converged(CONVERGE_TIMEOUT).await?;
    let after = primary_and_timeline(cluster).await?;
    check_rows(cluster, record, keeps_commits || before == after).await
}

/// Who is primary on which timeline.
async fn primary_and_timeline(cluster: &Cluster) -> anyhow::Result<(Option<String>, Option<u32>)> {
    let status = cluster.status().await?;
    Ok((status.primary, status.timeline))
}

/// The ports of the members that the fault leaves alone; all where it spares none.
pub fn ports_for(cluster: &Cluster, fault: Kind, roles: &Roles) -> anyhow::Result<Vec<Target>> {
    match (fault, &roles.resolve(target(fault))[..]) {
        (Kind::Switchover | Kind::AllKilled, _) => cluster.read_write_except(&[]),
        (_, [victim]) => cluster.read_write_except(&[victim]),
        (_, victims) => anyhow::bail!("{fault:?} hits {victims:?}"),
    }
}

/// Checks the acknowledged rows against the database, and against the journal if a failover may
/// have lost some.
pub async fn check_rows(cluster: &Cluster, record: Record, in_place: bool) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    let present = checker::read_rows(&cluster.direct(&primary)?).await?;
    let verdict = checker::check(&record.attempts, &present)?;
    if in_place {
        return verdict.assert_nothing_lost();
    }
    let exposed_bytes = checker::peak_wal_bytes(&record.attempts, LOSS_WINDOW);
    let journal = cluster.history().await?;
    verdict.assert_losses_reported(&journal, LAG_MAX + exposed_bytes)
}

/// The members that a fault hits in a trial.
pub const fn target(fault: Kind) -> FaultTarget {
    match fault {
        Kind::PromotedByHand | Kind::DataRemovedWhileRunning => FaultTarget::Replica(0),
        Kind::AllKilled => FaultTarget::All,
        _ => FaultTarget::Primary,
    }
}

/// Injects a fault, and waits for it if it is a switchover. A freeze or cut lasts at least `length`.
pub async fn inject(
    cluster: &mut Cluster,
    fault: Kind,
    length: Duration,
    roles: &Roles,
) -> anyhow::Result<Injection> {
    let lasts = fault.is_freeze() || fault.drops_frames();
    let entry = Entry {
        at: Duration::ZERO,
        kind: fault,
        place: target(fault),
        length: if lasts { length } else { Duration::ZERO },
        dose: Intensity::None,
    };
    let mut injection = Injection::inject(cluster, entry, roles, roles).await?;
    if injection.is_self_healing() {
        injection.heal(cluster, true).await?;
    }
    Ok(injection)
}

/// Heals a fault once it is due, and restarts what a service manager would.
pub async fn heal(cluster: &mut Cluster, injection: &mut Injection) -> anyhow::Result<()> {
    tokio::time::sleep_until(injection.due().into()).await;
    injection.heal(cluster, true).await?;
    cluster.restart_stopped()
}
