//! Clones from the repository: interrupted, and in place.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pgha_harness::member::{Component, Member};
use pgha_harness::{Cluster, netns, process, wait};

use super::{UNBUNDLED, block, boot, ctl, options, release, repository, stored_file};
use crate::backup::{PGBACKREST, enable_backups};
use crate::helpers::{
    TIMEOUT, finish_converged, primary_first, set, skip_if_missing, until_detail, until_logged,
    until_rows,
};

/// Three members with their own disks, a tablespace, and a backup of the tables `early` and `late`.
async fn cluster() -> Result<Cluster> {
    let mut options = options(3)
        .flag("--backup-clone-min", "0")
        .flag("--backup-option", UNBUNDLED)
        .initial("postgres.parameters.max_slot_wal_keep_size", "64MB");
    options.loop_disks = true;
    let mut cluster = Cluster::prepare(options.in_namespaces())?;
    let (repository, space) = (repository(&cluster), cluster.scratch.path().join("space"));
    cluster.account.create_dir(repository.as_ref(), 0o700)?;
    cluster.account.create_dir(&space, 0o700)?;
    for member in &mut cluster.members {
        let own = space.with_extension(&member.name);
        cluster.account.create_dir(&own, 0o700)?;
        member.private_mount = Some((own, space.clone()));
        enable_backups(member, &repository);
    }
    boot(&mut cluster).await?;
    let port = cluster.read_write("n1")?;
    port.run(&format!(
        "CREATE TABLESPACE space LOCATION '{}'",
        space.display()
    ))
    .await?;
    port.run(
        "CREATE TABLE early AS SELECT generate_series(1, 200000) n; \
              CREATE TABLE late TABLESPACE space AS SELECT generate_series(1, 1000) n",
    )
    .await?;
    port.run("VACUUM FREEZE early").await?;
    ctl(&cluster, "backup now --yes --kind full").await?;
    Ok(cluster)
}

async fn move_wal(cluster: &Cluster, name: &str) -> Result<()> {
    ctl(cluster, &format!("stop --yes {name}")).await?;
    let member = cluster.member(name)?;
    let (link, target) = (
        member.postgres_directory().join("pg_wal"),
        member.directory.join("wal"),
    );
    fs::rename(&link, &target)?;
    symlink(target, link)?;
    ctl(cluster, &format!("start {name}")).await.map(drop)
}

