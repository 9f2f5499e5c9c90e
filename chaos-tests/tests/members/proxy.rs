//! One address always reaches the primary: `pgha proxy` on the clients' host, or a virtual IP.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::member::{Component, Member};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, checker, http, netns, process, skip, wait};

use crate::helpers::{TIMEOUT, start_load};

/// Where the process listens: read-write, read-only, HTTP.
type Listeners = [SocketAddr; 3];

/// Starts `pgha proxy` on the clients' host, with additional `flags`.
pub(crate) fn start(
    cluster: &mut Cluster,
    log: &Path,
    flags: &[&str],
) -> anyhow::Result<(tokio::process::Child, Listeners)> {
    let mut listener = || anyhow::Ok(SocketAddr::from(([127, 0, 0, 1], cluster.ports.take()?)));
    let listeners = [listener()?, listener()?, listener()?];
    Ok((start_on(cluster, listeners, log, flags)?, listeners))
}

pub(crate) fn start_on(
    cluster: &Cluster,
    listeners: Listeners,
    log: &Path,
    flags: &[&str],
) -> anyhow::Result<tokio::process::Child> {
    let of_all = |text: fn(&pgha_harness::options::Addresses) -> String| {
        let members = cluster.members.iter();
        let texts: Vec<String> = members.map(|member| text(&member.addresses)).collect();
        texts.join(",")
    };
    let mut command = cluster
        .account
        .command(&cluster.binaries.pgha, cluster.client());
    command.args([
        "proxy",
        "--endpoints",
        &of_all(|at| at.read_write.to_string()),
    ]);
    command.args([
        "--read-only-port",
        &of_all(|at| at.read_only.port().to_string()),
    ]);
    command.args(["--health-port", &of_all(|at| at.http.port().to_string())]);
    for (flag, listener) in ["--listen", "--listen-read-only", "--http"]
        .iter()
        .zip(listeners)
    {
        command.arg(flag).arg(listener.to_string());
    }
    let log = std::fs::File::create(log)?;
    command.args(flags).stdin(Stdio::null()).stderr(log);
    let mut command = tokio::process::Command::from(command);
    Ok(command.kill_on_drop(true).spawn()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_localhost_follow_the_primary() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let log = cluster.scratch.path().join("proxy.log");
    let (mut proxy, [read_write, read_only, health]) = start(&mut cluster, &log, &[])?;
    let first = cluster.primary().await?;
    let port = |address| {
        let member = cluster.read_write(&first);
        member.map(|member| Target { address, ..member })
    };
    let (writes, reads) = (port(read_write)?, port(read_only)?);
    // From now on no connection may fail.
    wait::until("the proxy", TIMEOUT, || async {
        ensure!(http::get(health, "/health").await?.status == 200);
        Ok(())
    })
    .await?;
    let load = start_load(vec![writes], 20).await?;
    ensure!(reads.value::<bool>("SELECT pg_is_in_recovery()").await?);

    cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
    load.wait_for_rows(20, TIMEOUT).await?;
    let second = cluster.wait_primary_other_than(&first, TIMEOUT).await?;
    wait_until_routed_to(&log, &second).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    // A login in progress cannot be moved to another server.
    load.wait_for_rows(20, TIMEOUT).await?;

    cluster.member_mut(&second)?.kill(Component::Node)?;
    load.wait_for_rows(20, TIMEOUT).await?;
    let third = cluster.wait_primary_other_than(&second, TIMEOUT).await?;
    wait_until_routed_to(&log, &third).await?;

    let record = load.stop().await?;
    let failed = &record.failed_connections;
    ensure!(record.refused_connections() == 0, "{failed:?}");
    let present = checker::read_rows(&cluster.direct(&third)?).await?;
    ensure!(present.len() >= 60, "{} rows", present.len());
    let metrics = http::get(health, "/metrics").await?.body;
    let sessions = http::metric(&metrics, "pgha_proxy_sessions_total");
    ensure!(sessions >= Some(4.0), "{metrics}");
    process::signal(proxy.id().context("it ended")?.try_into()?, Signal::SIGTERM);
    let ended = tokio::time::timeout(TIMEOUT, proxy.wait()).await??;
    ensure!(ended.success(), "{ended}");
    cluster.finish();
    Ok(())
}

/// Waits until the last routing line in the log names this primary.
async fn wait_until_routed_to(log: &Path, primary: &str) -> anyhow::Result<()> {
    let route = format!("primary {primary} at");
    wait::until("the line in the log", TIMEOUT, || async {
        let text = std::fs::read_to_string(log)?;
        let mut lines = text.lines().rev();
        let last = lines.find(|line| line.contains("routing connections to"));
        ensure!(last.is_some_and(|line| line.contains(&route)), "{text}");
        Ok(())
    })
    .await
}

/// Time for a failover, and for the client to accept the address announcement.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(8);
const PRIMARY: &str = "10.77.0.99";
const READ_ONLY: &str = "10.77.0.98";
/// CAP_NET_ADMIN and CAP_NET_RAW.
const CAPABILITIES: u64 = 1 << 12 | 1 << 13;

/// Creates a wrapper that starts pgha with the two capabilities, as systemd does. The harness has
/// dropped root's capabilities by then.
fn capability_wrapper(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let directory = cluster.scratch.path();
    let (setpriv, program) = (directory.join("setpriv"), directory.join("with-rights"));
    let found = std::env::var_os("PATH").unwrap_or_default();
    let mut found = std::env::split_paths(&found).map(|path| path.join("setpriv"));
    let installed = found.find(|path| path.is_file()).context("no setpriv")?;
    std::fs::copy(installed, &setpriv)?;
    let rights = "cap_net_admin,cap_net_raw=ep";
    let given = Command::new("setcap").arg(rights).arg(&setpriv).status()?;
    ensure!(given.success(), "setcap: {given}");
    let (setpriv, pgha) = (setpriv.display(), cluster.binaries.pgha.display());
    let both = "+net_admin,+net_raw";
    let script = format!(
        "#!/bin/sh\nexec {setpriv} --inh-caps={both} --ambient-caps={both} -- {pgha} \"$@\"\n"
    );
    cluster
        .account
        .write_file(&program, script.as_bytes(), 0o755)?;
    Ok(program)
}

fn has_address(member: &Member, address: &str) -> anyhow::Result<bool> {
    let namespace = member.namespace.as_ref().context("no namespace")?;
    let shown = Command::new("nsenter")
        .arg(format!("--net={}", namespace.path().display()))
        .args(["ip", "-brief", "address"])
        .output()?;
    ensure!(shown.status.success(), "{shown:?}");
    Ok(String::from_utf8(shown.stdout)?.contains(&format!(" {address}/")))
}

/// Waits until the member has or lacks the address. The old holder releases it shortly after the
/// new one takes it.
async fn wait_for_address(member: &Member, address: &str, expected: bool) -> anyhow::Result<()> {
    wait::until("the address to move", TIMEOUT, || async {
        let found = has_address(member, address)?;
        ensure!(found == expected, "{} has it: {found}", member.name);
        Ok(())
    })
    .await
}

/// Capabilities that a process has.
fn capabilities(pid: i32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let permitted = status.lines().find_map(|line| line.strip_prefix("CapPrm:"));
    let permitted = permitted.context("no CapPrm")?;
    Ok(u64::from_str_radix(permitted.trim(), 16)?)
}

/// Connects to the address until it reaches a server of that role, and returns the time taken.
async fn reach(at: &Target, is_replica: bool) -> anyhow::Result<Duration> {
    let began = Instant::now();
    wait::until("an answer at the address", TIMEOUT, || async {
        let session = at.connect(Duration::from_millis(500)).await?;
        let found: bool = session.value("SELECT pg_is_in_recovery()").await?;
        ensure!(found == is_replica, "a replica: {found}");
        Ok(())
    })
    .await?;
    Ok(began.elapsed())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_virtual_ip_follows_the_primary() -> anyhow::Result<()> {
    let test = "a_virtual_ip_follows_the_primary";
    if netns::skip_if_unavailable(test) {
        return Ok(());
    }
    if Command::new("setcap").arg("-h").output().is_err() {
        skip::report(test, "`setcap` is missing: install libcap2-bin");
        return Ok(());
    }
    let options = ClusterOptions::new(3)
        .in_namespaces()
        .flag("--virtual-ip", &format!("{PRIMARY}/24"))
        .flag("--virtual-ip-read-only", &format!("{READ_ONLY}/24"));
    let mut cluster = Cluster::prepare(options)?;
    let program = capability_wrapper(&cluster)?;
    for member in &mut cluster.members {
        member.set_binary(&program);
        member.set_flag("--proxy-rw", "0.0.0.0:5432");
        member.set_flag("--proxy-ro", "0.0.0.0:7432");
        member.start()?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    let first = cluster.primary().await?;
    let at = |ip: &str, port| {
        let address = SocketAddr::new(ip.parse()?, port);
        let any = cluster.read_write(&first)?;
        anyhow::Ok(Target { address, ..any })
    };
    let writes = at(PRIMARY, netns::READ_WRITE)?;
    let reads = at(READ_ONLY, netns::READ_ONLY)?;
    reach(&writes, false).await?;
    reach(&reads, true).await?;
    assert!(has_address(cluster.member(&first)?, PRIMARY)?);
    wait_for_address(cluster.member(&first)?, READ_ONLY, false).await?;

    let member = cluster.member(&first)?;
    assert_eq!(capabilities(member.sidecar_pid()?)?, CAPABILITIES);
    assert_eq!(capabilities(member.guard_pid()?)?, 0);
    assert_eq!(capabilities(member.postmaster_pid()?)?, 0);

    cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
    let took = reach(&writes, false).await?;
    assert!(took < TAKEOVER_TIMEOUT, "{took:?} after the switchover");
    let second = cluster.wait_primary_other_than(&first, TIMEOUT).await?;
    wait_for_address(cluster.member(&second)?, PRIMARY, true).await?;
    wait_for_address(cluster.member(&first)?, PRIMARY, false).await?;
    cluster.wait_healthy(TIMEOUT).await?;

    // A replacement sidecar inherits the capabilities.
    let replaced = cluster.member(&first)?;
    let starts = || replaced.log_text().matches("the sidecar is up").count();
    let before = starts();
    process::signal_all(&replaced.processes_of(Component::Sidecar)?, Signal::SIGUSR2);
    wait::until_true("the new sidecar", TIMEOUT, || starts() > before).await?;
    assert_eq!(capabilities(replaced.sidecar_pid()?)?, CAPABILITIES);
    cluster.wait_healthy(TIMEOUT).await?;

    // The kernel of the frozen host lives, and answers for the address until it drops it.
    let frozen = cluster.member(&second)?;
    frozen.freeze(Component::Node)?;
    let began = Instant::now();
    cluster.wait_primary_other_than(&second, TIMEOUT).await?;
    reach(&writes, false).await?;
    let took = began.elapsed();
    assert!(took < TAKEOVER_TIMEOUT, "{took:?} after the freeze");
    wait_for_address(frozen, PRIMARY, false).await?;
    frozen.thaw(Component::Node)?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert!(!has_address(frozen, PRIMARY)?);
    reach(&writes, false).await?;
    cluster.finish();
    Ok(())
}
