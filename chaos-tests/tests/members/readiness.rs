//! Failover drills, and the features that follow a failover.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::ensure;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, wait};
use serde_json::Value;

use crate::helpers::{
    TIMEOUT, assert_prints, kill_primary, metric_of, others, set, skip_if_missing, until_logged,
    until_rows, until_value,
};

/// Suspends the WAL senders, so that the primary gets ahead of its replicas.
const HOLD_STREAMS: &str = "DO $$ BEGIN EXECUTE (SELECT format('COPY (SELECT WHERE false) TO PROGRAM %L', \
     'kill -STOP ' || string_agg(pid::text, ' ')) FROM pg_stat_replication); END $$";

/// An application that reconnects whenever its session ends.
async fn reconnect_loop(port: &Target) -> ! {
    loop {
        if let Ok(session) = port.connect(TIMEOUT).await {
            let _ended = session
                .run("SET application_name = shop; SELECT pg_sleep(600)")
                .await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn until_connected(port: &Target, applications: i64) -> anyhow::Result<()> {
    let sql = "SELECT count(*) FROM pg_stat_activity WHERE application_name IN ('shop', 'billing') \
               AND backend_start < now() - interval '1 s'";
    until_value(port, sql, &applications).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_names_what_would_fail_and_scripts_follow_the_role() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).initial("rehearse.wait", "5s");
    let mut cluster = Cluster::prepare(options)?;
    let directory = tempfile::tempdir()?;
    fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
    let roles = directory.path().join("roles");
    let script = format!("sh -c 'echo \"$*\" >> {}' script", roles.display());
    for index in [0, 2] {
        cluster.members[index].set_flag("--scripts-on-role-change", "true");
    }
    for flag in ["--scripts-on-role-change", "--scripts-on-stop"] {
        cluster.members[1].set_flag(flag, &script);
    }
    cluster.members[1].set_flag("--scripts-primary-role", "master");
    cluster
        .members
        .iter_mut()
        .try_for_each(|member| member.start())?;
    cluster.wait_healthy(TIMEOUT).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n3")?);
    let libraries: String = port
        .value("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
        .await?;
    let install = |index: usize| {
        let to = cluster.members[index].postgres_directory().join("own.so");
        fs::copy(format!("{libraries}/autoinc.so"), to)
    };
    install(0).and_then(|_| install(1))?;
    port.run("CREATE FUNCTION own() RETURNS trigger LANGUAGE c AS './own.so', 'autoinc'")
        .await?;
    let billing = port.connect(TIMEOUT).await?;
    billing.run("SET application_name = billing").await?;

    let drills = async {
        ctl.run_ok(&["pause"]).await?;
        ctl.run(&["rehearse", "--yes"])
            .await?
            .assert_fatal_error(1, &["paused"])?;
        ctl.run_ok(&["resume"]).await?;
        until_connected(&port, 2).await?;
        let failed = ctl.run(&["rehearse", "--yes", "--output", "json"]).await?;
        let report: Value = serde_json::from_str(&failed.stdout)?;
        let [there, back] = [0, 1].map(|index| &report["switchovers"][index]);
        ensure!(
            failed.code == 1 && there["to"] == "n2" && back["to"] == "n1",
            "{report}"
        );
        ensure!(
            report["unfit"]["n3"].to_string().contains("own.so"),
            "{report}"
        );
        let missing = there["missing"]
            .as_array()
            .map(|all| all.iter().map(|it| &it["name"]));
        ensure!(
            missing.is_some_and(|names| names.eq(["billing"])),
            "{report}"
        );
        ensure!(there["failed_statements"].as_u64() >= Some(1), "{report}");
        let expected = [
            "on_role_change replica chaos",
            "on_role_change master chaos",
            "on_stop master chaos",
            "on_role_change replica chaos",
        ];
        // No switchover waits for scripts, and each member applies the report in its own time.
        wait::until("the report and the scripts", TIMEOUT, || async {
            let found = ctl.run(&["doctor"]).await?.stdout;
            let is_it = |line: &str| {
                line.starts_with("problem") && line.contains("billing (postgres at 127.")
            };
            ensure!(found.to_lowercase().lines().any(is_it), "{found}");
            ensure!(metric_of(&cluster, "n2", "pgha_rehearsal_faults").await? == 2);
            let logged = fs::read_to_string(&roles)?;
            ensure!(logged.lines().eq(expected), "{logged}");
            Ok(())
        })
        .await?;

        install(2)?;
        until_connected(&port, 1).await?;
        assert_prints(
            &ctl,
            &["rehearse", "--yes", "--no-wait"],
            &["drill started"],
        )
        .await?;
        let passed = ["passed: switched over to n2, n3"];
        wait::until("the rehearsal without its caller", TIMEOUT, || {
            assert_prints(&ctl, &["rehearse", "--last"], &passed)
        })
        .await?;
        anyhow::Ok(())
    };
    tokio::select! {
        outcome = drills => outcome?,
        never = reconnect_loop(&port) => match never {},
    }
    ensure!(cluster.primary().await? == "n1");
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_primary_knows_hot_tables_and_commit_status() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3)
        .asynchronous()
        .initial("prewarm.every", "2s");
    let mut cluster =
        Cluster::start_with(options.initial("postgres.parameters.autovacuum_naptime", "1h"))
            .await?;
    let primary = cluster.primary().await?;
    let replicas = others(&cluster, &primary);
    let port = cluster.read_write(&replicas[0])?;
    port.run(&cluster.ctl().run_ok(&["commit-status-sql"]).await?.stdout)
        .await?;
    let token = || port.value::<String>("SELECT pgha_commits.token()");
    let status = async |port: &Target, token: &str| {
        port.value::<String>(&format!("SELECT pgha_commits.status('{token}')"))
            .await
    };
    let kept = token().await?;
    port.run("CREATE TABLE busy AS SELECT generate_series(1, 5000) AS n; UPDATE busy SET n = 0")
        .await?;
    let table: String = port.value("SELECT 'busy'::regclass::oid::text").await?;
    for name in &replicas {
        let note = cluster
            .member(name)?
            .postgres_directory()
            .with_file_name("run/hot_pages");
        let has = |text: String| {
            text.contains(&format!("\t{table}\t0\t0\t")) && text.contains(&format!("\t{table}\n"))
        };
        wait::until_true("the primary's note", TIMEOUT, || {
            fs::read_to_string(&note).is_ok_and(has)
        })
        .await?;
    }
    ensure!(status(&cluster.direct(&replicas[0])?, &kept).await? == "not known");
    let open = port.connect(TIMEOUT).await?;
    open.run("BEGIN").await?;
    let unfinished: String = open.value("SELECT pgha_commits.token()").await?;
    ensure!(status(&port, &unfinished).await? == "not known");

    port.run(HOLD_STREAMS).await?;
    let (lost, number): (String, String) = {
        let rows = port
            .connect(TIMEOUT)
            .await?
            .rows("SELECT pgha_commits.token(), pg_current_xact_id()::text")
            .await?;
        (rows[0].get(0), rows[0].get(1))
    };
    kill_primary(&mut cluster, &primary).await?;
    for _ in 0..5 {
        token().await?;
    }
    let by_number: String = port
        .value(&format!("SELECT pg_xact_status('{number}')"))
        .await?;
    ensure!(
        by_number == "committed",
        "another transaction was to get that number"
    );
    let ask = format!("SELECT pgha_commits.status('{lost}')");
    until_value(&port, &ask, "rolled back").await?;
    let early = port.connect(TIMEOUT).await?;
    early.run("SET pgha.opened = 0").await?;
    ensure!(early.value::<String>(&ask).await? == "not known");
    for (token, outcome) in [(kept, "committed"), (unfinished, "rolled back")] {
        ensure!(status(&port, &token).await? == outcome, "{token}");
    }
    until_value(
        &port,
        "SELECT pg_stat_get_dead_tuples('busy'::regclass) > 1000",
        &true,
    )
    .await?;
    let flushes = "SELECT coalesce(current_setting('recovery_init_sync_method', true), 'syncfs')";
    ensure!(port.value::<String>(flushes).await? == "syncfs");
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_missed_a_failover_catches_up_from_the_repository() -> anyhow::Result<()> {
    if skip_if_missing(
        "a_replica_that_missed_a_failover_catches_up_from_the_repository",
        crate::backup::PGBACKREST,
    ) {
        return Ok(());
    }
    let cluster = crate::backup::cluster_with_backup("").await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run("CREATE TABLE notes (n int)").await?;
    set(
        &cluster,
        &["use_slots=false", "postgres.parameters.wal_keep_size=0"],
    )
    .await?;
    // A re-clone would not preserve this file.
    let own = cluster.member("n3")?.postgres_directory().join("own");
    fs::write(&own, "")?;
    ctl.run_ok(&["stop", "n3", "--yes"]).await?;
    let writes = async || {
        for _ in 0..3 {
            port.run("INSERT INTO notes VALUES (1); SELECT pg_switch_wal()")
                .await?;
            port.run("CHECKPOINT").await?;
        }
        ctl.run_ok(&["backup", "check"]).await
    };
    writes().await?;
    ctl.run_ok(&["switchover", "--yes", "--to", "n2"]).await?;
    writes().await?;
    let oldest = "SELECT count(*) FROM pg_ls_waldir() WHERE name LIKE '00000001%'";
    wait::until("the end of the old WAL", TIMEOUT, || async {
        port.run("CHECKPOINT").await?;
        ensure!(port.value::<i64>(oldest).await? == 0);
        Ok(())
    })
    .await?;

    ctl.run_ok(&["start", "n3"]).await?;
    until_logged(
        cluster.member("n3")?,
        "replayed the missing WAL from the backup repository",
    )
    .await?;
    port.run("INSERT INTO notes VALUES (1)").await?;
    until_rows(&cluster, "notes", 7).await?;
    ensure!(own.exists());
    ctl.run_ok(&["switchover", "--yes", "--to", "n3"]).await?;
    cluster.finish();
    Ok(())
}
