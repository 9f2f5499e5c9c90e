//! Disaster recovery: a standby cluster follows its source through failovers, and the two swap
//! roles without losing a row.

use std::time::Duration;

use anyhow::ensure;
use pgha_harness::{Cluster, ClusterOptions, http, wait};

use crate::helpers::{
    TIMEOUT, kill_primary, read_write_ports, set, until_prints, until_rows, until_value,
};

const MANUAL: &str = include_str!("../../../docs/disaster-recovery.md");

pub(crate) async fn demote_to_standby(cluster: &Cluster, source: &Cluster) -> anyhow::Result<()> {
    let ports = read_write_ports(source);
    let secret = cluster.scratch.path().join("source.password");
    std::fs::write(&secret, "its password\n")?;
    let secret = secret.display().to_string();
    let command = ["demote-cluster", "--yes", "--slots", "--user", "site_b"];
    let source = ["--source", &ports, "--password-file", &secret];
    cluster
        .ctl()
        .run_ok(&[&command[..], &source].concat())
        .await
        .map(drop)
}

/// Starts a source cluster with a replication role and 100 rows.
pub(crate) async fn source(members: usize) -> anyhow::Result<(Cluster, String)> {
    let cluster = Cluster::start(members).await?;
    prepare_source(&cluster).await?;
    let primary = cluster.primary().await?;
    Ok((cluster, primary))
}

pub(crate) async fn prepare_source(cluster: &Cluster) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    let session = cluster.read_write(&primary)?.connect(TIMEOUT).await?;
    // The commands of the manual that make the role.
    let role = MANUAL.split("```sql\n").nth(1).unwrap_or_default();
    let role = role.split("```").next().unwrap_or_default();
    let role = role.replace("'secret'", "'its password'");
    session.run(&role).await?;
    session.run("CREATE TABLE notes (i int)").await?;
    insert_rows(cluster, 100).await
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

pub(crate) async fn insert_rows(cluster: &Cluster, rows: i64) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    let session = cluster.read_write(&primary)?.connect(TIMEOUT).await?;
    let sql = format!("INSERT INTO notes SELECT generate_series(1, {rows})");
    session.run(&sql).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_swap_roles() -> anyhow::Result<()> {
    let (mut site_a, primary) = source(3).await?;
    let site_b = Cluster::start(2).await?;

    demote_to_standby(&site_b, &site_a).await?;
    until_rows(&site_b, "notes", 100).await?;
    site_b.ctl().run_ok(&["wait", "--timeout", "90"]).await?;
    let leaders = (leaders(&site_a).await?, leaders(&site_b).await?);
    ensure!(leaders == (0, 1), "{leaders:?}");
    // The WAL crosses between the sites once, and the unused slot advances too.
    until_value(
        &site_b.direct("n1")?,
        "SELECT count(*) FROM pg_stat_replication",
        &1_i64,
    )
    .await?;
    let first = site_a.direct(&primary)?;
    let before: String = first.value("SELECT pg_current_wal_lsn()::text").await?;
    for _ in 0..2 {
        first
            .run("SELECT pg_logical_emit_message(true, '', ''); SELECT pg_switch_wal()")
            .await?;
    }
    let kept = format!("SELECT count(*) FROM pg_replication_slots WHERE restart_lsn <= '{before}'");
    until_value(&first, &kept, &0_i64).await?;
    let port = site_b.members[0].name.clone();
    let refused = site_b
        .read_write(&port)?
        .connect(Duration::from_secs(1))
        .await;
    let refused = format!("{:?}", refused.err().expect("it takes no writes"));
    ensure!(refused.contains("is a standby of"), "{refused}");

    kill_primary(&mut site_a, &primary).await?;
    insert_rows(&site_a, 10).await?;
    until_rows(&site_b, "notes", 110).await?;
    site_a.restart_stopped()?;
    site_a.wait_healthy(TIMEOUT).await?;

    let timelines = (
        site_a.status().await?.timeline,
        site_b.status().await?.timeline,
    );
    ensure!(timelines.0 == timelines.1, "{timelines:?}");

    let refused = site_b.ctl().run(&["switchover", "--yes"]).await?;
    refused.assert_refused(1, &["is a standby of"])?;
    let promote = ["promote-cluster", "--yes"];
    let refused = site_b.ctl().run(&promote).await?;
    refused.assert_refused(1, &["is accepting writes", "--source-is-down"])?;
    insert_rows(&site_a, 1000).await?;
    demote_to_standby(&site_a, &site_b).await?;
    site_b.ctl().run_ok(&promote).await?;
    until_rows(&site_b, "notes", 1110).await?;
    insert_rows(&site_b, 5).await?;
    until_rows(&site_a, "notes", 1115).await?;
    site_a.ctl().run_ok(&["wait", "--timeout", "90"]).await?;
    site_a.finish();
    site_b.finish();
    Ok(())
}

