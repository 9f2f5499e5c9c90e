//! Forked timelines that share a number, or a history that a member never replayed. They are
//! detected before a WAL receiver attaches, and a forked member never streams or serves.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Context;
use pgha_core::Lsn;
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut};
use pgha_harness::sql::Target;
use pgha_harness::status::HistoryEntry;
use pgha_harness::{Cluster, ClusterOptions, wait};

use crate::helpers::{
    TIMEOUT, cut_replication, kill_primary, primary_first, until_converged, until_rows, until_value,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Counts the rows that exist only on the abandoned timeline.
const PRIVATE: &str = "SELECT count(*) FROM twin WHERE note = 'private'";

/// Starts a cluster with an empty table on all members.
async fn cluster() -> anyhow::Result<Cluster> {
    let cluster =
        Cluster::start_with(ClusterOptions::new(3).asynchronous().in_namespaces()).await?;
    let primary = cluster.primary().await?;
    let direct = cluster.direct(&primary)?;
    direct.run("CREATE TABLE twin (note text)").await?;
    until_rows(&cluster, "twin", 0).await?;
    Ok(cluster)
}

/// Writes a row that only `on` has, and returns a position between the row and its commit. The
/// flush position could be later: at a page end, inside a record that no other member ever sees.
async fn write_unreplicated(cluster: &Cluster, on: &str) -> anyhow::Result<Lsn> {
    let session = cluster.direct(on)?.connect(CONNECT_TIMEOUT).await?;
    let at: String = session
        .value("INSERT INTO twin VALUES ('private') RETURNING pg_current_wal_insert_lsn()::text")
        .await?;
    Ok(at.parse()?)
}

/// Continuously polls the forked member and every read-only port.
struct Watch {
    stop: Arc<AtomicBool>,
    /// How often the forked member responded.
    answers: Arc<AtomicU32>,
    task: tokio::task::JoinHandle<anyhow::Result<()>>,
}

impl Watch {
    fn begin(cluster: &Cluster, forked: &str) -> anyhow::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let answers = Arc::new(AtomicU32::new(0));
        let forked = cluster.direct(forked)?;
        let names = cluster.names();
        let ports: Result<Vec<Target>, _> = names.iter().map(|n| cluster.read_only(n)).collect();
        let (stopped, seen) = (Arc::clone(&stop), Arc::clone(&answers));
        let task = tokio::spawn(watch(forked, ports?, stopped, seen));
        Ok(Self {
            stop,
            answers,
            task,
        })
    }

    /// Stops the watch after at least one response, without which it would prove nothing.
    async fn end(self) -> anyhow::Result<()> {
        wait::until_true("an answer of the twin", TIMEOUT, || {
            self.answers.load(Ordering::Relaxed) > 0 || self.task.is_finished()
        })
        .await?;
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

async fn watch(
    forked: Target,
    ports: Vec<Target>,
    stop: Arc<AtomicBool>,
    answers: Arc<AtomicU32>,
) -> anyhow::Result<()> {
    // One statement, so that the row and the stream are observed together.
    let streams = "EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')";
    let mixed = format!("SELECT ({PRIVATE}), {streams}");
    while !stop.load(Ordering::Relaxed) {
        if let Ok(session) = forked.connect(CONNECT_TIMEOUT).await
            && let Ok(rows) = session.rows(&mixed).await
        {
            let (private, streams): (i64, bool) = (rows[0].get(0), rows[0].get(1));
            let is_forked = private > 0 && streams;
            anyhow::ensure!(
                !is_forked,
                "the twin streams with {private} rows of its own"
            );
            answers.fetch_add(1, Ordering::Relaxed);
        }
        for port in &ports {
            if let Ok(seen) = port.value::<i64>(PRIVATE).await {
                anyhow::ensure!(seen == 0, "{:?} serves the twin's row", port.address);
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Checks that a lost range in the journal contains the unreplicated row.
fn assert_reported_lost(journal: &[HistoryEntry], row: Lsn) -> anyhow::Result<()> {
    let lost = journal
        .iter()
        .filter(|entry| entry.lost_final == Some(true));
    let mut lost = lost.filter_map(|entry| Some((entry.lost_from_lsn?, entry.lost_to_lsn?)));
    let is_reported = lost.any(|(from, to)| from < row && row < to);
    anyhow::ensure!(
        is_reported,
        "{row} is in no final lost range of {journal:#?}"
    );
    Ok(())
}

/// Checks that all members have the same rows, and none from the fork.
async fn assert_converged(cluster: &Cluster, rows: i64) -> anyhow::Result<()> {
    until_converged(cluster).await?;
    until_rows(cluster, "twin", rows).await?;
    for name in cluster.names() {
        let private: i64 = cluster.direct(&name)?.value(PRIVATE).await?;
        anyhow::ensure!(private == 0, "{name} has {private} rows of the twin");
    }
    Ok(())
}

/// Heals the network and restarts the forked member. The cluster must detect the fork, and the
/// journal must report its lost WAL.
async fn rejoin_forked_member(mut cluster: Cluster, forked: &str, row: Lsn) -> anyhow::Result<()> {
    let watch = Watch::begin(&cluster, forked)?;
    cluster.network.as_ref().context("no namespaces")?.heal()?;
    cluster.member_mut(forked)?.start()?;
    assert_converged(&cluster, 1).await?;
    watch.end().await?;
    assert_reported_lost(&cluster.history().await?, row)?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_double_failover_leaves_no_forked_timeline() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_double_failover_leaves_no_forked_timeline") {
        return Ok(());
    }
    let mut cluster = cluster().await?;
    let [first, one, other] = primary_first(&cluster).await?;
    // Both can take over from the first, neither gets anything from the other.
    cut_replication(&cluster, &[(&one, &other)])?;
    let forked = kill_primary(&mut cluster, &first).await?;
    let row = write_unreplicated(&cluster, &forked).await?;
    cluster.member_mut(&forked)?.kill(Component::Node)?;
    cluster.member_mut(&first)?.start()?;
    let next = cluster.wait_primary_other_than(&forked, TIMEOUT).await?;
    let direct = cluster.direct(&next)?;
    direct.run("INSERT INTO twin VALUES ('kept')").await?;
    rejoin_forked_member(cluster, &forked, row).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_history_is_not_followed() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_frozen_history_is_not_followed") {
        return Ok(());
    }
    let mut cluster = cluster().await?;
    let [first, forked, behind] = primary_first(&cluster).await?;
    // Only one replica receives the rows, so it is promoted at a position that the other never
    // reached.
    cut_replication(&cluster, &[(&first, &behind), (&forked, &behind)])?;
    let rows = "INSERT INTO twin SELECT 'private' FROM generate_series(1, 1999)";
    cluster.direct(&first)?.run(rows).await?;
    let count = "SELECT count(*) FROM twin";
    until_value(&cluster.direct(&forked)?, count, &1999_i64).await?;
    let promoted = kill_primary(&mut cluster, &first).await?;
    assert_eq!(promoted, forked);
    let row = write_unreplicated(&cluster, &forked).await?;
    // Simulates a WAL receiver that fetches its upstream's history file and dies before reaching
    // the fork.
    let history = |name: &str| {
        let data = cluster.member(name)?.postgres_directory();
        anyhow::Ok(data.join("pg_wal/00000002.history"))
    };
    if !history(&behind)?.exists() {
        let text = std::fs::read(history(&forked)?)?;
        cluster
            .account
            .write_file(&history(&behind)?, &text, 0o600)?;
    }
    cluster.member_mut(&forked)?.kill(Component::Node)?;
    // The first primary keeps its vote, but has no data to be promoted with.
    cluster.member(&first)?.remove_postgres_directory()?;
    cluster.member_mut(&first)?.start()?;
    let next = cluster.wait_primary_other_than(&forked, TIMEOUT).await?;
    assert_eq!(next, behind);
    let direct = cluster.direct(&next)?;
    direct.run("INSERT INTO twin VALUES ('kept')").await?;
    // The new timeline descends from the root, not from the fork that this member never followed.
    let data = cluster.member(&next)?.postgres_directory();
    let text = std::fs::read_to_string(data.join("pg_wal/00000003.history"))?;
    let parents = text
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    assert_eq!(parents.collect::<Vec<_>>(), ["1"], "{text}");
    rejoin_forked_member(cluster, &forked, row).await
}

/// The manually promoted server gets the same timeline number as the next primary, so the number
/// proves nothing. Its lost WAL follows from where its own history diverged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manual_promotion_hides_no_lost_wal() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_manual_promotion_hides_no_lost_wal") {
        return Ok(());
    }
    let cluster = cluster().await?;
    let [first, one, other] = primary_first(&cluster).await?;
    cut_replication(&cluster, &[(&first, &one), (&first, &other)])?;
    let row = write_unreplicated(&cluster, &first).await?;
    let network = cluster.network.as_ref().context("no namespaces")?;
    network.cut(Cut::Host(cluster.index(&first)?))?;
    let next = cluster.wait_primary_other_than(&first, TIMEOUT).await?;
    let direct = cluster.direct(&next)?;
    direct.run("INSERT INTO twin VALUES ('kept')").await?;

    // It is fenced as a standby.
    let fenced = cluster.direct(&first)?;
    until_value(&fenced, "SELECT pg_is_in_recovery()", &true).await?;
    pgha_harness::manual::pg_ctl(&cluster, &first, &["promote"])?;
    let history = |name: &str| {
        let path = cluster.member(name)?.postgres_directory();
        let file = path.join("pg_wal/00000002.history");
        std::fs::read(&file).with_context(|| file.display().to_string())
    };
    wait::until("the same number twice", TIMEOUT, || async {
        anyhow::ensure!(history(&first)? != history(&next)?, "one history");
        Ok(())
    })
    .await?;

    network.heal()?;
    assert_converged(&cluster, 1).await?;
    assert_reported_lost(&cluster.history().await?, row)?;
    cluster.finish();
    Ok(())
}

/// The server accepts its first write as soon as it leaves recovery, before its sidecar has stopped
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_of_a_manual_promotion_are_not_read() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("rows_of_a_manual_promotion_are_not_read") {
        return Ok(());
    }
    let cluster = cluster().await?;
    let [_, forked] = primary_first(&cluster).await?;
    let own_port = cluster.read_only(&forked)?;
    let data = cluster.member(&forked)?.postgres_directory();
    let reader = wait::until("a session with the twin itself", TIMEOUT, || async {
        let session = own_port.connect(CONNECT_TIMEOUT).await?;
        let read: String = session.value("SHOW data_directory").await?;
        anyhow::ensure!(Path::new(&read) == data, "it reads {read}");
        Ok(session)
    })
    .await?;
    let watch = Watch::begin(&cluster, &forked)?;
    let writer = cluster.direct(&forked)?.connect(CONNECT_TIMEOUT).await?;
    let writes = tokio::spawn(async move {
        let at_once = "DO $$ BEGIN \
            WHILE pg_is_in_recovery() LOOP PERFORM pg_sleep(0.001); COMMIT; END LOOP; \
            INSERT INTO twin VALUES ('private'); COMMIT; \
            PERFORM pg_sleep(10); END $$";
        // The session is terminated with its PostgreSQL.
        let _ended = writer.run(at_once).await;
    });
    let reads = tokio::spawn(async move {
        while let Ok(seen) = reader.value::<i64>(PRIVATE).await {
            anyhow::ensure!(seen == 0, "a session goes on and reads the twin's row");
        }
        Ok(())
    });
    pgha_harness::manual::pg_ctl(&cluster, &forked, &["promote"])?;
    writes.await?;
    let reads = tokio::time::timeout(TIMEOUT, reads).await;
    reads.context("a session outlives its PostgreSQL")???;
    assert_converged(&cluster, 0).await?;
    watch.end().await?;
    cluster.finish();
    Ok(())
}
