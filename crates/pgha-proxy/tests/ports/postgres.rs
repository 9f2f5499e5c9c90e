//! The read-write port in front of a real PostgreSQL, with real clients.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::common::{Rig, unused_address, wait_until, with_timeout};
use nix::unistd::{Uid, User};
use pgha_core::Epoch;
use pgha_data::Installation;
use tempfile::TempDir;
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

/// A private PostgreSQL instance, stopped when dropped.
struct Postgres {
    address: SocketAddr,
    process: Child,
    _directory: TempDir,
}

/// Finds a binary in `PGHA_PG_BIN_DIR`, or where pgha would.
fn binary_path(name: &str) -> PathBuf {
    let chosen = std::env::var_os("PGHA_PG_BIN_DIR").map(PathBuf::from);
    Installation::find(chosen.as_deref()).unwrap().binary(name)
}

/// PostgreSQL refuses to run as root.
fn user() -> Option<User> {
    let user = || User::from_name("postgres").unwrap();
    let is_root = Uid::effective().is_root();
    is_root.then(|| user().expect("a user postgres, for root"))
}

fn command(name: &str) -> Command {
    let mut command = Command::new(binary_path(name));
    if let Some(user) = user() {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command
        .current_dir("/")
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}

impl Postgres {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        if let Some(user) = user() {
            nix::unistd::chown(directory.path(), Some(user.uid), Some(user.gid)).unwrap();
        }
        let data = directory.path().join("data");
        let initialised = command("initdb")
            .args(["--auth=trust", "--username=app", "--no-sync", "-D"])
            .arg(&data)
            .status()
            .unwrap();
        assert!(initialised.success());
        let free = unused_address();
        let process = command("postgres")
            .arg("-D")
            .arg(&data)
            .args(["-h", "127.0.0.1", "-p", &free.port().to_string(), "-k"])
            .arg(directory.path())
            .args(["-c", "fsync=off"])
            .spawn()
            .unwrap();
        Self {
            address: free,
            process,
            _directory: directory,
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // Immediate shutdown: the postmaster ends its children.
        let pid = nix::unistd::Pid::from_raw(self.process.id() as i32);
        let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGQUIT);
        let _ = self.process.wait();
    }
}

fn parameters(port: SocketAddr) -> tokio_postgres::Config {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(port.port());
    config.user("app").dbname("postgres");
    config
}

async fn connect(port: SocketAddr) -> tokio_postgres::Client {
    let (client, connection) = with_timeout(parameters(port).connect(NoTls)).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn rows(client: &tokio_postgres::Client, table: &str) -> i64 {
    let query = format!("select count(*) from {table}");
    client.query_one(&query, &[]).await.unwrap().get(0)
}

async fn started() -> (Postgres, Rig) {
    let rig = Rig::start();
    let postgres = Postgres::start().await;
    // It is still starting: the first client is held meanwhile and notices nothing.
    rig.serve(1, postgres.address);
    connect(rig.read_write).await;
    (postgres, rig)
}

#[tokio::test(flavor = "multi_thread")]
async fn pgbench_runs_through_the_port() {
    let (_postgres, rig) = started().await;
    let port = rig.read_write.port().to_string();
    for arguments in [
        "-i -q",
        "-c 4 -t 100",
        "-c 4 -t 100 -S -M prepared",
        "-c 2 -t 10 -S -C",
    ] {
        let mut pgbench = command("pgbench");
        pgbench.args(["-h", "127.0.0.1", "-U", "app", "-n", "-p", &port]);
        pgbench.args(arguments.split(' ')).arg("postgres");
        let run = tokio::task::spawn_blocking(move || pgbench.status().unwrap());
        assert!(with_timeout(run).await.unwrap().success(), "{arguments}");
    }
    let client = connect(rig.read_write).await;
    assert_eq!(rows(&client, "pgbench_history").await, 400);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_is_cancelled_through_the_port() {
    let (_postgres, rig) = started().await;
    let client = connect(rig.read_write).await;
    let cancel = client.cancel_token();
    let sleeping = tokio::spawn(async move { client.batch_execute("select pg_sleep(60)").await });
    let observer = connect(rig.read_write).await;
    let active = "select 1 from pg_stat_activity where query like 'select pg_sleep%'";
    while with_timeout(observer.query(active, &[]))
        .await
        .unwrap()
        .is_empty()
    {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    with_timeout(cancel.cancel_query(NoTls)).await.unwrap();
    let error = with_timeout(sleeping).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_session_loses_no_transaction() {
    let (_postgres, rig) = started().await;
    let mut client = connect(rig.read_write).await;
    let table = "create table t (id int)";
    client.batch_execute(table).await.unwrap();
    let idle = connect(rig.read_write).await;
    let transaction = client.transaction().await.unwrap();
    let insert = "insert into t values ($1)";
    transaction.execute(insert, &[&1]).await.unwrap();
    assert!(rig.gate.drain_idle(Epoch(1)));
    wait_until("the idle one's end", || idle.is_closed()).await;
    transaction.execute(insert, &[&2]).await.unwrap();
    transaction.commit().await.unwrap();
    wait_until("the end after the commit", || client.is_closed()).await;
    assert!(rig.gate.resume(Epoch(1)));
    let again = connect(rig.read_write).await;
    assert_eq!(rows(&again, "t").await, 2);
    rig.stop().await;
}
