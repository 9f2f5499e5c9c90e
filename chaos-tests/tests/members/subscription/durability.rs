//! What the cluster confirms to publishers, consumers and `pgha_commits.status()` under
//! `sync.mode`.

use anyhow::ensure;
use pgha_harness::plain::PlainPostgres;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, wait};

use super::create_subscription_sql;
use crate::helpers::{
    TIMEOUT, kill_primary, others, primary_first, set, until_prints, until_value,
};

/// Sends a signal to the WAL senders of the members.
async fn signal_senders(primary: &Target, signal: &str) -> anyhow::Result<()> {
    let pids = "SELECT string_agg(pid::text, ' ') FROM pg_stat_replication WHERE usename = 'pgha_replication'";
    let pids: String = primary.value(pids).await?;
    primary
        .run(&format!(
            "COPY (SELECT WHERE false) TO PROGRAM 'kill -{signal} {pids}'"
        ))
        .await
}

async fn strict(options: ClusterOptions) -> anyhow::Result<Cluster> {
    // The replicas must not replace a stopped WAL sender.
    let options = options.initial("postgres.parameters.wal_receiver_timeout", "0");
    let cluster = Cluster::start_with(options.initial("sync.mode", "strict")).await?;
    let waits = "SELECT coalesce(bool_and(sync_state = 'quorum'), false) FROM pg_stat_replication";
    until_value(&cluster.read_write("n1")?, waits, &true).await?;
    Ok(cluster)
}

