//! Sidecar restarts: killed, alone or with the host; replaced while PostgreSQL keeps running;
//! stopped cleanly; started under another identity than that of their Raft store.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::Signal;
use pgha_harness::member::{Component, Member};
use pgha_harness::sql::Session;
use pgha_harness::{Cluster, ClusterOptions, process, trial, wait};

use crate::access;
use crate::helpers::{
    TIMEOUT, others, primary_first, start_load, stop_and_check_load, until_converged, until_logged,
    until_prints,
};

/// A new sidecar grants nothing until its predecessor's grants have expired. This must be a fixed
/// wait: the member reports nothing while it stops the old PostgreSQL.
const START_WAIT: Duration = Duration::from_secs(4);
/// A primary whose renewals are refused has lost its lease by then.
const LEASE: Duration = Duration::from_secs(3);

/// Stopping a hung PostgreSQL takes 13 s. Another member is lost meanwhile, so the primary needs
/// this one's grant.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_sidecar_votes_and_grants_while_the_old_postgresql_hangs() -> anyhow::Result<()> {
    // Commits are the evidence of the lease, so they must not pause for the lost standbys.
    let mut cluster = Cluster::start_with(ClusterOptions::new(3).asynchronous()).await?;
    let before = cluster.status().await?;
    let [primary, hangs, lost] = primary_first(&cluster).await?;
    let load = start_load(vec![cluster.read_write(&primary)?], 20).await?;

    let member = cluster.member_mut(&hangs)?;
    let postgres = member.processes_of(Component::Postgres)?;
    process::signal_all(&postgres, Signal::SIGSTOP);
    member.kill(Component::Sidecar)?;
    member.start()?;
    tokio::time::sleep(START_WAIT).await;
    cluster.member_mut(&lost)?.kill(Component::Node)?;
    let gone = std::time::Instant::now();
    while gone.elapsed() < LEASE {
        load.wait_for_rows(10, LEASE).await?;
    }
    let hangs = postgres.iter().any(process::Process::is_running);
    assert!(hangs, "it was ended too soon to prove anything");
    cluster.member_mut(&lost)?.start()?;
    let after = cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!((after.primary, after.epoch), (before.primary, before.epoch));
    load.stop().await?;
    cluster.finish();
    Ok(())
}

/// A WAL receiver fetches such a file from an upstream that was restored to an earlier time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_starts_despite_the_history_file_of_another_branch() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.ctl().run_ok(&["switchover", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    cluster.direct(&primary)?.run("CHECKPOINT").await?;
    let restarted = "SELECT timeline_id FROM pg_control_checkpoint()";
    let standby = cluster.direct(&replica)?;
    wait::until("a restartpoint on timeline 2", TIMEOUT, || async {
        standby.run("CHECKPOINT").await?;
        anyhow::ensure!(standby.value::<i32>(restarted).await? == 2);
        Ok(())
    })
    .await?;
    let member = cluster.member_mut(&replica)?;
    member.kill(Component::Node)?;
    let file = member.postgres_directory().join("pg_wal/00000003.history");
    fs::write(file, "1\t0/1000000\tbefore 2027-01-04 13:59:18+00\n")?;
    member.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.finish();
    Ok(())
}

