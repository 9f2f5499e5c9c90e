//! Startup failures of a sidecar: it prints one line with the item, its value and a hint, touches
//! nothing, and the rest of the cluster is unaffected.

use std::net::TcpListener;
use std::os::unix::fs::chown;
use std::path::Path;

use pgha_harness::startup_failure::StoppedReplica;
use pgha_harness::{plain, skip};

use crate::helpers::{TIMEOUT, others, path_string};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_starts_do_no_harm() -> anyhow::Result<()> {
    let mut fixture = StoppedReplica::new().await?;
    a_port_is_taken(&fixture).await?;
    an_unusable_data_directory_is_refused(&fixture).await?;
    postgresql_is_missing_or_incomplete(&fixture).await?;
    another_sidecar_has_the_directory(&mut fixture).await?;
    postgresql_drops_the_library(&mut fixture).await?;
    fixture.assert_rejoins().await
}

async fn a_port_is_taken(fixture: &StoppedReplica) -> anyhow::Result<()> {
    let at = fixture.cluster.member(&fixture.name)?.addresses;
    for (key, address) in [
        ("listen", at.raft),
        ("http.listen", at.http),
        ("proxy.read_write", at.read_write),
        ("proxy.read_only", at.read_only),
        ("postgres.listen", at.postgres),
    ] {
        let taken = TcpListener::bind(address)?;
        let address = address.to_string();
        let words = [key, &address, "in use", " stop "];
        fixture.assert_refused(1, &[], &words).await?;
        drop(taken);
    }
    // An address that no interface of this host has.
    let away = [("--http-listen", "192.0.2.1:8008")];
    let words = ["http.listen", "192.0.2.1:8008", "address of this host"];
    fixture.assert_refused(1, &away, &words).await?;
    Ok(())
}

async fn an_unusable_data_directory_is_refused(fixture: &StoppedReplica) -> anyhow::Result<()> {
    let account = &fixture.cluster.account;
    let postgres = fixture.postgres_directory()?;
    let path = path_string(&postgres);

    // Data of another major version.
    let file = postgres.join("PG_VERSION");
    let version = std::fs::read_to_string(&file)?;
    std::fs::write(&file, "12\n")?;
    let installed = format!("found version {}", version.trim());
    let found = ["postgres.data_dir", &path, "PostgreSQL 12"];
    let words = [&found[..], &[&installed, "postgres.bin_dir"]].concat();
    fixture.assert_refused(1, &[], &words).await?;
    std::fs::write(&file, version)?;

    // Files that are not PostgreSQL's.
    let aside = postgres.with_file_name("elsewhere");
    std::fs::rename(&postgres, &aside)?;
    account.create_dir(&postgres, 0o700)?;
    account.write_file(&postgres.join("accounts.xls"), b"mine", 0o600)?;
    let words = [
        "postgres.data_dir",
        &path,
        "accounts.xls",
        "choose a different directory",
    ];
    fixture.assert_refused(1, &[], &words).await?;
    std::fs::remove_dir_all(&postgres)?;
    std::fs::rename(&aside, &postgres)?;

    if !account.switches_user() {
        skip::report("data of another user", "this is not root");
        return Ok(());
    }
    let own = fixture.directory()?;
    for (key, directory) in [("postgres.data_dir", &postgres), ("data_dir", &own)] {
        chown(directory, Some(0), Some(0))?;
        let path = format!("{key} = {} ", directory.display());
        let words = [&path, "owned by UID 0", "run pgha as the owner"];
        fixture.assert_refused(1, &[], &words).await?;
        account.chown(directory)?;
    }
    Ok(())
}

