//! One fault under load, measured in the same way for every system.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::sys::signal::Signal;
use pgha_harness::hiccup::{Hiccup, Hosts};
use pgha_harness::load::{self, Attempt, Load, LoadOptions};
use pgha_harness::netns::Cut;
use pgha_harness::{checker, process, wait};
use serde::Serialize;
use tokio::time::sleep;

use super::journal::{self, Change};
use super::loaded::Saturation;
use super::profile::Profile;
use super::scenario::{Fault, Scenario, Targets};
use super::system::{HOSTS, Setup, System};
use crate::{Plan, idle};

const TIMEOUT: Duration = Duration::from_secs(180);
/// A permanent fault is ended after this if no failover comes.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for a restarted voter to vote again, and for late reactions to a fault.
pub(super) const SETTLE_DELAY: Duration = Duration::from_secs(3);
const ROWS: usize = 30;

/// What a fault cost.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Sample {
    /// The longest time without an acknowledged row that was kept.
    pub(super) gap_s: f64,
    /// When that gap began, counted from the fault or the switchover command.
    gap_from_s: f64,
    /// A permanent fault was ended without a failover, so the gap is only a lower bound.
    pub(super) timed_out: bool,
    /// The long-lived session on the primary's host was ended.
    pub(super) session_ended: bool,
    /// Acknowledged rows that are missing afterwards.
    pub(super) lost_rows: usize,
    pub(super) primary: Primary,
    /// Rows per second in the second half of a partial failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rows_per_s: Option<f64>,
    /// pgbench's transactions per second before the fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    tps: Option<f64>,
    /// Why a switchover was refused or counts as a failover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) switchover_error: Option<String>,
    /// The entries that the round added to pgha's journal.
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Vec<Change>>,
}

/// What became of the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Primary {
    Kept,
    Restarted,
    Replaced,
}

/// The host of the primary, and its postmaster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Server {
    host: usize,
    pid: i32,
}

/// Starts a cluster, and fills it if it is to be loaded.
pub(super) async fn start<S: System>(plan: &Plan, setup: Setup) -> anyhow::Result<S> {
    // The members inherit the limit of open files.
    idle::raise_limits()?;
    let system = S::start(plan, setup).await?;
    let ready = async {
        let primary = wait_healthy(&system).await?;
        match setup.load {
            Some(profile) => profile.initialize(&system, primary).await,
            None => Ok(()),
        }
    };
    if let Err(error) = ready.await {
        system.stop(true);
        return Err(error);
    }
    Ok(system)
}

/// Waits for a healthy cluster, and returns the primary's host.
pub(super) async fn wait_healthy(system: &impl System) -> anyhow::Result<usize> {
    Ok(wait_for_primary(system, None).await?.host)
}

/// Waits for a healthy cluster whose primary is not `former`.
async fn wait_for_primary(system: &impl System, former: Option<Server>) -> anyhow::Result<Server> {
    wait::until("a healthy cluster", TIMEOUT, || async {
        let host = system.healthy_primary().await?;
        let pid = system.postmaster_pid(host)?;
        let server = Server { host, pid };
        anyhow::ensure!(Some(server) != former, "the primary is the same");
        Ok(server)
    })
    .await
}

/// The clients. Each inserts a row every 10 ms at port 5432 of one host.
struct Clients {
    /// One for each host. It reconnects after a second without an answer, and keeps trying on a
    /// standby.
    reconnecting: Vec<Load>,
    /// A client on the primary's host that never abandons its session.
    long_lived: Load,
    timeline: Option<u32>,
}

impl Clients {
    async fn start(system: &impl System, primary: usize, round: i32) -> anyhow::Result<Self> {
        let port = system.port(primary)?;
        port.run(load::TABLE).await?;
        port.run("TRUNCATE pgha_load").await?;
        let options = |writer: usize, host| {
            let writer = round * 10 + i32::try_from(writer)?;
            anyhow::Ok(LoadOptions {
                positions: false,
                awaits_promotion: true,
                ..LoadOptions::new(writer, vec![system.port(host)?])
            })
        };
        let long_lived = Load::resume(LoadOptions {
            statement_timeout: TIMEOUT,
            ..options(HOSTS, primary)?
        });
        let reconnecting = (0..HOSTS).map(|host| options(host, host).map(Load::resume));
        let reconnecting = reconnecting.collect::<anyhow::Result<_>>()?;
        long_lived.wait_for_rows(ROWS, TIMEOUT).await?;
        Ok(Self {
            timeline: long_lived.rows().first().and_then(|row| row.timeline),
            reconnecting,
            long_lived,
        })
    }

