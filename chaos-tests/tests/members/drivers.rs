//! What applications see of a switchover and a failover, per driver. Checks the table in
//! `docs/connect.md` against applications that follow its advice.

#[path = "../../clients/mod.rs"]
mod clients;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use clients::{Clients, Driver, PYTHON, Ports, missing_packages, python_with_wheels};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, skip, wait};

use crate::helpers::kill_primary;

const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/connect.md");
const TIMEOUT: Duration = Duration::from_secs(240);
const SWITCHOVERS: usize = 10;
const FAILOVERS: usize = 5;
/// The longest that a transaction and its retries may take, for each column of the table.
const MAX_GAP_SECONDS: [f64; 4] = [11.0, 9.0, 10.0, 12.0];

const PSYCOPG: Driver = ("psycopg", "psycopg_client.py", "plain");
const ASYNCPG_POOL: Driver = ("asyncpg pool", "asyncpg_client.py", "pool");
const TOKIO_POSTGRES: Driver = ("tokio-postgres", "", "plain");
const DRIVERS: [Driver; 7] = [
    PSYCOPG,
    ("psycopg_pool", "psycopg_client.py", "pool"),
    ("asyncpg", "asyncpg_client.py", "plain"),
    ASYNCPG_POOL,
    ("JDBC", "Jdbc.java", "plain"),
    ("HikariCP", "Jdbc.java", "pool"),
    TOKIO_POSTGRES,
];

/// Returns a driver's cell in the documented table. Each error that an application may see is in
/// backticks.
fn cell(driver: &str, column: usize) -> anyhow::Result<String> {
    let page = std::fs::read_to_string(MANUAL)?;
    let above = |line: &&str| !line.starts_with("| Driver | Switchover |");
    let mut table = page.lines().skip_while(above);
    let start = format!("| {driver} |");
    let line = table.find(|line| line.starts_with(&start));
    let cell = line.and_then(|line| line.split('|').nth(column + 2));
    cell.map(str::to_owned)
        .with_context(|| format!("docs/connect.md has no column {column} for {driver}"))
}

/// The newest row of each client.
async fn latest_rows(port: &Target) -> anyhow::Result<BTreeMap<(String, i32), i32>> {
    let session = port.connect(TIMEOUT).await?;
    let rows = "SELECT source, client, max(number) FROM driver_rows GROUP BY 1, 2";
    let rows = session.rows(rows).await?;
    Ok(rows
        .iter()
        .map(|row| ((row.get(0), row.get(1)), row.get(2)))
        .collect())
}

