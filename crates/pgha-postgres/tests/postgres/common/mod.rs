//! Real PostgreSQL servers for tests: one temporary directory each, free ports, loopback only, and
//! nothing left running.

mod node;

use std::any::type_name;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::unistd::Uid;
use pgha_core::{Epoch, Secret};
use pgha_data::Installation;
use pgha_data::config::{ParameterTrust, UserParameters};
use pgha_postgres::{InitdbOptions, Probe, Session};
use tokio::time::Instant;
use tokio_postgres::Client;
use tokio_postgres::types::FromSqlOwned;
use tokio_util::sync::CancellationToken;

pub(crate) use self::node::Node;

pub(crate) const LIMIT: Duration = Duration::from_secs(20);
pub(crate) const REPLICATION: &str = "pgha_replication";
pub(crate) const PASSWORD: &str = "se:cr\\et '\"";

/// The installation in `PGHA_PG_BIN_DIR`, or the newest one.
pub(crate) fn installation() -> Installation {
    let chosen = std::env::var_os("PGHA_PG_BIN_DIR").map(PathBuf::from);
    Installation::find(chosen.as_deref()).unwrap()
}

pub(crate) fn initdb_options() -> InitdbOptions {
    InitdbOptions {
        superuser: "postgres".into(),
        password: Secret::new(PASSWORD.to_owned()),
        locale: "C.UTF-8".into(),
        epoch: Epoch(1),
        args: Vec::new(),
        post_init: None,
        stall_timeout: LIMIT,
        cancel: CancellationToken::new(),
    }
}

pub(crate) fn parameters(pairs: &[(&str, &str)]) -> UserParameters {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let map: BTreeMap<_, _> = pairs.iter().map(owned).collect();
    UserParameters::parse(&map, ParameterTrust::MayRunCode).unwrap()
}

/// Runs statements as an ordinary client.
pub(crate) async fn execute(client: &Client, sql: &str) {
    let done = client.batch_execute(sql).await;
    done.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

/// Runs a query as an ordinary client and returns its single value.
pub(crate) async fn value<T: FromSqlOwned>(client: &Client, sql: &str) -> T {
    let row = client.query_one(sql, &[]).await;
    row.unwrap_or_else(|error| panic!("{sql}: {error}")).get(0)
}

pub(crate) async fn count(client: &Client, table: &str) -> i64 {
    value(client, &format!("SELECT count(*) FROM {table}")).await
}

/// The variable that holds the mount point of `run_on_small_disk`.
pub(crate) const SMALL_DISK: &str = "PGHA_TEST_SMALL_DISK";

/// Runs a test. If the caller is root, which PostgreSQL refuses, runs it as the user `postgres`.
pub(crate) fn run<Body: Future<Output = ()>>(body: Body) {
    if Uid::effective().is_root() {
        let user = ["--reuid", "postgres", "--regid", "postgres"];
        let mut become_user = Command::new("setpriv");
        become_user.args(user).args(["--init-groups", "--"]);
        return run_alone(become_user, test_of::<Body>(), "as user postgres");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        tokio::time::timeout(Duration::from_secs(150), body)
            .await
            .expect("the test took too long");
    });
}

/// As `run`, with a file system of 8 MB at `$PGHA_TEST_SMALL_DISK`, in a mount namespace of its
/// own. Only root can make one.
pub(crate) fn run_on_small_disk<Body: Future<Output = ()>>(body: Body) {
    if std::env::var_os(SMALL_DISK).is_some() {
        return run(body);
    }
    let test = test_of::<Body>();
    if !Uid::effective().is_root() {
        eprintln!("SKIPPED {test}: only root can mount a small disk");
        return;
    }
    let disk = tempfile::tempdir().unwrap();
    let script = "mount -t tmpfs -o size=8m,mode=1777 tmpfs \"$1\" && shift && exec \"$@\"";
    let mut mount = Command::new("unshare");
    mount
        .args(["--mount", "sh", "-c", script, "sh"])
        .arg(disk.path())
        .env(SMALL_DISK, disk.path());
    run_alone(mount, test, "on a small disk");
}

/// The test that `Body` was written in, as the test harness calls it.
fn test_of<Body>() -> &'static str {
    let (_, within) = type_name::<Body>().split_once("::").unwrap();
    within.trim_end_matches("::{{closure}}")
}

/// Re-runs this one test under a wrapper command.
fn run_alone(mut wrapper: Command, test: &str, how: &str) {
    let binary = std::env::current_exe().unwrap();
    let listed = Command::new(&binary)
        .args(["--exact", test, "--list"])
        .output()
        .unwrap();
    // An unknown name would run no test, and pass.
    assert!(listed.stdout.starts_with(test.as_bytes()), "no test {test}");
    let status = wrapper
        .arg(binary)
        .args(["--exact", test, "--nocapture"])
        .status()
        .unwrap();
    assert!(status.success(), "{test} failed {how}");
}

/// Probes until `done`.
pub(crate) async fn until(
    node: &Node,
    session: &mut Session,
    what: &str,
    done: impl Fn(&Probe) -> bool,
) -> Probe {
    let deadline = Instant::now() + LIMIT;
    loop {
        let probe = session.probe(LIMIT).await.unwrap();
        if done(&probe) {
            return probe;
        }
        assert!(
            Instant::now() < deadline,
            "{}: no {what}: {probe:#?}\n{}",
            node.name,
            node.log_text()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the standby has replayed all that the primary has now.
pub(crate) async fn caught_up(primary: &Session, standby: &Node, session: &mut Session) -> Probe {
    let end = primary.flush_lsn(LIMIT).await.unwrap();
    until(standby, session, "replay up to the primary", |probe| {
        probe.replay >= Some(end)
    })
    .await
}
