//! A cluster during a rollout: runs steps under a write load, and checks the cluster after each.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::TIMEOUT;
use super::checks::{self, ExpectedChange, Logs};
use super::versions::{Version, Versions};
use pgha_harness::binaries::Binaries;
use pgha_harness::checker;
use pgha_harness::cluster::{Cluster, FORMATION_TIMEOUT};
use pgha_harness::ctl::Ctl;
use pgha_harness::load::{Load, LoadOptions};
use pgha_harness::options::ClusterOptions;
use pgha_harness::{trial, wait};

/// Members of every rollout.
const MEMBERS: usize = 3;
/// Rows to write both before and after a step's action, enough for the checks.
const ROWS: usize = 30;

/// The cluster under test, and the results so far.
pub(super) struct Rollout {
    /// All of its members.
    pub(super) cluster: Cluster,
    /// The binaries that the members run.
    pub(super) versions: Versions,
    stopped: BTreeSet<String>,
    epoch: u64,
    rows: BTreeSet<(i32, i64)>,
    logs: Logs,
    writer: i32,
    /// Changes of settings so far.
    pub(super) changes: usize,
    /// The feature level of a cluster in which all members run the old binary.
    pub(super) old_level: u64,
    /// The totals of all steps.
    pub(super) totals: Totals,
}

/// Sums of all steps.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    /// Steps that were run and checked.
    pub(super) steps: usize,
    /// Rows acknowledged to clients.
    pub(super) acknowledged: usize,
    /// Acknowledged rows that were lost, as recorded in the journal, when a primary was killed or
    /// had no quorum.
    pub(super) lost: usize,
    /// The longest write gap in the steps that may not lose rows.
    pub(super) gap: Duration,
}

impl Totals {
    /// Adds the totals of another cluster.
    pub(super) fn add(&mut self, other: Self) {
        self.steps += other.steps;
        self.acknowledged += other.acknowledged;
        self.lost += other.lost;
        self.gap = self.gap.max(other.gap);
    }
}

impl Rollout {
    /// Starts a healthy cluster of three members with the old binaries.
    pub(super) async fn begin(old: &Binaries) -> anyhow::Result<Self> {
        let started = Instant::now();
        let options = ClusterOptions::with_default_sizes(MEMBERS)
            // Each member would size it for the whole host.
            .initial("postgres.parameters.shared_buffers", "32MB");
        let mut cluster = Cluster::prepare(options)?;
        let rule = b"postgres: {hba: [host app app 10.0.0.0/8 scram-sha-256]}";
        let config = cluster.scratch.path().join("pgha.yml");
        cluster.account.write_file(&config, rule, 0o600)?;
        for member in &mut cluster.members {
            member.set_flag("--config", &config.display().to_string());
        }
        let versions = Versions::install_old(&mut cluster, old)?;
        cluster.restart_stopped()?;
        cluster.wait_healthy(FORMATION_TIMEOUT).await?;
        let old_level = cluster.status().await?.feature_level;
        let mut rollout = Self {
            cluster,
            versions,
            stopped: BTreeSet::new(),
            epoch: 0,
            rows: BTreeSet::new(),
            logs: Logs::default(),
            writer: 0,
            changes: 0,
            old_level: old_level.context("the cluster has no feature level")?,
            totals: Totals::default(),
        };
        rollout.epoch = rollout.newest_epoch().await?;
        println!(
            "  {:5.1} s  three members run the old program",
            started.elapsed().as_secs_f64()
        );
        Ok(rollout)
    }

    /// Runs one step under a write load, and checks the result.
    pub(super) async fn step(
        &mut self,
        what: &str,
        expected: ExpectedChange,
        action: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let started = Instant::now();
        let gap = self
            .run_and_check(&expected, action)
            .await
            .with_context(|| {
                println!(
                    "  {:5.1} s  {what}: FAILED",
                    started.elapsed().as_secs_f64()
                );
                what.to_owned()
            })?;
        println!(
            "  {:5.1} s  {what} (no write for {:.1} s)",
            started.elapsed().as_secs_f64(),
            gap.as_secs_f64()
        );
        Ok(())
    }