/// Waits until each client has written a new row.
async fn wait_for_all_clients(port: &Target, clients: usize) -> anyhow::Result<()> {
    let before = wait::until("the rows", TIMEOUT, || latest_rows(port)).await?;
    wait::until("a new row of each client", TIMEOUT, || async {
        let now = latest_rows(port).await?;
        let mut sources = BTreeMap::<&str, usize>::new();
        for (source, _) in now.keys() {
            *sources.entry(source).or_default() += 1;
        }
        ensure!(now.len() == clients, "of {clients} clients: {sources:?}");
        let late = now
            .iter()
            .find(|(client, row)| before.get(client) == Some(row));
        ensure!(late.is_none(), "{late:?}");
        Ok(())
    })
    .await
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Event {
    Switchover,
    Failover,
}

/// Runs clients through the events, and returns the deviations from the documentation.
async fn run_events(
    cluster: &mut Cluster,
    clients: Vec<(Clients, usize)>,
    event: Event,
    times: usize,
) -> anyhow::Result<Vec<String>> {
    let count = clients.iter().map(|(_, count)| count).sum();
    let port = |cluster: &Cluster| cluster.read_write(&cluster.members[0].name);
    for _ in 0..times {
        wait_for_all_clients(&port(cluster)?, count).await?;
        match event {
            Event::Switchover => cluster
                .ctl()
                .run_ok(&["switchover", "--yes"])
                .await
                .map(drop)?,
            Event::Failover => {
                let primary = cluster.primary().await?;
                kill_primary(cluster, &primary).await?;
            }
        }
        cluster.restart_stopped()?;
        wait_for_all_clients(&port(cluster)?, count).await?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
    let mut mismatches = Vec::new();
    for (clients, _) in clients {
        let (driver, ports, source) = (clients.driver.0, clients.ports, clients.source());
        let stats = clients.stop().await?;
        println!("{event:?} {source}: {stats:?}");
        let rows = format!("SELECT count(*) FROM driver_rows WHERE source = '{source}'");
        let rows: i64 = port(cluster)?.value(&rows).await?;
        ensure!(
            u64::try_from(rows)? == stats.rows,
            "{source}: {rows} rows, {stats:?}"
        );
        let column = 2 * usize::from(ports == "pooler") + usize::from(event == Event::Failover);
        let described = cell(driver, column)?;
        let listed: BTreeSet<&str> = described.split('`').skip(1).step_by(2).collect();
        let codes = stats.errors.keys().chain(stats.refused.keys());
        let unlisted: Vec<&String> = codes
            .filter(|code| !listed.contains(code.as_str()))
            .collect();
        let longest = MAX_GAP_SECONDS[column];
        if !unlisted.is_empty() || stats.longest_gap as f64 > longest * 1000.0 {
            mismatches.push(format!(
                "{event:?} {source}: {unlisted:?} not in {listed:?}, {stats:?}"
            ));
        }
    }
    port(cluster)?.run("TRUNCATE driver_rows").await?;
    Ok(mismatches)
}

const ROWS: &str = "CREATE TABLE driver_rows (source text, client int, number int, PRIMARY KEY (source, client, number))";

/// The read-write ports, without and with TLS.
fn read_write(cluster: &Cluster) -> anyhow::Result<[Ports; 2]> {
    let plain = Ports {
        name: "plain",
        targets: cluster.read_write_except(&[])?,
        certificate: None,
    };
    let mut encrypted = Ports {
        name: "TLS",
        certificate: cluster
            .certificate
            .as_ref()
            .map(|made| made.certificate.clone()),
        ..plain.clone()
    };
    for target in &mut encrypted.targets {
        target.tls = Some(cluster.tls()?);
    }
    Ok([plain, encrypted])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drivers_handle_a_switchover_as_documented() -> anyhow::Result<()> {
    const EACH: usize = 5;
    let mut cluster = Cluster::start_with(ClusterOptions::new(2).with_tls()).await?;
    let [plain, encrypted] = read_write(&cluster)?;
    plain.targets[0].run(ROWS).await?;
    let mut clients = Vec::new();
    for (driver, ports) in [
        (PSYCOPG, &plain),
        (ASYNCPG_POOL, &plain),
        (TOKIO_POSTGRES, &encrypted),
    ] {
        match missing_packages(driver, Path::new(PYTHON)) {
            Some(packages) => skip::report(driver.0, packages),
            None => {
                let started = Clients::start(driver, ports, EACH, 1000, Path::new(PYTHON))?;
                clients.push((started, EACH));
            }
        }
    }
    let mismatches = run_events(&mut cluster, clients, Event::Switchover, 1).await?;
    ensure!(
        mismatches.is_empty(),
        "unlike docs/connect.md: {mismatches:#?}"
    );
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make members-long"]
async fn every_driver_behaves_as_documented() -> anyhow::Result<()> {
    /// How a driver's 50 clients are split over the kinds of port.
    const SHARES: [usize; 3] = [17, 17, 16];
    /// Long enough that two cores can serve all clients.
    const IDLE_MS: u64 = 5000;
    let python = match python_with_wheels().await {
        Ok(python) => python,
        Err(why) => {
            skip::report("the drivers of PyPI", format!("{why:#}"));
            PYTHON.into()
        }
    };
    let options = ClusterOptions::new(3).with_tls();
    // No acknowledged row may be lost.
    let options = options.initial("sync.mode", "sync");
    let mut cluster =
        Cluster::prepare(options.initial("postgres.parameters.max_connections", 500))?;
    let mut poolers = Vec::new();
    for member in &mut cluster.members {
        let address = SocketAddr::from(([127, 0, 0, 1], cluster.ports.take()?));
        member.set_flag("--pooler-listen", &address.to_string());
        member.set_flag("--pooler-mode", "transaction");
        member.start()?;
        poolers.push(address);
    }
    cluster.wait_healthy(TIMEOUT).await?;
    let [plain, encrypted] = read_write(&cluster)?;
    let mut pooled = Ports {
        name: "pooler",
        ..encrypted.clone()
    };
    for (target, address) in pooled.targets.iter_mut().zip(poolers) {
        target.address = address;
    }
    plain.targets[0].run(ROWS).await?;
    let mut mismatches = Vec::new();
    for (event, times) in [
        (Event::Switchover, SWITCHOVERS),
        (Event::Failover, FAILOVERS),
    ] {
        let mut clients = Vec::new();
        for driver in DRIVERS {
            if let Some(packages) = missing_packages(driver, &python) {
                skip::report(driver.0, packages);
                continue;
            }
            for (ports, count) in [&plain, &encrypted, &pooled].into_iter().zip(SHARES) {
                clients.push((
                    Clients::start(driver, ports, count, IDLE_MS, &python)?,
                    count,
                ));
            }
        }
        mismatches.extend(run_events(&mut cluster, clients, event, times).await?);
    }
    ensure!(
        mismatches.is_empty(),
        "unlike docs/connect.md: {mismatches:#?}"
    );
    cluster.finish();
    Ok(())
}