async fn until_doctor(cluster: &Cluster, text: &str, is_shown: bool) -> anyhow::Result<()> {
    wait::until(text, TIMEOUT, || async {
        let report = cluster.ctl().run(&["doctor"]).await?.stdout;
        ensure!(report.contains(text) == is_shown, "{report}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_counts_once_the_synchronous_replica_has_it() -> anyhow::Result<()> {
    let cluster = strict(ClusterOptions::new(2)).await?;
    let port = cluster.read_write("n1")?;
    port.run("CREATE ROLE app; CREATE ROLE client; GRANT CREATE ON DATABASE postgres TO app")
        .await?;
    let released = include_str!("commit_status-0.3.0.sql");
    port.run(&format!("SET ROLE app; {released}")).await?;
    let old: String = port.value("SELECT pgha_commits.token()").await?;
    until_doctor(&cluster, "pgha_commits.status() is outdated", true).await?;
    let current = cluster.ctl().run_ok(&["commit-status-sql"]).await?.stdout;
    port.run(&format!("SET ROLE app; {current}")).await?;
    until_doctor(&cluster, "pgha_commits.status() is outdated", false).await?;
    let status = |token: &str| format!("SELECT pgha_commits.status('{token}')");
    until_value(&port, &status(&old), "committed").await?;

    for (owner, interrupt) in [("app", "cancel"), ("postgres", "terminate")] {
        port.run(&format!(
            "ALTER FUNCTION pgha_commits.status OWNER TO {owner}"
        ))
        .await?;
        signal_senders(&port, "STOP").await?;
        let (writer, reader) = (port.connect(TIMEOUT).await?, port.connect(TIMEOUT).await?);
        reader.run("SET ROLE client").await?;
        writer.run("SET synchronous_commit = off").await?;
        let token: String = writer.value("SELECT pgha_commits.token()").await?;
        let assert_not_known = async |token: &str, rows: i64| {
            let visible =
                format!("SELECT count(*) FROM pgha_commits.ring WHERE '{token}' LIKE '%' || token");
            for begin in ["", "BEGIN", "BEGIN ISOLATION LEVEL SERIALIZABLE"] {
                reader.run(begin).await?;
                let answer: String = reader.value(&status(token)).await?;
                ensure!(answer == "not known", "{owner}, {begin}: {answer}");
                reader.run("ROLLBACK").await?;
            }
            ensure!(port.value::<i64>(&visible).await? == rows);
            Ok(())
        };
        assert_not_known(&token, 1).await?;

        writer.run("RESET synchronous_commit; BEGIN").await?;
        let token: String = writer.value("SELECT pgha_commits.token()").await?;
        let interrupt = format!(
            "SELECT count(pg_{interrupt}_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query = 'COMMIT'"
        );
        let while_it_waits = async {
            until_value(&port, &interrupt, &1_i64).await?;
            assert_not_known(&token, 0).await?;
            signal_senders(&port, "CONT").await
        };
        tokio::join!(writer.run("COMMIT"), while_it_waits).1?;
        until_value(&port, &status(&token), "committed").await?;
    }
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logical_replication_is_protected_or_reported() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).initial("postgres.parameters.wal_level", "logical");
    let mut cluster = strict(options).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    let port = cluster.read_write(&replica)?;
    let directory = cluster.scratch.path().join("publisher");
    let mut publisher = PlainPostgres::init(&cluster.account, &directory, cluster.ports.take()?)?;
    publisher.set("wal_level", "logical");
    publisher.start(None).await?;
    let source = publisher.target();
    source
        .run("CREATE TABLE told (i int); CREATE PUBLICATION all_of_it FOR TABLE told")
        .await?;
    port.run("CREATE TABLE told (i int)").await?;
    port.run(&create_subscription_sql(
        &source,
        "copy_data = false, synchronous_commit = local",
    ))
    .await?;
    port.run("SELECT pg_create_logical_replication_slot('by_hand', 'pgoutput')")
        .await?;
    let forgotten = "SELECT pg_create_physical_replication_slot('forgotten', true)";
    cluster.direct(&replica)?.run(forgotten).await?;
    for warning in [
        "subscriptions: mirror in database postgres",
        "a failover loses; affected logical slots: by_hand",
        "only on this member and will not survive a switchover or failover: by_hand",
        "without a consumer: forgotten",
    ] {
        until_doctor(&cluster, warning, true).await?;
    }
    port.run("ALTER SUBSCRIPTION mirror SET (synchronous_commit = off)")
        .await?;
    until_value(&port, "SELECT subsynccommit FROM pg_subscription", "on").await?;

    set(&cluster, &["slots.changes=logical:postgres:test_decoding"]).await?;
    for name in cluster.names() {
        let copies = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'changes' AND slot_type = 'logical'";
        until_value(&cluster.direct(&name)?, copies, &1_i64).await?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    let streaming = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
    until_value(&port, streaming, &2_i64).await?;
    let version: i32 = port
        .value("SELECT current_setting('server_version_num')::int")
        .await?;
    let holds_back = version >= 170_007 && version != 180_000;
    // PostgreSQL's own copy is temporary until the consumer has read past its start.
    for name in others(&cluster, &primary)
        .iter()
        .filter(|_| version >= 170_000)
    {
        wait::until("a lasting copy", TIMEOUT, || async {
            port.run("SELECT pg_log_standby_snapshot()").await?;
            port.run("SELECT pg_logical_slot_get_changes('changes', NULL, NULL)")
                .await?;
            let lasts =
                "SELECT NOT temporary FROM pg_replication_slots WHERE slot_name = 'changes'";
            ensure!(cluster.direct(name)?.value::<bool>(lasts).await?);
            Ok(())
        })
        .await?;
    }

    signal_senders(&port, "STOP").await?;
    source
        .run("INSERT INTO told SELECT generate_series(1, 100)")
        .await?;
    let waits =
        |event| format!("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = '{event}'");
    until_value(&port, &waits("SyncRep"), &true).await?;
    let consume = "SELECT pg_logical_slot_peek_changes('changes', NULL, NULL)";
    if holds_back {
        let is_held = waits("WaitForStandbyConfirmation");
        tokio::select! {
            read = port.run(consume) => anyhow::bail!("the consumer did not wait: {read:?}"),
            held = until_value(&port, &is_held, &true) => held?,
        }
    }
    kill_primary(&mut cluster, &primary).await?;
    until_value(&port, "SELECT count(*) FROM told", &100_i64).await?;
    wait::until("the consumer", TIMEOUT, || async {
        match port.run(consume).await {
            // Before PostgreSQL 17, a new copy is usable only once the consumer has read past it.
            Err(_) if version < 170_000 => {
                let doctor = cluster.ctl().run(&["doctor"]).await?.stdout;
                ensure!(doctor.contains("logical slot changes is lost"), "{doctor}");
                Ok(())
            }
            read => read,
        }
    })
    .await?;
    if !holds_back {
        until_prints(
            &cluster.ctl(),
            &["events"],
            &[
                "consumers may have rows that the cluster lost",
                "slots: changes",
            ],
        )
        .await?;
    }
    publisher.kill();
    cluster.finish();
    Ok(())
}
