//! Times what users call, and checks that no acknowledged row is missing afterwards.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::cluster::Cluster;
use pgha_harness::load::Load;
use pgha_harness::member::Component;
use pgha_harness::options::ClusterOptions;
use pgha_harness::{checker, http, pgbench, process, wait};

use super::{Background, Dimension, Sink, Subject, TIMEOUT, grow, seconds};
use crate::failover::check_no_loss;

const ROUNDS: usize = 3;
/// Rows before and after a change of primary.
const ROWS: usize = 50;
const LOCAL_COMMIT: &str =
    "SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'lost', '')";

pub(super) async fn measure(subject: &mut Subject, add: &mut Sink<'_>) -> anyhow::Result<()> {
    let _writes = write(subject)?;
    read_state(subject, add).await?;
    // The restore comes first, so that it starts from the first backup and crosses all timelines.
    if subject.dimension == Dimension::Changes {
        add(seconds("restore", vec![restore(subject).await?]));
    }
    add(seconds(
        "backup",
        vec![subject.ctl("backup now --yes --kind full").await?],
    ));
    if subject.dimension == Dimension::Changes {
        expire_newest_backup(subject)?;
    } else {
        add(seconds("restore", vec![restore(subject).await?]));
    }
    if matches!(subject.dimension, Dimension::Tables | Dimension::Megabytes) {
        let defaults = "--process-max=1 --no-repo1-bundle --compress-type=gz";
        let line = format!("backup --type=full --no-expire-auto {defaults}");
        let took = pgbackrest(subject, &subject.cluster.primary().await?, &line)?;
        add(seconds("backup with pgBackRest's own defaults", vec![took]));
        expire_newest_backup(subject)?;
    }
    let (mut commands, mut gaps) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (client, since) = begin_change(subject).await?;
        let switchover = || subject.ctl("switchover --yes");
        commands.push(wait::until("a switchover", TIMEOUT, switchover).await?);
        gaps.push(end_change(subject, client, since).await?);
    }
    add(seconds("switchover, command", commands));
    add(seconds("switchover, downtime", gaps));
    let (mut gaps, mut rewinds) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (gap, rewind) = fail_over(subject).await?;
        gaps.push(gap);
        rewinds.push(rewind);
    }
    add(seconds("failover, downtime", gaps));
    add(seconds("rewind", rewinds));
    add(seconds(
        "rolling restart",
        vec![subject.ctl("restart --rolling --yes").await?],
    ));
    add(seconds("clone", vec![replace_member(subject).await?]));
    Ok(())
}

