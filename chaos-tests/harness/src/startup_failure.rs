//! Runs the daemon in situations where it must refuse to start, also as a member of a running
//! cluster that must stay unaffected.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;

use crate::account::Account;
use crate::cluster::Cluster;
use crate::ctl::CommandOutput;
use crate::member::set_flag;
use crate::netns::Namespace;
use crate::scratch::DirSnapshot;
use crate::wait;

/// A refusal comes before the daemon has anything to wait for.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `pgha` with `arguments` as the account and waits for it to exit.
pub async fn run(
    account: &Account,
    pgha: &Path,
    arguments: &[String],
) -> anyhow::Result<CommandOutput> {
    run_to_exit(account.command(pgha, None), arguments).await
}

/// Like `run`, in a member's network namespace.
pub async fn run_in(
    account: &Account,
    namespace: Option<&Namespace>,
    pgha: &Path,
    arguments: &[String],
) -> anyhow::Result<CommandOutput> {
    run_to_exit(account.command(pgha, namespace), arguments).await
}

/// Like `run`, as the test's own user, which may be root.
pub async fn run_as_caller(pgha: &Path, arguments: &[String]) -> anyhow::Result<CommandOutput> {
    run_to_exit(std::process::Command::new(pgha), arguments).await
}

async fn run_to_exit(
    mut command: std::process::Command,
    arguments: &[String],
) -> anyhow::Result<CommandOutput> {
    command.args(arguments).current_dir("/");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut command = tokio::process::Command::from(command);
    let child = command
        .kill_on_drop(true)
        .spawn()
        .context("pgha does not start")?;
    let output = tokio::time::timeout(EXIT_TIMEOUT, child.wait_with_output())
        .await
        .with_context(|| format!("pgha {arguments:?} runs instead of refusing"))??;
    Ok(output.into())
}

/// A cluster with one replica that was shut down cleanly.
pub struct StoppedReplica {
    /// All three members.
    pub cluster: Cluster,
    /// The name of the stopped replica.
    pub name: String,
    /// The primary, which must not change.
    pub primary: String,
}

impl StoppedReplica {
    /// Starts a cluster and stops one replica.
    pub async fn new() -> anyhow::Result<Self> {
        let mut cluster = Cluster::start(3).await?;
        let primary = cluster.primary().await?;
        let name = cluster.names().into_iter().find(|name| *name != primary);
        let name = name.context("three members")?;
        cluster.member_mut(&name)?.stop(TIMEOUT).await?;
        let port = cluster.read_write(&primary)?;
        port.run("CREATE TABLE went_on (n int)").await?;
        Ok(Self {
            cluster,
            name,
            primary,
        })
    }

    /// The data directory of the stopped member.
    pub fn directory(&self) -> anyhow::Result<PathBuf> {
        Ok(self.cluster.member(&self.name)?.directory.clone())
    }

    /// The PostgreSQL data directory of the stopped member.
    pub fn postgres_directory(&self) -> anyhow::Result<PathBuf> {
        Ok(self.cluster.member(&self.name)?.postgres_directory())
    }

    /// `pgha run` as that member with other values for some flags.
    pub async fn run(
        &self,
        name: &str,
        overrides: &[(&str, &str)],
    ) -> anyhow::Result<CommandOutput> {
        let mut flags = self.cluster.member(name)?.flags.clone();
        for (flag, value) in overrides {
            set_flag(&mut flags, flag, value);
        }
        let arguments = [vec!["run".to_owned()], flags].concat();
        let account = &self.cluster.account;
        run(account, &self.cluster.binaries.pgha, &arguments).await
    }

    /// Checks that the stopped member refuses to start, leaves its files untouched, and affects no
    /// other member.
    pub async fn assert_refused(
        &self,
        code: i32,
        overrides: &[(&str, &str)],
        words: &[&str],
    ) -> anyhow::Result<()> {
        let directory = self.directory()?;
        let before = DirSnapshot::of(&directory)?;
        let refusal = self.run(&self.name, overrides).await?;
        let context = || format!("{overrides:?} {words:?}");
        let checked = refusal.assert_fatal_error(code, words);
        checked
            .and_then(|()| before.assert_unchanged(&directory))
            .map_err(|error| error.context(context()))?;
        self.assert_cluster_unaffected().await
    }

    /// Checks in PostgreSQL that the same primary still accepts writes and the other replica
    /// receives them.
    pub async fn assert_cluster_unaffected(&self) -> anyhow::Result<()> {
        let status = self.cluster.status().await?;
        anyhow::ensure!(status.primary.as_ref() == Some(&self.primary), "{status:?}");
        let direct = self.cluster.direct(&self.primary)?;
        let rows: i64 = direct.value("SELECT count(*) FROM went_on").await?;
        let mut others = self.cluster.names().into_iter();
        let other = others.find(|name| *name != self.primary && *name != self.name);
        let other = other.context("three members")?;
        let port = self.cluster.read_write(&other)?;
        port.run("INSERT INTO went_on VALUES (1)").await?;
        let replica = self.cluster.direct(&other)?;
        wait::until("the row on the other replica", TIMEOUT, || async {
            let now: i64 = replica.value("SELECT count(*) FROM went_on").await?;
            anyhow::ensure!(now == rows + 1, "{now} rows");
            Ok(())
        })
        .await
    }

    /// Checks that the refused starts did no harm: the member rejoins as it is.
    pub async fn assert_rejoins(mut self) -> anyhow::Result<()> {
        self.cluster.member_mut(&self.name)?.start()?;
        self.cluster.wait_healthy(TIMEOUT).await?;
        let primary = self.cluster.wait_converged(TIMEOUT).await?;
        anyhow::ensure!(primary == self.primary, "the primary moved to {primary}");
        let history = self.cluster.history().await?;
        anyhow::ensure!(history.len() == 1, "the primary moved: {history:?}");
        self.cluster.finish();
        Ok(())
    }
}