    /// All acknowledged rows with their times.
    fn rows(&self) -> Vec<(Instant, Attempt)> {
        let all = self.reconnecting.iter().chain([&self.long_lived]);
        all.flat_map(|load| {
            let timed = |row: Attempt| (load.origin() + row.ended, row);
            load.rows().into_iter().map(timed)
        })
        .collect()
    }

    /// Waits for a write on a later timeline. Returns true if none came in time.
    async fn failover_times_out(&self) -> bool {
        let promoted = || self.rows().iter().any(|row| row.1.timeline > self.timeline);
        wait::until_true("a failover", FAILOVER_TIMEOUT, promoted)
            .await
            .is_err()
    }

    async fn await_writes(&self) -> anyhow::Result<()> {
        let goal = self.rows().len() + ROWS;
        wait::until_true("writes", TIMEOUT, || self.rows().len() >= goal).await
    }

    /// Waits until the long-lived session has written again or was terminated. Returns true if it
    /// was terminated.
    async fn session_ended(&self) -> anyhow::Result<bool> {
        let (load, before) = (&self.long_lived, self.long_lived.acknowledged());
        let is_known = || load.failed() > 0 || load.acknowledged() > before;
        wait::until_true("the long-lived session", TIMEOUT, is_known).await?;
        Ok(load.failed() > 0)
    }
}

/// Runs one round. Each round on a cluster needs a distinct `number`.
pub(super) async fn run<S: System>(
    system: &mut S,
    scenario: Scenario,
    load: Option<Profile>,
    number: i32,
) -> anyhow::Result<Sample> {
    let before = wait_for_primary(system, None).await?;
    let known = system.history().await?.unwrap_or_default();
    let clients = Clients::start(system, before.host, number).await?;
    sleep(system.period().mul_f64(rand::random())).await;
    let (mut saturation, mut tps) = (None, None);
    if let Some(profile) = load {
        let running = saturation.insert(Saturation::start(system, before.host, profile).await?);
        sleep(Duration::from_secs(profile.warm_up_seconds)).await;
        tps = Some(running.tps().await?);
    }
    let fault = scenario.fault(targets(system, before.host).await?);
    let began = Instant::now();
    let is_switchover = matches!(fault, Fault::Switchover);
    let (timed_out, mut switchover_error) = match inject(system, fault, before, &clients).await {
        Err(error) if is_switchover => (false, Some(format!("{error:#}"))),
        injected => (injected?, None),
    };
    let must_change = matches!(fault, Fault::Crash) || is_switchover && switchover_error.is_none();
    wait_for_primary(system, must_change.then_some(before)).await?;
    sleep(SETTLE_DELAY).await;
    let after = wait_for_primary(system, None).await?;
    clients.await_writes().await?;
    let session_ended = after != before || clients.session_ended().await?;
    let rows = clients.rows();
    drop((clients, saturation));
    let present = checker::read_rows(&system.port(after.host)?).await?;
    let (gap, lost_rows) = gap_and_loss(&rows, &present, began)?;
    let changes = system
        .history()
        .await?
        .map(|all| journal::changes_since(&known, all));
    if is_switchover
        && changes
            .as_deref()
            .is_some_and(|it| !journal::is_switchover(it))
    {
        switchover_error.get_or_insert_with(|| "the journal shows a failover".to_owned());
    }
    let seconds = |time: Duration| time.as_millis() as f64 / 1000.0;
    let second_half = began + FAILOVER_TIMEOUT / 2..began + FAILOVER_TIMEOUT;
    let late_rows = rows
        .iter()
        .filter(|(at, _)| second_half.contains(at))
        .count();
    Ok(Sample {
        rows_per_s: matches!(fault, Fault::Partial(_))
            .then(|| late_rows as f64 / seconds(FAILOVER_TIMEOUT / 2)),
        gap_s: seconds(gap.end - gap.start),
        gap_from_s: seconds(gap.start.saturating_duration_since(began)),
        tps,
        switchover_error,
        changes,
        timed_out,
        session_ended,
        lost_rows,
        primary: match (after.host == before.host, after == before) {
            (_, true) => Primary::Kept,
            (true, false) => Primary::Restarted,
            (false, false) => Primary::Replaced,
        },
    })
}

