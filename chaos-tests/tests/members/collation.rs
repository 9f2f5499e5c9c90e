//! Collation mismatches between the hosts' C libraries: no host serves an index that it would
//! misread.

use std::process::Command;

use anyhow::ensure;
use pgha_harness::member::Component;
use pgha_harness::plain::PlainPostgres;
use pgha_harness::{Cluster, ClusterOptions, process, wait};

use crate::adopt::with_old_password;
use crate::helpers::{
    TIMEOUT, assert_prints, metric_of, path_string, until_member, until_prints, until_value,
};

const KEYS: &str =
    "SELECT CASE n % 2 WHEN 0 THEN 'a' ELSE 'B' END || n FROM generate_series(1, 3000) AS n";
const COUNT: &str = "SELECT count(*) FROM keys";

type Environment = Vec<(String, String)>;

/// Two hosts that both have a locale `en_US.utf8`: the first sorts as Debian does, the second by
/// bytes, as Alpine does. Only the second has `en_NZ.utf8`.
fn hosts(cluster: &Cluster) -> anyhow::Result<[Environment; 2]> {
    let [debian, alpine] = ["debian", "alpine"].map(|name| cluster.scratch.path().join(name));
    for directory in [&debian, &alpine] {
        cluster.account.create_dir(directory, 0o755)?;
    }
    let (define, copy) = (
        ["-i", "en_US", "-f", "UTF-8"],
        ["-r", "/usr/lib/locale/C.utf8"],
    );
    process::run_ok(
        Command::new("localedef")
            .args(define)
            .arg(debian.join("en_US.utf8")),
    )?;
    process::run_ok(Command::new("cp").args(copy).arg(alpine.join("en_US.utf8")))?;
    std::os::unix::fs::symlink("en_US.utf8", alpine.join("en_NZ.utf8"))?;
    Ok([debian, alpine].map(|directory| vec![("LOCPATH".to_owned(), path_string(&directory))]))
}

fn insert() -> String {
    format!("INSERT INTO keys {KEYS} ON CONFLICT DO NOTHING")
}

