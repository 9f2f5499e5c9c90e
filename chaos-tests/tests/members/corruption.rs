//! Page corruption on disk: only a clean member takes over or serves as the source of a re-clone.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};

use anyhow::ensure;
use pgha_harness::member::Component;
use pgha_harness::{Cluster, wait};

use crate::backup::{PGBACKREST, cluster_with_backup};
use crate::helpers::{
    TIMEOUT, assert_prints, metric_of, primary_first, skip_if_missing, until_prints, until_value,
};

const SUM: &str = "SELECT sum(n) FROM kept";
const EXPECTED_SUM: i64 = 50_005_000;

/// Overwrites a few bytes of a row on a member, as a disk might. Its PostgreSQL has the page on
/// disk only.
fn corrupt_page(cluster: &Cluster, name: &str, file: &str) -> anyhow::Result<()> {
    let path = cluster.member(name)?.postgres_directory().join(file);
    let file = File::options().write(true).open(path)?;
    Ok(file.write_all_at(b"rot", 3 * 8192 + 8000)?)
}

async fn until_repaired(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let repaired = format!("{name} no longer has corrupt pages");
    until_prints(&cluster.ctl(), &["events"], &[&repaired]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    until_value(&cluster.direct(name)?, SUM, &EXPECTED_SUM).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_data_is_replaced_from_a_clean_member_only() -> anyhow::Result<()> {
    if skip_if_missing(
        "corrupt_data_is_replaced_from_a_clean_member_only",
        PGBACKREST,
    ) {
        return Ok(());
    }
    let cluster = cluster_with_backup("").await?;
    let [first, replica] = primary_first(&cluster).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write(&replica)?);
    port.run("CREATE TABLE kept (n int) WITH (autovacuum_enabled = off); INSERT INTO kept SELECT generate_series(1, 10000)").await?;
    port.run("VACUUM FREEZE kept").await?;
    let file: String = port.value("SELECT pg_relation_filepath('kept')").await?;
    ctl.run_ok(&["checkpoint"]).await?;
    ctl.run_ok(&["restart", &replica, "--yes"]).await?;

    // PostgreSQL itself finds it.
    corrupt_page(&cluster, &replica, &file)?;
    ensure!(cluster.direct(&replica)?.value::<i64>(SUM).await.is_err());
    until_repaired(&cluster, &replica).await?;
    let cause = format!(
        "{replica} has corrupt pages: 1 in table public.kept in database postgres (page 3 of {file})"
    );
    assert_prints(&ctl, &["events"], &[&cause]).await?;
    ensure!(cluster.history().await?.len() == 1);

    // A manual scrub finds it.
    corrupt_page(&cluster, &first, &file)?;
    let found = ctl.run(&["verify", &first]).await?;
    ensure!(
        found.code == 1 && found.stderr.contains("table public.kept"),
        "{found:?}"
    );
    until_repaired(&cluster, &first).await?;
    assert_prints(
        &ctl,
        &["events"],
        &[&format!("pgha, because {first} has corrupt pages")],
    )
    .await?;
    ensure!(cluster.history().await?.len() == 2);
    ensure!(port.value::<i64>(SUM).await? == EXPECTED_SUM);

    // No copy is clean.
    for name in cluster.names() {
        corrupt_page(&cluster, &name, &file)?;
    }
    ensure!(ctl.run(&["verify"]).await?.code == 1);
    until_prints(
        &ctl,
        &["status"],
        &[
            "n1, n2, n3: corrupt pages",
            "pgha will not re-clone",
            "F is intact",
        ],
    )
    .await?;
    ensure!(metric_of(&cluster, &first, "pgha_damaged_pages").await? == 1);
    port.run("DROP TABLE kept").await?;
    let clean = || assert_prints(&ctl, &["verify"], &["found no corrupt pages"]);
    wait::until("the end of the damage", TIMEOUT, clean).await?;
    ensure!(cluster.history().await?.len() == 2);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_files_are_corruption_and_torn_pages_are_not() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    let (ctl, port) = (cluster.ctl_of(&primary)?, cluster.read_write(&primary)?);
    let client = port.connect(TIMEOUT).await?;
    for sql in [
        "SET allow_in_place_tablespaces = on",
        "CREATE TABLESPACE cold LOCATION ''",
        "CREATE TABLE history TABLESPACE cold AS SELECT 1",
        "CREATE TABLE kept WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 10000) AS n",
        "CHECKPOINT",
        "UPDATE kept SET n = n WHERE ctid = '(3,1)'; CREATE TABLE marker AS SELECT true",
    ] {
        client.run(sql).await?;
    }
    let direct = cluster.direct(&replica)?;
    until_value(&direct, "TABLE marker", &true).await?;
    direct.run("CHECKPOINT").await?;
    let file: String = port.value("SELECT pg_relation_filepath('kept')").await?;
    let version: String = port
        .value("SELECT substring(pg_relation_filepath('history'), '.*/PG_[0-9_]+')")
        .await?;
    let data_dir = cluster.member(&replica)?.postgres_directory();
    let (mounted, unmounted) = (
        data_dir.join(&version),
        data_dir.with_file_name("unmounted"),
    );

    // A power loss tears a page, and the host returns without the tablespace. Three failed starts
    // would cause a re-clone.
    cluster.member_mut(&replica)?.kill(Component::Node)?;
    corrupt_page(&cluster, &replica, &file)?;
    fs::rename(&mounted, &unmounted)?;
    cluster.restart_stopped()?;
    wait::until("four refused starts", TIMEOUT, || async {
        let log = cluster.member(&replica)?.log_text();
        ensure!(log.matches("could not start PostgreSQL").count() > 3);
        Ok(())
    })
    .await?;
    until_prints(&ctl, &["status"], &["a tablespace is missing", &version]).await?;
    fs::rename(&unmounted, &mounted)?;
    cluster.wait_healthy(TIMEOUT).await?;
    ctl.run_ok(&["verify", &replica]).await?;

    // A file that cannot be opened leaves the result unknown.
    let quiet: String = port
        .value("SELECT pg_relation_filepath('information_schema.sql_parts')")
        .await?;
    fs::set_permissions(data_dir.join(&quiet), fs::Permissions::from_mode(0o000))?;
    ensure!(ctl.run(&["verify", &replica]).await?.code == 1);
    until_prints(
        &ctl,
        &["status"],
        &["could not check all files and pages", &quiet],
    )
    .await?;

    fs::remove_file(data_dir.join(&quiet))?;
    let found = ctl.run(&["verify", &replica]).await?;
    ensure!(
        found.code == 1
            && found
                .stderr
                .contains(&format!("missing files: {quiet} (table")),
        "{found:?}"
    );
    until_repaired(&cluster, &replica).await?;

    // The tablespace disappears under a running server, and is lost.
    fs::rename(&mounted, &unmounted)?;
    until_prints(&ctl, &["status"], &["missing files", "disk is mounted"]).await?;
    cluster.member_mut(&replica)?.kill(Component::Node)?;
    cluster.restart_stopped()?;
    until_prints(&ctl, &["status"], &["a tablespace is missing"]).await?;
    ctl.run_ok(&["reinit", &replica, "--yes"]).await?;
    ctl.run_ok(&["verify", &replica]).await?;
    cluster.finish();
    Ok(())
}
