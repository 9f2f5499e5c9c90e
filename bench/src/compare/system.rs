//! The interface that the comparison needs from an HA manager, and its implementation for pgha.

use std::fmt;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
use pgha_harness::hiccup::Hosts;
use pgha_harness::sql::Target;
use pgha_harness::status::HistoryEntry;
use pgha_harness::{Cluster, ClusterOptions, process};
use serde::Serialize;

use super::profile::Profile;
use crate::Plan;

/// The number of hosts of each cluster.
pub(super) const HOSTS: usize = 3;

/// An HA manager with its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SystemName {
    /// pgha with its default, synchronous replication.
    Pgha,
    /// pgha with `sync.mode=async`.
    PghaAsync,
    /// Patroni in synchronous mode, with its default timers.
    Patroni,
    /// Patroni in synchronous mode, with the lowest timers that it accepts.
    PatroniFast,
}

impl fmt::Display for SystemName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// The configuration of a new cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) name: SystemName,
    pub(super) load: Option<Profile>,
    pub(super) loop_disks: bool,
    /// Patroni's commits wait for either standby, as pgha's do, instead of a designated one.
    pub(super) quorum_commit: bool,
    /// pgha's servers have a certificate like Patroni's, for [`System::shared_port`].
    pub(super) trusted_tls: bool,
}

impl Setup {
    pub(super) const fn loaded(name: SystemName, plan: &Plan) -> Self {
        Self {
            name,
            load: Some(plan.profile),
            loop_disks: false,
            quorum_commit: false,
            trusted_tls: false,
        }
    }

    pub(super) fn parameters(self) -> impl Iterator<Item = (&'static str, String)> {
        self.load.into_iter().flat_map(Profile::parameters)
    }
}

/// A cluster of three hosts, which are given by index.
pub(super) trait System: Sized {
    /// The most rounds of a crash, host loss or switchover.
    const ROUNDS_MAX: usize;

    /// Faults come at a random time within this, so that they meet every phase of the manager's
    /// timers.
    fn period(&self) -> Duration;
    /// The host to whose port pgbench and the idle sessions connect.
    fn load_host(primary: usize) -> usize;
    /// Starts the processes of a new cluster.
    async fn start(plan: &Plan, setup: Setup) -> anyhow::Result<Self>;
    /// Versions and timers.
    async fn describe(&self) -> anyhow::Result<String>;
    fn hosts(&self) -> anyhow::Result<Hosts<'_>>;
    /// Port 5432 of a host, from the clients' namespace.
    fn port(&self, host: usize) -> anyhow::Result<Target>;
    /// A port on a host that leads to the primary, with TLS.
    async fn shared_port(&mut self, host: usize) -> anyhow::Result<Target>;
    /// PostgreSQL itself on a host.
    fn postgres(&self, host: usize) -> anyhow::Result<Target>;
    /// pgha's journal; `None` for another system.
    async fn history(&self) -> anyhow::Result<Option<Vec<HistoryEntry>>> {
        Ok(None)
    }
    /// The primary's host; an error unless both replicas stream, synchronously if so configured.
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

impl Pgha {
    /// The read-only port of a host.
    pub(super) fn read_only_port(&self, host: usize) -> anyhow::Result<Target> {
        self.0.read_only(&self.0.members[host].name)
    }
}

impl System for Pgha {
    const ROUNDS_MAX: usize = usize::MAX;

    fn period(&self) -> Duration {
        Duration::from_millis(500)
    }

    /// A replica's, as for most clients that may use any member.
    fn load_host(primary: usize) -> usize {
        (primary + 1) % HOSTS
    }

    async fn start(plan: &Plan, setup: Setup) -> anyhow::Result<Self> {
        let options = ClusterOptions::with_default_sizes(HOSTS).with_small_sizes();
        let mut options = options.in_namespaces().with_secret();
        (options.loop_disks, options.tls) = (setup.loop_disks, setup.trusted_tls);
        if setup.name == SystemName::PghaAsync {
            options = options.initial("sync.mode", "async");
        }
        for (name, value) in setup.parameters() {
            options = options.initial(&format!("postgres.parameters.{name}"), value);
        }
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

    async fn shared_port(&mut self, host: usize) -> anyhow::Result<Target> {
        let tls = Some(self.0.tls()?);
        Ok(Target {
            tls,
            ..self.port(host)?
        })
    }

    fn postgres(&self, host: usize) -> anyhow::Result<Target> {
        self.0.direct(&self.0.members[host].name)
    }

    async fn history(&self) -> anyhow::Result<Option<Vec<HistoryEntry>>> {
        self.0.history().await.map(Some)
    }

    async fn healthy_primary(&self) -> anyhow::Result<usize> {
        let status = self.0.status().await?;
        if let Some(problem) = status.unhealthy_reason(&self.0.names()) {
            anyhow::bail!(problem);
        }
        let sync = &status.sync;
        let is_synchronous = sync.keeps_commits && sync.standbys.len() == HOSTS - 1;
        anyhow::ensure!(is_synchronous || sync.mode == "async", "{sync:?}");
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
