//! Major upgrades with cutover and rollback: no row is lost or duplicated, and no statement fails.

mod application;
mod comparison;
mod random;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::ctl::{CommandOutput, Ctl};
use pgha_harness::member::Component;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, skip, startup_failure, wait};
use serde_json::Value;

use crate::access::{SECRET_FLAG, new_secret};
use crate::helpers::{
    TIMEOUT, assert_prints, kill_primary, others, path_string, skip_if_missing, until_logged,
    until_prints, until_value,
};

const POOLER: &str = "/usr/sbin/pgbouncer";
const VERSION: &str = "SELECT current_setting('server_version_num')::int / 10000";
/// Counts the objects and slots that a major upgrade creates.
const LEFTOVERS: &str = "SELECT (SELECT count(*) FROM pg_namespace WHERE nspname = 'pgha_upgrade') \
     + (SELECT count(*) FROM pg_publication) + (SELECT count(*) FROM pg_subscription) \
     + (SELECT count(*) FROM pg_class WHERE relreplident = 'f') \
     + (SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'pgha\\_upgrade%')";

/// Returns the directory with a version's binaries. The members find the other versions beside it.
pub(crate) fn bin_dir(test: &str, major: u32) -> Option<String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/postgres.sh");
    // Tests run as separate processes, and must not download the same version at once.
    let fetched = Command::new("flock")
        .args([&script, &script])
        .arg(major.to_string())
        .output()
        .ok();
    let fetched = fetched.filter(|output| output.status.success());
    if fetched.is_none() {
        skip::report(test, format!("PostgreSQL {major} could not be fetched"));
    }
    Some(String::from_utf8_lossy(&fetched?.stdout).trim().to_owned())
}

fn prepare_cluster(binaries: &str, members: usize) -> anyhow::Result<Cluster> {
    // Copies and conversions keep the processors busy, and must not cause a failover.
    let options = ClusterOptions::new(members)
        .initial("lease_ms", 6_000)
        .initial("proxy.hold_ms", 30_000);
    let options = options
        .initial("postgres.parameters.wal_level", "logical")
        .initial("postgres.parameters.max_prepared_transactions", 1);
    let mut cluster = Cluster::prepare(options.flag("--pg-bin-dir", binaries))?;
    let secret = new_secret(cluster.scratch.path(), "secret", &cluster.account)?;
    for member in &mut cluster.members {
        member.set_flag(SECRET_FLAG, &path_string(&secret));
    }
    Ok(cluster)
}

