//! Faults of processes, hosts and the network. Each ends when the recovery begins, at the latest.

use std::slice;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use nix::sys::signal::Signal;
use pgha_harness::cgroup::Freezer;
use pgha_harness::netns::{Cut, Network, POSTGRES, RAFT};
use pgha_harness::process::{self, Process};
use pgha_harness::{Member, wait};

use super::actor::Actor;
use crate::journal::FaultKind;
use crate::reports;
use crate::world::{Host, TIMEOUT, World};

/// The share of faults that hit the primary.
const PRIMARY: f64 = 0.6;
/// By then, the other members must have noticed that a member is gone.
const DETECTION_TIME: Duration = Duration::from_secs(5);

/// Runs a fault on a host, unless another fault controls its processes.
async fn on_host(
    world: &World<'_>,
    host: &Host,
    (kind, what): (FaultKind, &str),
    fault: impl Future<Output = Result<()>>,
) -> Result<()> {
    // An exit that the supervisor has yet to report must not be hidden.
    let is_up = world.with_member(host, Member::is_up);
    let Some(_claim) = world.claim(&host.name).filter(|_| is_up) else {
        return Ok(());
    };
    world
        .journal
        .fault(kind, what, slice::from_ref(&host.name), fault)
        .await
}

/// Waits while a member is down, and checks that `doctor` is not clean meanwhile.
async fn hold_outage(world: &World<'_>, host: &Host, time: Duration) {
    let check = async {
        tokio::time::sleep(DETECTION_TIME).await;
        let operator = world.operator_at(&world.hosts[(host.index + 1) % world.hosts.len()]);
        let is_member = async || {
            let status = operator.status().await;
            status.is_ok_and(|status| !reports::member(&status, &host.name).is_null())
        };
        if is_member().await
            && let Ok(findings) = operator.current_findings().await
        {
            world.journal.count("outages checked in doctor", 1);
            // The finding about endpoints is the client's own.
            if findings.iter().all(|it| it.check == "endpoints") && is_member().await {
                world
                    .journal
                    .violation("doctor", format!("clean while {} was down", host.name));
            }
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = world.hold(time) => {}
        () = check => {}
    }
}

async fn kill(world: &World<'_>, host: &Host, what: &str, victims: &[Process]) -> Result<()> {
    if victims.is_empty() {
        return Ok(());
    }
    on_host(world, host, (FaultKind::Kill, what), async {
        process::signal_all(victims, Signal::SIGKILL);
        Ok(())
    })
    .await
}

pub(super) async fn kill_postmaster(mut actor: Actor<'_>) -> Result<()> {
    let host = actor.data_host(PRIMARY);
    kill(
        actor.world,
        host,
        "killed postmaster",
        host.postmaster().as_slice(),
    )
    .await
}

pub(super) async fn kill_guard(mut actor: Actor<'_>) -> Result<()> {
    let host = actor.data_host(PRIMARY);
    let pid = actor
        .world
        .with_member(host, |member| member.guard_pid().ok());
    let mut guard = host.namespace.processes();
    guard.retain(|process| Some(process.pid) == pid);
    kill(actor.world, host, "killed guard", &guard).await
}

/// Waits for the sidecar to exit, and starts it again after an outage.
async fn restart_after(world: &World<'_>, host: &Host, outage: Duration) -> Result<()> {
    let has_exited = || !world.with_member(host, Member::is_up);
    wait::until_true(&format!("the exit of {}", host.name), TIMEOUT, has_exited).await?;
    hold_outage(world, host, outage).await;
    world.with_member(host, Member::start)
}

async fn signal_sidecar(
    mut actor: Actor<'_>,
    fault: (FaultKind, &str),
    signal: Signal,
) -> Result<()> {
    let (world, host) = (actor.world, actor.host(PRIMARY));
    on_host(world, host, fault, async {
        process::signal(
            world.with_member(host, |member| member.sidecar_pid())?,
            signal,
        );
        restart_after(world, host, actor.outage()).await
    })
    .await
}

pub(super) async fn kill_sidecar(actor: Actor<'_>) -> Result<()> {
    signal_sidecar(actor, (FaultKind::Kill, "killed sidecar"), Signal::SIGKILL).await
}

pub(super) async fn shut_down_host(actor: Actor<'_>) -> Result<()> {
    signal_sidecar(actor, (FaultKind::Shutdown, "shutdown"), Signal::SIGTERM).await
}

/// The processes of a host. A sidecar that was just started may not be in its namespace yet.
pub(super) fn all_processes(world: &World<'_>, host: &Host) -> Vec<Process> {
    let sidecar = world.with_member(host, |member| member.sidecar_pid().ok());
    let mut processes = host.namespace.processes();
    processes.extend(sidecar.and_then(Process::of));
    processes
}

pub(super) async fn kill_host(mut actor: Actor<'_>) -> Result<()> {
    let (host, outage) = (actor.host(PRIMARY), actor.outage());
    crash(actor.world, host, outage, actor.chance(0.5)).await
}

/// Kills all processes of a host. A silent host does not even reset its connections.
pub(super) async fn crash(
    world: &World<'_>,
    host: &Host,
    outage: Duration,
    is_silent: bool,
) -> Result<()> {
    let crash = async {
        // No process may react to the death of another.
        let processes = all_processes(world, host);
        process::signal_all(&processes, Signal::SIGSTOP);
        process::signal_all(&processes, Signal::SIGKILL);
        host.namespace.kill_all();
        restart_after(world, host, outage).await
    };
    if is_silent {
        let crash = async { with_cut(world, Cut::Host(host.index), crash).await? };
        return on_host(world, host, (FaultKind::Kill, "power failure"), crash).await;
    }
    on_host(world, host, (FaultKind::Kill, "crash"), crash).await
}

pub(super) async fn cancel_commits(actor: Actor<'_>) -> Result<()> {
    interrupt_commits(actor, "pg_cancel_backend").await
}

pub(super) async fn terminate_commits(actor: Actor<'_>) -> Result<()> {
    interrupt_commits(actor, "pg_terminate_backend").await
}

/// Interrupts commits that no standby can receive, and then crashes their primary. A commit that was
/// acknowledged meanwhile is lost.
async fn interrupt_commits(mut actor: Actor<'_>, function: &str) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(1.0));
    let (wait, outage) = (actor.millis(400..900), actor.outage());
    let interrupt = async {
        let sql = format!(
            "SELECT count({function}(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        );
        let session = host.postgres.connect(wait).await?;
        while let Ok(count) = session.value::<i64>(&sql).await {
            let journal = &world.journal;
            journal.count("signals to waiting commits", count.try_into()?);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        anyhow::Ok(())
    };
    let fault = async {
        // The member may be down already.
        let _ = tokio::time::timeout(wait, interrupt).await;
        crash(world, host, outage, false).await
    };
    let cut = Cut::Port(host.index, POSTGRES);
    cut_for(world, slice::from_ref(host), cut, fault).await?
}

pub(super) async fn freeze(mut actor: Actor<'_>) -> Result<()> {
    freeze_for(actor.world, actor.host(PRIMARY), actor.outage()).await
}

async fn freeze_for(world: &World<'_>, host: &Host, outage: Duration) -> Result<()> {
    on_host(world, host, (FaultKind::Freeze, "freeze"), async {
        let _frozen = Freezer::freeze(|| all_processes(world, host))?;
        hold_outage(world, host, outage).await;
        Ok(())
    })
    .await
}

/// Stalls the processes with this title, to prolong a step as a large or busy database would.
pub(super) async fn stall(
    world: &World<'_>,
    host: &Host,
    title: &str,
    time: Duration,
) -> Result<()> {
    on_host(
        world,
        host,
        (FaultKind::Stall, &format!("stalled {title}")),
        async {
            // They may have exited already.
            if let Ok(_frozen) = Freezer::freeze(|| host.processes(title)) {
                world.hold(time).await;
            }
            Ok(())
        },
    )
    .await
}

/// Crashes or freezes 2 hosts, or all.
pub(super) async fn several_hosts(mut actor: Actor<'_>) -> Result<()> {
    let (world, outage, freezes) = (actor.world, actor.outage(), actor.chance(0.5));
    let hosts = world.hosts.iter().cycle().skip(actor.host(PRIMARY).index);
    let faults = hosts
        .take(actor.choose(&[2, world.hosts.len()]))
        .map(|host| async move {
            match freezes {
                true => freeze_for(world, host, outage).await,
                false => crash(world, host, outage, false).await,
            }
        });
    join_all(faults).await.into_iter().collect()
}

fn site_hosts<'a>(world: &'a World<'_>, site: &str) -> impl Iterator<Item = &'a Host> {
    world
        .hosts
        .iter()
        .filter(move |host| world.features.site(host.index) == site)
}

/// Cuts the power of all hosts of a site.
pub(super) async fn lose_site(mut actor: Actor<'_>) -> Result<()> {
    let (world, outage) = (actor.world, actor.outage() + DETECTION_TIME);
    let site = world.features.site(actor.host(PRIMARY).index);
    world.journal.count("sites lost", 1);
    join_all(site_hosts(world, site).map(|host| crash(world, host, outage, true)))
        .await
        .into_iter()
        .collect()
}

/// Breaks the link between the data sites. The witness still reaches both.
pub(super) async fn cut_sites(mut actor: Actor<'_>) -> Result<()> {
    let (world, outage) = (actor.world, actor.outage() + DETECTION_TIME);
    let links = site_hosts(world, "a")
        .flat_map(|one| site_hosts(world, "b").map(|other| Cut::Between(one.index, other.index)));
    join_all(links.map(|cut| cut_for(world, world.data_hosts(), cut, world.hold(outage))))
        .await
        .into_iter()
        .collect()
}

async fn with_cut<T>(world: &World<'_>, cut: Cut, work: impl Future<Output = T>) -> Result<T> {
    let change = |act: &dyn Fn(&Network) -> Result<()>| {
        act(world
            .cluster
            .borrow()
            .network
            .as_ref()
            .context("no network")?)
    };
    change(&|network| network.cut(cut))?;
    let result = work.await;
    change(&|network| network.heal_cut(cut).map(drop))?;
    Ok(result)
}

pub(super) async fn cut_for<T>(
    world: &World<'_>,
    hosts: &[Host],
    cut: Cut,
    hold: impl Future<Output = T>,
) -> Result<T> {
    let names: Vec<_> = hosts.iter().map(|host| host.name.clone()).collect();
    let what = format!("cut {cut:?}");
    world
        .journal
        .fault(
            FaultKind::Network,
            &what,
            &names,
            with_cut(world, cut, hold),
        )
        .await
}

pub(super) async fn isolate(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.host(PRIMARY));
    let cut = actor.choose(&[Cut::Host(host.index), Cut::Isolated(host.index)]);
    cut_for(
        world,
        slice::from_ref(host),
        cut,
        hold_outage(world, host, actor.outage()),
    )
    .await
}

pub(super) async fn partial_cut(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.host(PRIMARY));
    let (one, other) = (host.index, (host.index + 1) % world.hosts.len());
    let cut = actor.choose(&[
        Cut::From(one),
        Cut::To(one),
        Cut::Between(one, other),
        Cut::Port(one, POSTGRES),
        Cut::Port(one, RAFT),
        Cut::Loss(one, 20),
    ]);
    cut_for(
        world,
        slice::from_ref(host),
        cut,
        world.hold(actor.outage()),
    )
    .await
}

/// Isolates the primary until about the moment when its lease expires.
pub(super) async fn lease_lapse(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.host(1.0));
    let hold = world.hold(actor.millis(900..1_600));
    cut_for(
        world,
        slice::from_ref(host),
        Cut::Isolated(host.index),
        hold,
    )
    .await
}

pub(super) async fn blackout(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let hold = world.hold(actor.outage() + Duration::from_secs(1));
    cut_for(world, &world.hosts, Cut::Everything, hold).await
}
