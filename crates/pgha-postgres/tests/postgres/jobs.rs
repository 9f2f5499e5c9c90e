//! Clones and rewinds that fail or are interrupted.

use std::time::Duration;

use nix::sys::signal::Signal;
use pgha_core::Epoch;
use pgha_data::config::write_passfile;
use pgha_data::flush_test::NAMED_FILE;
use pgha_data::swap::discard_asides;
use pgha_data::{JobKind, Marker};
use pgha_postgres::job::{JobError, JobOutcome, clone};
use tokio::time::Instant;

use crate::common::{self, LIMIT, Node, execute, installation};

/// A primary with enough data that a clone takes a while.
async fn big_primary() -> (Node, pgha_postgres::Session) {
    let (node, session) = Node::primary("a").await;
    let fill =
        "CREATE TABLE big AS SELECT g, repeat('x', 900) AS x FROM generate_series(1, 60000) AS g";
    execute(&node.client().await, fill).await;
    (node, session)
}

fn processes_with(argument: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        if line.contains(argument) {
            found.push(line);
        }
    }
    found
}

#[test]
fn cancelled_clone_keeps_old_data() {
    common::run(async {
        let (a, _on_a) = big_primary().await;
        let (mut b, on_b) = Node::standby("b", &a).await;
        drop(on_b);
        b.stop(Signal::SIGINT).await;
        let before = b.inspect();

        // A copy that takes less than a second first reports progress when it is complete.
        let mut options = b.clone_options(a.port);
        options.max_rate = Some(1 << 20);
        let mut job = clone(installation(), b.layout.clone(), options);
        let mut progress = job.progress();
        tokio::time::timeout(LIMIT, progress.wait_for(|now| now.total_bytes > 0))
            .await
            .unwrap()
            .unwrap();
        let marker = Marker::read(&b.layout.run_dir).unwrap().unwrap();
        assert_eq!((marker.kind, marker.epoch), (JobKind::Clone, Epoch(1)));
        assert!(marker.process.is_some());
        job.cancel();
        let error = job.wait().await.unwrap_err();
        assert!(matches!(error, JobError::Cancelled { .. }), "{error}");

        assert!(!Marker::exists(&b.layout.run_dir).unwrap());
        assert_eq!(before, b.inspect());
        let staging = b.layout.data_dir.with_extension("staging");
        assert!(!staging.exists());
        let left = processes_with(&staging.display().to_string());
        assert!(left.is_empty(), "{left:?}");
    });
}

#[test]
fn a_clone_reports_its_progress() {
    common::run(async {
        let (a, on_a) = big_primary().await;
        let mut b = Node::new("b");
        let mut job = clone(installation(), b.layout.clone(), b.clone_options(a.port));
        let progress = job.progress();
        let outcome = job.wait().await.unwrap();
        assert_eq!(outcome, JobOutcome::Cloned { aside: None });
        let last = *progress.borrow();
        assert!(last.total_bytes > 50_000_000, "{last:?}");
        assert!(last.done_bytes > 50_000_000, "{last:?}");
        b.follow(&a, &on_a).await;
    });
}

#[test]
fn clone_keeps_wal_on_the_same_disk() {
    common::run(async {
        let (a, on_a) = Node::primary("a").await;
        let (mut b, on_b) = Node::standby("b", &a).await;
        drop(on_b);
        b.stop(Signal::SIGINT).await;
        let wal = b.layout.data_dir.join("pg_wal");
        let disk = b.layout.run_dir.join("wal");
        std::fs::create_dir(&disk).unwrap();
        std::fs::rename(&wal, disk.join("main")).unwrap();
        std::os::unix::fs::symlink(disk.join("main"), &wal).unwrap();
        for copies in 1..=2 {
            b.clone_data_from(&a).await.unwrap();
            discard_asides(&b.layout.data_dir, 0);
            let there = std::fs::read_link(&wal).unwrap();
            assert_eq!(there.parent(), Some(disk.as_path()), "copy {copies}");
            let left: Vec<_> = std::fs::read_dir(&disk).unwrap().flatten().collect();
            assert_eq!(left.len(), 1, "{left:?}");
        }
        b.follow(&a, &on_a).await;
    });
}

/// `pg_basebackup` refuses the directory of a tablespace that has files in it.
#[test]
fn clone_puts_tablespaces_next_to_existing_ones() {
    common::run(async {
        let (a, on_a) = Node::primary("a").await;
        let disk = a.layout.run_dir.join("disk");
        std::fs::create_dir(&disk).unwrap();
        let client = a.client().await;
        let place = format!("CREATE TABLESPACE fast LOCATION '{}'", disk.display());
        execute(&client, &place).await;
        let rows = "CREATE TABLE t TABLESPACE fast AS SELECT 1 AS id; CHECKPOINT";
        execute(&client, rows).await;
        std::fs::write(a.layout.data_dir.join(NAMED_FILE), "").unwrap();

        let (mut b, on_b) = Node::standby("b", &a).await;
        assert!(!b.layout.data_dir.join(NAMED_FILE).exists());
        drop(on_b);
        b.stop(Signal::SIGINT).await;
        b.clone_data_from(&a).await.unwrap();
        discard_asides(&b.layout.data_dir, 0);
        b.follow(&a, &on_a).await;
        assert_eq!(common::count(&b.client().await, "t").await, 1);
        // The primary's tablespace, and one clone's.
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 2);
    });
}

