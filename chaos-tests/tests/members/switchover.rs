//! Switchover: the ports refuse no client, an impossible request changes nothing, and the user's
//! scripts run. The pre-promote script can veto a promotion.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use anyhow::Context as _;
use nix::sys::signal::Signal;
use pgha_harness::account::Account;
use pgha_harness::client_group::ConnectionStorm;
use pgha_harness::interface::ObservedOutput;
use pgha_harness::load::Record;
use pgha_harness::member::Component;
use pgha_harness::sql::Target;
use pgha_harness::trial::check_rows;
use pgha_harness::{Cluster, ClusterOptions, process, wait};
use serde_json::Value;

use crate::access;
use crate::helpers::{
    TIMEOUT, assert_prints, finish_converged, others, path_string, primary_first, start_load,
    third, until_converged, until_member, until_state, until_value,
};

/// Long enough that a machine busy with other tests causes no failover of its own.
fn options() -> ClusterOptions {
    ClusterOptions::new(3).initial("lease_ms", 6_000)
}

/// A client at each member's read-write port, in plain and with TLS by turns.
fn at_all_ports(cluster: &Cluster) -> anyhow::Result<Vec<Vec<Target>>> {
    let tls = cluster.tls()?;
    let plain = cluster.read_write_except(&[])?.into_iter();
    Ok(plain
        .map(|plain| {
            let encrypted = Target {
                tls: Some(tls.clone()),
                ..plain.clone()
            };
            vec![plain, encrypted]
        })
        .collect())
}

/// Three in a row and back, the first to the best candidate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_new_connection_is_refused_or_closed() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(options().with_tls()).await?;
    let load = start_load(cluster.read_write_except(&[])?, 0).await?;
    let storm = ConnectionStorm::start(at_all_ports(&cluster)?);
    load.wait_for_rows(30, TIMEOUT).await?;
    let first = cluster.primary().await?;
    let mut served = vec![first.clone()];
    for step in 0..4 {
        storm.wait_for_answers(2, TIMEOUT).await?;
        let target = match step {
            0 => None,
            3 => Some(first.clone()),
            _ => Some(third(&cluster, &first, &served[step])?),
        };
        let named = target.iter().flat_map(|name| ["--to", name]);
        let command: Vec<&str> = ["switchover", "--yes"].into_iter().chain(named).collect();
        cluster.ctl().run_ok(&command).await?;
        storm.wait_for_answers(2, TIMEOUT).await?;
        let now = cluster.wait_healthy(TIMEOUT).await?.primary;
        let now = now.unwrap_or_default();
        assert_eq!(target.unwrap_or_else(|| now.clone()), now);
        served.push(now);
    }
    load.wait_for_rows(30, TIMEOUT).await?;
    let record = load.stop().await?;
    for tally in storm.stop().await? {
        assert!(tally.failed.is_empty() && tally.misrouted == 0, "{tally:?}");
    }
    assert_no_refusals(&record)?;
    assert_eq!(until_converged(&cluster).await?, first);
    let history = cluster.history().await?;
    let primaries: Vec<&String> = history.iter().map(|entry| &entry.primary).collect();
    assert_eq!(primaries, served.iter().collect::<Vec<_>>());
    for entry in &history[1..] {
        assert_eq!(entry.cause, "switchover", "{entry:?}");
        assert_eq!(entry.lost_bytes.unwrap_or(0), 0, "{entry:?}");
    }
    check_rows(&cluster, record, true).await?;
    // All were primary, and a slot without a reader keeps WAL.
    for name in others(&cluster, &first) {
        let slots = "SELECT count(*) FROM pg_replication_slots";
        until_value(&cluster.direct(&name)?, slots, &0_i64).await?;
    }
    cluster.finish();
    Ok(())
}

