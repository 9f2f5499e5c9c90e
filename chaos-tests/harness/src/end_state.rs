//! Assertions on a cluster: its final state as PostgreSQL reports it, the problems that it shows to
//! operators, and whether it still accepts writes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;
use pgha_core::Lsn;

use crate::cluster::Cluster;
use crate::ctl::assert_one_line;
use crate::member::Member;
use crate::sql::Session;
use crate::status::Status;
use crate::wait;

/// A digest of every row of the load and of all databases' tables that tests make.
const DIGEST: &str = "SELECT coalesce(md5(string_agg(writer || ':' || number, ',' \
     ORDER BY writer, number)), 'empty') FROM pgha_load";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(90);

impl Cluster {
    /// Waits until exactly one member's PostgreSQL is out of recovery, all others stream from it on
    /// its timeline, all hold the same rows, and every read-write port routes to it. Writes must
    /// have stopped. Returns the primary's name.
    pub async fn wait_converged(&self, within: Duration) -> anyhow::Result<String> {
        self.wait_members_converged(&self.names(), within).await
    }

    /// Like `wait_converged`, for the named members while the others are
    /// down.
    pub async fn wait_members_converged(
        &self,
        names: &BTreeSet<String>,
        within: Duration,
    ) -> anyhow::Result<String> {
        wait::until("one primary and all others streaming", within, || {
            self.check_converged(names)
        })
        .await
    }

    async fn check_converged(&self, names: &BTreeSet<String>) -> anyhow::Result<String> {
        let mut primaries = Vec::new();
        let mut replicas = Vec::new();
        for name in names {
            let session = self.direct(name)?.connect(CONNECT_TIMEOUT).await?;
            let in_recovery: bool = session.value("SELECT pg_is_in_recovery()").await?;
            if in_recovery {
                &mut replicas
            } else {
                &mut primaries
            }
            .push((name.clone(), session));
        }
        let [(primary, session)] = primaries.as_slice() else {
            let names: Vec<_> = primaries.iter().map(|(name, _)| name).collect();
            anyhow::bail!("out of recovery: {names:?}, expected one");
        };
        assert_all_streaming(session, &replicas).await?;
        for (name, replica) in &replicas {
            assert_caught_up(session, replica)
                .await
                .with_context(|| name.clone())?;
        }
        assert_same_rows(session, &replicas).await?;
        self.assert_ports_route_to(session, names).await?;
        Ok(primary.clone())
    }

    /// The read-write port of each of these members reaches the PostgreSQL of that session.
    async fn assert_ports_route_to(
        &self,
        primary: &Session,
        names: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let started = "SELECT pg_postmaster_start_time()::text";
        let expected: String = primary.value(started).await?;
        for name in names {
            let seen: String = self.read_write(name)?.value(started).await?;
            anyhow::ensure!(seen == expected, "the port of {name} leads elsewhere");
        }
        Ok(())
    }
}

async fn assert_all_streaming(
    primary: &Session,
    replicas: &[(String, Session)],
) -> anyhow::Result<()> {
    let rows = primary
        .rows("SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'")
        .await?;
    let seen: BTreeSet<String> = rows.iter().map(|row| row.get(0)).collect();
    let expected: BTreeSet<String> = replicas.iter().map(|(name, _)| name.clone()).collect();
    anyhow::ensure!(
        seen == expected,
        "streaming are {seen:?}, expected {expected:?}"
    );
    Ok(())
}

/// Checks the WAL receiver's status and also the replay position, because a replica on a forked
/// timeline reports "streaming" too.
async fn assert_caught_up(primary: &Session, replica: &Session) -> anyhow::Result<()> {
    let timeline = "SELECT substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)";
    let expected: String = primary.value(timeline).await?;
    let rows = replica
        .rows("SELECT status, received_tli FROM pg_stat_wal_receiver")
        .await?;
    let row = rows.first().context("no WAL receiver")?;
    let (status, timeline): (String, Option<i32>) = (row.try_get(0)?, row.try_get(1)?);
    anyhow::ensure!(status == "streaming", "the WAL receiver is {status}");
    let seen = format!(
        "{:08X}",
        timeline.context("the receiver has received nothing")?
    );
    anyhow::ensure!(
        seen == expected,
        "receives timeline {seen}, the primary is on {expected}"
    );
    let end: String = primary
        .value("SELECT pg_current_wal_flush_lsn()::text")
        .await?;
    let replayed: String = replica
        .value("SELECT coalesce(pg_last_wal_replay_lsn(), '0/0')::text")
        .await?;
    let (end, replayed) = (Lsn::from_str(&end)?, Lsn::from_str(&replayed)?);
    anyhow::ensure!(replayed >= end, "replayed {replayed} of {end}");
    Ok(())
}