async fn targets(system: &impl System, primary: usize) -> anyhow::Result<Targets> {
    let postgres = system.postgres(primary)?;
    // The members are named n1, n2 and n3.
    let sql = "SELECT right(application_name, 1)::int - 1 FROM pg_stat_replication \
        ORDER BY sync_state = 'async' LIMIT 1";
    let oldest_client = "SELECT pid FROM pg_stat_activity WHERE application_name = 'pgha-chaos' \
        ORDER BY backend_start LIMIT 1";
    Ok(Targets {
        primary,
        standby: postgres.value::<i32>(sql).await?.try_into()?,
        postgres_port: postgres.address.port(),
        backend: postgres.value(oldest_client).await?,
    })
}

/// Injects the fault and ends it. Returns true if a failover was awaited and did not come.
async fn inject(
    system: &mut impl System,
    fault: Fault,
    primary: Server,
    clients: &Clients,
) -> anyhow::Result<bool> {
    let hosts = system.hosts()?;
    let mut timed_out = false;
    match fault {
        Fault::Crash => kill(primary.pid).await,
        Fault::BackendCrash(pid) => kill(pid).await,
        Fault::Switchover => system.switchover(primary.host).await,
        Fault::Timed(hiccup, ms) => hiccup.run(hosts, Duration::from_millis(ms)).await,
        Fault::Partial(cut) => Hiccup::Links(cut).run(hosts, FAILOVER_TIMEOUT).await,
        Fault::UntilFailover(hiccup) => {
            let active = hiccup.begin(hosts).await?;
            timed_out = clients.failover_times_out().await;
            active.end(hosts)
        }
        Fault::HostLoss(condition) => {
            let mut active = None;
            if let Some(condition) = condition {
                active = Some(condition.begin(hosts).await?);
                sleep(SETTLE_DELAY).await;
            }
            cut_power(hosts, primary.host)?;
            timed_out = clients.failover_times_out().await;
            hosts.network.host(primary.host).kill_all();
            active.map_or(Ok(()), |active| active.end(hosts))?;
            hosts.network.heal()?;
            system.boot(primary.host)
        }
    }?;
    Ok(timed_out)
}

async fn kill(pid: i32) -> anyhow::Result<()> {
    process::signal(pid, Signal::SIGKILL);
    // Polling the status would take processor time from the recovery.
    sleep(Duration::from_secs(2)).await;
    Ok(())
}

/// A host without power closes no connection, and its processes take no CPU time from the other hosts
/// by exiting. Returns when it was disconnected.
pub(super) fn cut_power(hosts: Hosts<'_>, host: usize) -> anyhow::Result<Instant> {
    let processes = hosts.network.host(host).processes();
    hosts.network.cut(Cut::Host(host))?;
    let cut_at = Instant::now();
    process::signal_all(&processes, Signal::SIGSTOP);
    Ok(cut_at)
}

/// Returns the longest gap that ends after `since`, and the number of lost rows. A lost row does
/// not end a gap.
fn gap_and_loss(
    rows: &[(Instant, Attempt)],
    present: &BTreeSet<(i32, i64)>,
    since: Instant,
) -> anyhow::Result<(Range<Instant>, usize)> {
    let is_kept = |row: &Attempt| present.contains(&(row.writer, row.number));
    let kept = rows.iter().filter(|(_, row)| is_kept(row));
    let mut times: Vec<Instant> = kept.map(|(at, _)| *at).collect();
    times.sort_unstable();
    let later = times.windows(2).filter(|pair| pair[1] > since);
    let gap = later
        .map(|pair| pair[0]..pair[1])
        .max_by_key(|gap| gap.end - gap.start);
    Ok((gap.context("no row was kept")?, rows.len() - times.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgha_harness::load::Outcome;

    #[test]
    fn a_lost_row_is_counted_and_does_not_end_the_gap() -> anyhow::Result<()> {
        let origin = Instant::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let row = |(seconds, number)| {
            let row = Attempt {
                writer: 1,
                number,
                sent: Duration::ZERO,
                ended: Duration::ZERO,
                outcome: Outcome::Acknowledged,
                before_commit: None,
                after_commit: None,
                timeline: None,
            };
            (at(seconds), row)
        };
        let rows = [(0, 1), (9, 2), (11, 3), (12, 4), (13, 5)].map(row);
        let present = [1, 2, 4, 5].map(|number| (1, number)).into();
        let measured = gap_and_loss(&rows, &present, at(10))?;
        assert_eq!(measured, (at(9)..at(12), 1));
        Ok(())
    }
}