async fn start(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster
        .members
        .iter_mut()
        .try_for_each(|member| member.start())?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

/// One member that runs the version `from`, and finds `to`.
async fn start_single(test: &str, from: u32, to: u32) -> anyhow::Result<Option<Cluster>> {
    let (Some(from), Some(_)) = (bin_dir(test, from), bin_dir(test, to)) else {
        return Ok(None);
    };
    let mut cluster = prepare_cluster(&from, 1)?;
    start(&mut cluster).await?;
    Ok(Some(cluster))
}

/// Begins an upgrade whose cutover waits for `resume`.
async fn follow_paused(ctl: &Ctl, to: u32) -> anyhow::Result<()> {
    request_stage(ctl, &["--to", &to.to_string()], "preparing").await?;
    ctl.run_ok(&["pause"]).await?;
    until_following(ctl).await
}

async fn until_following(ctl: &Ctl) -> anyhow::Result<()> {
    wait::until("a twin that follows", TIMEOUT * 2, || async {
        let state: Value = ctl.json(&["upgrade", "postgres"]).await?;
        ensure!(state["twins"][0]["state"] == "following", "{state}");
        Ok(())
    })
    .await
}

/// Waits until `doctor` fails with this text, or does not print it any more.
async fn until_problem(cluster: &Cluster, text: &str, is_there: bool) -> anyhow::Result<()> {
    wait::until(text, TIMEOUT, || async {
        let answer = cluster.ctl().run(&["doctor"]).await?;
        ensure!(
            (answer.code != 0 && answer.stdout.contains(text)) == is_there,
            "{answer:?}"
        );
        Ok(())
    })
    .await
}

/// Runs a command of `upgrade postgres` to its end.
async fn command(ctl: &Ctl, words: &[&str]) -> anyhow::Result<CommandOutput> {
    ctl.run(&[&["upgrade", "postgres"], words, &["--yes"]].concat())
        .await
}

/// Fails unless the command exits with this code, and prints all of these texts.
async fn expect(ctl: &Ctl, words: &[&str], code: i32, texts: &[&str]) -> anyhow::Result<()> {
    let answer = command(ctl, words).await?;
    let missing = texts
        .iter()
        .find(|it| !answer.stdout.contains(*it) && !answer.stderr.contains(*it));
    ensure!(
        answer.code == code && missing.is_none(),
        "{missing:?}: {answer:?}"
    );
    Ok(())
}

/// Requests an operation, and waits for the resulting stage.
async fn request_stage(ctl: &Ctl, words: &[&str], stage: &str) -> anyhow::Result<Value> {
    ctl.run_ok(&[&["upgrade", "postgres"], words, &["--yes", "--no-wait"]].concat())
        .await?;
    until_stage(ctl, stage).await
}

async fn until_stage(ctl: &Ctl, stage: &str) -> anyhow::Result<Value> {
    wait::until(&format!("the stage {stage}"), TIMEOUT * 2, || async {
        let state: Value = ctl.json(&["upgrade", "postgres"]).await?;
        ensure!(state["stage"] == stage, "{state}");
        Ok(state)
    })
    .await
}

async fn until_cleaned_up(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.wait_healthy(TIMEOUT).await?;
    for name in cluster.names() {
        until_value(&cluster.direct(&name)?, LEFTOVERS, &0_i64).await?;
        let shadow = cluster
            .member(&name)?
            .postgres_directory()
            .with_extension("twin");
        wait::until_true("the end of the twin", TIMEOUT, || !shadow.exists()).await?;
    }
    Ok(())
}

/// Writes through one pooler session, and fails on the first failed statement. Returns the numbers
/// of its rows.
async fn write_continuously(pooler: &Target, stop: &AtomicBool) -> anyhow::Result<Vec<i64>> {
    let (session, mut numbers) = (pooler.connect(TIMEOUT).await?, Vec::new());
    let sql = "WITH line AS (INSERT INTO books DEFAULT VALUES RETURNING n) INSERT INTO keyless TABLE line RETURNING n";
    while !stop.load(Ordering::Relaxed) {
        let answer = session.client().simple_query(sql).await?;
        numbers.extend(answer.iter().find_map(|message| match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0)?.parse::<i64>().ok(),
            _ => None,
        }));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(numbers)
}

