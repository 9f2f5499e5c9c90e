//! Measures what a cluster costs while one client writes a row each second.

use std::time::Duration;

use anyhow::Context;
use futures_util::future::try_join_all;
use pgha_harness::process;
use pgha_harness::sql::Session;
use tokio::time::{Instant, sleep};

use super::{Sink, Subject, TIMEOUT};
use crate::idle::total_cpu_time;
use crate::{Figure, Unit};

const SETTLE_DELAY: Duration = Duration::from_secs(15);
const MEASURE_DURATION: Duration = Duration::from_secs(50);
/// Autovacuum's workers do not count as sessions.
const LOGINS: &str = "SELECT sum(sessions)::float8 FROM pg_stat_database";
const CONNECTIONS: &str =
    "SELECT count(*)::float8 FROM pg_stat_activity WHERE application_name = 'pgha'";

pub(super) async fn measure(
    subject: &mut Subject,
    shrink: u32,
    add: &mut Sink<'_>,
) -> anyhow::Result<()> {
    let client = subject.client(&[], 1000)?;
    let cluster = &subject.cluster;
    let (mut sessions, mut sidecars) = (Vec::new(), Vec::new());
    for member in &cluster.members {
        sessions.push(cluster.direct(&member.name)?.connect(TIMEOUT).await?);
        sidecars.push(member.sidecar_pid()?);
    }
    let on_each = |sql| {
        try_join_all(
            sessions
                .iter()
                .map(move |it: &Session| it.value::<f64>(sql)),
        )
    };
    let cpu_times = || -> anyhow::Result<Vec<f64>> {
        let each = sidecars.iter().map(|pid| process::cpu_time(*pid));
        each.chain([Some(
            total_cpu_time(cluster) / u32::try_from(sidecars.len())?,
        )])
        .map(|time| Ok(time.context("a sidecar is gone")?.as_secs_f64()))
        .collect()
    };
    sleep(SETTLE_DELAY / shrink).await;
    let (began, logins, cpu) = (Instant::now(), on_each(LOGINS).await?, cpu_times()?);
    sleep(MEASURE_DURATION / shrink).await;
    let rates = |before: Vec<f64>, after: Vec<f64>, unit: f64| {
        let each = before.into_iter().zip(after);
        Vec::from_iter(
            each.map(|(before, after)| (after - before) * unit / began.elapsed().as_secs_f64()),
        )
    };
    let mut cpu = rates(cpu, cpu_times()?, 100.0);
    let per_member = cpu.split_off(sidecars.len());
    add(Figure::new("idle sidecar, CPU", Unit::Percent, cpu));
    add(Figure::new(
        "idle member with PostgreSQL, CPU",
        Unit::Percent,
        per_member,
    ));
    let memory = sidecars.iter().filter_map(|pid| process::memory(*pid));
    let memory = memory.map(|it| it.anonymous as f64).collect();
    add(Figure::new(
        "idle sidecar, anonymous memory",
        Unit::Bytes,
        memory,
    ));
    let logins = rates(logins, on_each(LOGINS).await?, 60.0);
    add(Figure::new("logins a minute", Unit::Count, logins));
    add(Figure::new(
        "pgha's connections",
        Unit::Count,
        on_each(CONNECTIONS).await?,
    ));
    client.stop().await.map(drop)
}
