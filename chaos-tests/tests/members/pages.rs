//! Pages that are damaged on the disk: a clean member takes over and is copied, and never another one.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::ensure;
use pgha_chaos::{Cluster, wait};

use crate::backup::{PROGRAM, backed_up};
use crate::steps::{WITHIN, lacks, metric_of, primary_first, told, until_told, until_value};

const SUM: &str = "SELECT sum(n) FROM kept";
const RIGHT: i64 = 50_005_000;

/// Overwrites a few bytes of a row on a member, as a disk might. Its PostgreSQL has the page on disk only.
fn damage(cluster: &Cluster, name: &str, file: &str) -> anyhow::Result<()> {
    let path = cluster.member(name)?.postgres_directory().join(file);
    let file = File::options().write(true).open(path)?;
    Ok(file.write_all_at(b"rot", 3 * 8192 + 8000)?)
}

async fn until_mended(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let mended = format!("{name} has no damaged page any more");
    until_told(&cluster.ctl(), &["events"], &[&mended]).await?;
    cluster.wait_healthy(WITHIN).await?;
    until_value(&cluster.direct(name)?, SUM, &RIGHT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_data_is_replaced_from_a_clean_member_only() -> anyhow::Result<()> {
    if lacks("damaged_data_is_replaced_from_a_clean_member_only", PROGRAM) {
        return Ok(());
    }
    let cluster = backed_up("").await?;
    let [first, replica] = primary_first(&cluster).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write(&replica)?);
    port.run("CREATE TABLE kept (n int) WITH (autovacuum_enabled = off); INSERT INTO kept SELECT generate_series(1, 10000)").await?;
    port.run("VACUUM FREEZE kept").await?;
    let file: String = port.value("SELECT pg_relation_filepath('kept')").await?;
    ctl.done(&["checkpoint"]).await?;
    ctl.done(&["restart", &replica, "--yes"]).await?;

    // PostgreSQL itself finds it.
    damage(&cluster, &replica, &file)?;
    ensure!(cluster.direct(&replica)?.value::<i64>(SUM).await.is_err());
    until_mended(&cluster, &replica).await?;
    let cause = format!(
        "{replica} has damaged pages: 1 in table public.kept of database postgres (page 3 of {file})"
    );
    told(&ctl, &["events"], &[&cause]).await?;
    ensure!(cluster.history().await?.len() == 1);

    // An operator's check finds it.
    damage(&cluster, &first, &file)?;
    let found = ctl.run(&["verify", &first]).await?;
    ensure!(
        found.code == 1 && found.stderr.contains("table public.kept"),
        "{found:?}"
    );
    until_mended(&cluster, &first).await?;
    told(
        &ctl,
        &["events"],
        &[&format!("pgha, as {first} has damaged pages")],
    )
    .await?;
    ensure!(cluster.history().await?.len() == 2);
    ensure!(port.value::<i64>(SUM).await? == RIGHT);

    // No copy is clean.
    for name in cluster.names() {
        damage(&cluster, &name, &file)?;
    }
    ensure!(ctl.run(&["verify"]).await?.code == 1);
    until_told(
        &ctl,
        &["status"],
        &[
            "n1, n2, n3: damaged pages",
            "pgha replaces nothing",
            "F is sound",
        ],
    )
    .await?;
    ensure!(metric_of(&cluster, &first, "pgha_damaged_pages").await? == 1);
    port.run("DROP TABLE kept").await?;
    let clean = || told(&ctl, &["verify"], &["found no damaged page"]);
    wait::until("the end of the damage", WITHIN, clean).await?;
    ensure!(cluster.history().await?.len() == 2);
    cluster.finish();
    Ok(())
}
