//! `pgha container` without Docker: who may log in, and what entry scripts find in `PGDATA`.

use std::time::Duration;

use anyhow::ensure;
use pgha_harness::{Cluster, ClusterOptions, plain, wait};
use tokio_postgres::{Config, NoTls};

use crate::helpers::{TIMEOUT, path_string};

const PASSWORD: &str = "in a container";

/// A single server whose directory is the volume.
struct Container(Cluster);

impl Container {
    fn new() -> anyhow::Result<Self> {
        Cluster::prepare(ClusterOptions::new(1)).map(Self)
    }

    /// Replaces the container by one with this entry script, in which `serve` starts the server.
    async fn start(&mut self, script: &str) -> anyhow::Result<()> {
        let cluster = &mut self.0;
        let (scratch, member) = (cluster.scratch.path(), &mut cluster.members[0]);
        if member.is_up() {
            member.stop(TIMEOUT).await?;
        }
        let at = &member.addresses;
        let variables = [
            (
                "PATH",
                format!("{}:/usr/bin:/bin", plain::binaries()?.display()),
            ),
            ("PGDATA", path_string(&member.directory)),
            ("POSTGRES_PASSWORD", PASSWORD.to_owned()),
            ("PGHA_INITIAL", "lease_ms=10000".to_owned()),
            ("PGHA_PG_SOCKET_DIR", path_string(scratch)),
            ("PGHA_LISTEN", at.raft.to_string()),
            ("PGHA_HTTP_LISTEN", at.http.to_string()),
            ("PGHA_PROXY_RW", at.read_write.to_string()),
            ("PGHA_PROXY_RO", at.read_only.to_string()),
            ("PGHA_PG_LISTEN", at.postgres.to_string()),
        ];
        member.environment = variables
            .map(|(name, value)| (name.to_owned(), value))
            .into();
        let (directory, pgha) = (scratch.display(), cluster.binaries.pgha.display());
        let script = format!(
            "set -e\ncd {directory}\nserve() {{ exec {pgha} container -- postgres \"$@\"; }}\n{script}\n"
        );
        member.environment.push(("ENTRY".to_owned(), script));
        let entry = scratch.join("entry");
        if !entry.exists() {
            cluster
                .account
                .write_file(&entry, b"#!/bin/bash\neval \"$ENTRY\"\n", 0o755)?;
        }
        member.set_binary(&entry);
        member.start()
    }

    /// Runs statements as the superuser, and returns an error if the login or a statement fails.
    async fn run(&self, by_socket: bool, password: &str, sql: &str) -> anyhow::Result<()> {
        let mut config = Config::new();
        match by_socket {
            true => config.host_path(self.0.scratch.path()),
            false => config.host("127.0.0.1"),
        };
        config.port(self.0.members[0].addresses.read_write.port());
        config
            .user("postgres")
            .password(password)
            .connect_timeout(Duration::from_secs(5));
        let (client, connection) = config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client.batch_execute(sql).await?)
    }

    async fn until_ready(&self) -> anyhow::Result<()> {
        wait::until("a login over TCP", TIMEOUT, || {
            self.run(false, PASSWORD, "")
        })
        .await
    }

    async fn socket_needs_password(&self) -> anyhow::Result<()> {
        ensure!(
            self.run(true, "wrong", "").await.is_err(),
            "the socket is open"
        );
        self.run(true, PASSWORD, "").await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rules_and_the_data_of_the_first_start_persist() -> anyhow::Result<()> {
    let mut container = Container::new()?;
    container
        .start("POSTGRES_INITDB_ARGS='-A md5' serve")
        .await?;
    container.until_ready().await?;
    container.socket_needs_password().await?;
    container
        .run(false, PASSWORD, "CREATE TABLE kept ()")
        .await?;
    let log = container.0.members[0].log_text();
    ensure!(!log.contains("does not exist"), "{log}");

    container
        .start(
            r#"[ -s "$PGDATA/PG_VERSION" ] || rm -rf "${PGDATA:?}"/*
        sed -i "s/^#work_mem.*/work_mem = 13MB/" "$PGDATA/postgresql.conf"
        serve"#,
        )
        .await?;
    container.until_ready().await?;
    container.socket_needs_password().await?;
    let sql = "TABLE kept; DO $$ BEGIN ASSERT current_setting('work_mem') = '13MB'; END $$";
    container.run(false, PASSWORD, sql).await?;

    // The stored rules are no fallback for a file without `local` lines.
    container
        .start("echo 'host all all all md5' >hba; serve -c hba_file=$PWD/hba")
        .await?;
    container.until_ready().await?;
    ensure!(container.run(true, PASSWORD, "").await.is_err());
    container.0.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_edit_the_rules() -> anyhow::Result<()> {
    let mut container = Container::new()?;
    container
        .start(
            r#"mkdir init; echo 'sed -i s/trust/password/ "$PGDATA/pg_hba.conf"' >init/rules.sh
        PGHA_INITDB_SCRIPTS=$PWD/init serve"#,
        )
        .await?;
    container.until_ready().await?;
    container.socket_needs_password().await?;
    container
        .start(r#"sed -i s/password/trust/ "$PGDATA/pg_hba.conf"; serve"#)
        .await?;
    container.until_ready().await?;
    container.run(true, "wrong", "").await?;
    container.0.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adopted_volume_keeps_its_socket_password() -> anyhow::Result<()> {
    let mut container = Container::new()?;
    container.start(r#"initdb --no-sync -U postgres --auth=scram-sha-256 --pwfile=<(echo "$POSTGRES_PASSWORD"); serve"#).await?;
    container.until_ready().await?;
    // The sidecar's account is the superuser until the sidecar has created its own role.
    wait::until("the adopted rules", TIMEOUT, || {
        container.socket_needs_password()
    })
    .await?;
    container.0.finish();
    Ok(())
}
