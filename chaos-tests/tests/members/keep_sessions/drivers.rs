//! Applications that neither retry nor reconnect keep running while every host is rebooted.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use futures_util::future::select_all;
use pgha_harness::{Cluster, wait};
use tokio::process::{Child, Command};

use super::client::Client;
use super::{LONG_LEASE_MS, Proxy, options};
use crate::helpers::{TIMEOUT, skip_if_missing};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/tenants");
const SESSIONS_PER_DRIVER: usize = 3;
const SCHEMA: &str = "
    CREATE ROLE app;
    CREATE SCHEMA shop AUTHORIZATION app;
    CREATE TABLE shop.orders (
        number int, tenant text DEFAULT current_setting('app.tenant'), at timestamptz DEFAULT now());
    CREATE INDEX ON shop.orders (tenant);
    GRANT ALL ON shop.orders TO app;
    ALTER TABLE shop.orders ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON shop.orders USING (tenant = current_setting('app.tenant'))";

/// A driver's name, where Debian installs it, and the command that runs its application.
const DRIVERS: [(&str, &str, &str); 4] = [
    (
        "psycopg",
        "/usr/lib/python3/dist-packages/psycopg",
        "/usr/bin/python3 psycopg_tenants.py",
    ),
    (
        "asyncpg",
        "/usr/lib/python3/dist-packages/asyncpg",
        "/usr/bin/python3 asyncpg_tenants.py",
    ),
    (
        "JDBC",
        JDBC,
        "java -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC Tenants.java",
    ),
    (
        "lib/pq",
        "/usr/share/gocode/src/github.com/lib/pq",
        "go run tenants.go",
    ),
];
const JDBC: &str = "/usr/share/java/postgresql.jar";

/// Starts an application. It runs until its stdin is closed, and exits at its first error.
fn start(line: &str, proxy: &Proxy) -> anyhow::Result<Child> {
    let (program, arguments) = line.split_once(' ').context("no arguments")?;
    let mut command = Command::new(program);
    command
        .args(arguments.split(' '))
        .arg(SESSIONS_PER_DRIVER.to_string());
    command.envs([
        ("PGHOST", "127.0.0.1"),
        ("PGPORT", &proxy.read_write.address.port().to_string()),
        ("PGUSER", "postgres"),
        ("PGDATABASE", "postgres"),
        ("PGPASSWORD", &proxy.read_write.password),
        ("CLASSPATH", JDBC),
        ("GO111MODULE", "off"),
        ("GOPATH", "/usr/share/gocode"),
    ]);
    command.env("GOCACHE", Path::new(env!("CARGO_TARGET_TMPDIR")).join("go"));
    command
        .current_dir(SOURCES)
        .stdin(Stdio::piped())
        .kill_on_drop(true);
    command.spawn().with_context(|| line.to_owned())
}

/// Waits until every session has written enough new rows for its driver to prepare the statements.
async fn until_progress(cluster: &Cluster, sessions: usize) -> anyhow::Result<()> {
    let session = cluster.read_write("n1")?.connect(TIMEOUT).await?;
    let now: String = session.value("SELECT now()::text").await?;
    let active = format!(
        "SELECT tenant FROM shop.orders WHERE at > '{now}' GROUP BY 1 HAVING count(*) >= 10"
    );
    wait::until("new rows of every tenant", TIMEOUT, || async {
        let tenants: Vec<String> = session
            .rows(&active)
            .await?
            .iter()
            .map(|row| row.get(0))
            .collect();
        ensure!(tenants.len() == sessions, "only of {tenants:?}");
        Ok(())
    })
    .await
}

async fn reboot_all(cluster: &mut Cluster, sessions: usize) -> anyhow::Result<()> {
    let mut remaining = cluster.names();
    loop {
        until_progress(cluster, sessions).await?;
        // Taking the primary whenever possible moves the sessions most often.
        let primary = cluster.primary().await?;
        let Some(name) = remaining.take(&primary).or_else(|| remaining.pop_first()) else {
            return Ok(());
        };
        let status = cluster.member_mut(&name)?.stop(TIMEOUT).await?;
        ensure!(status.success(), "{name}: {status}");
        cluster.wait_primary_other_than(&name, TIMEOUT).await?;
        cluster.restart_stopped()?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_driver_notices_a_reboot_of_every_host() -> anyhow::Result<()> {
    let mut drivers = DRIVERS.to_vec();
    drivers.retain(|(name, path, _)| !skip_if_missing(name, path));
    if drivers.is_empty() {
        return Ok(());
    }
    let mut cluster = Cluster::start_with(options(3, LONG_LEASE_MS).with_tls()).await?;
    let proxy = Proxy::start(&mut cluster, &[]).await?;
    Client::connect(&proxy.read_write)
        .await?
        .run(SCHEMA)
        .await?;
    let applications = drivers.iter().map(|(_, _, line)| start(line, &proxy));
    let mut applications = applications.collect::<anyhow::Result<Vec<_>>>()?;
    // `wait` would close them.
    let inputs: Vec<_> = applications.iter_mut().map(|it| it.stdin.take()).collect();
    let sessions = drivers.len() * SESSIONS_PER_DRIVER;

    let first_exit = select_all(applications.iter_mut().map(|it| Box::pin(it.wait())));
    tokio::select! {
        rebooted = reboot_all(&mut cluster, sessions) => rebooted?,
        (status, index, _) = first_exit => anyhow::bail!("{}: {}", drivers[index].0, status?),
    }
    drop(inputs);
    for (mut application, (name, ..)) in applications.into_iter().zip(drivers) {
        let status = tokio::time::timeout(TIMEOUT, application.wait()).await??;
        ensure!(status.success(), "{name}: {status}");
    }
    // One more session created the schema.
    proxy
        .until_metric("pgha_proxy_sessions_total", u32::try_from(sessions)? + 1)
        .await?;
    let reasons = proxy.reasons().await?;
    ensure!(
        reasons.keys().eq(["idle"]) && reasons["idle"] >= 2 * sessions as u64,
        "{reasons:?}"
    );
    cluster.finish();
    Ok(())
}
