//! Adoption of server pairs from repmgr, Patroni and pg_auto_failover, with all their data and
//! settings.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use nix::sys::signal::Signal;
use pgha_harness::plain::{self, PlainPostgres};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, process, wait};
use serde_json::Value;

use crate::adopt::{adopt_plan, login, with_old_password};
use crate::helpers::{TIMEOUT, run_as, skip_if_missing, until_state, until_value};

/// First in `pg_hba.conf`, so that it precedes the lines that each manager writes.
const RULE: &str = "host all guest all reject\n";

/// A process of another HA manager. Dropping it kills it and its descendants.
struct ManagerProcess(Child);

impl ManagerProcess {
    fn start(mut command: Command, log: &Path) -> anyhow::Result<Self> {
        let log = std::fs::File::create(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?);
        let started = command.stderr(log).current_dir("/").spawn();
        started.map(Self).with_context(|| format!("{command:?}"))
    }
}

impl Drop for ManagerProcess {
    fn drop(&mut self) {
        if let Ok(pid) = i32::try_from(self.0.id()) {
            process::signal_all(&process::with_descendants(&[pid]), Signal::SIGKILL);
        }
        let _ended = self.0.wait();
    }
}

/// The old servers in the data directories of n1, the primary, and n2, its standby.
struct Pair {
    /// Where the old servers listen.
    ports: [u16; 2],
    /// The processes that manage them, the standby's first.
    processes: Vec<ManagerProcess>,
    /// The manager's name, as `pgha adopt` prints it.
    manager: &'static str,
}

fn prepared() -> anyhow::Result<(Cluster, [u16; 2])> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(2))?;
    let ports = [cluster.ports.take()?, cluster.ports.take()?];
    Ok((cluster, ports))
}

fn old_target(port: u16) -> Target {
    Target {
        address: ([127, 0, 0, 1], port).into(),
        namespace: None,
        password: plain::PASSWORD.to_owned(),
        tls: None,
    }
}

/// Runs the plan's prerequisite commands, as an operator would.
async fn run_prerequisites(cluster: &Cluster, name: &str, what: &str) -> anyhow::Result<()> {
    let first = || {
        anyhow::Ok(
            adopt_plan(cluster, name)?["first"]
                .as_array()
                .cloned()
                .unwrap_or_default(),
        )
    };
    let is_meant = |obstacle: &Value| obstacle["what"].to_string().contains(what);
    for obstacle in first()? {
        anyhow::ensure!(is_meant(&obstacle), "{obstacle}");
        let script = obstacle["command"].as_str().context("no command")?;
        let mut command = cluster.account.command("sh", None);
        let output = command.args(["-c", script]).current_dir("/").output()?;
        anyhow::ensure!(output.status.success(), "{obstacle}: {output:?}");
    }
    wait::until(&format!("{what} of {name} to end"), TIMEOUT, || async {
        let first = first()?;
        anyhow::ensure!(!first.iter().any(is_meant), "{first:?}");
        Ok(())
    })
    .await
}

