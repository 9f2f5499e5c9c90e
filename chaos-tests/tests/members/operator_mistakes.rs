//! Operators' changes to PostgreSQL must not keep a replica from rejoining or taking over: settings
//! for all roles, lost and corrupt files, tablespaces.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use pgha_harness::member::Component;
use pgha_harness::{Cluster, ClusterOptions};

use crate::helpers::{
    TIMEOUT, assert_settings_refused, kill_primary, others, path_string, primary_first, third,
    until_detail, until_logged, until_member, until_prints, until_rows, until_value,
};

/// A hot standby refuses every query of a serializable session; the replication role's password
/// expires with all others; a missing library blocks every session.
const RULES: &str = "\
ALTER ROLE ALL SET default_transaction_isolation = 'serializable';
ALTER ROLE ALL SET session_preload_libraries = 'missing';
ALTER ROLE ALL SET statement_timeout = '1ms';
DO $$ DECLARE r name; BEGIN
 FOR r IN SELECT rolname FROM pg_roles WHERE rolcanlogin LOOP
  EXECUTE format('ALTER ROLE %I VALID UNTIL %L', r, now() - interval '1 minute');
 END LOOP;
END $$;
ALTER ROLE postgres VALID UNTIL 'infinity'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_for_all_roles_keep_no_replica_out() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let [primary, replica] = primary_first(&cluster).await?;
    cluster.read_write(&primary)?.run(RULES).await?;
    cluster.member_mut(&replica)?.kill(Component::Node)?;
    cluster.member_mut(&replica)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;

    kill_primary(&mut cluster, &primary).await?;
    cluster.member_mut(&primary)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    cluster.finish();
    Ok(())
}

/// PostgreSQL does not start without the key, and a re-clone would not help.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_key_or_log_causes_no_reclone() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(ClusterOptions::new(3).with_tls()).await?;
    let [_, replica] = primary_first(&cluster).await?;
    let key = cluster.certificate.clone().context("TLS")?.key;
    let data = cluster.member(&replica)?.postgres_directory();
    let before = data.metadata()?.ino();

    cluster.member_mut(&replica)?.kill(Component::Node)?;
    fs::rename(&key, key.with_extension("lost"))?;
    cluster.member_mut(&replica)?.start()?;
    until_member(&cluster, &replica, "streams without TLS", |member| {
        let detail = member.detail.as_deref().unwrap_or_default();
        member.state == "streaming" && detail.contains("ssl = on")
    })
    .await?;
    assert_eq!(data.metadata()?.ino(), before, "re-cloned");

    let work_mem = ["postgres.parameters.work_mem=5MB"];
    assert_settings_refused(
        &cluster,
        &work_mem,
        &["prevent PostgreSQL from starting", "server.key"],
    )
    .await?;

    fs::rename(key.with_extension("lost"), &key)?;
    cluster.ctl().run_ok(&["reload", &replica]).await?;
    until_value(&cluster.direct(&replica)?, "SHOW ssl", "on").await?;
    until_member(&cluster, &replica, "is well", |it| it.detail.is_none()).await?;

    // A trial start passes, because it has no log file.
    let logs = cluster.scratch.path().join("logs of root");
    fs::create_dir(&logs)?;
    cluster.member_mut(&replica)?.kill(Component::Node)?;
    let settings = format!(
        "logging_collector = on\nlog_directory = '{}'\n",
        logs.display()
    );
    fs::write(data.join("postgresql.auto.conf"), settings)?;
    fs::set_permissions(&logs, fs::Permissions::from_mode(0o555))?;
    cluster.member_mut(&replica)?.start()?;
    until_logged(cluster.member(&replica)?, "unrelated to its data").await?;
    until_detail(&cluster, &replica, &["could not open log file"]).await?;
    fs::set_permissions(&logs, fs::Permissions::from_mode(0o777))?;
    cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!(data.metadata()?.ino(), before, "re-cloned");

    let certificate = cluster.certificate.clone().context("TLS")?.certificate;
    let mut ended = Command::new("openssl");
    ended.args(["x509", "-days", "0", "-in"]).arg(&certificate);
    ended.arg("-signkey").arg(&key);
    fs::write(&certificate, ended.output()?.stdout)?;
    let words = [&path_string(&certificate), "expired on", "renew"];
    until_prints(&cluster.ctl(), &["status"], &words).await?;
    let doctor = cluster.ctl().run(&["doctor"]).await?.stdout;
    assert!(doctor.contains("warning  ssl_cert_file on n"), "{doctor}");
    cluster.finish();
    Ok(())
}

/// Enough for a failover on a busy machine. A broken failover would never complete.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// Lines that PostgreSQL refuses, each in another way.
const INVALID_LINES: &str = "\
work_men = 64MB
shared_buffers 128 MB
maintenance_work_mem = much
include 'conf.d/gone.conf'
";

/// Drops roles that an operator does not recognise, and revokes privileges as a hardening checklist
/// would.
const ROLES: &str = "\
REVOKE EXECUTE ON FUNCTION pg_reload_conf, pg_promote, pg_is_in_recovery, pg_get_replication_slots FROM PUBLIC;
DROP OWNED BY pgha_replication;
DROP ROLE pgha_replication;
DROP ROLE pgha_sidecar";