    async fn run_and_check(
        &mut self,
        expected: &ExpectedChange,
        action: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<Duration> {
        self.writer += 1;
        let load = Load::start(LoadOptions::new(self.writer, self.ports()?)).await?;
        load.wait_for_rows(ROWS, TIMEOUT).await?;
        action(self).await?;
        load.wait_for_rows(ROWS, TIMEOUT).await?;
        self.wait_healthy().await?;
        let record = load.stop().await?;
        let running = self.running_members();
        let primary = self
            .cluster
            .wait_members_converged(&running, TIMEOUT)
            .await?;
        let gap = record.longest_gap(Duration::ZERO);
        let gap = gap.map_or(Duration::ZERO, |gap| gap.length());
        let acknowledged = record.acknowledged().map(|row| (row.writer, row.number));
        let acknowledged: Vec<_> = acknowledged.collect();
        trial::check_rows(&self.cluster, record, !expected.may_lose_commits()).await?;
        self.check_rows_kept(&primary).await?;
        self.check_primary_changes(expected).await?;
        wait::until("the same settings everywhere", TIMEOUT, || {
            checks::agreed_settings(&self.cluster, &running)
        })
        .await?;
        let errors = self.logs.new_errors(&self.cluster).join("\n");
        // A lapsed lease may be logged as an error. Print the errors, so that a new kind is
        // noticed.
        if *expected == ExpectedChange::NoQuorum && !errors.is_empty() {
            println!("           logged without a quorum: {errors}");
        } else {
            anyhow::ensure!(errors.is_empty(), "logged as errors:\n{errors}");
        }
        self.totals.steps += 1;
        self.totals.acknowledged += acknowledged.len();
        let lost = acknowledged.iter().filter(|row| !self.rows.contains(row));
        self.totals.lost += lost.count();
        if !expected.may_lose_commits() {
            self.totals.gap = self.totals.gap.max(gap);
        }
        Ok(gap)
    }

    /// Returns the running members' ports, rotated so that each step starts at a different one.
    fn ports(&self) -> anyhow::Result<Vec<pgha_harness::sql::Target>> {
        let stopped: Vec<&str> = self.stopped.iter().map(String::as_str).collect();
        let mut ports = self.cluster.read_write_except(&stopped)?;
        let first = self.writer.unsigned_abs() as usize % ports.len().max(1);
        ports.rotate_left(first);
        Ok(ports)
    }

    /// The primary, and its two replicas in the order of their names.
    pub(super) async fn by_role(&self) -> anyhow::Result<[String; MEMBERS]> {
        let primary = self.cluster.primary().await?;
        let others = self.cluster.names().into_iter();
        let others = others.filter(|name| *name != primary);
        let parts: Vec<String> = std::iter::once(primary.clone()).chain(others).collect();
        parts
            .try_into()
            .map_err(|parts| anyhow::anyhow!("expected {MEMBERS} members: {parts:?}"))
    }

    /// The members that run.
    pub(super) fn running_members(&self) -> BTreeSet<String> {
        let names = self.cluster.names().into_iter();
        names.filter(|name| !self.stopped.contains(name)).collect()
    }

    /// Waits until all running members are healthy.
    pub(super) async fn wait_healthy(&self) -> anyhow::Result<()> {
        if self.stopped.is_empty() {
            self.cluster.wait_healthy(TIMEOUT).await?;
            return Ok(());
        }
        let running = self.running_members();
        wait::until("the members that run", TIMEOUT, || async {
            let problem = self
                .cluster
                .status()
                .await?
                .unhealthy_reason_among(&running);
            problem.map_or(Ok(()), |problem| anyhow::bail!(problem))
        })
        .await
    }

    /// Checks that no row of an earlier step is missing. Those had reached every member.
    async fn check_rows_kept(&mut self, primary: &str) -> anyhow::Result<()> {
        let rows = checker::read_rows(&self.cluster.direct(primary)?).await?;
        let gone = self.rows.difference(&rows).count();
        anyhow::ensure!(gone == 0, "{gone} rows of earlier steps are gone");
        self.rows = rows;
        Ok(())
    }

    pub(super) async fn check_primary_changes(
        &mut self,
        expected: &ExpectedChange,
    ) -> anyhow::Result<()> {
        let mut changes = self.cluster.history().await?;
        changes.retain(|change| change.epoch > self.epoch);
        expected.check(&changes)?;
        self.epoch = self.newest_epoch().await?;
        Ok(())
    }

    async fn newest_epoch(&self) -> anyhow::Result<u64> {
        let history = self.cluster.history().await?;
        let newest = history.iter().map(|change| change.epoch).max();
        newest.context("the journal is empty")
    }

    /// `pgha-ctl` of a version, with one member as endpoint.
    pub(super) fn ctl(&self, version: Version, member: &str) -> anyhow::Result<Ctl> {
        Ok(Ctl {
            binary: self.versions.binaries(version).pgha_ctl.clone(),
            ..self.cluster.ctl_of(member)?
        })
    }

    /// Stops a member's sidecar as a service manager does.
    pub(super) async fn stop(&mut self, name: &str) -> anyhow::Result<()> {
        let status = self.cluster.member_mut(name)?.stop(TIMEOUT).await?;
        anyhow::ensure!(status.success(), "{name} ended with {status}");
        self.stopped.insert(name.to_owned());
        Ok(())
    }

    /// Starts a member that was stopped or killed.
    pub(super) fn start(&mut self, name: &str) -> anyhow::Result<()> {
        self.stopped.remove(name);
        self.cluster.member_mut(name)?.start()
    }

    /// Installs another version on a member, and restarts it.
    pub(super) async fn replace(&mut self, name: &str, version: Version) -> anyhow::Result<()> {
        self.versions.install(name, version)?;
        self.stop(name).await?;
        self.start(name)
    }

    /// The step that replaces a member's binary. A primary hands over automatically.
    pub(super) async fn replace_step(
        &mut self,
        name: &str,
        version: Version,
    ) -> anyhow::Result<()> {
        let primary = self.cluster.primary().await?;
        let (expected, role) = if primary == name {
            let from = primary.clone();
            (ExpectedChange::Handover { from, to: None }, "the primary")
        } else {
            (ExpectedChange::Nothing, "a replica")
        };
        let what = format!("{name}, {role}, gets the {version} program");
        self.step(&what, expected, async |rollout| {
            rollout.replace(name, version).await
        })
        .await
    }

    /// The step in which an operator makes another member primary.
    pub(super) async fn switchover_step(&mut self, to: &str, ctl: &Ctl) -> anyhow::Result<()> {
        let from = self.cluster.primary().await?;
        let version = self.versions.of(to).context("a member without a program")?;
        let what = format!("{from} hands over to {to}, which runs the {version} program");
        let expected = ExpectedChange::Handover {
            from,
            to: Some(to.to_owned()),
        };
        self.step(&what, expected, async |_| {
            ctl.run_ok(&["switchover", "--to", to, "--yes"]).await?;
            Ok(())
        })
        .await
    }
}
