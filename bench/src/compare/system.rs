//! The interface that the comparison needs from an HA manager, and its implementation for pgha.

use std::time::Duration;

use anyhow::Context;
use pgha_harness::hiccup::Hosts;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, process};

use crate::Plan;

/// The number of hosts of each cluster.
pub(super) const HOSTS: usize = 3;

/// A cluster of three hosts, which are given by index.
pub(super) trait System: Sized {
    const NAME: &str;
    /// The most rounds of a crash, host loss or switchover.
    const ROUNDS_MAX: usize;
    /// Faults come at a random time within this, so that they meet every phase of the manager's
    /// timers.
    const PERIOD: Duration;

    /// Starts the processes of a new cluster.
    async fn start(plan: &Plan, loop_disks: bool) -> anyhow::Result<Self>;
    /// Versions and timers.
    async fn describe(&self) -> anyhow::Result<String>;
    fn hosts(&self) -> anyhow::Result<Hosts<'_>>;
    /// Port 5432 of a host, from the clients' namespace.
    fn port(&self, host: usize) -> anyhow::Result<Target>;
    /// The primary's host; an error unless both replicas stream.
    async fn healthy_primary(&self) -> anyhow::Result<usize>;
    fn postmaster_pid(&self, host: usize) -> anyhow::Result<i32>;
    async fn switchover(&self, from: usize) -> anyhow::Result<()>;
    /// Starts the services of a host.
    fn boot(&mut self, host: usize) -> anyhow::Result<()>;
    /// Stops the cluster, and keeps its logs after a failure.
    fn stop(self, failed: bool);
}

/// pgha with a secret, and with the memory settings that Patroni's servers have.
pub(super) struct Pgha(Cluster);

impl System for Pgha {
    const NAME: &str = "pgha";
    const ROUNDS_MAX: usize = usize::MAX;
    const PERIOD: Duration = Duration::from_millis(500);

    async fn start(plan: &Plan, loop_disks: bool) -> anyhow::Result<Self> {
        let options = ClusterOptions::with_default_sizes(HOSTS).with_small_sizes();
        let mut options = options.in_namespaces().with_secret();
        options.loop_disks = loop_disks;
        if let Some(lease_ms) = plan.lease_ms {
            options = options.initial("lease_ms", lease_ms);
        }
        Cluster::start_with(options).await.map(Self)
    }

    async fn describe(&self) -> anyhow::Result<String> {
        let mut pgha = std::process::Command::new(&self.0.binaries.pgha);
        let version = process::run_ok(pgha.arg("--version"))?;
        let settings = self.0.ctl().run_ok(&["settings", "show"]).await?.stdout;
        let timers: Vec<String> = settings
            .lines()
            .map(|line| line.split_whitespace().take(2).collect::<Vec<_>>())
            .filter(|words| {
                let keys = ["lease_ms", "failover_delay_ms", "sync.mode"];
                words.first().is_some_and(|key| keys.contains(key))
            })
            .map(|words| words.join("="))
            .collect();
        let (version, timers) = (version.trim(), timers.join(", "));
        Ok(format!("{version} with a secret: {timers}"))
    }

    fn hosts(&self) -> anyhow::Result<Hosts<'_>> {
        Hosts::of(&self.0)
    }

    fn port(&self, host: usize) -> anyhow::Result<Target> {
        self.0.read_write(&self.0.members[host].name)
    }

    async fn healthy_primary(&self) -> anyhow::Result<usize> {
        let status = self.0.status().await?;
        if let Some(problem) = status.unhealthy_reason(&self.0.names()) {
            anyhow::bail!(problem);
        }
        self.0.index(&status.primary.context("no primary")?)
    }

    fn postmaster_pid(&self, host: usize) -> anyhow::Result<i32> {
        self.0.members[host].postmaster_pid()
    }

    async fn switchover(&self, _from: usize) -> anyhow::Result<()> {
        self.0
            .ctl()
            .run_ok(&["switchover", "--yes"])
            .await
            .map(drop)
    }

    fn boot(&mut self, host: usize) -> anyhow::Result<()> {
        self.0.members[host].start()
    }

    fn stop(self, failed: bool) {
        // Dropping it prints and keeps the logs.
        if !failed {
            self.0.finish();
        }
    }
}
