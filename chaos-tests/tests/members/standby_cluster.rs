//! Disaster recovery: a standby cluster follows its source through failovers, and the two swap
//! roles without losing a row.

use std::time::Duration;

use anyhow::ensure;
use pgha_harness::member::Component;
use pgha_harness::{Cluster, ClusterOptions, http, wait};

use crate::helpers::{WITHIN, lose, read_write_ports, until_rows, until_value};

const MANUAL: &str = include_str!("../../../docs/standby-cluster.md");

async fn follows(cluster: &Cluster, source: &Cluster) -> anyhow::Result<()> {
    let ports = read_write_ports(source);
    let secret = cluster.scratch.path().join("source.password");
    std::fs::write(&secret, "its password\n")?;
    let secret = secret.display().to_string();
    let order = ["demote-cluster", "--yes", "--slots", "--user", "site_b"];
    let source = ["--source", &ports, "--password-file", &secret];
    cluster
        .ctl()
        .run_ok(&[&order[..], &source].concat())
        .await
        .map(drop)
}

/// Starts a source cluster with a replication role and 100 rows.
async fn source(members: usize) -> anyhow::Result<(Cluster, String)> {
    let cluster = Cluster::start(members).await?;
    let primary = cluster.primary().await?;
    let session = cluster.read_write(&primary)?.connect(WITHIN).await?;
    // The commands of the manual that make the role.
    let role = MANUAL.split("```sql\n").nth(1).unwrap_or_default();
    let role = role.split("```").next().unwrap_or_default();
    let role = role.replace("'secret'", "'its password'");
    session.run(&role).await?;
    session.run("CREATE TABLE notes (i int)").await?;
    writes(&cluster, 100).await?;
    Ok((cluster, primary))
}

/// Counts the members whose health check reports them as standby leader.
async fn leaders(cluster: &Cluster) -> anyhow::Result<usize> {
    let mut leaders = 0;
    for member in &cluster.members {
        let answer = http::get(member.addresses.http, "/standby-leader").await?;
        leaders += usize::from(answer.status == 200);
    }
    Ok(leaders)
}

async fn writes(cluster: &Cluster, rows: i64) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    let session = cluster.read_write(&primary)?.connect(WITHIN).await?;
    let sql = format!("INSERT INTO notes SELECT generate_series(1, {rows})");
    session.run(&sql).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_change_places() -> anyhow::Result<()> {
    let (mut here, primary) = source(3).await?;
    let there = Cluster::start(2).await?;

    follows(&there, &here).await?;
    until_rows(&there, "notes", 100).await?;
    there.ctl().run_ok(&["wait", "--timeout", "90"]).await?;
    let leaders = (leaders(&here).await?, leaders(&there).await?);
    ensure!(leaders == (0, 1), "{leaders:?}");
    // The WAL crosses between the sites once, and the unused slot advances too.
    until_value(
        &there.direct("n1")?,
        "SELECT count(*) FROM pg_stat_replication",
        &1_i64,
    )
    .await?;
    let first = here.direct(&primary)?;
    let before: String = first.value("SELECT pg_current_wal_lsn()::text").await?;
    for _ in 0..2 {
        first
            .run("SELECT pg_logical_emit_message(true, '', ''); SELECT pg_switch_wal()")
            .await?;
    }
    let kept = format!("SELECT count(*) FROM pg_replication_slots WHERE restart_lsn <= '{before}'");
    until_value(&first, &kept, &0_i64).await?;
    let port = there.members[0].name.clone();
    let refused = there
        .read_write(&port)?
        .connect(Duration::from_secs(1))
        .await;
    let refused = format!("{:?}", refused.err().expect("it takes no writes"));
    ensure!(refused.contains("follows"), "{refused}");

    lose(&mut here, &primary).await?;
    writes(&here, 10).await?;
    until_rows(&there, "notes", 110).await?;
    here.restart_stopped()?;
    here.wait_healthy(WITHIN).await?;

    let timelines = (
        here.status().await?.timeline,
        there.status().await?.timeline,
    );
    ensure!(timelines.0 == timelines.1, "{timelines:?}");

    let refused = there.ctl().run(&["switchover", "--yes"]).await?;
    refused.assert_refused(1, &["follows"])?;
    let promote = ["promote-cluster", "--yes"];
    let refused = there.ctl().run(&promote).await?;
    refused.assert_refused(1, &["takes writes", "--source-is-down"])?;
    writes(&here, 1000).await?;
    follows(&here, &there).await?;
    wait::until("the end of the primary", WITHIN, || async {
        let status = here.status().await?;
        ensure!(status.primary.is_none(), "{:?}", status.primary);
        Ok(())
    })
    .await?;
    there.ctl().run_ok(&promote).await?;
    until_rows(&there, "notes", 1110).await?;
    writes(&there, 5).await?;
    until_rows(&here, "notes", 1115).await?;
    here.ctl().run_ok(&["wait", "--timeout", "90"]).await?;
    here.finish();
    there.finish();
    Ok(())
}

/// Waits until the members' `on_role_change` scripts last got these roles, in alphabetical order.
async fn until_callbacks(cluster: &Cluster, expected: &str) -> anyhow::Result<()> {
    wait::until("the role callbacks", WITHIN, || async {
        let mut roles = Vec::new();
        for member in &cluster.members {
            let file = cluster.scratch.path().join(format!("{}.role", member.name));
            roles.push(std::fs::read_to_string(file)?.trim().to_owned());
        }
        roles.sort();
        ensure!(roles.join(" ") == expected, "{roles:?}");
        Ok(())
    })
    .await
}

/// The first site is lost with rows that the second has not received, and returns with its old
/// data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_place_comes_back_as_the_second_one() -> anyhow::Result<()> {
    let (mut here, _) = source(2).await?;
    let mut there = Cluster::prepare(ClusterOptions::new(2))?;
    for member in &mut there.members {
        let file = there.scratch.path().join(format!("{}.role", member.name));
        let script = format!("sh -c 'echo $2 > {}' script", file.display());
        member.set_flag("--scripts-on-role-change", &script);
        member.start()?;
    }
    there.wait_healthy(WITHIN).await?;
    follows(&there, &here).await?;
    until_rows(&there, "notes", 100).await?;
    until_callbacks(&there, "replica standby_leader").await?;

    // Freezing would not be enough: socket buffers can hold all these rows.
    for member in &mut there.members {
        member.kill(Component::Node)?;
    }
    writes(&here, 400_000).await?;
    for member in &mut here.members {
        member.kill(Component::Node)?;
    }
    there.restart_stopped()?;
    until_rows(&there, "notes", 100).await?;
    let refused = there.ctl().run(&["promote-cluster", "--yes"]).await?;
    refused.assert_refused(1, &["is not known", "--source-is-down"])?;
    let order = ["promote-cluster", "--yes", "--source-is-down"];
    there.ctl().run_ok(&order).await?;
    writes(&there, 7).await?;
    until_rows(&there, "notes", 107).await?;
    until_callbacks(&there, "primary replica").await?;

    here.restart_stopped()?;
    here.wait_healthy(WITHIN).await?;
    follows(&here, &there).await?;
    until_rows(&here, "notes", 107).await?;
    let mut members = here.members.iter();
    let copied = members.find(|member| member.log_text().contains("copied the data from 127"));
    let wrong = "all data was copied, and not only what had changed";
    ensure!(copied.is_none(), "{wrong}");
    here.finish();
    there.finish();
    Ok(())
}