/// Kills the sidecar while its restore is blocked, and checks that the next one finishes the clone.
async fn resume(cluster: &mut Cluster, name: &str, blocked: &Path, rows: i64) -> Result<()> {
    let member = cluster.member_mut(name)?;
    member.kill(Component::Sidecar)?;

    release(blocked)?;
    let before = member.log_text().len();
    boot(cluster).await?;
    let member = cluster.member(name)?;
    let log = member.log_text().split_off(before);
    ensure!(log.contains("cloned from the backup repository"), "{log}");
    ensure!(member.postgres_directory().join("pg_wal").is_symlink());
    until_rows(cluster, "late", rows).await?;
    ctl(cluster, &format!("verify {name}")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_resumes_and_overwrites_only_on_request() -> Result<()> {
    const NAME: &str = "a_clone_resumes_and_overwrites_only_on_request";
    if skip_if_missing(NAME, PGBACKREST) || netns::skip_if_unavailable(NAME) {
        return Ok(());
    }
    let mut cluster = cluster().await?;
    let [first, next, name] = primary_first(&cluster).await?;
    move_wal(&cluster, &name).await?;
    let (early, late) = (
        stored_file(&cluster, "early").await?,
        stored_file(&cluster, "late").await?,
    );
    let (port, data) = (
        cluster.read_write(&first)?,
        cluster.member(&name)?.postgres_directory(),
    );

    block(&late)?;
    ctl(&cluster, &format!("reinit {name} --yes --no-wait")).await?;
    // The smallest files come last.
    wait::until_true("the other files", TIMEOUT, || {
        data.with_extension("staging").join("PG_VERSION").exists()
    })
    .await?;
    // From now on, a clone that starts over fails.
    fs::remove_file(early)?;
    ctl(&cluster, &format!("switchover --yes --to {next}")).await?;
    for _ in 0..10 {
        port.run("INSERT INTO late VALUES (0); SELECT pg_switch_wal()")
            .await?;
    }
    port.run("CHECKPOINT").await?;
    until_detail(&cluster, &name, &["restoring backup"]).await?;
    ensure!(!cluster.member(&name)?.log_text().contains("cancelling"));
    resume(&mut cluster, &name, &late, 1010).await?;

    // A second copy of this file does not fit on the disk.
    let large = data.join("base/1/999999");
    process::run_ok(
        Command::new("fallocate")
            .args(["-l", "2200MiB"])
            .arg(&large),
    )?;
    ctl(&cluster, &format!("reinit {name} --dry-run"))
        .await
        .context("the primary has less data")?;
    let of_primary = cluster
        .member(&next)?
        .postgres_directory()
        .join("base/1/999999");
    fs::File::create(&of_primary)?.set_len(2200 << 20)?;
    cluster
        .ctl()
        .run(&["reinit", &name, "--yes"])
        .await?
        .assert_refused(1, &["not enough free space", "reinit --in-place"])?;
    fs::remove_file(of_primary)?;
    block(&late)?;
    ctl(
        &cluster,
        &format!("reinit {name} --in-place --yes --no-wait"),
    )
    .await?;
    wait::until_true("the restore in place", TIMEOUT, || !large.exists()).await?;
    resume(&mut cluster, &name, &late, 1010).await?;
    ensure!(!data.with_extension("aside-2").exists());

    // The backup lacks a file that a new directory needs, and no new backup can replace it.
    let backups = Path::new(&repository(&cluster)).join("backup/chaos");
    fs::set_permissions(backups, fs::Permissions::from_mode(0o500))?;
    ctl(&cluster, &format!("reinit {name} --yes --no-wait")).await?;
    until_logged(cluster.member(&name)?, "resuming it").await?;
    set(
        &cluster,
        &["postgres.hba.10=host all added_meanwhile all reject"],
    )
    .await?;
    wait::until_true("a base backup", TIMEOUT, || {
        data.with_extension("aside-2").exists()
    })
    .await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let rules = "SELECT count(*) FROM pg_hba_file_rules WHERE 'added_meanwhile' = ANY (user_name)";
    ensure!(cluster.direct(&name)?.value::<i64>(rules).await? > 0);

    // In place, damage that is not known shows only after the data was overwritten.
    let known = [
        &repository(&cluster),
        "-name",
        "pgha-damage.json",
        "-delete",
        "-print",
    ];
    ensure!(!process::run_ok(Command::new("find").args(known))?.is_empty());
    let log = cluster.member(&name)?.log_text();
    let fallbacks = log.matches("not restoring from a backup").count();
    let path = "SELECT pg_relation_filepath('early')";
    let path: String = cluster.direct(&name)?.value(path).await?;
    fs::remove_file(data.join(path))?;
    ctl(
        &cluster,
        &format!("reinit {name} --in-place --yes --no-wait"),
    )
    .await?;
    wait::until_true("the overwritten data to go", TIMEOUT, || {
        let log = cluster
            .member(&name)
            .map(Member::log_text)
            .unwrap_or_default();
        log.matches("not restoring from a backup").count() > fallbacks
    })
    .await?;
    cluster.wait_healthy(TIMEOUT).await?;
    until_rows(&cluster, "early", 200_000).await?;
    ensure!(data.join("pg_wal").is_symlink());
    ensure!(data.with_extension("aside-2").exists() && !data.with_extension("aside-3").exists());
    finish_converged(cluster).await
}
