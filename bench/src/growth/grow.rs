//! Grows a cluster in one dimension, as its users would.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::Context;
use pgha_harness::member::Component;
use pgha_harness::{pgbench, process, wait};

use super::{Background, Dimension, Sink, Subject, TIMEOUT, seconds};
use crate::failover::check_no_loss;
use crate::{Figure, Unit};

/// Fewer locks than PostgreSQL has by default.
const TABLES_PER_TRANSACTION: usize = 1000;
const MEGABYTES_PER_SCALE: usize = 15;
const CONSUMER_INTERVAL: Duration = Duration::from_secs(3);
const CHANGES_PER_SAMPLE: usize = 150;
/// A primary that lasts for a second archives nothing, so WAL piles up.
const CHANGES_PER_ARCHIVING: usize = 50;

pub(super) async fn to(
    subject: &mut Subject,
    size: usize,
    add: &mut Sink<'_>,
) -> anyhow::Result<()> {
    let (began, new) = (Instant::now(), subject.size..size);
    let port = subject
        .cluster
        .read_write(&subject.cluster.primary().await?)?;
    let session = port.connect(TIMEOUT).await?;
    match subject.dimension {
        Dimension::Changes => change_primary(subject, size, add).await?,
        Dimension::Databases => {
            for number in new {
                let sql = format!("CREATE DATABASE d{number}");
                session.client().batch_execute(&sql).await?;
            }
        }
        Dimension::Tables => {
            let each = Vec::from_iter(new.map(|it| format!("CREATE TABLE t{it} (i int)")));
            for statements in each.chunks(TABLES_PER_TRANSACTION) {
                session
                    .client()
                    .batch_execute(&statements.join(";"))
                    .await?;
            }
        }
        Dimension::Roles => apply_roles(subject, size, add).await?,
        Dimension::Slots => {
            let slots = new.map(|number| format!("slots.s{number}=logical:postgres:pgoutput"));
            let slots = Vec::from_iter(slots).join(" ");
            subject.ctl(&format!("settings set --yes {slots}")).await?;
            let _consumers = consume(subject)?;
            restart_for_limits(subject).await?;
            await_slots(subject, size).await?;
        }
        Dimension::Members => add_members(subject, size).await?,
        Dimension::Megabytes => {
            let scale = u32::try_from(size.div_ceil(MEGABYTES_PER_SCALE))?;
            tokio::task::spawn_blocking(move || pgbench::initialize(&port, scale)).await??;
        }
    }
    drop(session);
    subject.size = size;
    subject.wait().await?;
    add(seconds(
        "growing to it",
        vec![began.elapsed().as_secs_f64()],
    ));
    subject.ctl("checkpoint").await.map(drop)
}

/// Changes the primary under a client until `count` timelines have been left.
async fn change_primary(
    subject: &mut Subject,
    count: usize,
    add: &mut Sink<'_>,
) -> anyhow::Result<()> {
    let client = subject.client(&[], 100)?;
    let mut memory = Vec::new();
    for change in subject.size + 1..=count {
        let status = subject.cluster.wait_healthy(TIMEOUT).await?;
        if change % 10 == 0 {
            // Only n1 and n2 crash, so that the sidecar of n3 runs through all changes.
            if status.primary.as_deref() == Some("n3") {
                switch_over(subject).await?;
            }
            subject.cluster.wait_standbys(2).await?;
            let primary = subject.cluster.primary().await?;
            subject
                .cluster
                .member_mut(&primary)?
                .kill(Component::Node)?;
            subject
                .cluster
                .wait_primary_other_than(&primary, TIMEOUT)
                .await?;
            subject.cluster.restart_stopped()?;
        } else {
            switch_over(subject).await?;
        }
        if change % CHANGES_PER_ARCHIVING == 0 {
            wait::until("the archive", TIMEOUT, || subject.ctl("backup check")).await?;
        }
        if change % CHANGES_PER_SAMPLE == 0 || change == count {
            let sidecar = subject.cluster.member("n3")?.sidecar_pid()?;
            let bytes = process::memory(sidecar)
                .context("no memory figures")?
                .anonymous;
            eprintln!("  {change} changes: {} KiB", bytes >> 10);
            memory.push(bytes as f64);
        }
    }
    subject.wait().await?;
    check_no_loss(&client.stop().await?, &subject.cluster.read_write("n1")?).await?;
    add(Figure::new(
        "memory during the changes",
        Unit::Bytes,
        memory,
    ));
    Ok(())
}