async fn check_adoption(mut cluster: Cluster, pair: Pair) -> anyhow::Result<()> {
    for statement in [
        "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS i",
        "CREATE ROLE app LOGIN PASSWORD 'app'",
        "CREATE ROLE guest LOGIN PASSWORD 'guest'",
        // Patroni drops slots that it did not create.
        "SELECT pg_create_physical_replication_slot('backup', true)
         WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = 'backup')",
    ] {
        old_target(pair.ports[0]).run(statement).await?;
    }
    let there = "SELECT count(*) FROM pg_roles WHERE rolname = 'guest'";
    until_value(&old_target(pair.ports[1]), there, &1_i64).await?;

    // This setting is stored in a file that is not replicated.
    for port in pair.ports {
        let set = "ALTER SYSTEM SET temp_buffers = '9MB'";
        old_target(port).run(set).await?;
    }
    for name in ["n2", "n1"] {
        let refused = run_as(&cluster, cluster.member(name)?).await?;
        let plan = adopt_plan(&cluster, name)?;
        let command = plan["first"][0]["command"].as_str().context("no command")?;
        refused.assert_fatal_error(1, &["is managed by another tool", pair.manager, command])?;
        run_prerequisites(&cluster, name, pair.manager).await?;
    }
    for name in ["n1", "n2"] {
        run_prerequisites(&cluster, name, "PostgreSQL is running").await?;
        let canary = cluster.member(name)?.postgres_directory().join("canary");
        cluster.account.write_file(&canary, b"", 0o600)?;
    }
    drop(pair.processes);
    let (first, second) = (adopt_plan(&cluster, "n1")?, adopt_plan(&cluster, "n2")?);
    assert_eq!(first["is_primary"], true, "{first}");
    assert_eq!(second["is_primary"], false, "{second}");
    let slots = first["slots"].as_array().context("no slots")?;
    assert!(slots.contains(&"backup".into()), "{first}");

    cluster.restart_stopped()?;
    until_state(&cluster, "n1", "running").await?;
    until_state(&cluster, "n2", "streaming").await?;
    for name in ["n1", "n2"] {
        let member = cluster.member(name)?;
        let canary = member.postgres_directory().join("canary");
        assert!(canary.exists(), "{name} was copied");
        let starts = member.log_text().matches("PostgreSQL started").count();
        assert_eq!(starts, 1, "{name} started more than once");
        let server = with_old_password(cluster.direct(name)?)
            .connect(TIMEOUT)
            .await?;
        let rows: i64 = server.value("SELECT count(*) FROM kept").await?;
        let setting: String = server.value("SHOW temp_buffers").await?;
        assert_eq!((rows, setting.as_str()), (1000, "9MB"), "{name}");
        login(&cluster, name, "app")?;
        let refused = login(&cluster, name, "guest").expect_err("a line rejects guest");
        let refused = refused.to_string();
        assert!(refused.contains("pg_hba.conf rejects"), "{refused}");
    }
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'backup'";
    let slots: i64 = with_old_password(cluster.direct("n1")?)
        .value(slots)
        .await?;
    assert_eq!(slots, 1);
    cluster.finish();
    Ok(())
}

/// Puts the rule before all others.
fn add_rule(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let data = cluster.member(name)?.postgres_directory();
    let file = data.join("pg_hba.conf");
    let text = RULE.to_owned() + &std::fs::read_to_string(&file)?;
    cluster.account.write_file(&file, text.as_bytes(), 0o600)
}

fn repmgr_config(cluster: &Cluster, index: usize, port: u16) -> anyhow::Result<String> {
    let directory = cluster.members[index].postgres_directory();
    let file = cluster.scratch.path().join(format!("repmgr{index}.conf"));
    let (id, shown) = (index + 1, file.display());
    let programs = plain::binaries()?;
    let programs = programs.display();
    let text = format!(
        "node_id={id}\nnode_name='db{id}'\ndata_directory='{}'\npg_bindir='{programs}'\n\
         conninfo='host=127.0.0.1 port={port} user=postgres password={} dbname=postgres'\n\
         use_replication_slots=yes\nfailover=automatic\n\
         promote_command='{programs}/repmgr standby promote -f {shown}'\n\
         follow_command='{programs}/repmgr standby follow -f {shown}'\n",
        directory.display(),
        plain::PASSWORD,
    );
    cluster.account.write_file(&file, text.as_bytes(), 0o600)?;
    Ok(shown.to_string())
}

