//! pgbench in the background, and the numbers in its summary.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::Signal;
use pgha_harness::process::{self, KillOnDrop};
use pgha_harness::sql::Target;
use pgha_harness::{pgbench, wait};

const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const TRANSACTIONS: &str = "number of transactions actually processed: ";
pub(crate) const TPS: &str = "tps = ";

/// Returns the number after `label` in pgbench's summary.
pub(crate) fn parse_number<T: std::str::FromStr>(summary: &str, label: &str) -> anyhow::Result<T> {
    let rest = summary.lines().find_map(|line| line.strip_prefix(label));
    let number = rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.with_context(|| summary.to_owned())
}

/// TPC-B that runs until it is stopped or dropped.
pub(crate) struct Pgbench {
    process: KillOnDrop,
    log: PathBuf,
}

impl Pgbench {
    pub(crate) fn start(port: &Target, arguments: &[&str], log: PathBuf) -> anyhow::Result<Self> {
        let file = std::fs::File::create(&log)?;
        let mut command = pgbench::command(port)?;
        command.args(arguments).arg("--time=31536000");
        command.stdout(file.try_clone()?).stderr(file);
        let process = KillOnDrop(command.spawn().context("pgbench does not start")?);
        Ok(Self { process, log })
    }

    /// Fails if a client has aborted; pgbench continues with the others.
    pub(crate) fn check(&mut self) -> anyhow::Result<()> {
        let exit = self.process.0.try_wait()?;
        let log = std::fs::read_to_string(&self.log)?;
        anyhow::ensure!(exit.is_none() && !log.contains("error"), "{log}");
        Ok(())
    }

    /// Returns the number of committed transactions.
    pub(crate) async fn stop(mut self) -> anyhow::Result<i64> {
        // SIGALRM tells pgbench that its time is up.
        process::signal(i32::try_from(self.process.0.id())?, Signal::SIGALRM);
        let exited = || !matches!(self.process.0.try_wait(), Ok(None));
        wait::until_true("pgbench to exit", TIMEOUT, exited).await?;
        let log = std::fs::read_to_string(&self.log)?;
        let count = parse_number(&log, TRANSACTIONS)?;
        anyhow::ensure!(self.process.0.wait()?.success() && count > 0, "{log}");
        Ok(count)
    }
}
