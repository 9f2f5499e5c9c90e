//! Switchovers and restarts.

use anyhow::{Context, ensure};
use pgha_core::decide::IDLE_MIN;
use pgha_harness::{Cluster, wait};
use serde_json::{Value, json};

use super::cases::{Cases, INSERT, SCHEMA, Stop, Tenant};
use super::client::Client;
use super::client::Request::{CopyIn, Simple};
use super::{LONG_LEASE_MS, Proxy, options, session_status, until_waiting};
use crate::helpers::{TIMEOUT, until_value};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_survive_a_switchover_and_a_restart() -> anyhow::Result<()> {
    let options = options(2, LONG_LEASE_MS)
        .with_tls()
        .initial("rehearse.wait", 0);
    let mut cluster = Cluster::start_with(options).await?;
    let proxy = Proxy::start(&mut cluster, &["--sslmode", "require"]).await?;
    Client::connect(&proxy.read_write)
        .await?
        .run(SCHEMA)
        .await?;

    let primary = cluster.primary().await?;
    for command in [
        &["restart", &primary, "--in-place", "--yes"][..],
        &["switchover", "--yes"],
    ] {
        let stopped = stop_primary(&cluster, &proxy, command).await;
        stopped.with_context(|| format!("{command:?}"))?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
    rehearse(&cluster, &proxy).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_sessions_leave_early_and_return_when_they_are_used() -> anyhow::Result<()> {
    let options = options(2, LONG_LEASE_MS).initial("postgres.parameters.max_connections", 200);
    let mut cluster = Cluster::start_with(options).await?;
    let proxy = Proxy::start(&mut cluster, &[]).await?;
    let direct = cluster.direct(&cluster.primary().await?)?;
    direct.run(SCHEMA).await?;
    let mut used = Tenant::connect(&proxy.read_write, "used").await?;
    let mut unused = Tenant::connect(&proxy.read_write, "unused").await?;
    let backend = used.client.run("SELECT pg_backend_pid()").await?;
    let mut crowd = Vec::new();
    for _ in 0..180 {
        crowd.push(direct.connect(TIMEOUT).await?);
    }
    tokio::time::sleep(IDLE_MIN).await;
    let meanwhile = async {
        let attached = format!("SELECT {backend} IN (SELECT pid FROM pg_stat_activity)");
        until_value(&direct, &attached, &false).await?;
        // A falling number of sessions prolongs this stage.
        crowd.truncate(170);
        let port = used.client.run("SHOW port").await?;
        ensure!(
            port == direct.address.port().to_string(),
            "it waited for the next primary"
        );
        used.client.run(INSERT).await
    };
    let ctl = cluster.ctl();
    tokio::try_join!(ctl.run_ok(&["switchover", "--yes"]), meanwhile)?;
    used.assert_intact(1).await?;
    unused.assert_intact(0).await?;
    cluster.finish();
    Ok(())
}

async fn stop_primary(cluster: &Cluster, proxy: &Proxy, command: &[&str]) -> anyhow::Result<()> {
    let (label, primary) = (command[0], cluster.primary().await?);
    let direct = cluster.direct(&primary)?;
    let mut held = Tenant::connect(&proxy.read_write, &format!("{label}-held")).await?;
    let backend = held.client.run("SELECT pg_backend_pid()").await?;
    let mut finishing = Tenant::connect(&proxy.read_write, &format!("{label}-finishing")).await?;
    finishing.client.run("BEGIN").await?;
    finishing.client.run(INSERT).await?;
    let cases = Cases::start(proxy, &direct, label).await?;

    // One of the cases never ends its transaction, so the drain lasts until its timeout.
    let during_drain = async {
        wait::until("the drain", TIMEOUT, || async {
            session_status(cluster, &primary)
                .await?
                .drain
                .context("not requested")
        })
        .await?;
        cases.release_early().await?;
        cases.release_late().await?;
        let attached = format!("SELECT {backend} IN (SELECT pid FROM pg_stat_activity)");
        until_value(&direct, &attached, &false).await?;
        held.client.send(Simple(INSERT)).await;
        finishing.client.run(INSERT).await?;
        finishing.client.run("COMMIT").await
    };
    let ctl = cluster.ctl();
    let (output, _) = tokio::try_join!(ctl.run(command), during_drain)?;
    let names_holders = ["the advisory locks of process", "(application \"kept\")"]
        .iter()
        .all(|text| output.stderr.contains(text));
    ensure!(output.code == 0 && names_holders, "{output:?}");

    cases.check(proxy, Stop::Planned).await?;
    finishing.assert_intact(2).await?;
    held.client.receive().await?.text()?;
    held.assert_intact(1).await
}

/// The drill counts the sessions, and a session that has moved can still copy and cancel.
async fn rehearse(cluster: &Cluster, proxy: &Proxy) -> anyhow::Result<()> {
    let mut kept = Client::connect(&proxy.read_write).await?;
    kept.run("CREATE TABLE numbers (n int); CREATE USER rotated PASSWORD 'old'")
        .await?;
    let numbers: String = (0..20_000).map(|n| format!("{n}\n")).collect();
    let copy = CopyIn("COPY numbers FROM STDIN", &numbers);
    kept.request(copy).await?.text()?;
    let mut listener = Client::connect(&proxy.read_write).await?;
    listener.run("LISTEN jobs").await?;
    let mut rotated = Client::connect_as(&proxy.read_write, "rotated", "old").await?;
    kept.run("ALTER USER rotated PASSWORD 'new'").await?;
    proxy.until_metric("pgha_proxy_sessions_now", 3).await?;

    let report: Value = cluster.ctl().json(&["rehearse", "--yes"]).await?;
    let [there, back] = [0, 1].map(|index| &report["switchovers"][index]["sessions"]);
    ensure!(
        *there == json!({"kept": 1, "ended": {"listen": 1, "login_failed": 1}}),
        "{report}"
    );
    ensure!(*back == json!({"kept": 1, "ended": {}}), "{report}");
    rotated
        .receive()
        .await?
        .assert_fatal("08006", "could not log in")?;

    kept.send(Simple("SELECT pg_sleep(600)")).await;
    until_waiting(&cluster.direct(&cluster.primary().await?)?, "PgSleep", 1).await?;
    kept.cancel().await?;
    kept.request(copy).await?.text()?;
    let copied = kept
        .run("COPY (SELECT n FROM numbers GROUP BY n HAVING count(*) = 2 ORDER BY n) TO STDOUT")
        .await?;
    ensure!(
        copied == numbers.trim_end(),
        "{} lines",
        copied.lines().count()
    );
    Ok(())
}
