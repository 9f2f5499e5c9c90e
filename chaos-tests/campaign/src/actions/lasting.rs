//! Partial faults of one member, which last until the cluster has had time to get around them (P22).

use std::slice;
use std::time::Duration;

use anyhow::Result;
use pgha_harness::cgroup::Freezer;
use pgha_harness::member::Component;
use pgha_harness::netns::{Cut, POSTGRES, RAFT};
use pgha_harness::wait;

use super::actor::Actor;
use super::faults::{crash, cut_for};
use crate::journal::{Demand, FaultKind, Period};
use crate::reports;
use crate::world::{Host, TIMEOUT, World};

/// The share of faults that hit the primary.
const PRIMARY: f64 = 0.7;
/// The time of P22, and as much again for debug builds on a shared machine.
const BOUND: Duration = Duration::from_secs(10);
/// `primary_hang_ms`.
const HANG: Duration = Duration::from_secs(10);
/// A fault lasts this much longer than the bound.
const MARGIN: Duration = Duration::from_secs(5);

/// What the cluster has to do without one member.
struct Expected {
    /// The others have the standbys that the mode requires.
    commits: bool,
    /// They have a standby too, so the member must not become indispensable.
    survives_loss: bool,
    is_async: bool,
}

impl Expected {
    /// Goes by the configuration only. A seed has at least 3 voters, and 2 members to promote.
    async fn without(world: &World<'_>, host: &Host) -> Result<Self> {
        let status = world.operator().wait_healthy().await?;
        let others = world
            .data_hosts()
            .iter()
            .filter(|it| it.index != host.index);
        let is_delayed =
            |it: &&Host| !reports::member(&status, &it.name)["tags"]["apply_delay"].is_null();
        let has_standby = others.filter(|it| !is_delayed(it)).count() >= 2;
        let mode = &status["sync"]["mode"];
        Ok(Self {
            commits: has_standby || mode != "strict",
            survives_loss: has_standby && mode != "async",
            is_async: mode == "async",
        })
    }

    /// Waits while the fault is in effect, and then cuts the power of its host.
    async fn outlast(self, world: &World<'_>, host: &Host, bound: Duration) -> Result<()> {
        demand(world, self.commits, bound, world.hold(bound + MARGIN)).await;
        self.lose(world, host).await
    }

    async fn lose(self, world: &World<'_>, host: &Host) -> Result<()> {
        if !self.survives_loss {
            return Ok(());
        }
        demand(world, true, BOUND, crash(world, host, BOUND + MARGIN, true)).await
    }
}

/// Records that commits must not pause for longer than `bound` during `work`. A bound that includes
/// [`HANG`] also leaves time for a login that is in vain, so it applies to new connections.
async fn demand<T>(
    world: &World<'_>,
    is_possible: bool,
    bound: Duration,
    work: impl Future<Output = T>,
) -> T {
    let (journal, from) = (world.journal, world.journal.clock.now());
    let result = work.await;
    let period = Period::new(from, journal.clock.now());
    let demand = is_possible.then_some(Demand {
        period,
        bound,
        covers_logins: bound > BOUND,
    });
    journal.demands.borrow_mut().extend(demand);
    result
}

async fn outlast_cut(world: &World<'_>, host: &Host, cut: Cut) -> Result<()> {
    let outlast = Expected::without(world, host)
        .await?
        .outlast(world, host, BOUND);
    cut_for(world, slice::from_ref(host), cut, outlast).await?
}

pub(super) async fn cut(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(PRIMARY));
    let (one, other) = (host.index, (host.index + 1) % world.hosts.len());
    let cut = actor.choose(&[
        Cut::Incoming(one),
        Cut::Outgoing(one),
        Cut::ClosedPort(one, POSTGRES),
        Cut::ClosedPort(one, RAFT),
        Cut::Between(one, other),
    ]);
    outlast_cut(world, host, cut).await
}

/// Faults that let the lease's renewals through.
pub(super) async fn gray_link(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(PRIMARY));
    let mut expected = Expected::without(world, host).await?;
    let cut = actor.choose(&[
        Cut::LargePackets(host.index),
        Cut::NewConnections(host.index),
    ]);
    // Without large packets, asynchronous replicas can fall too far behind.
    expected.commits &= !expected.is_async || cut == Cut::NewConnections(host.index);
    let outlast = expected.outlast(world, host, BOUND + HANG);
    cut_for(world, slice::from_ref(host), cut, outlast).await?
}

/// Commits may wait behind a large write, and `doctor` has to say so.
pub(super) async fn slow_link(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(1.0));
    world.operator().wait_healthy().await?;
    let large_write = async {
        let sql = "SET synchronous_commit = local; \
                   SELECT pg_logical_emit_message(false, 'large', repeat('x', 8000000))";
        host.postgres.run(sql).await?;
        world.hold(BOUND + HANG).await;
        Ok(())
    };
    cut_for(
        world,
        slice::from_ref(host),
        Cut::Bandwidth(host.index, 250),
        large_write,
    )
    .await?
}

pub(super) async fn packet_loss(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(PRIMARY));
    outlast_cut(
        world,
        host,
        Cut::LossyLink(host.index, actor.choose(&[10, 30, 50])),
    )
    .await
}

pub(super) async fn hang(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(PRIMARY));
    let expected = Expected::without(world, host).await?;
    let processes = || world.with_member(host, |it| it.processes_of(Component::Postgres));
    let hang = async {
        let frozen = Freezer::freeze(|| processes().unwrap_or_default())?;
        let bound = BOUND + HANG;
        demand(world, expected.commits, bound, world.hold(bound + MARGIN)).await;
        drop(frozen);
        Ok(())
    };
    let names = slice::from_ref(&host.name);
    world
        .journal
        .fault(FaultKind::Freeze, "hung PostgreSQL", names, hang)
        .await
}

/// Blocks WAL replay on the replicas with a query each, and cuts the power of the primary.
pub(super) async fn query(mut actor: Actor<'_>) -> Result<()> {
    let (world, primary) = (actor.world, actor.data_host(1.0));
    let expected = Expected::without(world, primary).await?;
    world
        .execute("CREATE TABLE IF NOT EXISTS report ()")
        .await?;
    let mut readers = Vec::new();
    for host in world.data_hosts().iter().filter(|it| it.is_standby()) {
        let reader = wait::until("a reader", TIMEOUT, || async {
            let reader = host.postgres.connect(TIMEOUT).await?;
            reader.run("BEGIN; TABLE report").await?;
            Ok(reader)
        });
        readers.push(reader.await?);
    }
    world.execute("TRUNCATE report").await?;
    demand(world, true, BOUND, world.hold(MARGIN)).await;
    expected.lose(world, primary).await
}