#[test]
fn unreachable_source_is_a_source_error() {
    common::run(async {
        let (mut a, on_a) = Node::primary("a").await;
        let b = Node::new("b");
        drop(on_a);
        // Set up for a rewind: a stopped cluster and no running source.
        a.stop(Signal::SIGINT).await;
        let is_source =
            |error: &JobError, of| matches!(error, JobError::Source { kind, .. } if *kind == of);
        let error = b.clone_data_from(&a).await.unwrap_err();
        assert!(is_source(&error, JobKind::Clone), "{error}");
        assert!(!Marker::exists(&b.layout.run_dir).unwrap());
        assert!(!b.layout.data_dir.exists());

        let error = a.rewind(&b).await.unwrap_err();
        assert!(is_source(&error, JobKind::Rewind), "{error}");
        // Nothing was written, so it may be tried again.
        assert!(!Marker::exists(&a.layout.run_dir).unwrap());
    });
}

#[test]
fn wrong_password_is_a_source_error() {
    common::run(async {
        let (a, _on_a) = Node::primary("a").await;
        let b = Node::new("b");
        let wrong = pgha_core::Secret::new("wrong".to_owned());
        write_passfile(&b.layout.passfile(), common::REPLICATION, &wrong).unwrap();
        let error = b.clone_data_from(&a).await.unwrap_err();
        assert!(matches!(error, JobError::Source { .. }), "{error}");
        assert!(!error.to_string().contains("wrong"), "{error}");
    });
}

#[test]
fn stalled_clone_is_killed() {
    common::run(async {
        let (a, _on_a) = Node::primary("a").await;
        let b = Node::new("b");
        let mut options = b.clone_options(a.port);
        options.job.stall_timeout = Duration::from_millis(500);
        a.signal(Signal::SIGSTOP);
        let started = Instant::now();
        let mut job = clone(installation(), b.layout.clone(), options);
        let error = job.wait().await.unwrap_err();
        a.signal(Signal::SIGCONT);
        let is_ended = matches!(error, JobError::Stalled { .. } | JobError::Source { .. });
        assert!(is_ended, "{error}");
        assert!(started.elapsed() < Duration::from_secs(10), "{error}");
    });
}

/// A killed sidecar leaves its job running; the next sidecar kills it before starting over.
#[test]
fn new_sidecar_kills_orphaned_job() {
    common::run(async {
        let (a, on_a) = Node::primary("a").await;
        let mut b = Node::new("b");
        let mut orphan = std::process::Command::new("sleep");
        std::os::unix::process::CommandExt::process_group(&mut orphan, 0);
        let mut orphan = orphan.arg("600").spawn().unwrap();
        let mut guard = Marker::begin(&b.layout.run_dir, JobKind::Clone, Epoch(1)).unwrap();
        let pid = i32::try_from(orphan.id()).unwrap();
        guard.record_process(pid).unwrap();
        drop(guard);
        let staging = b.layout.data_dir.with_extension("staging");
        std::fs::create_dir(&staging).unwrap();
        std::fs::write(staging.join("PG_VERSION"), "half").unwrap();

        b.clone_data_from(&a).await.unwrap();
        assert!(!orphan.wait().unwrap().success());
        b.follow(&a, &on_a).await;
    });
}

/// After an interrupted rewind the directory is unusable, however intact it seems.
#[test]
fn an_interrupted_rewind_needs_a_clone() {
    common::run(async {
        let (a, _on_a) = Node::primary("a").await;
        let (mut b, on_b) = Node::standby("b", &a).await;
        drop(on_b);
        b.stop(Signal::SIGINT).await;
        drop(Marker::begin(&b.layout.run_dir, JobKind::Rewind, Epoch(2)).unwrap());
        let error = b.rewind(&a).await.unwrap_err();
        assert!(matches!(error, JobError::NotRewindable { .. }), "{error}");
        assert!(Marker::exists(&b.layout.run_dir).unwrap());
        b.clone_data_from(&a).await.unwrap();
        assert!(!Marker::exists(&b.layout.run_dir).unwrap());
    });
}

/// Between the decision and the rewind, the primary may have become a standby on a timeline history
/// that was never compared with ours.
#[test]
fn rewind_refuses_standby_as_source() {
    common::run(async {
        let (a, _on_a) = Node::primary("a").await;
        let (b, _on_b) = Node::standby("b", &a).await;
        let (mut c, on_c) = Node::standby("c", &a).await;
        drop(on_c);
        c.stop(Signal::SIGINT).await;
        let message = c.rewind(&b).await.unwrap_err().to_string();
        let read_only = ["session is read-only", "writable connection"];
        assert!(
            read_only.iter().any(|pattern| message.contains(pattern)),
            "{message}"
        );
        assert!(!Marker::exists(&c.layout.run_dir).unwrap());
        assert_eq!(c.rewind(&a).await.unwrap(), JobOutcome::RewindNotNeeded);
    });
}

#[test]
fn full_disk_is_a_disk_full_error() {
    common::run_on_small_disk(async {
        let (a, _on_a) = Node::primary("a").await;
        let disk = std::path::PathBuf::from(std::env::var_os(common::SMALL_DISK).unwrap());
        let mut b = Node::new("b");
        b.layout.data_dir = disk.join("postgres");
        let error = b.clone_data_from(&a).await.unwrap_err();
        assert!(matches!(error, JobError::DiskFull { .. }), "{error}");
        assert!(!Marker::exists(&b.layout.run_dir).unwrap());
        // The partial clone is deleted.
        assert_eq!(std::fs::read_dir(&disk).unwrap().count(), 0);
    });
}