/// The third member's PostgreSQL keeps running, and its readers stay connected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_the_third_member_stay() -> anyhow::Result<()> {
    const WHERE: &str = "SELECT current_setting('port') || ' ' || pg_backend_pid()::text";
    let cluster = Cluster::start_with(options()).await?;
    let [_, target, third] = primary_first(&cluster).await?;
    let at = format!("{} ", cluster.member(&third)?.addresses.postgres.port());
    let port = cluster.read_only(&third)?;
    let mut readers = Vec::new();
    for client in 1..=64 {
        let session = port.connect_from([127, 0, 2, client].into()).await?;
        let server: String = session.value(WHERE).await?;
        if server.starts_with(&at) {
            readers.push((session, server));
        }
    }
    assert!(!readers.is_empty(), "nobody reads at {third}");
    let command = ["--output", "json", "switchover", "--yes", "--to"];
    let command = [&command, &[target.as_str()][..]].concat();
    let done = cluster.ctl().run_ok(&command).await?;
    ObservedOutput::assert_json_compatible("switchover", &done.stdout)?;
    cluster.wait_healthy(TIMEOUT).await?;
    for (session, before) in &readers {
        assert_eq!(session.value::<String>(WHERE).await?, *before);
    }
    cluster.finish();
    Ok(())
}

/// Ignores the load's own one-second timeouts, and sessions that ended while preparing statements.
fn assert_no_refusals(record: &Record) -> anyhow::Result<()> {
    let own = |kind: &str| kind == "silent" || kind.starts_with("prepare: ");
    let refused = record.failed_connections.keys().find(|kind| !own(kind));
    anyhow::ensure!(refused.is_none(), "{:?}", record.failed_connections);
    Ok(())
}

/// State that must not change.
#[derive(Debug, PartialEq, Eq)]
struct PrimarySnapshot {
    primary: Option<String>,
    epoch: Option<u64>,
    entries: usize,
    started: String,
}

async fn snapshot(cluster: &Cluster, primary: &str) -> anyhow::Result<PrimarySnapshot> {
    let status = cluster.status().await?;
    let started = "SELECT pg_postmaster_start_time()::text";
    Ok(PrimarySnapshot {
        primary: status.primary,
        epoch: status.epoch,
        entries: cluster.history().await?.len(),
        started: cluster.direct(primary)?.value(started).await?,
    })
}

/// `manual_failover.rs` tests the refusals that need no fault.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_switchover_changes_nothing() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(options().initial("max_lag_on_failover", "1MiB")).await?;
    let [primary, one, other] = primary_first(&cluster).await?;
    let before = snapshot(&cluster, &primary).await?;
    let port = cluster.read_write(&one)?;
    let session = port.connect(TIMEOUT).await?;
    let begin = "CREATE TABLE kept (id int); BEGIN; INSERT INTO kept VALUES (1)";
    session.run(begin).await?;

    cluster.member_mut(&other)?.kill(Component::Node)?;
    until_state(&cluster, &other, "unreachable").await?;
    assert_switchover_refused(&cluster, Some(&other), &["is unreachable at"]).await?;
    assert_eq!(snapshot(&cluster, &primary).await?, before);
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;

    cluster.member(&other)?.freeze(Component::Node)?;
    until_state(&cluster, &other, "unreachable").await?;
    assert_switchover_refused(&cluster, Some(&other), &["is unreachable at"]).await?;
    let receivers = cluster.member(&one)?.backends("walreceiver");
    assert!(!receivers.is_empty(), "{one} has no WAL receiver");
    process::signal_all(&receivers, Signal::SIGSTOP);
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE much AS SELECT repeat('x', 1000) FROM generate_series(1, 3000)")
        .await?;
    until_member(&cluster, &one, "lags", |member| {
        member.lag_bytes > Some(1 << 20)
    })
    .await?;
    assert_switchover_refused(&cluster, Some(&one), &["bytes behind"]).await?;
    let words = ["no replica can be promoted", one.as_str(), other.as_str()];
    assert_switchover_refused(&cluster, None, &words).await?;
    process::signal_all(&receivers, Signal::SIGCONT);
    cluster.member(&other)?.thaw(Component::Node)?;

    cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!(snapshot(&cluster, &primary).await?, before);
    // The session that was open all the time, in its transaction.
    session.run("INSERT INTO kept VALUES (2); COMMIT").await?;
    let kept = "SELECT count(*) FROM kept";
    assert_eq!(cluster.direct(&primary)?.value::<i64>(kept).await?, 2);
    finish_converged(cluster).await
}

