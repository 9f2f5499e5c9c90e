//! The user's own `archive_command` and `restore_command`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use pgha_harness::member::Component;
use pgha_harness::{Cluster, ClusterOptions, plain, process, wait};

use crate::helpers::{
    TIMEOUT, assert_prints, finish_converged, metric_of, path_string, primary_first, set,
    until_logged, until_prints, until_rows, until_state,
};
use crate::standby_cluster::{demote_to_standby, source};

/// Starts members whose commands find the returned archive only in their environment.
async fn cluster(members: usize) -> Result<(Cluster, PathBuf)> {
    let options = ClusterOptions::new(members)
        .initial("postgres.parameters.max_slot_wal_keep_size", "64MB")
        .initial("postgres.parameters.wal_keep_size", "0");
    let mut cluster = Cluster::prepare(options)?;
    let archive = cluster.scratch.path().join("archive");
    cluster.account.create_dir(&archive, 0o700)?;
    for member in &mut cluster.members {
        member
            .environment
            .push(("WALG_FILE_PREFIX".to_owned(), path_string(&archive)));
        for parameter in [
            "archive_mode=on",
            r#"archive_command=! env | grep -q ^PGHA_ && cp "$PGDATA"/%p "${WALG_FILE_PREFIX:?}/%f""#,
            r#"restore_command=cp "$WALG_FILE_PREFIX"/'%f' %p"#,
        ] {
            member
                .flags
                .extend(["--pg-parameters", parameter].map(str::to_owned));
        }
    }
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster
        .read_write("n1")?
        .run("CREATE TABLE notes (i int)")
        .await?;
    Ok((cluster, archive))
}

/// Adds a row, and writes WAL until no member has that of the row any more.
async fn outrun(cluster: &Cluster) -> Result<()> {
    let port = cluster.read_write("n1")?;
    let insert =
        "INSERT INTO notes VALUES (1) RETURNING pg_walfile_name(pg_current_wal_insert_lsn())";
    let file: String = port.value(insert).await?;
    let kept = format!(
        "SELECT count(*) FROM pg_ls_waldir() WHERE name ~ '^.{{24}}$' AND name <= '{file}'"
    );
    wait::until("the removal of the WAL", TIMEOUT, || async {
        port.run("SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()")
            .await?;
        port.run("CHECKPOINT").await?;
        ensure!(port.value::<i64>(&kept).await? == 0);
        Ok(())
    })
    .await
}

