//! Backward compatibility with the state that released versions stored in and beside PostgreSQL.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use pgha_harness::{Cluster, ClusterOptions, wait};
use serde_json::Value;

use crate::backup::{PGBACKREST, enable_backups};
use crate::helpers::{
    TIMEOUT, path_string, skip_if_missing, until_logged, until_prints, until_value,
};

fn fixture(release: &str, name: &str) -> anyhow::Result<String> {
    let path = format!("../fixtures/{release}/member/{name}");
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(&path)).context(path)
}

/// Restarts the only member with these files of a release.
async fn restart_with(cluster: &mut Cluster, release: &str, names: &[&str]) -> anyhow::Result<()> {
    let member = &mut cluster.members[0];
    member.stop(TIMEOUT).await?;
    // A restore is pending only as long as its data exists.
    if names.contains(&"pgbackrest/restored.json") {
        fs::create_dir_all(member.directory.join("postgres.restored"))?;
    }
    for name in names {
        let (path, text) = (member.directory.join(name), fixture(release, name)?);
        cluster.account.write_file(&path, text.as_bytes(), 0o600)?;
    }
    member.start()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_tokens_collations_and_corrupt_pages_of_0_3_are_kept() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(1).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run(&fixture("0.3.0", "pgha_commits.sql")?).await?;
    port.run(&ctl.run_ok(&["commit-status-sql"]).await?.stdout)
        .await?;
    let tokens = fixture("0.3.0", "tokens")?;
    assert_eq!(tokens.lines().count(), 2);
    for (token, expected) in tokens.lines().zip(["committed", "rolled back"]) {
        // A new primary answers `not known` until it has set `pgha.opened`.
        let status = format!("SELECT pgha_commits.status('{token}')");
        until_value(&port, &status, expected).await?;
    }

    // An unreadable comment is silently replaced, so only a hash that differs shows that it was
    // read.
    let comment = fixture("0.3.0", "pg_global.json")?.replace(r#""order":""#, r#""order":"0"#);
    port.run(&format!(
        "CREATE TABLE words (word text COLLATE \"en-x-icu\" PRIMARY KEY, code text COLLATE \"C.utf8\" UNIQUE); \
         COMMENT ON TABLESPACE pg_global IS $${comment}$$"
    ))
    .await?;
    restart_with(&mut cluster, "0.3.0", &["pages.json", "orders.json"]).await?;
    until_logged(&cluster.members[0], "page 0 of base/").await?;
    until_logged(&cluster.members[0], "words_pkey").await?;
    // C.UTF-8 sorts alike on every host, so its hash changes only with pgha's list of words.
    let released: Value = fixture("0.3.0", "pg_global.json")?.parse()?;
    let hash = &released["pgha_sorting_1"]["libc C.UTF-8 UTF8"]["order"];
    let is_same = format!("SELECT strpos(shobj_description(1664, 'pg_tablespace'), '{hash}') > 0");
    until_value(&port, &is_same, &true).await?;
    until_prints(&ctl, &["events"], &["has its pages checked"]).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trial_restore_and_a_pending_restore_are_kept() -> anyhow::Result<()> {
    if skip_if_missing("a_trial_restore_and_a_pending_restore_are_kept", PGBACKREST) {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(ClusterOptions::new(1))?;
    let repository = cluster.scratch.path().join("repository");
    cluster.account.create_dir(&repository, 0o700)?;
    enable_backups(&mut cluster.members[0], &path_string(&repository));
    cluster.members[0].set_flag("--backup-proof", "none");
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let files = ["pgbackrest/proof.json", "pgbackrest/restored.json"];
    for release in ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        restart_with(&mut cluster, release, &files).await?;
        let proof: Value = fixture(release, files[0])?.parse()?;
        let restored: Value = fixture(release, files[1])?.parse()?;
        wait::until("both in `backup list`", TIMEOUT, || async {
            let list: Value = cluster.ctl().json(&["backup", "list"]).await?;
            ensure!(list["proof"]["seconds"] == proof["seconds"], "{list}");
            ensure!(list["restored"]["until"] == restored["until"], "{list}");
            Ok(())
        })
        .await?;
    }
    cluster.finish();
    Ok(())
}
