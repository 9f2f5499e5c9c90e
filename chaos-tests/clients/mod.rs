//! Starts this folder's client applications, one per driver. Each runs until its stdin is closed,
//! then prints its statistics as one line of JSON.

mod tokio_postgres;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::sql::Target;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use tokio_postgres::ClientStats;

const TIMEOUT: Duration = Duration::from_secs(240);
const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients");
/// Debian's Python. Another one earlier in the path would not see Debian's packages.
pub(crate) const PYTHON: &str = "/usr/bin/python3";
/// From PyPI, because Debian's `psycopg_pool` cannot check a connection before handing it out.
const WHEELS: [&str; 3] = [
    "psycopg[binary]==3.3.10",
    "psycopg_pool==3.3.4",
    "asyncpg==0.32.0",
];
const JARS: [&str; 4] = ["postgresql", "HikariCP", "slf4j-api", "slf4j-nop"];

/// A driver's name in the docs, its source file, and its connection mode. tokio-postgres has no
/// file.
pub(crate) type Driver = (&'static str, &'static str, &'static str);

/// One port per member that routes to the primary.
#[derive(Clone)]
pub(crate) struct Ports {
    pub(crate) name: &'static str,
    pub(crate) targets: Vec<Target>,
    pub(crate) certificate: Option<PathBuf>,
}

enum Running {
    Process(Child),
    Tasks(watch::Sender<bool>, JoinHandle<anyhow::Result<ClientStats>>),
}

/// Some clients of one driver at the same ports.
pub(crate) struct Clients {
    pub(crate) driver: Driver,
    pub(crate) ports: &'static str,
    running: Running,
}

impl Clients {
    pub(crate) fn start(
        driver: Driver,
        ports: &Ports,
        count: usize,
        idle_ms: u64,
        python: &Path,
    ) -> anyhow::Result<Self> {
        let source = format!("{} {}", driver.0, ports.name);
        let running = if driver.1.is_empty() {
            let (stop, stopped) = watch::channel(false);
            let clients =
                tokio_postgres::run(ports.targets.clone(), count, source, idle_ms, stopped);
            Running::Tasks(stop, tokio::spawn(clients))
        } else {
            let mut command = client_command(driver, python);
            command.args([driver.2, &count.to_string(), &source, &idle_ms.to_string()]);
            command.envs(environment(ports)).kill_on_drop(true);
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
            Running::Process(command.spawn().context(driver.0)?)
        };
        Ok(Self {
            driver,
            ports: ports.name,
            running,
        })
    }

    /// The label of their rows.
    pub(crate) fn source(&self) -> String {
        format!("{} {}", self.driver.0, self.ports)
    }

    /// Stops the clients after their current transaction, and returns their statistics.
    pub(crate) async fn stop(self) -> anyhow::Result<ClientStats> {
        match self.running {
            Running::Tasks(stop, tasks) => {
                stop.send_replace(true);
                tasks.await?
            }
            Running::Process(mut program) => {
                drop(program.stdin.take());
                let output = tokio::time::timeout(TIMEOUT, program.wait_with_output()).await??;
                let text = String::from_utf8_lossy(&output.stdout);
                serde_json::from_str(&text)
                    .with_context(|| format!("{} printed `{text}`", self.driver.0))
            }
        }
    }
}

fn client_command((_, file, _): Driver, python: &Path) -> Command {
    let file = format!("{CLIENTS}/{file}");
    if file.ends_with(".java") {
        let jars = JARS.map(|name| format!("/usr/share/java/{name}.jar"));
        let mut command = Command::new("java");
        // These flags halve the startup time, which matters with many JVMs.
        command.args(["-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        command.args(["-cp", &jars.join(":"), &file]);
        command
    } else {
        let mut command = Command::new(python);
        // Do not create `__pycache__` in the source tree.
        command.arg("-B").arg(file);
        command
    }
}

/// Why the driver cannot run here, with the packages that it needs.
pub(crate) fn missing_packages((_, file, _): Driver, python: &Path) -> Option<&'static str> {
    let imports = |modules: &str| {
        let mut command = std::process::Command::new(python);
        let output = command.args(["-c", &format!("import {modules}")]).output();
        output.is_ok_and(|output| output.status.success())
    };
    let jar = |name: &str| {
        Path::new("/usr/share/java")
            .join(format!("{name}.jar"))
            .exists()
    };
    let (runs, packages) = match file {
        "psycopg_client.py" => (
            imports("psycopg, psycopg_pool"),
            "install python3-psycopg and python3-psycopg-pool",
        ),
        "asyncpg_client.py" => (imports("asyncpg"), "install python3-asyncpg"),
        "Jdbc.java" => (
            JARS.into_iter().all(jar) && Path::new("/usr/bin/javac").exists(),
            "install default-jdk-headless, libpostgresql-jdbc-java and libhikaricp-java",
        ),
        _ => (true, ""),
    };
    (!runs).then_some(packages)
}

fn environment(ports: &Ports) -> Vec<(&'static str, String)> {
    let all = |text: fn(SocketAddr) -> String| {
        let texts = ports.targets.iter().map(|target| text(target.address));
        texts.collect::<Vec<_>>().join(",")
    };
    let certificate = ports
        .certificate
        .as_ref()
        .map(|file| file.display().to_string());
    let mode = certificate.as_ref().map_or("disable", |_| "verify-full");
    let file = certificate.unwrap_or_default();
    let url = format!(
        "jdbc:postgresql://{}/postgres?sslmode={mode}&sslrootcert={file}&prepareThreshold=0",
        all(|address| address.to_string())
    );
    vec![
        ("PGHOST", all(|address| address.ip().to_string())),
        ("PGPORT", all(|address| address.port().to_string())),
        ("PGUSER", "postgres".to_owned()),
        ("PGDATABASE", "postgres".to_owned()),
        ("PGPASSWORD", ports.targets[0].password.clone()),
        ("PGSSLMODE", mode.to_owned()),
        ("PGSSLROOTCERT", file),
        ("JDBC_URL", url),
    ]
}

/// Returns a Python with the drivers from PyPI, in a virtual environment that later runs reuse.
pub(crate) async fn python_with_wheels() -> anyhow::Result<PathBuf> {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("drivers");
    let mut command = Command::new("sh");
    let install = r#"python3 -m venv "$0" && "$0/bin/pip" install --quiet "$@""#;
    command.args(["-c", install]).arg(&directory).args(WHEELS);
    let status = command.status().await?;
    ensure!(status.success(), "cannot install {WHEELS:?}: {status}");
    Ok(directory.join("bin/python"))
}
