//! What operators and their platforms do to a plain server does no harm under pgha.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use nix::sys::signal::Signal;
use pgha_harness::member::Component;
use pgha_harness::{Cluster, ClusterOptions, plain, process};

use crate::helpers::{
    TIMEOUT, finish_converged, kill_primary, path_string, primary_first, until_logged, until_value,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pg_ctl_group_write_and_a_rewind_do_no_harm() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).with_secret().asynchronous();
    let options = options.initial("postgres.parameters.logging_collector", "on");
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let port = cluster.read_write(&primary)?;
    port.run("CREATE TABLE notes (note text)").await?;
    a_rewind_keeps_the_log_after_group_write(&mut cluster).await?;
    pg_ctl_starts_no_primary(&mut cluster).await?;
    finish_converged(cluster).await
}

async fn a_rewind_keeps_the_log_after_group_write(cluster: &mut Cluster) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    let data = cluster.member(&primary)?.postgres_directory();
    let (inode, server) = (data.metadata()?.ino(), cluster.direct(&primary)?);
    let has_words = || {
        let mut files = fs::read_dir(data.join("log"))
            .into_iter()
            .flatten()
            .flatten();
        files.any(|it| fs::read_to_string(it.path()).is_ok_and(|log| log.contains("last words")))
    };
    server
        .run("DO $$ BEGIN RAISE LOG 'last %', 'words'; END $$")
        .await?;
    pgha_harness::wait::until_true("the log line", TIMEOUT, has_words).await?;
    // A commit that no replica gets makes the rewind necessary.
    let senders: Vec<i32> = server
        .value("SELECT array_agg(pid) FROM pg_stat_replication")
        .await?;
    for pid in senders {
        process::signal(pid, Signal::SIGSTOP);
    }
    server.run("INSERT INTO notes VALUES ('lost')").await?;
    kill_primary(cluster, &primary).await?;
    let directory = path_string(&cluster.member(&primary)?.directory);
    process::run_ok(Command::new("chmod").args(["-R", "g+rwX", &directory]))?;
    cluster.member_mut(&primary)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!(data.metadata()?.ino(), inode, "re-cloned");
    assert!(cluster.member(&primary)?.log_text().contains("rewound"));
    assert!(has_words());
    Ok(())
}

async fn pg_ctl_starts_no_primary(cluster: &mut Cluster) -> anyhow::Result<()> {
    let pg_ctl = |cluster: &Cluster, name: &str, arguments: &[&str]| {
        let data = path_string(&cluster.member(name)?.postgres_directory());
        let log = format!("{data}/../manual.log");
        let arguments = [&["-D", &data, "-l", &log], arguments].concat();
        let outcome = plain::run_binary(&cluster.account, "pg_ctl", &arguments);
        anyhow::Ok((outcome.is_ok(), fs::read_to_string(log)?))
    };
    let (has_started, log) = pg_ctl(cluster, &cluster.primary().await?, &["restart"])?;
    assert!(
        !has_started && log.contains("use pgha-ctl restart"),
        "{log}"
    );
    cluster.wait_healthy(TIMEOUT).await?;

    // Nothing runs on the host after its crash.
    let primary = cluster.primary().await?;
    kill_primary(cluster, &primary).await?;
    let member = cluster.member(&primary)?;
    // Unlike after a reboot, the killed postmaster may still exist as a zombie.
    fs::remove_file(member.postgres_directory().join("postmaster.pid"))?;
    let options = format!(
        "-p {} -k {} -c logging_collector=off",
        member.addresses.postgres.port(),
        member.directory.display()
    );
    let (has_started, log) = pg_ctl(cluster, &primary, &["start", "-o", &options])?;
    assert!(!has_started && log.contains("use pgha-ctl start"), "{log}");
    fs::remove_file(member.postgres_directory().join("pgsql_tmp.managed"))?;
    let (has_started, log) = pg_ctl(cluster, &primary, &["start", "-o", &options])?;
    assert!(has_started, "{log}");
    cluster.member_mut(&primary)?.start()?;
    let member = cluster.member(&primary)?;
    until_logged(member, "that pgha did not start").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_written_on_its_own_is_not_elected() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [primary, replica, other] = primary_first(&cluster).await?;
    let port = cluster.read_write(&other)?;
    port.run("CREATE TABLE notes (note text)").await?;
    cluster.ctl().run_ok(&["stop", &replica, "--yes"]).await?;
    let data = cluster.member(&replica)?.postgres_directory();
    fs::remove_file(data.join("standby.signal"))?;
    // Its WAL becomes the longest.
    let script = "echo 'CREATE TABLE stray AS SELECT generate_series(1, 50000)' | \"$0\" --single -c synchronous_commit=local -D \"$1\" postgres";
    let mut single = cluster.account.command("sh", None);
    single
        .args(["-c", script])
        .arg(plain::binaries()?.join("postgres"))
        .arg(&data);
    process::run_ok(single.current_dir("/"))?;
    port.run("INSERT INTO notes VALUES ('confirmed')").await?;
    cluster.member_mut(&replica)?.kill(Component::Node)?;
    cluster
        .ctl_of(&primary)?
        .run_ok(&["start", &replica, "--no-wait"])
        .await?;
    cluster.member_mut(&primary)?.kill(Component::Node)?;
    cluster.member_mut(&replica)?.start()?;
    // The election need not wait for it, so its result alone proves nothing.
    until_logged(cluster.member(&replica)?, "without standby.signal").await?;
    assert_eq!(
        cluster.wait_primary_other_than(&primary, TIMEOUT).await?,
        other
    );
    until_value(
        &cluster.direct(&replica)?,
        "SELECT count(*) FROM notes",
        &1_i64,
    )
    .await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_data_starts_after_pg_resetwal() -> anyhow::Result<()> {
    let cluster = Cluster::start(1).await?;
    let port = cluster.read_write("n1")?;
    port.run("CREATE TABLE notes AS SELECT 1 AS n").await?;
    cluster.ctl().run_ok(&["stop", "n1", "--yes"]).await?;
    let data = path_string(&cluster.member("n1")?.postgres_directory());
    plain::run_binary(&cluster.account, "pg_resetwal", &["-f", &data])?;
    cluster.ctl().run_ok(&["start", "n1", "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    port.run("INSERT INTO notes VALUES (2)").await?;
    assert_eq!(port.value::<i64>("SELECT sum(n) FROM notes").await?, 3);
    cluster.finish();
    Ok(())
}