async fn postgresql_is_missing_or_incomplete(fixture: &StoppedReplica) -> anyhow::Result<()> {
    let binaries = fixture.cluster.scratch.path().join("programs");
    fixture.cluster.account.create_dir(&binaries, 0o755)?;
    let shown = binaries.display().to_string();
    let hint = "install the server package";
    let bin_dir = [("--pg-bin-dir", shown.as_str())];
    let words = ["postgres.bin_dir", &shown, "postgres, initdb", hint];
    fixture.assert_refused(1, &bin_dir, &words).await?;

    for program in [
        "postgres",
        "initdb",
        "pg_basebackup",
        "pg_controldata",
        "pg_ctl",
        "pg_waldump",
    ] {
        // Copied, because symlinks would resolve to the complete directory.
        std::fs::copy(plain::binaries()?.join(program), binaries.join(program))?;
    }
    let words = [
        "postgres.bin_dir",
        &shown,
        "does not contain pg_rewind:",
        hint,
    ];
    fixture.assert_refused(1, &bin_dir, &words).await?;

    let words = ["postgres.bin_dir", "/nowhere", hint];
    fixture
        .assert_refused(1, &[("--pg-bin-dir", "/nowhere")], &words)
        .await?;
    Ok(())
}

/// The wrapper passes the check before the start, so only the test login can detect it.
async fn postgresql_drops_the_library(fixture: &mut StoppedReplica) -> anyhow::Result<()> {
    let (cluster, name) = (&mut fixture.cluster, &fixture.name);
    let binaries = cluster.scratch.path().join("wrapped");
    plain::wrap_postgres(&binaries, r#"[ "$1" = --version ] || unset LD_PRELOAD"#)?;
    let member = cluster.member_mut(name)?;
    let flags = member.flags.clone();
    member.set_flag("--pg-bin-dir", &path_string(&binaries));
    member.start()?;
    let words = ["PostgreSQL cannot be fenced", "a test login", "LD_PRELOAD"];
    cluster
        .wait_for_member_state(name, ("failed", "start_failed"), &words)
        .await?;
    assert!(cluster.direct(name)?.run("SELECT 1").await.is_err());
    let member = cluster.member_mut(name)?;
    member.stop(TIMEOUT).await?;
    member.flags = flags;
    fixture.assert_cluster_unaffected().await
}

/// A second sidecar must neither start nor mistake the first one's PostgreSQL for a leftover.
async fn another_sidecar_has_the_directory(fixture: &mut StoppedReplica) -> anyhow::Result<()> {
    let flags = [
        "--listen",
        "--http-listen",
        "--proxy-rw",
        "--proxy-ro",
        "--pg-listen",
    ];
    let mut addresses = Vec::new();
    for _ in flags {
        addresses.push(format!("127.0.0.1:{}", fixture.cluster.ports.take()?));
    }
    let addresses = addresses.iter().map(String::as_str);
    let elsewhere: Vec<(&str, &str)> = flags.into_iter().zip(addresses).collect();
    let own = fixture.cluster.scratch.path().join("second");
    fixture.cluster.account.create_dir(&own, 0o700)?;
    let own = own.display().to_string();
    for victim in others(&fixture.cluster, &fixture.name) {
        let member = fixture.cluster.member(&victim)?;
        let processes = || {
            let sidecar = member.sidecar_pid()?;
            anyhow::Ok((sidecar, member.guard_pid()?, member.postmaster_pid()?))
        };
        let before = processes()?;
        let data_dir = member.directory.display().to_string();
        let postgres = member.postgres_directory().display().to_string();

        let refusal = fixture.run(&victim, &elsewhere).await?;
        let in_use = "in use by another sidecar";
        refusal.assert_fatal_error(1, &["data_dir", &data_dir, in_use, "stop that sidecar"])?;

        let others = [
            elsewhere.clone(),
            vec![("--data-dir", &own), ("--pg-data-dir", &postgres)],
        ]
        .concat();
        let refusal = fixture.run(&victim, &others).await?;
        let key = "postgres.data_dir";
        refusal.assert_fatal_error(1, &[key, &postgres, in_use, "stop that sidecar"])?;

        assert_eq!(processes()?, before);
        assert!(!Path::new(&own).join("raft").exists());
        fixture.assert_cluster_unaffected().await?;
    }
    Ok(())
}
