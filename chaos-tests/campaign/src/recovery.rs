//! Checks that the cluster recovers after the last fault, and that every copy has the same rows.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::checker::read_rows;
use pgha_harness::wait;

use crate::operator::RETRY_INTERVAL;
use crate::reports;
use crate::world::{TIMEOUT, World};

/// Waits for a healthy cluster. The only help that it gets is to undo what an operator requested.
pub(crate) async fn wait_recovered(world: &World<'_>) -> anyhow::Result<()> {
    for line in world.late_undos.take() {
        world.operator().run(&line).await?;
    }
    wait::until("the end of all operations", TIMEOUT, || async {
        let operations = world.operator().operations().await?;
        let running = operations.iter().find(|operation| operation.is_running());
        ensure!(running.is_none(), "{running:?}");
        Ok(())
    })
    .await?;
    let operator = world.operator();
    let status = operator.wait_healthy().await?;
    let mut problems = operator.current_findings().await?;
    // `wait` covers replication, but neither the archive nor a probe that a loaded machine delays.
    problems.retain(|it| {
        it.level == "problem"
            && !it.check.starts_with("backup")
            && !it.text.contains("did not respond within")
    });
    if !problems.is_empty() && operator.wait_healthy().await?["epoch"] == status["epoch"] {
        let text = format!("`wait` succeeded, but `doctor` then found {problems:?}");
        world.journal.violation("doctor", text);
    }
    Ok(())
}

/// Waits until `doctor` is clean. Settings and binaries that actions changed need a restart first.
pub(crate) async fn wait_doctor_clean(world: &World<'_>) -> anyhow::Result<()> {
    wait::until("a clean `doctor`", TIMEOUT, || async {
        let operator = world.operator();
        let status = operator.status().await?;
        ensure!(
            reports::members(&status).count() == world.hosts.len(),
            "a member is missing"
        );
        if reports::members(&status).any(|member| !member["restart_pending"][0].is_null()) {
            operator.run("restart --pending --yes").await?;
        }
        let findings = operator.current_findings().await?;
        // pgha repeats these only after 10 minutes or more, so the operator follows the hint.
        for (words, line) in [
            ("last backup failed", "backup now --yes"),
            ("test restore", "backup prove"),
        ] {
            if findings
                .iter()
                .any(|it| it.check.starts_with("backup") && it.text.contains(words))
            {
                operator.run(line).await?;
            }
        }
        if !findings.is_empty() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        ensure!(findings.is_empty(), "{findings:?}");
        Ok(())
    })
    .await
}

/// Waits until PostgreSQL itself shows one primary and equal rows everywhere, and returns the rows.
pub(crate) async fn wait_converged(world: &World<'_>) -> anyhow::Result<BTreeSet<(i32, i64)>> {
    let hosts = world.data_hosts().iter();
    let mut servers: Vec<_> = hosts
        .map(|host| (&*host.name, host.postgres.clone()))
        .collect();
    if let Some(standby) = &world.standby {
        servers.push(("the standby cluster", standby.direct("n1")?));
    }
    wait::until("equal rows on all members", TIMEOUT, || async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if world.standby.is_some() {
            release_standby(world).await?;
        }
        let expected = read_rows(&world.hosts[0].port).await?;
        let mut primaries = Vec::new();
        for (name, server) in &servers {
            let rows = read_rows(server).await.with_context(|| name.to_string())?;
            ensure!(
                rows == expected,
                "{name} has {} rows of {}",
                rows.len(),
                expected.len()
            );
            if server.value("SELECT NOT pg_is_in_recovery()").await? {
                primaries.push(name);
            }
        }
        ensure!(primaries.len() == 1, "the primaries are {primaries:?}");
        Ok(expected)
    })
    .await
}

/// A standby cluster keeps the commits that its source has lost, until an operator discards them.
async fn release_standby(world: &World<'_>) -> anyhow::Result<()> {
    let operator = world.standby_operator()?;
    if reports::member(&operator.status().await?, "n1")["reason"] == "diverged_waiting" {
        world.journal.count("standby clusters that waited", 1);
        operator.run(&world.demote_command()).await?;
    }
    Ok(())
}
