//! How sessions begin and end while the primary keeps running.

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::{Cluster, process, startup_failure};
use tokio_postgres::NoTls;

use super::client::Client;
use super::client::Request::Simple;
use super::{LONG_LEASE_MS, Proxy, options, until_waiting};
use crate::helpers::{TIMEOUT, path_string, read_write_ports};

const PASSWORD: &str = "secret";
/// Each method applies to the role `by_METHOD`. Other roles use SCRAM.
const METHODS: [&str; 4] = ["md5", "password", "cert", "gss"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_begin_and_end_as_postgresql_decides() -> anyhow::Result<()> {
    let mut options = options(1, LONG_LEASE_MS).with_tls();
    let mut roles =
        format!("CREATE USER by_scram PASSWORD '{PASSWORD}'; SET password_encryption = md5;");
    for method in METHODS {
        let rule = format!("hostssl all by_{method} all {method}");
        options = options.initial(&format!("postgres.hba.{method}"), rule);
        roles += &format!("CREATE USER by_{method} PASSWORD '{PASSWORD}';");
    }
    let mut cluster = Cluster::prepare(options)?;
    let root = path_string(&cluster.certificate.as_ref().context("no TLS")?.certificate);
    let client_ca = format!("--initial=postgres.parameters.ssl_ca_file={root}");
    cluster.members[0].flags.push(client_ca);
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let sockets = path_string(cluster.scratch.path());
    let proxy = Proxy::start(&mut cluster, &["--socket-dir", &sockets]).await?;
    Client::connect(&proxy.read_write)
        .await?
        .run(&roles)
        .await?;

    assert_accepted(&proxy, "by_scram").await?;
    assert_accepted(&proxy, "by_md5").await?;
    // The superuser has another password.
    assert_refused(&proxy, "postgres", "28P01").await?;
    assert_refused(&proxy, "by_password", "cleartext").await?;
    assert_refused(&proxy, "by_cert", "certificate").await?;
    assert_refused(&proxy, "by_gss", "GSS").await?;
    check_tls_flags(&mut cluster, &root).await?;
    check_unix_socket(&proxy, &sockets).await?;
    check_listen_address(&mut cluster).await?;
    check_cancel_and_terminate(&cluster, &proxy).await?;
    check_shutdown(proxy).await?;
    cluster.finish();
    Ok(())
}

async fn assert_accepted(proxy: &Proxy, user: &'static str) -> anyhow::Result<()> {
    let mut client = Client::connect_as(&proxy.read_write, user, PASSWORD)
        .await
        .context(user)?;
    let encrypted = "SELECT current_user FROM pg_stat_ssl WHERE ssl AND pid = pg_backend_pid()";
    ensure!(client.run(encrypted).await? == user);
    Ok(())
}

async fn assert_refused(proxy: &Proxy, user: &str, text: &str) -> anyhow::Result<()> {
    let error = Client::connect_as(&proxy.read_write, user, PASSWORD)
        .await
        .err();
    let error = error.with_context(|| format!("{user} logged in"))?;
    ensure!(
        error.to_string().contains(text),
        "{user}: `{text}` is not in: {error}"
    );
    Ok(())
}

async fn check_tls_flags(cluster: &mut Cluster, root: &str) -> anyhow::Result<()> {
    let bound = Proxy::start(cluster, &["--require-channel-binding"]).await?;
    assert_accepted(&bound, "by_scram").await?;
    assert_refused(&bound, "by_md5", "channel binding").await?;

    let verify = ["--sslmode", "verify-full", "--sslrootcert", root];
    assert_accepted(&Proxy::start(cluster, &verify).await?, "by_password").await?;
    let wrong_name = [verify, ["--sslhost", "other.invalid", "--hold-ms", "2000"]].concat();
    assert_refused(
        &Proxy::start(cluster, &wrong_name).await?,
        "by_password",
        "certificate",
    )
    .await
}

async fn check_unix_socket(proxy: &Proxy, directory: &str) -> anyhow::Result<()> {
    let port = proxy.read_write.address.port();
    let config =
        format!("host={directory} port={port} dbname=postgres user=by_scram password={PASSWORD}");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    let encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    ensure!(client.query_one(encrypted, &[]).await?.get::<_, bool>(0));
    Ok(())
}

/// Clients send their passwords unencrypted, so the proxy must not listen on the network.
async fn check_listen_address(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (servers, port) = (read_write_ports(cluster), cluster.ports.take()?);
    let addresses = cluster.members[0].addresses;
    let (health, read_only) = (addresses.http.port(), addresses.read_only.port());
    for (open, closed) in [
        ("--listen", "--listen-read-only"),
        ("--listen-read-only", "--listen"),
    ] {
        let line = format!(
            "proxy --keep-sessions --servers {servers} --health-port {health} \
             --read-only-port {read_only} {open} 0.0.0.0:{port} {closed} none"
        );
        let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let output =
            startup_failure::run_in(&cluster.account, None, &cluster.binaries.pgha, &arguments);
        output.await?.assert_fatal_error(2, &[open, "loopback"])?;
    }
    Ok(())
}

async fn check_cancel_and_terminate(cluster: &Cluster, proxy: &Proxy) -> anyhow::Result<()> {
    let direct = cluster.direct("n1")?;
    let mut client = Client::connect(&proxy.read_write).await?;
    client.send(Simple("SELECT pg_sleep(600)")).await;
    until_waiting(&direct, "PgSleep", 1).await?;
    client.cancel().await?;

    let pid = client.run("SELECT pg_backend_pid()").await?;
    direct
        .run(&format!("SELECT pg_terminate_backend({pid})"))
        .await?;
    client
        .receive()
        .await?
        .assert_fatal("57P01", "administrator command")?;
    proxy.until_metric("pgha_proxy_sessions_now", 0).await?;
    let reasons = proxy.reasons().await?;
    ensure!(reasons.get("terminated") == Some(&1), "{reasons:?}");
    Ok(())
}

/// SIGTERM ends idle sessions, and lets open transactions finish.
async fn check_shutdown(mut proxy: Proxy) -> anyhow::Result<()> {
    let mut idle = Client::connect(&proxy.read_write).await?;
    let mut busy = Client::connect(&proxy.read_write).await?;
    busy.run("BEGIN; CREATE TABLE finished ()").await?;
    process::signal(
        proxy.process.id().context("the proxy exited")?.try_into()?,
        Signal::SIGTERM,
    );
    idle.receive().await?.assert_fatal("57P01", "proxy")?;
    busy.run("COMMIT").await?;
    busy.receive().await?.assert_fatal("57P01", "proxy")?;
    let status = tokio::time::timeout(TIMEOUT, proxy.process.wait()).await??;
    ensure!(status.success(), "{status}");
    Ok(())
}