/// Pids are reused after a host or container restart. PostgreSQL considers its old postmaster alive
/// if any process of the same user has that pid, even a thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_starts_although_its_old_pid_is_reused() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    let other = cluster.member(&primary)?.processes_of(Component::Sidecar)?;
    let other = other.first().context("no sidecar")?.pid;
    // Pick a thread that lives as long as its process.
    let lives = |thread: &fs::DirEntry| {
        let name = fs::read_to_string(thread.path().join("comm"));
        name.is_ok_and(|name| name.trim() == "lease-grantor")
    };
    let mut threads = fs::read_dir(format!("/proc/{other}/task"))?.flatten();
    let taken = threads.find(lives).context("it has no such thread")?;
    let taken = taken.file_name().to_string_lossy().into_owned();

    cluster.member_mut(&replica)?.kill(Component::Node)?;
    // Its last report keeps it healthy in the status for a while, even after its start.
    wait::until("it is missed", TIMEOUT, || async {
        let reason = cluster.status().await?.unhealthy_reason(&cluster.names());
        reason.map(drop).context("not yet")
    })
    .await?;
    let member = cluster.member_mut(&replica)?;
    let data = member.postgres_directory();
    let socket = format!(".s.PGSQL.{}.lock", member.addresses.postgres.port());
    let run = data.parent().context("it is a root")?.join("run");
    for file in [data.join("postmaster.pid"), run.join(socket)] {
        let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let (_, rest) = text.split_once('\n').context("it has one line only")?;
        fs::write(&file, format!("{taken}\n{rest}"))?;
    }
    member.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let aside = data.with_file_name("postgres.aside-1");
    assert!(!aside.exists(), "good data was copied anew");
    cluster.finish();
    Ok(())
}

/// The postmaster of a replica, and a client that reads there.
struct Reader {
    name: String,
    postmaster: i32,
    session: Session,
}

impl Reader {
    async fn at(cluster: &Cluster, name: &str) -> anyhow::Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            postmaster: cluster.member(name)?.postmaster_pid()?,
            session: cluster.direct(name)?.connect(TIMEOUT).await?,
        })
    }

    /// The same PostgreSQL serves the same session, and still gets what is written.
    async fn assert_uninterrupted(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let postmaster = cluster.member(&self.name)?.postmaster_pid()?;
        anyhow::ensure!(postmaster == self.postmaster, "{} started anew", self.name);
        let rows = "SELECT count(*) FROM pgha_load";
        let before: i64 = self.session.value(rows).await?;
        wait::until("what is written to arrive", TIMEOUT, || async {
            let now: i64 = self.session.value(rows).await?;
            anyhow::ensure!(now > before, "{now} rows");
            Ok(())
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_postgresql_of_a_replica_outlives_its_sidecar() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let before = cluster.status().await?;
    let primary = before.primary.clone().context("no primary")?;
    let load = start_load(vec![cluster.read_write(&primary)?], 20).await?;
    for name in others(&cluster, &primary) {
        let reader = Reader::at(&cluster, &name).await?;
        let member = cluster.member_mut(&name)?;
        member.kill(Component::Sidecar)?;
        member.start()?;
        cluster.wait_grant_after_restart(&name, TIMEOUT).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        reader.assert_uninterrupted(&cluster).await?;
    }
    let after = cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!((after.primary, after.epoch), (before.primary, before.epoch));
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

/// As in a rollout: one member at a time, the primary last.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_sidecar_is_replaced_and_the_primary_changes_once() -> anyhow::Result<()> {
    // Long enough that a machine busy with other tests causes no failover of its own.
    let options = ClusterOptions::new(3).initial("lease_ms", 6_000);
    // The new sidecar needs the secret too, although its predecessor removed it from its
    // environment.
    let cluster = access::start_with_variable(options).await?;
    let before = cluster.history().await?.len();
    let primary = cluster.primary().await?;
    let load = start_load(cluster.read_write_except(&[])?, 20).await?;
    let mut readers = Vec::new();
    for name in others(&cluster, &primary) {
        readers.push(Reader::at(&cluster, &name).await?);
    }
    for reader in &readers {
        replace(&cluster, &reader.name).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        reader.assert_uninterrupted(&cluster).await?;
    }
    assert_eq!(cluster.primary().await?, primary);
    assert_eq!(cluster.history().await?.len(), before);

    replace(&cluster, &primary).await?;
    let after = cluster.wait_healthy(TIMEOUT).await?;
    assert_ne!(after.primary, Some(primary));
    for reader in &readers {
        reader.assert_uninterrupted(&cluster).await?;
    }
    let history = cluster.history().await?;
    let changes: Vec<&str> = history[before..].iter().map(|e| e.cause.as_str()).collect();
    assert_eq!(changes, ["switchover"]);
    load.wait_for_rows(20, TIMEOUT).await?;
    stop_and_check_load(&cluster, load, true).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sidecars_take_turns() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(3).initial("lease_ms", 4_000)).await?;
    let before = cluster.history().await?.len();
    let have_started = |times| {
        let mut logs = cluster.members.iter().map(Member::log_text);
        logs.all(|log| log.matches(STARTED).count() == times)
    };
    for member in &cluster.members {
        process::signal(member.sidecar_pid()?, Signal::SIGUSR2);
    }
    wait::until_true("three new sidecars", TIMEOUT * 2, || have_started(2)).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let restart = ["restart", "--sidecars", "--yes"];
    cluster.ctl().run_ok(&restart).await?;
    assert!(have_started(3));
    let history = cluster.history().await?;
    let changes: Vec<&str> = history[before..].iter().map(|e| e.cause.as_str()).collect();
    assert_eq!(changes, ["switchover"; 2]);
    for member in &cluster.members {
        let log = member.log_text();
        assert!(!log.contains("suspend"), "{log}");
    }
    cluster.finish();
    Ok(())
}

/// Without a replica that can take over, the primary's sidecar stays and logs why.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_without_a_replica_is_not_replaced() -> anyhow::Result<()> {
    let cluster = Cluster::start(1).await?;
    let before = cluster.status().await?;
    let name = cluster.primary().await?;
    let member = cluster.member(&name)?;
    let pid = member.sidecar_pid()?;
    process::signal(pid, Signal::SIGUSR2);
    until_logged(
        member,
        "could not restart the sidecar, so the current process keeps running",
    )
    .await?;
    assert_eq!(member.log_text().matches(STARTED).count(), 1);
    let after = cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!((after.primary, after.epoch), (before.primary, before.epoch));
    cluster.finish();
    Ok(())
}