async fn fail_over_and_rejoin(cluster: &mut Cluster) -> anyhow::Result<()> {
    let primary = cluster.primary().await?;
    cluster.member_mut(&primary)?.kill(Component::Node)?;
    cluster
        .wait_primary_other_than(&primary, FAILOVER_TIMEOUT)
        .await?;
    cluster.member_mut(&primary)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_works_despite_broken_files_and_dropped_roles() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let primary = cluster.primary().await?;
    for name in others(&cluster, &primary) {
        let member = cluster.member(&name)?;
        let data = member.postgres_directory();
        for (file, text) in [
            ("postgresql.conf", INVALID_LINES),
            ("postgresql.auto.conf", "work_mem = 'lots'\n"),
        ] {
            let mut file = fs::File::options().append(true).open(data.join(file))?;
            file.write_all(text.as_bytes())?;
        }
        for file in ["pg_hba.conf", "pg_ident.conf", "replication.pgpass"] {
            fs::remove_file(member.directory.join("conf").join(file))?;
        }
    }
    fail_over_and_rejoin(&mut cluster).await?;
    until_prints(&cluster.ctl(), &["status"], &["work_men"]).await?;

    let primary = cluster.primary().await?;
    let port = cluster.read_write(&primary)?;
    port.run(ROLES).await?;
    // A paused replica asks no other primary for WAL.
    for name in others(&cluster, &primary) {
        let replica = cluster.direct(&name)?;
        replica.run("SELECT pg_wal_replay_pause()").await?;
    }
    fail_over_and_rejoin(&mut cluster).await?;
    cluster.finish();
    Ok(())
}

/// How often a member has cloned its data.
fn clone_count(cluster: &Cluster, name: &str) -> anyhow::Result<usize> {
    let log = cluster.member(name)?.log_text();
    // Only the job names its source (n1, n2, ...). The logged reason says "another member".
    Ok(log.matches("cloning the data from n").count())
}

/// A tablespace has the same path on all members. These share a host, so their tablespaces are
/// in-place, or dropped before the replicas replay them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tablespaces_survive_missing_directories_clone_and_rewind() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let ctl = cluster.ctl();
    let [first, one, other] = primary_first(&cluster).await?;
    let copied = || anyhow::Ok([clone_count(&cluster, &one)?, clone_count(&cluster, &other)?]);
    let before = copied()?;

    // Only root may write into the second one.
    let open = cluster.scratch.path().join("open");
    let shut = cluster.scratch.path().join("shut");
    for parent in [&open, &shut] {
        fs::create_dir_all(parent.join("fast"))?;
        cluster.account.chown(&parent.join("fast"))?;
    }
    cluster.account.chown(&open)?;
    let session = cluster.read_write(&first)?;
    for parent in [&open, &shut] {
        ctl.run_ok(&["stop", &one, &other, "--yes"]).await?;
        let place = parent.join("fast");
        let create = format!("CREATE TABLESPACE fast LOCATION '{}'", place.display());
        session.run(&create).await?;
        session.run("DROP TABLESPACE fast").await?;
        fs::remove_dir_all(&place)?;
        // Without the directory, PostgreSQL exits before or just after it accepts connections.
        ctl.run_ok(&["start", &one, &other, "--no-wait"]).await?;
        if parent == &shut {
            for name in [&one, &other] {
                until_detail(&cluster, name, &[&path_string(&place), "create it"]).await?;
            }
            fs::create_dir(&place)?;
            cluster.account.chown(&place)?;
        }
        cluster.wait_healthy(TIMEOUT).await?;
    }
    assert_eq!(copied()?, before);

    let session = cluster.direct(&first)?.connect(TIMEOUT).await?;
    session.run("SET allow_in_place_tablespaces = on").await?;
    session.run("CREATE TABLESPACE fast LOCATION ''").await?;
    let create = "CREATE TABLE kept TABLESPACE fast AS SELECT 1 AS i";
    session.run(create).await?;
    let second = kill_primary(&mut cluster, &first).await?;
    let port = cluster.read_write(&second)?;
    port.run("INSERT INTO kept VALUES (2)").await?;
    cluster.member_mut(&first)?.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    let third = third(&cluster, &first, &second)?;
    cluster.ctl().run_ok(&["reinit", &third, "--yes"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    until_rows(&cluster, "kept", 2).await?;

    // The other replica has had no restartpoint since the creation.
    let place = open.join("new");
    fs::create_dir(&place)?;
    cluster.account.chown(&place)?;
    port.run(&format!(
        "CREATE TABLESPACE new LOCATION '{}'",
        place.display()
    ))
    .await?;
    let location = "SELECT coalesce(max(pg_tablespace_location(oid)), '') FROM pg_tablespace WHERE spcname = 'new'";
    until_value(&cluster.direct(&first)?, location, &*path_string(&place)).await?;
    cluster.ctl().run_ok(&["reinit", &third, "--yes"]).await?;
    until_value(
        &cluster.direct(&third)?,
        location,
        &*path_string(&place.join("pgha-copy-1")),
    )
    .await?;
    cluster.finish();
    Ok(())
}