/// repmgrd runs on both servers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repmgr_pair_is_adopted() -> anyhow::Result<()> {
    if skip_if_missing(
        "a_repmgr_pair_is_adopted",
        plain::binaries()?.join("repmgrd"),
    ) {
        return Ok(());
    }
    let (cluster, ports) = prepared()?;
    let directories = [0, 1].map(|index| cluster.members[index].postgres_directory());
    let mut primary = PlainPostgres::init(&cluster.account, &directories[0], ports[0])?;
    let rules = format!("{RULE}host all,replication all 127.0.0.1/32 trust\n");
    let file = directories[0].join("pg_hba.conf");
    cluster.account.write_file(&file, rules.as_bytes(), 0o600)?;
    let conf = directories[0].join("postgresql.conf");
    let text = std::fs::read_to_string(&conf)? + "\nshared_preload_libraries = 'repmgr'\n";
    std::fs::write(&conf, text)?;
    primary.start(None).await?;
    let configs = [
        repmgr_config(&cluster, 0, ports[0])?,
        repmgr_config(&cluster, 1, ports[1])?,
    ];
    let repmgr = |arguments: &[&str]| plain::run_binary(&cluster.account, "repmgr", arguments);
    repmgr(&["-f", &configs[0], "primary", "register"])?;
    let source = format!(
        "host=127.0.0.1 port={} user=postgres password={} dbname=postgres",
        ports[0],
        plain::PASSWORD
    );
    let clone = ["standby", "clone", "--fast-checkpoint"];
    repmgr(&[&["-f", &configs[1], "-d", &source], &clone[..]].concat())?;
    let mut standby = PlainPostgres::from_existing(&cluster.account, &directories[1], ports[1]);
    standby.start(None).await?;
    // The standby's daemon exits if its entry has not yet reached its own database.
    repmgr(&["-f", &configs[1], "standby", "register", "--wait-sync=60"])?;
    let mut processes = Vec::new();
    for (index, config) in configs.iter().enumerate().rev() {
        let program = plain::binaries()?.join("repmgrd");
        let mut command = cluster.account.command(program, None);
        command.args(["-f", config, "--daemonize=false", "--no-pid-file"]);
        let log = cluster.scratch.path().join(format!("repmgrd{index}.log"));
        processes.push(ManagerProcess::start(command, &log)?);
    }
    let known = "SELECT count(*) FROM repmgr.nodes WHERE active";
    assert_eq!(old_target(ports[0]).value::<i64>(known).await?, 2);
    let pair = Pair {
        ports,
        processes,
        manager: "repmgrd",
    };
    check_adoption(cluster, pair).await
}

/// The Python that every account may run.
const PYTHON: &str = "/usr/bin/python3";

/// Installs Patroni and its dependencies with pip.
fn install_patroni(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let to = cluster.scratch.path().join("python");
    let mut command = Command::new("python3");
    command.args(["-m", "pip", "install", "--quiet"]);
    command.args(["--disable-pip-version-check", "--target"]);
    // This driver needs no compiled part.
    command.arg(&to).args(["patroni[raft]", "psycopg"]);
    let output = command.output().context("python3 is missing")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "pip fetches no Patroni: {stderr}");
    Ok(to)
}

fn patroni_config(
    cluster: &Cluster,
    index: usize,
    ports: [u16; 2],
    raft: [u16; 2],
    http: u16,
) -> anyhow::Result<PathBuf> {
    let scratch = cluster.scratch.path().display();
    let data = cluster.members[index].postgres_directory();
    let (own, other, port) = (raft[index], raft[1 - index], ports[index]);
    // The second one waits for the first.
    let bootstrap = match index {
        0 => "bootstrap:\n  dcs: {loop_wait: 2, slots: {backup: {type: physical}}}\n",
        _ => "",
    };
    let text = format!(
        "scope: old\nname: db{index}\n\
         restapi: {{listen: '127.0.0.1:{http}', connect_address: '127.0.0.1:{http}'}}\n\
         raft: {{data_dir: {scratch}/raft{index}, self_addr: '127.0.0.1:{own}', partner_addrs: ['127.0.0.1:{other}']}}\n\
         {bootstrap}postgresql:\n  listen: 127.0.0.1:{port}\n  connect_address: 127.0.0.1:{port}\n\
         \x20 data_dir: {}\n  bin_dir: {}\n  pgpass: {scratch}/pgpass{index}\n\
         \x20 authentication:\n    superuser: {{username: postgres, password: {password}}}\n\
         \x20   replication: {{username: replicator, password: {password}}}\n\
         \x20 parameters: {{unix_socket_directories: {scratch}}}\n\
         \x20 pg_hba:\n  - {RULE}  - host replication replicator 127.0.0.1/32 scram-sha-256\n\
         \x20 - host all all 127.0.0.1/32 scram-sha-256\n",
        data.display(),
        plain::binaries()?.display(),
        password = plain::PASSWORD,
    );
    let file = cluster.scratch.path().join(format!("patroni{index}.yml"));
    cluster.account.write_file(&file, text.as_bytes(), 0o600)?;
    Ok(file)
}