fn table() -> String {
    format!(
        "CREATE COLLATION english (locale = 'en_US.utf8'); CREATE TABLE keys (key text COLLATE english PRIMARY KEY); {}",
        insert()
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_collation_mismatch_is_promoted_only_manually() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(3))?;
    let [debian, alpine] = hosts(&cluster)?;
    for (member, host) in cluster.members.iter_mut().zip([&debian, &debian, &alpine]) {
        member.environment.clone_from(host);
    }
    cluster.restart_stopped()?;
    let first = cluster.wait_healthy(TIMEOUT).await?.primary;
    ensure!(first.as_deref() == Some("n1"), "{first:?}");
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n3")?);
    // n3 must have every commit, because it later takes over without n2.
    ctl.run_ok(&["member", "set", "n2", "no_sync=true"]).await?;
    ctl.run_ok(&["wait"]).await?;
    port.run(&table()).await?;

    // No member has checked the new index yet.
    let switched = ctl.run(&["switchover", "--to", "n3", "--yes"]).await?;
    ensure!(switched.code == 1, "{switched:?}");
    let words = [
        "n3: collation mismatch: this host's sort order differs from that of the indexes (libc en_US.utf8 UTF8)",
        "`REINDEX INDEX public.keys_pkey` in database postgres",
    ];
    until_prints(&ctl, &["status"], &words).await?;
    ensure!(metric_of(&cluster, "n3", "pgha_sorts_differently").await? == 1);
    cluster.wait_healthy(TIMEOUT).await?;
    for command in ["switchover", "failover"] {
        let answer = ctl.run(&[command, "--to", "n3", "--yes"]).await?;
        ensure!(
            answer.code == 1 && answer.stderr.contains("pgha-ctl accept-collation n3"),
            "{answer:?}"
        );
    }
    let by_index = format!(
        "SELECT count(*) FROM ({KEYS}) AS wanted (key) WHERE (SELECT true FROM keys WHERE key = wanted.key)"
    );
    for _ in 0..6 {
        let found: i64 = cluster.read_only("n3")?.value(&by_index).await?;
        ensure!(found == 3000, "a reader finds {found} rows");
    }

    // n2 keeps its vote, but cannot become primary.
    ctl.run_ok(&["stop", "n2", "--yes"]).await?;
    cluster.member_mut("n1")?.kill(Component::Node)?;
    let ctl = cluster.ctl_of("n3")?;
    until_prints(
        &ctl,
        &["status"],
        &["primary NONE", "n3: it has a collation mismatch"],
    )
    .await?;
    assert_prints(
        &ctl,
        &["accept-collation", "n3", "--yes"],
        &["REINDEX INDEX public.keys_pkey"],
    )
    .await?;
    until_prints(
        &ctl,
        &["status"],
        &[
            "primary n3",
            "indexes were built with a different sort order",
        ],
    )
    .await?;
    ensure!(metric_of(&cluster, "n3", "pgha_stale_indexes").await? == 1);
    port.run("REINDEX INDEX public.keys_pkey").await?;
    port.run(&insert()).await?;
    until_value(&port, COUNT, &3000_i64).await?;
    wait::until("the end of the trouble", TIMEOUT, || async {
        let status = ctl.run_ok(&["status"]).await?.stdout;
        ensure!(!status.contains("collation mismatch"), "{status}");
        Ok(())
    })
    .await?;

    // The data now uses n3's collation.
    ctl.run_ok(&["start", "n2"]).await?;
    until_member(&cluster, "n2", "another order", |it| {
        it.reason.as_deref() == Some("sorts_differently")
    })
    .await?;
    port.run("CREATE DATABASE kiwi TEMPLATE template0 LOCALE 'en_NZ.utf8'")
        .await?;
    until_prints(&ctl, &["status"], &["(libc en_NZ.utf8 UTF8, libc en_US"]).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adopted_data_with_a_collation_mismatch_blocks_clients_until_reindexed()
-> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::new(1))?;
    let [debian, alpine] = hosts(&cluster)?;
    let directory = cluster.member("n1")?.postgres_directory();
    let mut server = PlainPostgres::init(&cluster.account, &directory, cluster.ports.take()?)?;
    server.environment = alpine;
    server.start(None).await?;
    server.target().run(&table()).await?;
    server.stop()?;
    cluster.member_mut("n1")?.environment = debian;
    cluster.restart_stopped()?;
    let words = [
        "primary NONE",
        "client connections are blocked",
        "`REINDEX INDEX public.keys_pkey` in database postgres",
    ];
    until_prints(&cluster.ctl(), &["status"], &words).await?;
    let port = with_old_password(cluster.read_write("n1")?);
    ensure!(
        port.connect(std::time::Duration::from_secs(1))
            .await
            .is_err(),
        "a client got in"
    );

    let direct = with_old_password(cluster.direct("n1")?);
    direct.run("REINDEX INDEX public.keys_pkey").await?;
    cluster.wait_healthy(TIMEOUT).await?;
    port.run(&insert()).await?;
    ensure!(port.value::<i64>(COUNT).await? == 3000);
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_collation_check_warns_and_leaves_a_primary() -> anyhow::Result<()> {
    const UNKNOWN: &str = "could not check whether this host's collations match";
    let cluster = Cluster::start(1).await?;
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    // The comparison needs this function.
    port.run("ALTER FUNCTION sha256 RENAME TO hidden").await?;
    ctl.run_ok(&["restart", "n1", "--in-place", "--yes"])
        .await?;
    until_prints(&ctl, &["status"], &["primary n1", UNKNOWN]).await?;
    port.run("ALTER FUNCTION hidden RENAME TO sha256").await?;
    wait::until("a result", TIMEOUT, || async {
        let status = ctl.run_ok(&["status"]).await?.stdout;
        ensure!(!status.contains(UNKNOWN), "{status}");
        Ok(())
    })
    .await?;
    cluster.finish();
    Ok(())
}