/// What a sidecar logs once it listens.
const STARTED: &str = "the sidecar is up";

/// Requests a replacement, and waits until a new sidecar runs under the same pid.
async fn replace(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let member = cluster.member(name)?;
    let starts = || member.log_text().matches(STARTED).count();
    let (before, pid) = (starts(), member.sidecar_pid()?);
    process::signal(pid, Signal::SIGUSR2);
    wait::until_true("another sidecar", TIMEOUT, || starts() > before).await?;
    let runs = process::Process::of(pid).is_some_and(|process| process.is_running());
    anyhow::ensure!(runs, "{name} has another process");
    Ok(())
}

/// Otherwise the others would expect it where it was, a switchover to it would succeed, and no
/// client would reach it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_started_with_the_wrong_identity_exits() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [primary, name] = primary_first(&cluster).await?;
    let elsewhere = SocketAddr::from(([127, 0, 0, 1], cluster.ports.take()?));
    let at = |member: &Member| format!("{}={}", member.name, member.addresses.raft);
    let peers: Vec<String> = cluster.members.iter().map(at).collect();
    let peers = peers.join(",");
    let renamed = peers.replace(&format!("{name}="), "zz=");
    let member = cluster.member_mut(&name)?;
    for (flags, message) in [
        (&[("--cluster", "other", "chaos")][..], "belongs to cluster"),
        (
            &[("--name", "zz", &name), ("--peers", &renamed, &peers)],
            "belongs to member",
        ),
    ] {
        let ended = member.stop(TIMEOUT).await?;
        assert!(ended.success(), "{ended}: {}", member.log_tail(20));
        for (flag, wrong, _) in flags {
            member.set_flag(flag, wrong);
        }
        member.start()?;
        let ended = member.wait_for_exit(TIMEOUT).await?;
        let tail = member.log_tail(20);
        assert_eq!(ended.code(), Some(1), "{flags:?}: {tail}");
        assert!(member.log_text().contains(message), "{flags:?}: {tail}");
        for (flag, _, right) in flags {
            member.set_flag(flag, right);
        }
        member.start()?;
        // It cannot handle a stop request before it is up.
        let streams = |log: String| log.matches("state=streaming").count();
        let before = streams(member.log_text());
        wait::until_true("it to stream again", TIMEOUT, || {
            streams(member.log_text()) > before
        })
        .await?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    // A changed address is not an error: the other members learn it.
    let member = cluster.member_mut(&name)?;
    member.stop(TIMEOUT).await?;
    member.set_flag("--http-listen", &elsewhere.to_string());
    member.start()?;
    let status = ["--output", "json", "status"];
    let address = elsewhere.to_string();
    until_prints(&cluster.ctl_of(&primary)?, &status, &[&address]).await?;
    assert_eq!(until_converged(&cluster).await?, primary);
    cluster.finish();
    Ok(())
}