/// Runs pgbench on the tables of [`Dimension::Megabytes`]. Each fault ends a run.
fn write(subject: &Subject) -> anyhow::Result<Option<Background>> {
    let mut commands = Vec::new();
    for port in subject.cluster.read_write_except(&[])? {
        let mut command = tokio::process::Command::from(pgbench::command(&port)?);
        command.args(["--no-vacuum", "--client=4", "--rate=200", "--time=60"]);
        command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        commands.push(command);
    }
    let run = async move {
        for index in (0..commands.len()).cycle() {
            let _ended = commands[index].status().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    Ok((subject.dimension == Dimension::Megabytes).then(|| Background(tokio::spawn(run))))
}

async fn read_state(subject: &Subject, add: &mut Sink<'_>) -> anyhow::Result<()> {
    let (cluster, ctl) = (&subject.cluster, subject.cluster.ctl());
    for command in ["status", "doctor"] {
        let mut samples = Vec::new();
        for _ in 0..ROUNDS {
            let began = Instant::now();
            // `doctor` exits with 1 for a warning.
            let output = ctl.run(&[command]).await?;
            ensure!(!output.stdout.is_empty(), "{output:?}");
            samples.push(began.elapsed().as_secs_f64());
        }
        add(seconds(command, samples));
    }
    // Each member caches its answer.
    let mut samples = Vec::new();
    for member in cluster.members.iter().take(ROUNDS) {
        let began = Instant::now();
        let response = http::get(member.addresses.http, "/metrics").await?;
        ensure!(response.status == 200, "{}", response.body);
        samples.push(began.elapsed().as_secs_f64());
    }
    add(seconds("/metrics", samples));
    Ok(())
}

/// Starts a client on a healthy cluster. Returns it with the current time on its clock.
async fn begin_change(subject: &mut Subject) -> anyhow::Result<(Load, Duration)> {
    subject.wait().await?;
    if subject.dimension == Dimension::Slots {
        grow::await_slots(subject, subject.size).await?;
    }
    wait::until("synchronous standbys", TIMEOUT, || async {
        let sync = subject.cluster.status().await?.sync;
        ensure!(sync.standbys.len() >= 2 && sync.keeps_commits, "{sync:?}");
        Ok(())
    })
    .await?;
    let primary = subject.cluster.primary().await?;
    let client = subject.client(&[&primary], 10)?;
    client.wait_for_rows(ROWS, TIMEOUT).await?;
    let since = client.now();
    Ok((client, since))
}

/// The client's longest time without an acknowledgement.
async fn end_change(subject: &mut Subject, client: Load, since: Duration) -> anyhow::Result<f64> {
    client.wait_for_rows(ROWS, TIMEOUT).await?;
    let record = client.stop().await?;
    let primary = subject.cluster.primary().await?;
    check_no_loss(&record, &subject.cluster.read_write(&primary)?).await?;
    let gap = record.longest_gap(since).context("a gap")?;
    Ok(gap.length().as_secs_f64())
}

/// Kills the primary's host while it has WAL that no replica has. Returns the downtime, and the time
/// from its start until it streams again.
async fn fail_over(subject: &mut Subject) -> anyhow::Result<(f64, f64)> {
    let (client, since) = begin_change(subject).await?;
    let old = subject.cluster.primary().await?;
    let session = subject.cluster.direct(&old)?.connect(TIMEOUT).await?;
    let member = subject.cluster.member_mut(&old)?;
    let logged = member.log_text().len();
    process::signal_all(&member.backends("walsender"), Signal::SIGSTOP);
    session.client().batch_execute(LOCAL_COMMIT).await?;
    member.kill(Component::Node)?;
    let gap = end_change(subject, client, since).await?;
    let began = Instant::now();
    subject.cluster.restart_stopped()?;
    subject.cluster.wait_healthy(TIMEOUT).await?;
    let took = began.elapsed().as_secs_f64();
    let log = subject.cluster.member(&old)?.log_text().split_off(logged);
    ensure!(log.contains("rewind"), "{old} was not rewound: {log}");
    Ok((gap, took))
}

/// The time until an empty host has taken the place of a replica.
async fn replace_member(subject: &mut Subject) -> anyhow::Result<f64> {
    subject.wait().await?;
    let primary = subject.cluster.primary().await?;
    let name = if primary == "n1" { "n2" } else { "n1" };
    let member = subject.cluster.member_mut(name)?;
    member.stop(TIMEOUT).await?;
    member.remove_postgres_directory()?;
    member.remove_raft_directory()?;
    let began = Instant::now();
    member.start()?;
    subject.cluster.wait_healthy(TIMEOUT).await?;
    let took = began.elapsed().as_secs_f64();
    subject.wait().await.map(|()| took)
}

/// The time until a new cluster serves all rows from the repository.
async fn restore(subject: &Subject) -> anyhow::Result<f64> {
    let rows = checker::read_rows(&subject.cluster.read_write("n1")?).await?;
    subject.ctl("backup check").await?;
    let mut copy = Cluster::prepare(ClusterOptions {
        members: 1,
        cluster: "copy".to_owned(),
        ..subject.options.clone()
    })?;
    let began = Instant::now();
    let mut command = copy.account.command(&copy.binaries.pgha, None);
    command.args([
        "restore",
        "--to",
        "latest",
        "--of",
        &subject.options.cluster,
    ]);
    process::run_ok(command.args(&copy.members[0].flags).current_dir("/"))?;
    // The copy needs no backup of its own.
    let flags = &mut copy.members[0].flags;
    while let Some(at) = flags.iter().position(|it| it.starts_with("--backup-")) {
        flags.drain(at..at + 2);
    }
    copy.restart_stopped()?;
    copy.wait_healthy(TIMEOUT).await?;
    let took = began.elapsed().as_secs_f64();
    let restored = checker::read_rows(&copy.read_write("n1")?).await?;
    ensure!(
        rows == restored,
        "restored {} of {} rows",
        restored.len(),
        rows.len()
    );
    copy.finish();
    Ok(took)
}

fn newest_backup(subject: &Subject) -> PathBuf {
    let stanza = &subject.options.cluster;
    (subject.cluster.scratch.path()).join(format!("repository/backup/{stanza}/latest"))
}

/// Waits for the backup that a new cluster takes.
pub(super) async fn first_backup(subject: &Subject) -> anyhow::Result<()> {
    wait::until_true("the first backup", TIMEOUT, || {
        newest_backup(subject).exists()
    })
    .await
}

fn expire_newest_backup(subject: &Subject) -> anyhow::Result<()> {
    let label = newest_backup(subject).read_link()?;
    pgbackrest(subject, "n1", &format!("expire --set={}", label.display())).map(drop)
}

/// Runs pgBackRest with a member's configuration. Returns its seconds.
fn pgbackrest(subject: &Subject, member: &str, line: &str) -> anyhow::Result<f64> {
    let directory = &subject.cluster.member(member)?.directory;
    let mut command = subject.cluster.account.command("pgbackrest", None);
    command
        .arg("--config")
        .arg(directory.join("pgbackrest/pgbackrest.conf"));
    command
        .args(["--stanza", &subject.options.cluster])
        .args(line.split(' '));
    let began = Instant::now();
    process::run_ok(command.current_dir("/"))?;
    Ok(began.elapsed().as_secs_f64())
}
