//! Access to a test cluster through `pgha-ctl` and the ports, and waiting for it to report a given
//! state.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::Cluster;
use crate::ctl::Ctl;
use crate::netns::{Namespace, Network};
use crate::options::PASSWORD;
use crate::sql::{Target, Tls};
use crate::status::{HistoryEntry, Status};
use crate::wait;

const PRIMARY_TIMEOUT: Duration = Duration::from_secs(30);
/// A transfer of the Raft leadership may have to be repeated.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(90);
/// A lost standby may have to be re-cloned first.
const STANDBYS_TIMEOUT: Duration = Duration::from_secs(90);
/// How long streaming replicas get to become synchronous standbys. Tags and settings can exclude
/// them permanently.
const STANDBYS_GRACE: Duration = Duration::from_secs(5);

impl Cluster {
    /// Fetches the status from any member.
    pub async fn status(&self) -> anyhow::Result<Status> {
        self.ctl().json(&["status"]).await
    }

    /// Fetches the journal from any member.
    pub async fn history(&self) -> anyhow::Result<Vec<HistoryEntry>> {
        self.ctl().json(&["history"]).await
    }

    /// The primary's name. On a busy machine a lease may have lapsed, and the next primary is on
    /// its way.
    pub async fn primary(&self) -> anyhow::Result<String> {
        wait::until("a primary", PRIMARY_TIMEOUT, || async {
            self.status().await?.primary.context("none is known")
        })
        .await
    }

    /// Waits until the status shows a healthy cluster. Also gives the replicas time to become
    /// synchronous standbys, without which the next failover would wait for the old primary.
    pub async fn wait_healthy(&self, within: Duration) -> anyhow::Result<Status> {
        let names = self.names();
        let (last_chance, grace_end) = (Instant::now() + within / 2, OnceLock::new());
        let is_early = || {
            let now = Instant::now();
            now < *grace_end.get_or_init(|| last_chance.min(now + STANDBYS_GRACE))
        };
        wait::until("a healthy cluster", within, || async {
            let status = self.status().await?;
            match status.unhealthy_reason(&names) {
                None if status.lacks_standby() && is_early() => anyhow::bail!("{:?}", status.sync),
                None => Ok(status),
                Some(reason) => anyhow::bail!(reason),
            }
        })
        .await
    }

    /// Changes settings, and waits until commits wait for so many standbys.
    pub async fn set_synchronous(&self, settings: &[&str], standbys: usize) -> anyhow::Result<()> {
        let command = ["settings", "set", "--yes"];
        self.ctl().run_ok(&[&command, settings].concat()).await?;
        self.wait_standbys(standbys).await
    }

    /// Waits until commits wait for so many standbys.
    pub async fn wait_standbys(&self, standbys: usize) -> anyhow::Result<()> {
        wait::until(
            "the standbys that commits wait for",
            STANDBYS_TIMEOUT,
            || async {
                let sync = self.status().await?.sync;
                anyhow::ensure!(sync.standbys.len() == standbys, "{sync:?}");
                // The set is listed once it is committed, which is before PostgreSQL has loaded it.
                anyhow::ensure!(standbys == 0 || sync.keeps_commits, "{sync:?}");
                Ok(())
            },
        )
        .await
    }

    /// Waits until a restarted member grants the primary's lease again. It grants nothing until its
    /// previous process's grants have expired, and until then the primary depends on the other
    /// voters.
    pub async fn wait_grant_after_restart(
        &self,
        name: &str,
        within: Duration,
    ) -> anyhow::Result<()> {
        // Other members briefly show the previous process's report, so only the member's own
        // response proves that it supports the primary.
        let (any, own) = (self.ctl(), self.ctl_of(name)?);
        for (supports, ctl) in [(false, any), (true, own)] {
            let what = format!("{name} supports the primary: {supports}");
            wait::until(&what, within, || async {
                let status: Status = ctl.json(&["status"]).await?;
                let member = status.member(name).context("it is not listed")?;
                let now = member.supports_primary;
                anyhow::ensure!(now.unwrap_or(false) == supports, "it is {now:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Waits for a primary other than `former`, and returns its name.
    pub async fn wait_primary_other_than(
        &self,
        former: &str,
        within: Duration,
    ) -> anyhow::Result<String> {
        wait::until(
            &format!("a primary other than {former}"),
            within,
            || async {
                let primary = self.status().await?.primary.context("no primary")?;
                anyhow::ensure!(primary != former, "still {former}");
                Ok(primary)
            },
        )
        .await
    }

    /// Waits for the Raft leadership to leave `primary`, and returns the new leader's name.
    pub async fn wait_raft_leader_other_than(&self, primary: &str) -> anyhow::Result<String> {
        wait::until("another Raft leader", TRANSFER_TIMEOUT, || async {
            let leader = self.status().await?.raft.leader.context("none")?;
            anyhow::ensure!(leader != primary, "still {primary}");
            Ok(leader)
        })
        .await
    }
}

impl Cluster {
    /// The namespace of clients, where members have some.
    pub fn client(&self) -> Option<&Namespace> {
        self.network.as_ref().map(Network::client)
    }

    /// `pgha-ctl` with every member as endpoint, run in the client namespace.
    pub fn ctl(&self) -> Ctl {
        Ctl {
            binary: self.binaries.pgha_ctl.clone(),
            endpoints: self
                .members
                .iter()
                .map(|m| m.addresses.raft.to_string())
                .collect(),
            namespace: self.client().cloned(),
            secret: self.secret.clone(),
        }
    }

    /// `pgha-ctl` with one member as endpoint.
    pub fn ctl_of(&self, name: &str) -> anyhow::Result<Ctl> {
        Ok(self
            .ctl()
            .with_endpoint(&self.member(name)?.addresses.raft.to_string()))
    }

    fn target(&self, address: std::net::SocketAddr) -> Target {
        Target {
            address,
            namespace: self.client().cloned(),
            password: PASSWORD.to_owned(),
            tls: None,
        }
    }

    /// The gRPC port of a member, reached from the client namespace.
    pub fn grpc_target(&self, name: &str) -> anyhow::Result<Target> {
        Ok(self.target(self.member(name)?.addresses.raft))
    }

    /// The read-write port of a member, reached from the client namespace.
    pub fn read_write(&self, name: &str) -> anyhow::Result<Target> {
        Ok(self.target(self.member(name)?.addresses.read_write))
    }

    /// The read-only port of a member, reached from the client namespace.
    pub fn read_only(&self, name: &str) -> anyhow::Result<Target> {
        Ok(self.target(self.member(name)?.addresses.read_only))
    }

    /// A member's PostgreSQL, reached from its own host: it accepts direct logins only from there.
    pub fn direct(&self, name: &str) -> anyhow::Result<Target> {
        let member = self.member(name)?;
        let namespace = member.namespace.clone();
        Ok(Target {
            namespace,
            ..self.target(member.addresses.postgres)
        })
    }

    /// TLS that trusts PostgreSQL's certificate.
    pub fn tls(&self) -> anyhow::Result<Tls> {
        let certificate = self
            .certificate
            .as_ref()
            .context("this cluster has no TLS")?;
        Tls::trusting(&certificate.certificate)
    }

    /// The read-write ports of all members but those named.
    pub fn read_write_except(&self, except: &[&str]) -> anyhow::Result<Vec<Target>> {
        let wanted = self
            .members
            .iter()
            .filter(|m| !except.contains(&m.name.as_str()));
        wanted.map(|member| self.read_write(&member.name)).collect()
    }
}
