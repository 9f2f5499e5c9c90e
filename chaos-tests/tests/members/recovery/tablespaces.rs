//! Restores of a cluster that has a tablespace which is newer than its backup.

use std::fs;

use anyhow::{Result, ensure};
use pgha_harness::{Cluster, netns, skip};

use super::{boot, ctl, options, prepare_copy, repository, restore_from};
use crate::backup::enable_backups;
use crate::helpers::{primary_first, until_logged, until_rows};

const LOCATION: &str =
    "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'space'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tablespace_that_the_backup_lacks_is_restored_beside_the_live_one() -> Result<()> {
    if let Some(reason) = netns::unavailable_reason() {
        skip::report("a new tablespace", reason);
        return Ok(());
    }
    let mut cluster = Cluster::prepare(options(2).in_namespaces())?;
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
    let [primary, replica] = primary_first(&cluster).await?;
    until_logged(cluster.member(&primary)?, "completed full backup").await?;
    let port = cluster.read_write(&primary)?;
    for sql in [
        "SELECT pg_create_restore_point('early')",
        &format!("CREATE TABLESPACE space LOCATION '{}'", space.display()),
        "CREATE TABLE notes TABLESPACE space AS SELECT generate_series(1, 100) n",
        "SELECT pg_create_restore_point('good')",
        "INSERT INTO notes VALUES (101)",
    ] {
        port.run(sql).await?;
    }
    until_rows(&cluster, "notes", 101).await?;
    cluster.direct(&replica)?.run("CHECKPOINT").await?;
    for line in [
        "restore --to early",
        "backup prove",
        "restore --to good",
        "restore cancel",
    ] {
        ctl(&cluster, line).await?;
    }
    assert_eq!(fs::read_dir(space.with_extension(&replica))?.count(), 1);
    ctl(&cluster, &format!("restart --yes {replica}")).await?;
    until_rows(&cluster, "notes", 101).await?;

    for line in [
        "restore --to good",
        "restore accept --yes",
        "wait",
        "backup check",
    ] {
        ctl(&cluster, line).await?;
    }
    until_rows(&cluster, "notes", 100).await?;
    let location: String = cluster.direct(&replica)?.value(LOCATION).await?;
    ensure!(space.join("pgha-copy-1") == location, "{location}");

    // The first segment of the new timeline has the rewritten record.
    let (taken, mut copy) = (prepare_copy(&cluster)?, prepare_copy(&cluster)?);
    let files = space.join(format!(
        "PG_{}_1",
        fs::read_to_string(
            cluster
                .member(&primary)?
                .postgres_directory()
                .join("PG_VERSION")
        )?
        .trim()
    ));
    fs::create_dir(&files)?;
    let refusal = format!("{:?}", restore_from(&taken, "latest"));
    ensure!(refusal.contains("never overwrites data"), "{refusal}");
    taken.finish();
    fs::remove_dir_all(&space)?;
    restore_from(&copy, "latest")?;
    boot(&mut copy).await?;
    until_rows(&copy, "notes", 100).await?;
    let location: String = copy.direct("n1")?.value(LOCATION).await?;
    ensure!(space == location, "{location}");
    copy.finish();
    cluster.finish();
    Ok(())
}