/// Patroni uses its built-in Raft as its configuration store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make members-long"]
async fn a_patroni_pair_is_adopted() -> anyhow::Result<()> {
    let (mut cluster, ports) = prepared()?;
    let packages = install_patroni(&cluster)?;
    let raft = [cluster.ports.take()?, cluster.ports.take()?];
    let mut processes = Vec::new();
    for index in [0, 1] {
        let http = cluster.ports.take()?;
        let config = patroni_config(&cluster, index, ports, raft, http)?;
        let mut command = cluster.account.command(PYTHON, None);
        command.env("PYTHONPATH", &packages);
        command.arg(packages.join("bin/patroni")).arg(&config);
        processes.push(ManagerProcess::start(
            command,
            &config.with_extension("log"),
        )?);
    }
    until_value(&old_target(ports[1]), "SELECT pg_is_in_recovery()", &true).await?;
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'backup'";
    until_value(&old_target(ports[0]), slots, &1_i64).await?;
    let pair = Pair {
        ports,
        processes,
        manager: "patroni",
    };
    check_adoption(cluster, pair).await
}

const PG_AUTOCTL: &str = "/usr/bin/pg_autoctl";

/// Builds a `pg_autoctl` command with its own state directories.
fn autoctl(cluster: &Cluster) -> anyhow::Result<Command> {
    let home = cluster.scratch.path().join("autoctl");
    let mut command = cluster.account.command(PG_AUTOCTL, None);
    let path = format!("{}:/usr/bin:/bin", plain::binaries()?.display());
    command.env("PATH", path).current_dir("/");
    for variable in ["XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_RUNTIME_DIR"] {
        command.env(variable, &home);
    }
    Ok(command)
}

fn autoctl_create(
    cluster: &Cluster,
    what: &str,
    at: &Path,
    port: u16,
    more: &[&str],
) -> anyhow::Result<()> {
    let mut command = autoctl(cluster)?;
    command.args([
        "create",
        what,
        "--hostname",
        "127.0.0.1",
        "--auth",
        "trust",
        "--no-ssl",
    ]);
    command
        .arg("--pgdata")
        .arg(at)
        .args(["--pgport", &port.to_string()]);
    let output = command.args(more).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{stderr}");
    Ok(())
}

/// Passes the data directory in a variable. The monitor must not block adoption either.
fn autoctl_run(cluster: &Cluster, data: &Path) -> anyhow::Result<ManagerProcess> {
    let mut command = autoctl(cluster)?;
    command.arg("run").env("PGDATA", data);
    ManagerProcess::start(command, &data.with_extension("autoctl.log"))
}

/// The pg_auto_failover monitor runs too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make members-long"]
async fn a_pg_auto_failover_pair_is_adopted() -> anyhow::Result<()> {
    if skip_if_missing("a_pg_auto_failover_pair_is_adopted", PG_AUTOCTL) {
        return Ok(());
    }
    let (mut cluster, ports) = prepared()?;
    let port = cluster.ports.take()?;
    let home = cluster.scratch.path().join("autoctl");
    cluster.account.create_dir(&home, 0o700)?;
    let at = cluster.scratch.path().join("monitor");
    autoctl_create(&cluster, "monitor", &at, port, &[])?;
    let _monitor = autoctl_run(&cluster, &at)?;
    let monitor = format!("postgres://autoctl_node@127.0.0.1:{port}/pg_auto_failover");
    let mut processes = Vec::new();
    for (index, name) in ["n1", "n2"].into_iter().enumerate() {
        let data: PathBuf = cluster.member(name)?.postgres_directory();
        let more = ["--monitor", &monitor, "--name", name];
        autoctl_create(&cluster, "postgres", &data, ports[index], &more)?;
        if index == 0 {
            add_rule(&cluster, name)?;
        }
        processes.insert(0, autoctl_run(&cluster, &data)?);
    }
    until_value(&old_target(ports[1]), "SELECT pg_is_in_recovery()", &true).await?;
    let password = format!("ALTER ROLE postgres PASSWORD '{}'", plain::PASSWORD);
    old_target(ports[0]).run(&password).await?;
    let pair = Pair {
        ports,
        processes,
        manager: "pg_autoctl",
    };
    check_adoption(cluster, pair).await
}
