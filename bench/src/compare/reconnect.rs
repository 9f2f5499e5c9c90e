//! Measures how long many TLS clients take to commit again after the loss of the primary's host. All
//! reconnect at once: through a replica's port with pgha, and through HAProxy with Patroni.

use std::time::{Duration, Instant};

use anyhow::Context;
use pgha_harness::sql::{Session, Target};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::patroni::Patroni;
use super::round;
use super::system::{HOSTS, Pgha, Setup, System, SystemName};
use crate::{Figure, Plan, Unit};

const TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const ROUNDS_MAX: usize = 3;

pub(crate) async fn measure(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for &name in &plan.systems {
        figures.extend(match name {
            SystemName::Pgha | SystemName::PghaAsync => measure_system::<Pgha>(plan, name).await?,
            SystemName::Patroni | SystemName::PatroniFast => {
                measure_system::<Patroni>(plan, name).await?
            }
        });
    }
    Ok(figures)
}

async fn measure_system<S: System>(plan: &Plan, name: SystemName) -> anyhow::Result<[Figure; 3]> {
    let mut setup = Setup::loaded(name, plan);
    setup.trusted_tls = true;
    // No pgbench runs.
    setup.load.iter_mut().for_each(|profile| profile.scale = 1);
    let (mut system, clients) = (round::start::<S>(plan, setup).await?, plan.profile.sessions);
    let (mut direct, mut first, mut most) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..plan.rounds.min(ROUNDS_MAX) {
        let primary = round::wait_healthy(&system).await?;
        let port = system.shared_port((primary + 1) % HOSTS).await?;
        port.run("CREATE TABLE IF NOT EXISTS logins ()").await?;
        let postgres = Target {
            tls: port.tls.clone(),
            ..system.postgres(primary)?
        };
        let began = Instant::now();
        let (times, _) = commit_on_all(&postgres, no_sessions(clients)).await?;
        direct.push(until_90_percent(&times, began));
        sleep(round::SETTLE_DELAY).await;

        let (_, sessions) = commit_on_all(&port, no_sessions(clients)).await?;
        sleep(round::SETTLE_DELAY + system.period().mul_f64(rand::random())).await;
        let hosts = system.hosts()?;
        let began = round::cut_power(hosts, primary)?;
        let (times, _) = commit_on_all(&port, sessions.into_iter().map(Some)).await?;
        first.push((times[0] - began).as_secs_f64());
        most.push(until_90_percent(&times, began));
        hosts.network.host(primary).kill_all();
        hosts.network.heal()?;
        system.boot(primary)?;
    }
    system.stop(false);
    let figure = |what, samples| {
        Figure::new(
            format!("{name}, {clients} TLS clients: {what}"),
            Unit::Seconds,
            samples,
        )
    };
    Ok([
        figure("first commit after a host loss", first),
        figure("90% have committed after a host loss", most),
        figure("90% have committed after direct logins, no fault", direct),
    ])
}

fn no_sessions(clients: usize) -> impl Iterator<Item = Option<Session>> {
    std::iter::repeat_with(|| None).take(clients)
}

fn until_90_percent(times: &[Instant], since: Instant) -> f64 {
    (times[(times.len() * 9).div_ceil(10) - 1] - since).as_secs_f64()
}

/// Has every client commit a row in a new session, as soon as its old one is closed. Returns the times
/// of the commits in ascending order, and the new sessions.
async fn commit_on_all(
    port: &Target,
    old: impl Iterator<Item = Option<Session>>,
) -> anyhow::Result<(Vec<Instant>, Vec<Session>)> {
    let clients = JoinSet::from_iter(old.map(|old| commit_in_new_session(port.clone(), old)));
    let done = timeout(TIMEOUT, clients.join_all()).await;
    let done = done.context("some clients did not commit")?.into_iter();
    let (mut times, sessions): (Vec<_>, _) = done.collect::<anyhow::Result<_>>()?;
    anyhow::ensure!(!times.is_empty(), "--sessions must be at least 1");
    times.sort_unstable();
    Ok((times, sessions))
}

async fn commit_in_new_session(
    port: Target,
    old: Option<Session>,
) -> anyhow::Result<(Instant, Session)> {
    if let Some(mut old) = old {
        old.wait_closed(TIMEOUT).await?;
    }
    loop {
        if let Ok(session) = port.connect(TIMEOUT).await
            && session
                .client()
                .batch_execute("INSERT INTO logins DEFAULT VALUES")
                .await
                .is_ok()
        {
            return Ok((Instant::now(), session));
        }
        sleep(RETRY_DELAY).await;
    }
}