/// A replica that has just returned may not be ready yet.
async fn switch_over(subject: &Subject) -> anyhow::Result<f64> {
    wait::until("a switchover", TIMEOUT, || subject.ctl("switchover --yes")).await
}

async fn apply_roles(subject: &Subject, count: usize, add: &mut Sink<'_>) -> anyhow::Result<()> {
    let mut text = "roles:\n  readers:\n".to_owned();
    for number in 0..count {
        writeln!(
            text,
            "  r{number}: {{password: {{file: password}}, member_of: [readers]}}"
        )?;
    }
    let file = subject.cluster.scratch.path().join("roles.yml");
    std::fs::write(&file, text)?;
    let apply = format!("apply --yes {}", file.display());
    subject.ctl(&apply).await?;
    add(seconds(
        "apply without changes",
        vec![subject.ctl(&apply).await?],
    ));
    Ok(())
}

async fn add_members(subject: &mut Subject, count: usize) -> anyhow::Result<()> {
    let new = subject.cluster.members.len()..count;
    for index in new.clone() {
        subject.ctl(&format!("member add n{}", index + 1)).await?;
    }
    restart_for_limits(subject).await?;
    for _ in new {
        subject.cluster.add_member(&subject.options)?;
    }
    subject.cluster.restart_stopped()
}

/// Applies a higher limit of WAL senders and slots, if pgha has derived one.
async fn restart_for_limits(subject: &Subject) -> anyhow::Result<()> {
    // The members report a pending restart after their reload.
    tokio::time::sleep(Duration::from_secs(3)).await;
    subject.ctl("restart --pending --yes").await.map(drop)
}

/// Waits until both replicas have this many slot copies that a failover would keep.
pub(super) async fn await_slots(subject: &Subject, count: usize) -> anyhow::Result<()> {
    let status = subject.cluster.wait_healthy(TIMEOUT).await?;
    let following = format!("pgha_t{}_", status.timeline.context("no timeline")?);
    let members = subject.cluster.members.iter();
    for member in members.filter(|it| Some(&it.name) != status.primary.as_ref()) {
        // Each primary and each start of the sidecar invalidates the copies.
        let is_ready = || {
            let log = member.log_text();
            let recent = log.rsplit("the sidecar is up").next();
            let recent = recent.and_then(|it| it.split_once(&following));
            recent.is_some_and(|(_, it)| it.matches("is ready for failover").count() >= count)
        };
        wait::until_true("the copies of the slots", TIMEOUT, is_ready).await?;
    }
    Ok(())
}

/// Advances all logical slots regularly, as their consumers would.
pub(super) fn consume(subject: &Subject) -> anyhow::Result<Option<Background>> {
    let sql = "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) \
               FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT active";
    let ports = subject.cluster.read_write_except(&[])?;
    let consume = async move {
        // Each fault ends a session.
        for port in ports.iter().cycle() {
            let session = port.connect(CONSUMER_INTERVAL).await;
            tokio::time::sleep(CONSUMER_INTERVAL).await;
            let Ok(session) = session else { continue };
            while session.client().batch_execute(sql).await.is_ok() {
                tokio::time::sleep(CONSUMER_INTERVAL).await;
            }
        }
    };
    Ok((subject.dimension == Dimension::Slots).then(|| Background(tokio::spawn(consume))))
}
