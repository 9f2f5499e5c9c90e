//! What replication does not carry to the next primary: settings, files, binaries and unlogged
//! tables.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use pgha_harness::process::{run_ok, signal};
use pgha_harness::{Cluster, ClusterOptions, wait};

use crate::helpers::{
    TIMEOUT, assert_prints, kill_primary, path_string, set, until_prints, until_value,
};

const FILL: &str = "CREATE UNLOGGED TABLE staging AS SELECT generate_series(1, 1000)";
const COUNT: &str = "SELECT count(*) FROM staging";
const EMPTIES: &str = "empties these unlogged tables: postgres.public.staging";

async fn until_doctor(cluster: &Cluster, level: &str, words: &[&str]) -> anyhow::Result<()> {
    wait::until("a finding", TIMEOUT, || async {
        let found = cluster.ctl().run(&["doctor"]).await?.stdout;
        let is_it = |line: &str| {
            line.to_lowercase().starts_with(level) && words.iter().all(|it| line.contains(it))
        };
        ensure!(found.lines().any(is_it), "no {words:?} in {found}");
        Ok(())
    })
    .await
}

/// Restarts a member with a PostgreSQL of its own below `root`. Returns the directories of its
/// binaries, libraries and shared files.
async fn install(cluster: &mut Cluster, name: &str, root: &Path) -> anyhow::Result<[PathBuf; 3]> {
    let mut copies = <[PathBuf; 3]>::default();
    let parts = [("BINDIR", "-rL"), ("PKGLIBDIR", "-rs"), ("SHAREDIR", "-rs")];
    for ((key, flags), to) in parts.into_iter().zip(&mut copies) {
        let sql = format!("SELECT setting FROM pg_config WHERE name = '{key}'");
        let from: String = cluster.direct(name)?.value(&sql).await?;
        *to = root.join(name).join(from.trim_start_matches('/'));
        fs::create_dir_all(to.parent().context("no parent")?)?;
        ensure!(
            Command::new("cp")
                .args([flags, &from])
                .arg(&to)
                .status()?
                .success()
        );
    }
    let member = cluster.member_mut(name)?;
    member.stop(TIMEOUT).await?;
    member.set_flag("--pg-bin-dir", &path_string(&copies[0]));
    member.start()?;
    cluster.wait_grant_after_restart(name, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(copies)
}

fn open_directory() -> anyhow::Result<tempfile::TempDir> {
    let directory = tempfile::tempdir()?;
    fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
    Ok(directory)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_differs_is_a_problem_and_the_last_choice() -> anyhow::Result<()> {
    let (root, mut cluster) = (open_directory()?, Cluster::start(3).await?);
    let [_, lib, share] = install(&mut cluster, "n2", root.path()).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n3")?);
    ctl.run_ok(&["member", "set", "n2", "priority=200"]).await?;
    fs::remove_file(share.join("tsearch_data/danish.stop"))?;
    let control = share.join("extension/autoinc.control");
    fs::remove_file(&control)?;
    fs::write(&control, "default_version = '0.9'\n")?;
    for library in ["auto_explain.so", "autoinc.so"] {
        fs::remove_file(lib.join(library))?;
    }
    port.run(
        "CREATE TEXT SEARCH DICTIONARY shop (TEMPLATE = simple, STOPWORDS = danish); CREATE EXTENSION autoinc;
         CREATE ROLE app; ALTER ROLE app SET session_preload_libraries = auto_explain",
    )
    .await?;
    let lacking = [
        "n2",
        "lacks text search file danish.stop",
        "lacks library auto_explain",
        "has extension autoinc",
        "lacks library $libdir/autoinc",
    ];
    until_doctor(&cluster, "problem", &lacking).await?;

    port.run(FILL).await?;
    for command in [
        &["switchover"][..],
        &["restart", "--rolling"],
        &["drain", "n1"],
    ] {
        let warned = ctl.run(&[command, &["--dry-run"]].concat()).await?.stderr;
        ensure!(warned.contains(EMPTIES), "{command:?}: {warned}");
    }
    until_doctor(&cluster, "ok", &[EMPTIES]).await?;
    set(&cluster, &["rehearse=daily", "rehearse.wait=0"]).await?;
    until_doctor(
        &cluster,
        "warning",
        &["scheduled failover drill is blocked", EMPTIES],
    )
    .await?;
    let rehearsed = ctl.run(&["rehearse", "--yes"]).await?;
    let is_named = rehearsed.stdout.contains("danish.stop") && rehearsed.stderr.contains(EMPTIES);
    ensure!(
        rehearsed.code == 1 && is_named,
        "{}{}",
        rehearsed.stdout,
        rehearsed.stderr
    );
    until_prints(&ctl, &["events"], &[EMPTIES]).await?;

    cluster.wait_healthy(TIMEOUT).await?;
    ensure!(kill_primary(&mut cluster, "n1").await? == "n3");
    let returning = cluster.member_mut("n1")?;
    returning.set_flag(
        "--backup-repository",
        &path_string(&root.path().join("backups")),
    );
    returning.start()?;
    until_doctor(
        &cluster,
        "problem",
        &["n3 lacks", "backup.repository, which n1 has"],
    )
    .await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_binaries_are_a_pending_restart() -> anyhow::Result<()> {
    let (root, mut cluster) = (open_directory()?, Cluster::start(3).await?);
    let [bin, lib, _] = install(&mut cluster, "n2", root.path()).await?;
    let replace = || {
        // Copy in another process: a child of this one could inherit the open file, which would
        // prevent its execution.
        ensure!(
            Command::new("cp")
                .args(["postgres", "new"])
                .current_dir(&bin)
                .status()?
                .success()
        );
        Ok(fs::rename(bin.join("new"), bin.join("postgres"))?)
    };
    let (ctl, postmaster) = (cluster.ctl(), || cluster.member("n2")?.postmaster_pid());
    let first = postmaster()?;
    replace()?;
    until_doctor(
        &cluster,
        "warning",
        &["n2", "restart pending for: postgres"],
    )
    .await?;
    let upgrade = ["upgrade", "postgres", "--minor", "--yes"];
    assert_prints(&ctl, &upgrade, &["every member runs PostgreSQL"]).await?;
    let second = postmaster()?;
    ensure!(second != first);
    assert_prints(&ctl, &upgrade, &["already"]).await?;

    // As with a new minor version, the running server cannot start another WAL receiver.
    replace()?;
    let (receiver, hidden) = (lib.join("libpqwalreceiver.so"), lib.join("hidden"));
    fs::rename(&receiver, &hidden)?;
    cluster
        .direct("n1")?
        .run("SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE application_name = 'n2'")
        .await?;
    wait::until("the restart", TIMEOUT, || async {
        ensure!(postmaster()? != second);
        Ok(())
    })
    .await?;
    fs::rename(&hidden, &receiver)?;
    cluster.wait_healthy(TIMEOUT).await?;

    // The new PL/pgSQL needs a function that the running primary lacks.
    ctl.run_ok(&["switchover", "--to", "n2", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    ctl.run_ok(&["pause"]).await?;
    let third = postmaster()?;
    fs::write(lib.join("new.c"), "extern int added; int *used = &added;")?;
    fs::remove_file(lib.join("plpgsql.so"))?;
    let compile = ["-shared", "-fPIC", "-o", "plpgsql.so", "new.c"];
    run_ok(Command::new("cc").args(compile).current_dir(&lib))?;
    replace()?;
    until_doctor(&cluster, "problem", &["n2", "undefined symbol: added"]).await?;
    ensure!(postmaster()? == third);
    ctl.run_ok(&["resume"]).await?;
    until_prints(&ctl, &["events"], &["after a package upgrade"]).await?;
    wait::until("the restart", TIMEOUT, || async {
        ensure!(postmaster()? != third && cluster.primary().await? != "n2");
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cleanly_stopped_primary_keeps_its_unlogged_tables() -> anyhow::Result<()> {
    for members in [1, 3] {
        let mut cluster = Cluster::start_with(ClusterOptions::new(members)).await?;
        let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
        port.run(FILL).await?;
        if members > 1 {
            // As a package upgrade sends it.
            let primary = cluster.member(&cluster.primary().await?)?;
            signal(primary.sidecar_pid()?, Signal::SIGUSR2);
            until_prints(&ctl, &["events"], &["did not restart the sidecar", EMPTIES]).await?;
            ctl.run_ok(&["stop", "--all", "--yes"]).await?;
        }
        for member in &mut cluster.members {
            member.stop(TIMEOUT).await?;
            // As a power loss may leave it.
            fs::write(member.postgres_directory().join("postmaster.pid"), "")?;
        }
        cluster
            .members
            .iter_mut()
            .try_for_each(|member| member.start())?;
        if members > 1 {
            until_prints(&ctl, &["status"], &["n1: stopped_by_operator"]).await?;
            until_prints(&ctl, &["start", "--all"], &[]).await?;
        }
        cluster.wait_healthy(TIMEOUT).await?;
        until_value(&port, COUNT, &1000_i64).await?;
        cluster.finish();
    }
    Ok(())
}