/// Promotes a copy of stopped data, and returns the directory with its WAL.
fn promote_a_copy(cluster: &Cluster, data: &Path) -> Result<PathBuf> {
    let copy = cluster.scratch.path().join("copy");
    process::run_ok(Command::new("cp").arg("-a").args([data, &copy]))?;
    fs::rename(copy.join("standby.signal"), copy.join("recovery.signal"))?;
    let script = r#"echo 'INSERT INTO notes SELECT generate_series(1, 99)' |
        "$0" --single -D "$1" -c restore_command=false -c archive_mode=off -c synchronous_commit=local postgres"#;
    let mut postgres = cluster.account.command("sh", None);
    process::run_ok(
        postgres
            .args(["-c", script])
            .args([&plain::binaries()?.join("postgres"), &copy]),
    )?;
    Ok(copy.join("pg_wal"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_catches_up_from_the_archive_but_not_from_another_history() -> Result<()> {
    let (cluster, archive) = cluster(3).await?;
    let [_, next, name] = primary_first(&cluster).await?;
    let (ctl, member) = (cluster.ctl(), cluster.member(&name)?);
    let canary = member.postgres_directory().join("canary");
    fs::write(&canary, "")?;
    ctl.run_ok(&["stop", "--yes", &name]).await?;
    ctl.run_ok(&["switchover", "--yes", "--to", &next]).await?;
    outrun(&cluster).await?;
    ctl.run_ok(&["start", "--no-wait", &name]).await?;
    until_rows(&cluster, "notes", 1).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    until_logged(member, "replayed the WAL that restore_command provided").await?;
    ensure!(canary.exists(), "{name} was re-cloned");

    // Another server archives a timeline with the number that the cluster uses next (P7).
    ctl.run_ok(&["stop", "--yes", &name]).await?;
    let foreign = promote_a_copy(&cluster, &member.postgres_directory())?;
    ctl.run_ok(&["switchover", "--yes"]).await?;
    outrun(&cluster).await?;
    let replace = r#"rm "$1"/00000003*; cp -p "$0"/00000003* "$1""#;
    process::run_ok(
        Command::new("sh")
            .args(["-c", replace])
            .args([&foreign, &archive]),
    )?;
    ctl.run_ok(&["start", "--no-wait", &name]).await?;
    until_rows(&cluster, "notes", 2).await?;
    ensure!(
        member.log_text().matches("replayed the WAL that").count() == 2,
        "{}",
        member.log_text()
    );
    ensure!(!canary.exists(), "{name} has kept data of another history");
    finish_converged(cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_archiver_is_a_problem_within_two_minutes() -> Result<()> {
    const PROBLEM: &str = "archive_command fails on";
    let (cluster, archive) = cluster(1).await?;
    let (ctl, away) = (cluster.ctl(), archive.with_extension("away"));
    fs::rename(&archive, &away)?;
    let switch = "INSERT INTO notes VALUES (1); SELECT pg_switch_wal()";
    cluster.read_write("n1")?.run(switch).await?;
    wait::until("the problem", Duration::from_secs(120), || async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_prints(&ctl, &["status"], &[PROBLEM]).await
    })
    .await?;
    let checked = ctl.run(&["check"]).await?.stdout;
    ensure!(
        checked.contains("CRITICAL") && checked.contains(PROBLEM),
        "{checked}"
    );
    ensure!(metric_of(&cluster, "n1", "pgha_archive_wait_seconds").await? >= 60);
    fs::rename(&away, &archive)?;
    cluster.read_write("n1")?.run(switch).await?;
    wait::until("the recovery", TIMEOUT, || async {
        ensure!(!ctl.run_ok(&["status"]).await?.stdout.contains(PROBLEM));
        Ok(())
    })
    .await?;

    // A stop completes the archive, or says that it could not.
    let insert =
        "INSERT INTO notes VALUES (2) RETURNING pg_walfile_name(pg_current_wal_insert_lsn())";
    let file: String = cluster.read_write("n1")?.value(insert).await?;
    fs::rename(&archive, &away)?;
    let stop = ctl.run(&["stop", "--all", "--yes"]).await?;
    ensure!(
        stop.stderr.contains("the archive lacks the last commits"),
        "{stop:?}"
    );
    until_prints(&ctl, &["status"], &["the archive lacks the last commits"]).await?;
    fs::rename(&away, &archive)?;
    wait::until_true("the last WAL", TIMEOUT, || archive.join(&file).exists()).await?;
    cluster.finish();
    Ok(())
}

/// Completes a segment on `primary`, and returns its name.
async fn fill_segment(cluster: &Cluster, primary: &str) -> Result<String> {
    let port = cluster.read_write(primary)?;
    port.run("INSERT INTO notes VALUES (1)").await?;
    port.value("SELECT pg_walfile_name(pg_switch_wal() - 1)")
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_archives_what_its_archiver_left() -> Result<()> {
    let (cluster, archive) = cluster(3).await?;
    let ([old, next, _], away) = (
        primary_first(&cluster).await?,
        archive.with_extension("away"),
    );
    let ctl = cluster.ctl();
    fs::rename(&archive, &away)?;
    let file = fill_segment(&cluster, &old).await?;
    ctl.run_ok(&["switchover", "--yes", "--to", &next]).await?;
    wait::until("the problem", Duration::from_secs(120), || async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_prints(
            &ctl,
            &["status"],
            &["which this member wrote as the primary"],
        )
        .await
    })
    .await?;
    fs::rename(&away, &archive)?;
    wait::until("the recovery", TIMEOUT, || async {
        ensure!(
            !ctl.run_ok(&["status"])
                .await?
                .stdout
                .contains("which this member wrote")
        );
        Ok(())
    })
    .await?;
    let original = cluster
        .member(&old)?
        .postgres_directory()
        .join("pg_wal")
        .join(&file);
    ensure!(fs::read(archive.join(&file))? == fs::read(original)?);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_has_a_history_file_for_each_skipped_timeline() -> Result<()> {
    let ((source, _), (cluster, archive)) = (source(1).await?, cluster(1).await?);
    demote_to_standby(&cluster, &source).await?;
    until_rows(&cluster, "notes", 100).await?;
    source.finish();
    // It has the history of the data that was replaced.
    for file in fs::read_dir(&archive)? {
        fs::remove_file(file?.path())?;
    }
    cluster
        .ctl()
        .run_ok(&["promote-cluster", "--yes", "--source-is-down"])
        .await?;
    let timeline = cluster.status().await?.timeline.unwrap_or_default();
    ensure!(timeline > 30, "nothing was skipped");
    let has_all = || {
        (3..=timeline).all(|it| {
            let file = archive.join(format!("{it:08X}.history"));
            file.metadata().is_ok_and(|it| it.len() > 0)
        })
    };
    wait::until_true("the history files", TIMEOUT, has_all).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewind_archives_the_clusters_wal_first_or_reports_the_gap() -> Result<()> {
    let (mut cluster, archive) = cluster(3).await?;
    set(&cluster, &["sync.mode=async", "max_lag_on_failover=1GB"]).await?;
    let away = archive.with_extension("away");
    for (rows, is_back_in_time) in [(1, true), (2, false)] {
        let [old, one, other] = primary_first(&cluster).await?;
        fs::rename(&archive, &away)?;
        let shared = fill_segment(&cluster, &old).await?;
        cluster.read_write(&old)?.run("CHECKPOINT").await?;
        until_rows(&cluster, "notes", rows).await?;
        for name in [&one, &other] {
            cluster.ctl().run_ok(&["stop", "--yes", name]).await?;
        }
        let diverged = fill_segment(&cluster, &old).await?;
        cluster.member_mut(&old)?.kill(Component::Node)?;
        for name in [&one, &other] {
            until_prints(&cluster.ctl_of(name)?, &["start", name], &[]).await?;
        }
        cluster.wait_primary_other_than(&old, TIMEOUT).await?;
        if is_back_in_time {
            fs::rename(&away, &archive)?;
        }
        cluster.restart_stopped()?;
        until_state(&cluster, &old, "streaming").await?;
        if is_back_in_time {
            ensure!(archive.join(&shared).exists() && !archive.join(&diverged).exists());
        } else {
            until_prints(
                &cluster.ctl(),
                &["events"],
                &["the archive may have a gap", &shared],
            )
            .await?;
        }
        cluster.wait_healthy(TIMEOUT).await?;
    }
    cluster.finish();
    Ok(())
}