async fn assert_same_rows(primary: &Session, replicas: &[(String, Session)]) -> anyhow::Result<()> {
    let table: Option<String> = primary
        .value("SELECT to_regclass('pgha_load')::text")
        .await?;
    if table.is_none() {
        return Ok(());
    }
    let expected: String = primary.value(DIGEST).await?;
    for (name, replica) in replicas {
        let seen: String = replica.value(DIGEST).await?;
        anyhow::ensure!(seen == expected, "{name} holds other rows than the primary");
    }
    Ok(())
}

/// Checks that the status table has the reason, its meaning and the details on one line.
pub fn assert_status_line(table: &str, start: &str, words: &[&str]) -> anyhow::Result<()> {
    // A hint belongs to the line above it.
    let table = table.replace("\n    -> ", " -> ");
    let line = table.lines().find(|line| line.contains(start));
    assert_one_line(line.unwrap_or_default(), &[&[start], words].concat())
}

impl Cluster {
    /// Waits until the member at `address` reports `reason` for not having joined a cluster.
    pub async fn wait_for_formation_reason(
        &self,
        address: SocketAddr,
        reason: &str,
        words: &[&str],
    ) -> anyhow::Result<()> {
        let ctl = self.ctl().with_endpoint(&address.to_string());
        wait::until(reason, TIMEOUT, || async {
            let status: Status = ctl.json(&["status"]).await?;
            anyhow::ensure!(status.reason.as_deref() == Some(reason), "{status:?}");
            anyhow::ensure!(status.epoch.is_none() && status.primary.is_none());
            assert_one_line(&status.detail.unwrap_or_default(), words)?;
            assert_status_line(&ctl.run_ok(&["status"]).await?.stdout, reason, words)
        })
        .await
    }

    /// Waits until the cluster shows this state and reason of a member.
    pub async fn wait_for_member_state(
        &self,
        name: &str,
        (state, reason): (&str, &str),
        words: &[&str],
    ) -> anyhow::Result<()> {
        wait::until(&format!("{name} {state} {reason}"), TIMEOUT, || async {
            let status = self.status().await?;
            let member = status.member(name).cloned();
            let seen = member
                .as_ref()
                .map(|member| (member.state.as_str(), member.reason.as_deref()));
            anyhow::ensure!(seen == Some((state, Some(reason))), "{member:?}");
            let table = self.ctl().run_ok(&["status"]).await?.stdout;
            assert_status_line(&table, &format!("{name}: {reason}: "), words)
        })
        .await
    }

    /// Checks that a write through the member's port succeeds.
    pub async fn assert_writable(&self, name: &str) -> anyhow::Result<()> {
        let sql = "CREATE TABLE IF NOT EXISTS went_on (n int); INSERT INTO went_on VALUES (1)";
        self.read_write(name)?.run(sql).await
    }

    /// Waits until pgha and PostgreSQL both show a healthy cluster, and checks that the history has
    /// `changes` changes of primary.
    pub async fn wait_recovered(&self, changes: usize) -> anyhow::Result<()> {
        self.wait_healthy(TIMEOUT).await?;
        self.wait_converged(TIMEOUT).await?;
        let history = self.history().await?;
        anyhow::ensure!(history.len() == changes, "{history:?}");
        Ok(())
    }
}

impl Member {
    /// Fails unless the sidecar is running and has not created a PostgreSQL data directory.
    pub fn assert_not_bootstrapped(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(self.is_up(), "{} gave up", self.name);
        let there = self.postgres_directory().join("PG_VERSION").exists();
        anyhow::ensure!(!there, "{} made a PostgreSQL", self.name);
        Ok(())
    }
}