/// Reads a logical slot, and confirms what it has read. Returns the numbers of the rows that it
/// got.
async fn consume(port: &Target, stop: &AtomicBool) -> anyhow::Result<BTreeSet<i64>> {
    let (mut numbers, mut ended) = (BTreeSet::new(), None);
    loop {
        let is_last = stop.load(Ordering::Relaxed);
        let read = async {
            let session = port.connect(TIMEOUT).await?;
            let end: String = session
                .value("SELECT pg_current_wal_flush_lsn()::text")
                .await?;
            let sql = format!(
                "SELECT split_part(data, ':', 4)::bigint FROM pg_logical_slot_peek_changes('feed', '{end}', NULL) \
                 WHERE data LIKE 'table public.books: INSERT%'"
            );
            numbers.extend(
                session
                    .rows(&sql)
                    .await?
                    .iter()
                    .map(|row| row.get::<_, i64>(0)),
            );
            session
                .run(&format!(
                    "SELECT pg_replication_slot_advance('feed', '{end}')"
                ))
                .await
        };
        let read = read.await;
        if is_last {
            let waited = ended.get_or_insert_with(std::time::Instant::now).elapsed();
            if read.is_ok() || waited > TIMEOUT {
                return read.map(|_| numbers).context("the slot cannot be read");
            }
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cutover_and_rollback_lose_nothing() -> anyhow::Result<()> {
    const TEST: &str = "cutover_and_rollback_lose_nothing";
    let (Some(from), Some(_), false) = (
        bin_dir(TEST, 14),
        bin_dir(TEST, 17),
        skip_if_missing(TEST, POOLER),
    ) else {
        return Ok(());
    };
    let mut cluster = prepare_cluster(&from, 3)?;
    let address = format!("127.0.0.1:{}", cluster.ports.take()?);
    cluster.members[0].set_flag("--pooler-listen", &address);
    cluster.members[0].set_flag("--pooler-mode", "transaction");
    start(&mut cluster).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    let pooler = Target {
        address: address.parse()?,
        ..port.clone()
    };
    port.run(
        "CREATE TABLE books (n bigserial PRIMARY KEY); CREATE TABLE keyless (n bigint); \
         CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM books",
    )
    .await?;
    ctl.run_ok(&[
        "settings",
        "set",
        "--yes",
        "slots.feed=logical:postgres:test_decoding",
    ])
    .await?;
    // The replicas restart for their copies of the slot.
    for name in others(&cluster, &cluster.primary().await?) {
        until_logged(
            cluster.member(&name)?,
            "logical slot feed is ready for failover to this member",
        )
        .await?;
    }
    wait::until("the pooler", TIMEOUT, || pooler.run("SELECT 1")).await?;

    let (writes_end, reads_end) = (AtomicBool::new(false), AtomicBool::new(false));
    let upgrade_and_roll_back = async {
        request_stage(&ctl, &["--to", "17"], "switched").await?;
        until_value(&port, VERSION, &17).await?;
        let refused = port
            .run("CREATE TABLE later (i int)")
            .await
            .err()
            .context("it was made")?;
        ensure!(
            format!("{refused:#}").contains("CREATE TABLE is refused"),
            "{refused:#}"
        );
        port.run(
            "CREATE TEMPORARY TABLE own (i int); DROP TABLE own; REFRESH MATERIALIZED VIEW counted",
        )
        .await?;
        port.run("CREATE ROLE clerk LOGIN PASSWORD 'x' IN ROLE pg_monitor; ALTER ROLE clerk SET search_path = a, b").await?;
        let switchover = ctl.run(&["switchover", "--yes"]).await?;
        switchover.assert_fatal_error(1, &["can replicate only from"])?;
        request_stage(&ctl, &["back"], "none").await
    };
    let (back, written, read) = tokio::join!(
        async {
            let back = upgrade_and_roll_back.await;
            writes_end.store(true, Ordering::Relaxed);
            back
        },
        async {
            let written = write_continuously(&pooler, &writes_end).await;
            reads_end.store(true, Ordering::Relaxed);
            written
        },
        consume(&port, &reads_end),
    );
    let (_, written) = (back?, written.context("a statement failed")?);
    let read = read?;

    ensure!(port.value::<i32>(VERSION).await? == 14);
    for table in ["books", "keyless"] {
        let rows: Vec<i64> = port
            .value(&format!("SELECT array_agg(n ORDER BY n) FROM {table}"))
            .await?;
        ensure!(
            rows == written,
            "{table} has {} rows of {}",
            rows.len(),
            written.len()
        );
    }
    ensure!(
        read.iter().eq(&written),
        "the consumer got {} rows of {}",
        read.len(),
        written.len()
    );
    ensure!(port.value::<i64>("TABLE counted").await? > 0);
    let clerk = "SELECT rolconfig[1] FROM pg_roles WHERE rolname = 'clerk' AND pg_has_role(oid, 'pg_monitor', 'MEMBER')";
    ensure!(port.value::<String>(clerk).await? == "search_path=a, b");
    let history = cluster.history().await?;
    ensure!(
        history
            .iter()
            .filter(|entry| entry.cause == "version_changed")
            .count()
            == 2,
        "{history:?}"
    );
    until_cleaned_up(&cluster).await?;
    port.run("CREATE TABLE later (i int)").await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deferred_cutover_happens_on_request() -> anyhow::Result<()> {
    let Some(cluster) = start_single("a_deferred_cutover_happens_on_request", 14, 15).await? else {
        return Ok(());
    };
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run("CREATE TABLE notes (i int PRIMARY KEY)").await?;
    expect(
        &ctl,
        &["--to", "15", "--defer-cutover"],
        0,
        &["upgrade postgres cutover"],
    )
    .await?;
    port.run("INSERT INTO notes VALUES (1)").await?;
    until_prints(&ctl, &["status"], &["the cutover waits for"]).await?;
    ensure!(port.value::<i32>(VERSION).await? == 14);
    expect(&ctl, &["cutover"], 0, &[]).await?;
    ensure!(port.value::<i32>(VERSION).await? == 15);
    ensure!(port.value::<i64>("SELECT count(*) FROM notes").await? == 1);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_aborts_the_upgrade_and_cleans_up() -> anyhow::Result<()> {
    let Some(from) = bin_dir("a_failover_aborts_the_upgrade_and_cleans_up", 14) else {
        return Ok(());
    };
    let mut cluster = prepare_cluster(&from, 3)?;
    start(&mut cluster).await?;
    let (ctl, primary) = (cluster.ctl(), cluster.primary().await?);
    let [subscriber, third]: [String; 2] = others(&cluster, &primary)
        .try_into()
        .ok()
        .context("two others")?;
    let port = cluster.read_write(&third)?;
    port.run("CREATE TABLE keyless (n bigint)").await?;
    let begin = ["--to", "15", "--on", &subscriber, "--defer-cutover"];
    request_stage(&ctl, &begin, "preparing").await?;
    until_prints(&ctl, &["upgrade", "postgres"], &["upgrading the clone"]).await?;
    cluster.member_mut(&subscriber)?.kill(Component::Sidecar)?;
    cluster.member_mut(&subscriber)?.start()?;
    until_prints(
        &ctl,
        &["upgrade", "postgres"],
        &["PostgreSQL 15 is caught up"],
    )
    .await?;

    cluster.member_mut(&primary)?.kill(Component::Node)?;
    cluster.wait_primary_other_than(&primary, TIMEOUT).await?;
    let ended = until_stage(&ctl, "none").await?;
    ensure!(
        ended["text"]
            .as_str()
            .is_some_and(|text| text.contains("became the primary")),
        "{ended}"
    );
    cluster.member_mut(&primary)?.start()?;
    until_cleaned_up(&cluster).await?;
    ensure!(port.value::<i32>(VERSION).await? == 14);
    port.run("DROP TABLE keyless").await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreplicable_data_is_upgraded_in_place() -> anyhow::Result<()> {
    const TEST: &str = "unreplicable_data_is_upgraded_in_place";
    let (Some(from), false) = (
        bin_dir(TEST, 14),
        skip_if_missing(TEST, crate::backup::PGBACKREST),
    ) else {
        return Ok(());
    };
    let mut cluster = prepare_cluster(&from, 3)?;
    let repository = cluster.scratch.path().join("repository");
    cluster.account.create_dir(&repository, 0o700)?;
    for member in &mut cluster.members {
        crate::backup::enable_backups(member, &path_string(&repository));
        member.set_flag(
            "--pg-parameters",
            "shared_preload_libraries=pg_stat_statements",
        );
    }
    start(&mut cluster).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run("CREATE EXTENSION pg_stat_statements; CREATE TABLE notes (t text PRIMARY KEY); SELECT lo_from_bytea(7, 'large')").await?;
    port.run("SELECT t FROM notes WHERE t = 'a'").await?;
    let newest_backup = || async {
        let listed: Value = ctl.json(&["backup", "list"]).await?;
        let label = listed["backups"][0]["label"]
            .as_str()
            .with_context(|| listed.to_string())?;
        anyhow::Ok(label.to_owned())
    };
    let before = wait::until("the first backup", TIMEOUT, newest_backup).await?;

    let refused = ctl
        .run(&["upgrade", "postgres", "--to", "15", "--yes"])
        .await?;
    ensure!(
        refused.code == 1
            && ["large objects 7", "--in-place"]
                .iter()
                .all(|it| refused.stderr.contains(it)),
        "{refused:?}"
    );
    port.run("SELECT pg_replication_origin_create('pgl_shop')")
        .await?;
    expect(
        &ctl,
        &["--to", "15", "--in-place"],
        1,
        &["origins pgl_shop"],
    )
    .await?;
    port.run("SELECT pg_replication_origin_drop('pgl_shop')")
        .await?;
    let report = [
        "plans: 0 of the",
        "indexes: 0 of 1 are corrupt",
        "This upgrade requires --in-place",
    ];
    assert_prints(
        &ctl,
        &["upgrade", "postgres", "--to", "15", "--rehearse"],
        &report,
    )
    .await?;
    let late = others(&cluster, &cluster.primary().await?).remove(1);
    ctl.run_ok(&["member", "set", &late, "apply_delay=1h"])
        .await?;
    request_stage(&ctl, &["--to", "15", "--in-place"], "preparing").await?;
    ctl.run_ok(&["pause"]).await?;
    wait::until("three twins", TIMEOUT, || async {
        let state: Value = ctl.json(&["upgrade", "postgres"]).await?;
        ensure!(
            state.to_string().matches("\"following\"").count() == 3,
            "{state}"
        );
        Ok(())
    })
    .await?;
    port.run("INSERT INTO notes VALUES ('late')").await?;
    // At this rate no clone of the new data would finish within the test.
    ctl.run_ok(&["settings", "set", "--yes", "clone.max_rate=32KiB"])
        .await?;
    ctl.run_ok(&["resume"]).await?;
    until_stage(&ctl, "none").await?;
    ctl.run_ok(&["member", "set", &late, "apply_delay="])
        .await?;
    until_cleaned_up(&cluster).await?;
    let large =
        format!("SELECT concat(({VERSION}), convert_from(lo_get(7), 'UTF8'), t) FROM notes");
    for name in cluster.names() {
        until_value(&cluster.direct(&name)?, &large, "15largelate").await?;
    }

    wait::until("a backup of the new version", TIMEOUT, || async {
        ensure!(newest_backup().await? != before);
        Ok(())
    })
    .await?;
    let restored = cluster.scratch.path().join("restored");
    cluster.account.create_dir(&restored, 0o700)?;
    let (into, repository) = (path_string(&restored), path_string(&repository));
    let flags = [
        "restore",
        "--to",
        &before,
        "--of",
        "chaos",
        "--advertise",
        "127.0.0.1:1",
        "--data-dir",
        &into,
        "--backup-repository",
        &repository,
        "--pg-bin-dir",
        &from,
    ];
    let answer = startup_failure::run_in(
        &cluster.account,
        None,
        &cluster.binaries.pgha,
        &flags.map(str::to_owned),
    )
    .await?;
    ensure!(answer.code == 0, "{answer:?}");
    ensure!(std::fs::read_to_string(restored.join("postgres/PG_VERSION"))? == "14\n");
    // The new version fails over as any other.
    let primary = cluster.primary().await?;
    kill_primary(&mut cluster, &primary).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepared_transaction_prevents_the_cutover() -> anyhow::Result<()> {
    let Some(from) = bin_dir("a_prepared_transaction_prevents_the_cutover", 14) else {
        return Ok(());
    };
    let mut cluster = prepare_cluster(&from, 1)?;
    start(&mut cluster).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run("CREATE TABLE books (n int PRIMARY KEY)").await?;
    request_stage(&ctl, &["--to", "15"], "preparing").await?;
    ctl.run_ok(&["pause"]).await?;
    until_prints(
        &ctl,
        &["upgrade", "postgres"],
        &["PostgreSQL 15 is caught up"],
    )
    .await?;
    port.run("BEGIN; INSERT INTO books VALUES (1); PREPARE TRANSACTION 'late'")
        .await?;
    ctl.run_ok(&["resume"]).await?;
    let ended = until_stage(&ctl, "none").await?;
    ensure!(ended["major"] == 14, "{ended}");
    port.run("COMMIT PREPARED 'late'").await?;
    ensure!(port.value::<i64>("SELECT count(*) FROM books").await? == 1);
    cluster.finish();
    Ok(())
}
