//! The failover demo: kills the primary of a running cluster under an insert load, and reports the
//! result.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::Signal;

use pgha_harness::checker;
use pgha_harness::ctl::Ctl;
use pgha_harness::load::{Load, LoadOptions};
use pgha_harness::member::first_number;
use pgha_harness::process::{self, Process};
use pgha_harness::sql::Target;
use pgha_harness::status::HistoryEntry;
use pgha_harness::status::Status;
use pgha_harness::wait;

const TIMEOUT: Duration = Duration::from_secs(30);
const ROWS_BEFORE: usize = 200;
const ROWS_AFTER: usize = 200;

/// A running demo.
#[derive(Debug, Clone)]
pub(crate) struct FailoverDemo {
    /// `pgha-ctl`.
    pub ctl: PathBuf,
    /// gRPC addresses.
    pub endpoints: Vec<String>,
    /// Read-write ports by member.
    pub ports: Vec<(String, SocketAddr)>,
    /// The superuser's password.
    pub password: String,
    /// The directory whose subdirectories are the members' data directories.
    pub directory: PathBuf,
}

/// Inserts rows, kills all of the primary's processes at once, and prints the write gap and the
/// lost rows.
pub(crate) async fn show_failover(demo: &FailoverDemo) -> anyhow::Result<()> {
    let ctl = Ctl {
        binary: demo.ctl.clone(),
        endpoints: demo.endpoints.clone(),
        namespace: None,
        secret: None,
    };
    let status: Status = ctl.json(&["status"]).await?;
    let primary = status.primary.clone();
    let primary = primary.context("the cluster has no primary")?;
    let others = demo.ports.iter().filter(|(name, _)| *name != primary);
    let targets = others.map(|(_, address)| demo.target(*address)).collect();
    println!("inserting a row every 10 ms through a port of a member that is not the primary ...");
    // Each demonstration has rows of its own.
    let writer = i32::try_from(std::process::id())?;
    let load = Load::start(LoadOptions::new(writer, targets)).await?;
    load.wait_for_rows(ROWS_BEFORE, TIMEOUT).await?;
    println!("kill -9 of everything of {primary}: sidecar, guard, PostgreSQL");
    let injected_at = load.now();
    demo.kill(&primary)?;
    load.wait_for_rows(ROWS_AFTER, TIMEOUT).await?;
    let record = load.stop().await?;
    let gap = record.longest_gap(injected_at).context("no gap")?;
    // A member whose sidecar restarts at once may be primary again, as it has every commit.
    let after = wait::until("the next primary", TIMEOUT, || async {
        let now: Status = ctl.json(&["status"]).await?;
        let next = now.primary.filter(|_| now.epoch > status.epoch);
        next.context("none yet")
    })
    .await?;
    let port = demo
        .ports
        .iter()
        .find(|(name, _)| *name == after)
        .context("its port")?
        .1;
    let present = checker::read_rows(&demo.target(port)).await?;
    let verdict = checker::check(&record.attempts, &present)?;
    println!("{after} is primary now");
    println!("write gap:         {:.2} s", gap.length().as_secs_f64());
    println!("rows acknowledged: {}", verdict.acknowledged);
    println!("of these lost:     {}", verdict.lost.len());
    let history: Vec<HistoryEntry> = ctl.json(&["history"]).await?;
    if let Some(entry) = history.last() {
        let steps: Vec<String> = entry
            .steps()
            .into_iter()
            .map(|(name, ms)| format!("{name} {ms} ms"))
            .collect();
        println!("where it went:     {}", steps.join(", "));
    }
    Ok(())
}

impl FailoverDemo {
    /// Reads the enclosing demo's details from the environment.
    pub(crate) fn from_env() -> anyhow::Result<Self> {
        let var = |name: &str| {
            std::env::var(name)
                .with_context(|| format!("{name} is not set: start it with `pgha demo -- COMMAND`"))
        };
        let ports = var("PGPORT")?;
        let ports = ports.split(',').enumerate().map(|(index, port)| {
            let address = SocketAddr::from(([127, 0, 0, 1], port.parse()?));
            anyhow::Ok((format!("n{}", index + 1), address))
        });
        Ok(Self {
            ctl: std::env::current_exe()?.with_file_name("pgha-ctl"),
            endpoints: var("PGHA_ENDPOINTS")?
                .split(',')
                .map(str::to_owned)
                .collect(),
            ports: ports.collect::<Result<_, _>>()?,
            password: var("PGPASSWORD")?,
            directory: var("PGHA_DEMO_DIR")?.into(),
        })
    }

    fn target(&self, address: SocketAddr) -> Target {
        Target {
            address,
            namespace: None,
            password: self.password.clone(),
            tls: None,
        }
    }

    fn kill(&self, name: &str) -> anyhow::Result<()> {
        let directory = self.directory.join(name);
        let pid = |file: &str| first_number(&directory.join("run").join(file));
        let mut all: Vec<Process> =
            process::with_descendants(&[pid("pgha.pid")?, pid("guard.pid")?]);
        all.extend(process::in_directory(&directory.join("postgres")));
        process::signal_all(&all, Signal::SIGSTOP);
        process::signal_all(&all, Signal::SIGKILL);
        Ok(())
    }
}
