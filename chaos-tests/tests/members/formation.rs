//! A cluster forms from peer lists alone, in any order of events.

use std::time::Duration;

use anyhow::Context;
use pgha_harness::cluster::FORMATION_TIMEOUT;
use pgha_harness::member::{Component, Member};
use pgha_harness::secret_leaks;
use pgha_harness::{Cluster, ClusterOptions, plain, wait};

use crate::helpers::{
    assert_prints, path_string, set, status_of, until_converged, until_prints, until_rows,
};

/// How long to wait before asserting that nothing happened.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

async fn assert_writes_replicate(cluster: &Cluster) -> anyhow::Result<()> {
    let port = cluster.read_write("n1")?;
    port.run("CREATE TABLE formed AS SELECT generate_series(1, 100) AS n")
        .await?;
    until_rows(cluster, "formed", 100).await?;
    until_converged(cluster).await.map(drop)
}

/// Before formation: no identity, no primary, and a reason that names who is missing or what
/// differs.
async fn wait_unformed(
    cluster: &Cluster,
    name: &str,
    reason: &str,
    words: &[&str],
) -> anyhow::Result<()> {
    let at = cluster.member(name)?.addresses.raft;
    cluster.wait_for_formation_reason(at, reason, words).await?;
    let status = status_of(cluster, name).await?;
    anyhow::ensure!(status.cluster_id.is_none(), "{status:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_in_reverse_order_with_one_late() -> anyhow::Result<()> {
    let options = secret_leaks::with_verbose_logging(ClusterOptions::new(3));
    // A client that came early waits for `initdb`, too, which takes seconds on a busy disk.
    let options = options.initial("proxy.hold_ms", WAIT_TIMEOUT.as_millis());
    let mut cluster = Cluster::prepare(options)?;
    cluster.members[2].start()?;
    wait_unformed(&cluster, "n3", "peer_missing", &["n1"]).await?;
    // A client is held, but not indefinitely.
    let (writes, reads) = (cluster.read_write("n3")?, cluster.read_only("n3")?);
    let (writer, reader) = tokio::join!(writes.connect(WAIT_TIMEOUT), reads.connect(WAIT_TIMEOUT));
    for refusal in [writer.err(), reader.err()] {
        let refusal = refusal.context("served by nobody")?;
        assert_eq!(refusal.code(), Some("57P03"), "{refusal}");
    }
    cluster.members[1].start()?;
    wait_unformed(&cluster, "n2", "peer_missing", &["n1"]).await?;
    let early = cluster.read_write("n2")?;
    let early = tokio::spawn(async move { early.connect(FORMATION_TIMEOUT).await.map(drop) });
    for member in &mut cluster.members[1..] {
        member.assert_not_bootstrapped()?;
    }
    // The replication secret is generated during formation.
    let processes = secret_leaks::watch(cluster.scratch.path());
    cluster.members[0].start()?;
    early.await?.context("held until there is a primary")?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    // The first primary admits clones before its gate opens; otherwise every new cluster's log
    // would start with a warning.
    let logs: String = cluster.members.iter().map(Member::log_text).collect();
    let copies = logs.matches("cloned the data").count();
    let mut copying = logs
        .lines()
        .filter(|line| line.contains("cloning the data from n"));
    let has_failed = copying.any(|line| line.contains("failed"));
    assert_eq!((copies, has_failed), (2, false), "{logs}");
    assert_writes_replicate(&cluster).await?;

    // The account of the members is superuser on the socket.
    let member = &cluster.members[0];
    let (socket, port) = (
        path_string(&member.directory),
        member.addresses.postgres.port(),
    );
    let url = format!("postgresql:///postgres?user=postgres&host={socket}/run&port={port}");
    let is_superuser = "SELECT rolsuper FROM pg_roles WHERE rolname = current_user";
    let output = plain::run_binary(&cluster.account, "psql", &["-XAtwc", is_superuser, &url])?;
    assert_eq!(output, "t\n");

    // The superuser's password is in no command line, no log and no file that others may read.
    let password = std::fs::read_to_string(cluster.scratch.path().join("password"))?;
    for member in &cluster.members {
        let is_logged = member.log_text().contains(&password);
        assert!(!is_logged, "in the log of {}", member.name);
        for process in member.processes() {
            assert!(!process.command.contains(&password), "{process:?}");
            assert!(!process.command.contains("password="), "{process:?}");
        }
    }
    let secret = secret_leaks::replication_secret(&cluster)?;
    for text in secret_leaks::exposed_texts(&cluster, processes).await? {
        text.assert_no_leak(&secret)?;
    }
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_restarted_in_the_middle() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    cluster.restart_stopped()?;
    // Once the store is there the member takes part; PostgreSQL comes later.
    let store = cluster.members[1].raft_directory();
    wait::until_true("the store of n2", WAIT_TIMEOUT, || store.exists()).await?;
    cluster.members[1].kill(Component::Sidecar)?;
    cluster.members[1].start()?;
    // Also kill the member that runs initdb, while it runs.
    let directory = cluster.members[0].postgres_directory();
    wait::until_true("initdb on n1", WAIT_TIMEOUT, || directory.exists()).await?;
    cluster.members[0].kill(Component::Node)?;
    cluster.members[0].start()?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    assert_writes_replicate(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_members() -> anyhow::Result<()> {
    let cluster = Cluster::start(5).await?;
    assert_writes_replicate(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(1).await?;
    assert_writes_replicate(&cluster).await?;
    let log = std::fs::read_to_string(cluster.members[0].directory.join("run/postgres.log"))?;
    assert!(log.contains("ready to accept connections"), "{log}");
    assert!(!log.contains("FATAL"), "{log}");
    let status = cluster.members[0].stop(Duration::from_secs(40)).await?;
    let code = status.code();
    assert_eq!(
        code,
        Some(0),
        "SIGTERM ends it cleanly where nobody can take over"
    );
    assert!(cluster.members[0].processes().is_empty());
    cluster.members[0].start()?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    let port = cluster.read_write("n1")?;
    assert_eq!(port.value::<i64>("SELECT count(*) FROM formed").await?, 100);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn differing_peer_lists_form_nothing_until_they_agree() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let elsewhere = cluster.ports.take()?;
    let right = cluster.members[2].flags.clone();
    let n2 = cluster.members[1].addresses.raft;
    for flag in &mut cluster.members[2].flags {
        *flag = flag.replace(&format!("n2={n2}"), &format!("n2=127.0.0.1:{elsewhere}"));
    }
    assert_ne!(cluster.members[2].flags, right);
    cluster.restart_stopped()?;
    let lists = [format!("n2={n2}"), format!("n2=127.0.0.1:{elsewhere}")];
    let lists = lists.each_ref().map(String::as_str);
    wait_unformed(&cluster, "n1", "peer_lists_differ", &lists).await?;
    tokio::time::sleep(QUIET_PERIOD).await;
    for member in &mut cluster.members {
        member.assert_not_bootstrapped()?;
    }
    cluster.members[2].stop(Duration::from_secs(20)).await?;
    cluster.members[2].flags = right;
    cluster.members[2].start()?;
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    assert_writes_replicate(&cluster).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_tagged_nofailover_never_becomes_primary() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let file = cluster.scratch.path().join("patroni.yml");
    std::fs::write(&file, "postgresql: {}\ntags: {nofailover: true}\n")?;
    // Its name sorts first, which decides the bootstrap and a tie in an election.
    cluster.members[0].set_flag("--config", &path_string(&file));
    for member in &mut cluster.members {
        member.start()?;
    }
    cluster.wait_healthy(FORMATION_TIMEOUT).await?;
    let (index, first, second) = match cluster.status().await?.primary.as_deref() {
        Some("n2") => (1, "n2", "n3"),
        Some("n3") => (2, "n3", "n2"),
        other => anyhow::bail!("the first primary is {other:?}"),
    };
    let ctl = cluster.ctl();
    ctl.run_ok(&["member", "set", "n1", "nofailover=false"])
        .await?;
    wait::until("the warning about the tags", WAIT_TIMEOUT, || async {
        let answer = ctl.run(&["doctor"]).await?;
        anyhow::ensure!(
            answer.stdout.contains("member set n1 priority=0"),
            "{answer:?}"
        );
        Ok(())
    })
    .await?;
    ctl.run_ok(&["member", "set", "n1", "priority=0"]).await?;
    cluster.members[index].kill(Component::Sidecar)?;
    ctl.run_ok(&["wait", "primary", "--not", first]).await?;
    assert_eq!(cluster.status().await?.primary.as_deref(), Some(second));
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_is_synchronous_whenever_it_has_a_standby() -> anyhow::Result<()> {
    let options = ClusterOptions::new(1);
    let mut cluster = Cluster::start_with(options.clone()).await?;
    let ctl = cluster.ctl();
    cluster.assert_writable("n1").await?;
    ctl.run_ok(&["wait"]).await?;
    let status = assert_prints(&ctl, &["status"], &["replication sync"]).await?;
    assert!(!status.contains("standby"), "{status}");
    assert_prints(
        &ctl,
        &["doctor"],
        &["ok       commits: commits exist on one host"],
    )
    .await?;

    // The default forbids no other setting, and a file without the mode does not change it.
    set(
        &cluster,
        &["sync.count=2", "postgres.parameters.synchronous_commit=off"],
    )
    .await?;
    let file = path_string(&cluster.scratch.path().join("settings"));
    std::fs::write(&file, "proxy.hold_ms=9000\n")?;
    ctl.run_ok(&["settings", "apply", "--yes", &file]).await?;

    ctl.run_ok(&["member", "add", "n2"]).await?;
    cluster.add_member(&options)?;
    cluster.restart_stopped()?;
    cluster.wait_standbys(1).await?;
    until_prints(&ctl, &["doctor"], &["will not lose acknowledged commits"]).await?;
    cluster.set_synchronous(&["sync.mode=async"], 0).await?;
    cluster.set_synchronous(&["--unset=sync.mode"], 1).await?;

    ctl.run_ok(&["stop", "n2", "--yes"]).await?;
    cluster.assert_writable("n1").await?;
    let doctor = ctl.run(&["doctor"]).await?.stdout;
    assert!(
        doctor.contains("problem  commits: sync.mode is sync, but"),
        "{doctor}"
    );
    ctl.run_ok(&["member", "remove", "n2", "--yes"]).await?;
    until_prints(&ctl, &["doctor"], &["commits exist on one host"]).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_configuration_can_imply_asynchronous_replication() -> anyhow::Result<()> {
    for text in [
        "postgresql: {}\n",
        "postgres: {parameters: {synchronous_commit: local}}\n",
    ] {
        let mut cluster = Cluster::prepare(ClusterOptions::new(1))?;
        let file = cluster.scratch.path().join("member.yml");
        std::fs::write(&file, text)?;
        cluster.members[0].set_flag("--config", &path_string(&file));
        cluster.restart_stopped()?;
        let status = cluster.wait_healthy(FORMATION_TIMEOUT).await?;
        assert_eq!(status.sync.mode, "async", "{text}");
        cluster.finish();
    }
    Ok(())
}