/// Waits until the members' `on_role_change` scripts last got these roles, in alphabetical order.
async fn until_callbacks(cluster: &Cluster, expected: &str) -> anyhow::Result<()> {
    wait::until("the role callbacks", TIMEOUT, || async {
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
async fn a_lost_site_returns_as_the_standby_cluster() -> anyhow::Result<()> {
    let (mut site_a, _) = source(2).await?;
    let mut site_b = Cluster::prepare(ClusterOptions::new(2))?;
    for member in &mut site_b.members {
        let file = site_b.scratch.path().join(format!("{}.role", member.name));
        let script = format!("sh -c 'echo $2 > {}' script", file.display());
        member.set_flag("--scripts-on-role-change", &script);
        member.start()?;
    }
    site_b.wait_healthy(TIMEOUT).await?;
    demote_to_standby(&site_b, &site_a).await?;
    until_rows(&site_b, "notes", 100).await?;
    until_callbacks(&site_b, "replica standby_leader").await?;

    // Freezing would not be enough: socket buffers can hold all these rows.
    site_b.kill_at_once(site_b.names())?;
    insert_rows(&site_a, 400_000).await?;
    site_a.kill_at_once(site_a.names())?;
    site_b.restart_stopped()?;
    until_rows(&site_b, "notes", 100).await?;
    let refused = site_b.ctl().run(&["promote-cluster", "--yes"]).await?;
    refused.assert_refused(1, &["could not determine whether", "--source-is-down"])?;
    let command = ["promote-cluster", "--yes", "--source-is-down"];
    site_b.ctl().run_ok(&command).await?;
    insert_rows(&site_b, 7).await?;
    until_rows(&site_b, "notes", 107).await?;
    until_callbacks(&site_b, "primary replica").await?;

    site_a.restart_stopped()?;
    site_a.wait_healthy(TIMEOUT).await?;
    demote_to_standby(&site_a, &site_b).await?;
    until_rows(&site_a, "notes", 107).await?;
    let mut members = site_a.members.iter();
    let copied = members.find(|member| member.log_text().contains("cloned the data from 127"));
    let wrong = "all data was copied, and not only what had changed";
    ensure!(copied.is_none(), "{wrong}");
    site_a.finish();
    site_b.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_slots_of_a_standby_cluster_survive_a_switchover_at_its_source() -> anyhow::Result<()> {
    let (site_a, primary) = source(2).await?;
    let site_b = Cluster::start(1).await?;
    let (port, slots) = (
        site_a.read_write(&primary)?,
        "FROM pg_replication_slots WHERE slot_name NOT LIKE 'pgha_t%'",
    );
    // As release 0.5.0 named it.
    port.run("SELECT pg_create_physical_replication_slot('standby_chaos_n1', true)")
        .await?;
    let everywhere = async |sql: &str, expected: &str| {
        for name in site_a.names() {
            until_value(&site_a.direct(&name)?, sql, &expected.to_owned()).await?;
        }
        anyhow::Ok(())
    };
    let names = format!("SELECT coalesce(string_agg(slot_name, ','), '') {slots}");
    demote_to_standby(&site_b, &site_a).await?;
    until_rows(&site_b, "notes", 100).await?;
    everywhere(&names, "pgha_dr_chaos_n1").await?;

    site_b.ctl().run_ok(&["stop", "--yes", "n1"]).await?;
    insert_rows(&site_a, 1).await?;
    let needed: String = port.value("SELECT pg_current_wal_lsn()::text").await?;
    port.run("SELECT pg_switch_wal()").await?;
    site_a.ctl().run_ok(&["switchover", "--yes"]).await?;
    everywhere(
        &format!("SELECT (restart_lsn <= '{needed}')::text {slots}"),
        "true",
    )
    .await?;
    site_b.ctl().run_ok(&["start", "--no-wait", "n1"]).await?;
    until_rows(&site_b, "notes", 101).await?;
    let timeline = site_a.status().await?.timeline;
    wait::until("the source's new timeline", TIMEOUT, || async {
        ensure!(site_b.status().await?.timeline == timeline);
        Ok(())
    })
    .await?;

    site_b
        .ctl()
        .run_ok(&["promote-cluster", "--yes", "--source-is-down"])
        .await?;
    everywhere(&names, "").await?;
    site_b.finish();
    site_a.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_forms_as_a_standby_and_is_promoted() -> anyhow::Result<()> {
    let (site_a, _) = source(1).await?;
    set(&site_a, &["postgres.hba.10=host all intern all reject"]).await?;
    let options = ClusterOptions::new(2)
        .flag("--standby-source", &read_write_ports(&site_a))
        .flag("--standby-user", "site_b");
    let mut site_b = Cluster::prepare(options)?;
    for member in &mut site_b.members {
        let password = (
            "PGHA_STANDBY_PASSWORD".to_owned(),
            "its password".to_owned(),
        );
        member.environment.push(password);
    }
    site_b.restart_stopped()?;
    until_rows(&site_b, "notes", 100).await?;
    site_b.ctl().run_ok(&["wait"]).await?;
    ensure!(site_b.history().await?.is_empty(), "it has had a primary");
    let doctor = site_b.ctl().run(&["doctor"]).await?.stdout;
    ensure!(doctor.contains("no commits of its own"), "{doctor}");
    let rejects = "SELECT count(*) > 0 FROM pg_hba_file_rules WHERE 'intern' = ANY (user_name)";
    until_value(&site_b.direct("n2")?, rejects, &true).await?;
    until_prints(&site_b.ctl(), &["upgrade", "--check"], &[]).await?;

    demote_to_standby(&site_a, &site_b).await?;
    site_b.ctl().run_ok(&["promote-cluster", "--yes"]).await?;
    insert_rows(&site_b, 1).await?;
    until_rows(&site_a, "notes", 101).await?;
    site_a.finish();
    site_b.finish();
    Ok(())
}