async fn assert_switchover_refused(
    cluster: &Cluster,
    target: Option<&str>,
    words: &[&str],
) -> anyhow::Result<()> {
    let named = target.into_iter().flat_map(|name| ["--to", name]);
    let command: Vec<&str> = ["switchover", "--yes"].into_iter().chain(named).collect();
    let answer = cluster.ctl().run(&command).await?;
    let words: Vec<&str> = words.iter().copied().chain(target).collect();
    answer.assert_refused(1, &words)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_run_before_a_stop_and_before_a_promotion() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
    let script = directory.path().join("script");
    let log = directory.path().join("log");
    let refuses =
        "[ \"$1 $2\" != \"pre_promote n3\" ] || { echo the storage is not fenced >&2; exit 1; }";
    // A user's script may print its environment, so that must contain no secret.
    let prints = "{ echo \"$*\"; env | grep ^PGHA_SECRET; }";
    let prints = format!("{prints} >> '{}'", log.display());
    let text = format!("#!/bin/sh\n{prints}\n{refuses}\n");
    fs::write(&script, text)?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    let script = script.display();
    let config = directory.path().join("pgha.yaml");
    let text = format!("scripts: {{before_stop: '{script}', pre_promote: '{script}'}}\n");
    fs::write(&config, text)?;
    // A second script records the notifications. Two members may send at once, so each is written
    // atomically.
    let at = |name: &str| directory.path().join(name);
    let (recorder, notifications, notify) = (at("keeps"), at("news"), at("notify.yml"));
    let keeps = "printf '%s\\n' \"$(cat)\"";
    let text = format!("#!/bin/sh\n{keeps} >> '{}'\n", notifications.display());
    fs::write(&recorder, text)?;
    fs::set_permissions(&recorder, Permissions::from_mode(0o755))?;
    let text = format!("- script: '{}'\n", recorder.display());
    Account::detect()?.write_file(&notify, text.as_bytes(), 0o600)?;
    let options = ClusterOptions::new(3)
        .flag("--config", &path_string(&config))
        .flag("--notify-file", &path_string(&notify));
    let cluster = access::start_with_variable(options).await?;
    let first = cluster.primary().await?;
    assert_eq!(first, "n1");

    let command = ["switchover", "--yes", "--to", "n2"];
    cluster.ctl().run_ok(&command).await?;
    let ran = fs::read_to_string(&log)?;
    assert_eq!(ran, "before_stop n1 chaos\npre_promote n2 chaos\n");
    cluster.wait_healthy(TIMEOUT).await?;

    // The operator wants n3, whose script refuses: another member serves instead.
    let command = ["switchover", "--yes", "--to", "n3"];
    let answer = cluster.ctl().run(&command).await?;
    assert_ne!(answer.code, 0, "{answer:?}");
    let now = cluster.wait_healthy(TIMEOUT).await?.primary;
    let now = now.filter(|name| name != "n3").context("n3 is primary")?;
    let log = cluster.members[2].log_text();
    assert!(log.contains("the storage is not fenced"), "{log}");

    // The primary and the Raft leader have changed. If a leader is replaced between sending a
    // message and recording it, the next leader sends it again with the same id.
    let begin = "script: test message sent from n";
    assert_prints(&cluster.ctl(), &["notify", "test"], &[begin]).await?;
    let mut newest = vec![
        format!("{now} resumed as primary"),
        format!("{now} restarted as primary"),
    ];
    for old in others(&cluster, &now) {
        newest.push(format!("switchover from {old} to {now}"));
        newest.push(format!("failover from {old} to {now}"));
    }
    let notifications = wait::until("the newest primary in the news", TIMEOUT, || async {
        let notifications = fs::read_to_string(&notifications)?;
        let is_sent = |text: &String| notifications.contains(&format!("\"text\":\"{text}"));
        anyhow::ensure!(newest.iter().any(is_sent), "{notifications}");
        Ok(notifications)
    })
    .await?;
    let read = notifications.lines().map(serde_json::from_str::<Value>);
    let read = read.collect::<Result<Vec<_>, _>>()?;
    let of_the_cluster = read.iter().filter(|event| event["subject"] != "test");
    let ids: Vec<String> = of_the_cluster
        .map(|event| event["id"].to_string())
        .collect();
    let times = |id| ids.iter().filter(|other| *other == id).count();
    assert!(ids.iter().all(|id| times(id) <= 2), "{notifications}");
    cluster.finish();
    Ok(())
}
