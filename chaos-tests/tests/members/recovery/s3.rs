//! Backup and restore with MinIO over TLS, through an outage of that server.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Result;
use pgha_harness::account::Certificate;
use pgha_harness::options::{Addresses, Ports};
use pgha_harness::process::KillOnDrop;
use pgha_harness::{Cluster, skip, wait};
use serde_json::Value;

use super::{COUNT, boot, ctl, options, power_off, restore_from, until_finding};
use crate::backup::enable_backups;
use crate::helpers::{
    TIMEOUT, fetch_minio, kill_primary, path_string, until_logged, until_prints, until_rows,
};
use crate::standby_cluster::{insert_rows, prepare_source};

async fn start_minio(binary: &Path, root: &Path, at: &Addresses) -> Result<KillOnDrop> {
    let mut minio = Command::new(binary);
    minio
        .args([
            "server",
            "objects",
            "--certs-dir",
            ".",
            "--address",
            &at.http.to_string(),
        ])
        .envs([
            ("MINIO_ROOT_USER", "backup"),
            ("MINIO_ROOT_PASSWORD", "a-password"),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ])
        .env("HOME", root)
        .current_dir(root)
        .stdout(Stdio::null())
        .stderr(fs::File::create(root.join("log"))?);
    let minio = KillOnDrop(minio.spawn()?);
    wait::until_true("MinIO", TIMEOUT, || {
        fs::read_to_string(root.join("log")).is_ok_and(|it| it.contains("API: https"))
    })
    .await?;
    Ok(minio)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_of_the_object_store_leaves_no_gap() -> Result<()> {
    let Ok(binary) = fetch_minio().inspect_err(|why| skip::report("S3", why)) else {
        return Ok(());
    };
    let (mut cluster, mut new, mut ports) = (
        Cluster::prepare(options(3))?,
        Cluster::prepare(options(1))?,
        Ports::reserve()?,
    );
    let (root, at) = (
        cluster.scratch.path().join("minio"),
        Addresses::on_loopback(&mut ports)?,
    );
    fs::create_dir_all(root.join("objects/backups"))?;
    let tls = Certificate::generate(&root, &cluster.account)?;
    fs::copy(&tls.certificate, root.join("public.crt"))?;
    fs::copy(&tls.key, root.join("private.key"))?;
    let credentials = root.join("backup.conf");
    let text = format!(
        "repo1-s3-key=backup\nrepo1-s3-key-secret=a-password\nrepo1-storage-ca-file={}\n\
                        repo1-cipher-type=aes-256-cbc\nrepo1-cipher-pass=a-passphrase\nrepo1-bundle=y\nio-timeout=5\n",
        tls.certificate.display()
    );
    cluster
        .account
        .write_file(&credentials, text.as_bytes(), 0o600)?;
    for member in cluster.members.iter_mut().chain(&mut new.members) {
        enable_backups(
            member,
            &format!(
                "s3://backups/pgha?endpoint=localhost:{}&style=path",
                at.http.port()
            ),
        );
        member.set_flag("--backup-credentials-file", &path_string(&credentials));
    }
    let minio = start_minio(&binary, &root, &at).await?;
    boot(&mut cluster).await?;
    let primary = cluster.primary().await?;
    until_logged(cluster.member(&primary)?, "completed full backup").await?;
    prepare_source(&cluster).await?;

    drop(minio);
    cluster
        .direct(&primary)?
        .run("SELECT pg_switch_wal()")
        .await?;
    insert_rows(&cluster, 1).await?;
    until_rows(&cluster, "notes", 101).await?;
    kill_primary(&mut cluster, &primary).await?;
    boot(&mut cluster).await?;
    insert_rows(&cluster, 1).await?;
    until_finding(&cluster, "problem", "cannot use backup repository").await?;

    let _minio = start_minio(&binary, &root, &at).await?;
    until_prints(&cluster.ctl(), &["backup", "check"], &["works"]).await?;
    let list: Value = cluster.ctl().json(&["backup", "list"]).await?;
    assert_eq!(
        ["backups", "windows"].map(|it| list[it].as_array().map(Vec::len)),
        [Some(1); 2],
        "{list}"
    );
    ctl(&cluster, "backup prove").await?;
    power_off(&mut cluster)?;
    assert!(restore_from(&new, "latest")?.contains("lease_ms = 4"));
    boot(&mut new).await?;
    assert_eq!(new.read_write("n1")?.value::<i64>(COUNT).await?, 102);
    new.finish();
    cluster.finish();
    Ok(())
}