/// The replicas are gone before a handover is possible. The primary shuts PostgreSQL down cleanly
/// within its lease, and its last acknowledged rows are there when all return.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_that_was_acknowledged_is_there_after_an_orderly_stop_of_all() -> anyhow::Result<()> {
    // A stop takes its time on a machine that is busy with other tests.
    let options = ClusterOptions::new(3).initial("lease_ms", 6_000);
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let load = start_load(vec![cluster.read_write(&primary)?], 100).await?;
    let replicas = others(&cluster, &primary);
    for name in &replicas {
        process::signal_all(
            &cluster.member(name)?.processes_of(Component::Sidecar)?,
            Signal::SIGTERM,
        );
    }
    for name in &replicas {
        cluster.member_mut(name)?.wait_for_exit(TIMEOUT).await?;
    }
    let ended = cluster.member_mut(&primary)?.stop(TIMEOUT).await?;
    assert!(ended.success(), "{primary} ended with {ended}");
    let record = load.stop().await?;
    let log = cluster.member(&primary)?.postgres_log_text();
    let last = log.lines().rev().find(|line| line.contains("LOG:"));
    let is_clean = last.is_some_and(|line| line.contains("database system is shut down"))
        && !log.contains("immediate shutdown request");
    assert!(is_clean, "not a clean stop: {last:?}");

    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    trial::check_rows(&cluster, record, true).await?;
    cluster.finish();
    Ok(())
}

/// A former primary follows the new one and is stopped soon afterwards. It has no WAL that the
/// others lack.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_that_is_stopped_as_a_replica_reports_no_loss() -> anyhow::Result<()> {
    // A restart in place would be valid too, but is not under test.
    let options = ClusterOptions::new(3).initial("on_primary_crash", "failover");
    let cluster = Cluster::start_with(options).await?;
    let former = cluster.primary().await?;
    let load = start_load(cluster.read_write_except(&[&former])?, 30).await?;
    pgha_harness::manual::pg_ctl(&cluster, &former, &["stop", "-m", "fast"])?;
    cluster.wait_primary_other_than(&former, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    load.wait_for_rows(30, TIMEOUT).await?;
    // Its control file is about the new timeline from then on.
    let replica = cluster.direct(&former)?;
    replica.run("CHECKPOINT").await?;
    let starts = |log: String| log.matches("PostgreSQL started pid=").count();
    let before = starts(cluster.member(&former)?.log_text());
    pgha_harness::manual::pg_ctl(&cluster, &former, &["stop", "-m", "fast"])?;
    wait::until_true("PostgreSQL starts again", TIMEOUT, || {
        let member = cluster.member(&former);
        member.is_ok_and(|member| starts(member.log_text()) > before)
    })
    .await?;
    stop_and_check_load(&cluster, load, true).await?;
    let mut history = cluster.history().await?;
    history.retain(|entry| entry.lost_bytes.is_some_and(|bytes| bytes > 0));
    assert!(history.is_empty(), "{history:?}");
    cluster.finish();
    Ok(())
}
