//! The ports of a three-member cluster: routing of reads, writes and cancel requests, with and
//! without TLS, and how clients are held while there is no primary.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::sys::signal::Signal;
use pgha_harness::netns::{self, Cut};
use pgha_harness::sql::{ConnectError, Session, Target};
use pgha_harness::{Cluster, ClusterOptions, plain, process, wait};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::helpers::{
    TIMEOUT, finish_converged, others, primary_first, set, until_fenced, until_prints, until_value,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough clients that fair balancing uses both replicas.
const SESSIONS: u8 = 8;
/// The port of the very PostgreSQL that serves a session, and whether it is a replica.
const WHERE: &str = "SELECT current_setting('port')::int, pg_is_in_recovery()";
const CANCELED: &str = "57014";

async fn server_of(session: &Session) -> anyhow::Result<(u16, bool)> {
    let rows = session.rows(WHERE).await?;
    let row = rows.first().context("no row")?;
    Ok((u16::try_from(row.try_get::<_, i32>(0)?)?, row.try_get(1)?))
}

/// PostgreSQL's own ports, by member.
fn servers(cluster: &Cluster) -> BTreeMap<u16, String> {
    let members = cluster.members.iter();
    members
        .map(|member| (member.addresses.postgres.port(), member.name.clone()))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_and_cancel_requests_are_routed_correctly() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(ClusterOptions::new(3).with_tls()).await?;
    let primary = cluster.primary().await?;
    check_read_balancing(&cluster, &primary).await?;
    check_write_routing(&cluster, &primary).await?;
    for name in cluster.names() {
        let by = others(&cluster, &name).remove(0);
        let (session, canceler) = (cluster.read_write(&name)?, cluster.read_write(&by)?);
        let at = cancel(&cluster, session, canceler).await;
        let at = at.with_context(|| format!("read-write port of {name}, cancelled by {by}"))?;
        assert_eq!(at, primary, "read-write port of {name}");
        let (session, canceler) = (cluster.read_only(&name)?, cluster.read_only(&by)?);
        let at = cancel(&cluster, session, canceler).await;
        let at = at.with_context(|| format!("read-only port of {name}, cancelled by {by}"))?;
        assert_ne!(at, primary, "read-only port of {name}");
    }
    check_tls(&cluster, &primary).await?;
    check_delayed_replica(&cluster, &primary).await?;
    finish_converged(cluster).await
}

async fn check_delayed_replica(cluster: &Cluster, primary: &str) -> anyhow::Result<()> {
    let (ctl, name) = (cluster.ctl(), others(cluster, primary).remove(0));
    ctl.run_ok(&["member", "set", &name, "apply_delay=1h"])
        .await?;
    let delay = "SHOW recovery_min_apply_delay";
    until_value(&cluster.direct(&name)?, delay, "1h").await?;
    for client in 1..=SESSIONS {
        let session = cluster
            .read_only(&name)?
            .connect_from([127, 3, 0, client].into())
            .await?;
        assert_eq!(session.value::<String>(delay).await?, "0");
    }
    ctl.run_ok(&["member", "set", &name, "apply_delay="])
        .await
        .map(drop)
}

/// The other members still reach the primary, so no new epoch closes the session, and
/// unacknowledged bytes suppress TCP keepalives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_through_a_member_that_lost_the_primary_ends() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("a_statement_through_a_member_that_lost_the_primary_ends") {
        return Ok(());
    }
    let cluster = Cluster::start_with(ClusterOptions::new(3).in_namespaces()).await?;
    let primary = cluster.primary().await?;
    let before = cluster.status().await?.epoch;
    let through = others(&cluster, &primary).remove(0);
    let session = cluster
        .read_write(&through)?
        .connect(CONNECT_TIMEOUT)
        .await?;
    assert!(!server_of(&session).await?.1);
    let network = cluster.network.as_ref().context("no namespaces")?;
    let ends = (cluster.index(&through)?, cluster.index(&primary)?);
    network.cut(Cut::Between(ends.0, ends.1))?;
    let answer = session.client().query(WHERE, &[]);
    let answer = tokio::time::timeout(TIMEOUT, answer).await;
    let answer = answer.context("it hangs")?;
    assert!(answer.is_err(), "{answer:?}");
    network.heal()?;
    let after = cluster.wait_healthy(TIMEOUT).await?;
    assert_eq!(after.epoch, before, "a new epoch ended it");
    cluster.finish();
    Ok(())
}

/// Checks that different clients reach both replicas. One client's sessions stay on the same
/// replica.
async fn check_read_balancing(cluster: &Cluster, primary: &str) -> anyhow::Result<()> {
    let servers = servers(cluster);
    let replicas: BTreeSet<String> = others(cluster, primary).into_iter().collect();
    for name in cluster.names() {
        let port = cluster.read_only(&name)?;
        // Each member learns separately that a replica streams, and a client sticks to its first
        // replica.
        let clients = AtomicU8::new(0);
        wait::until(&format!("both replicas from {name}"), TIMEOUT, || async {
            let mut open = Vec::new();
            let mut reached = BTreeSet::new();
            let attempt = clients.fetch_add(1, Ordering::Relaxed);
            for client in 1..=SESSIONS {
                let session = port.connect_from([127, 2, attempt, client].into()).await?;
                let (server, in_recovery) = server_of(&session).await?;
                let server = servers.get(&server).context("nobody's port")?.clone();
                anyhow::ensure!(in_recovery, "{server} is no replica");
                reached.insert(server);
                open.push(session);
            }
            anyhow::ensure!(reached == replicas, "{reached:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn check_write_routing(cluster: &Cluster, primary: &str) -> anyhow::Result<()> {
    let servers = servers(cluster);
    let direct = cluster.direct(primary)?;
    direct.run("CREATE TABLE arrived (by text)").await?;
    for name in cluster.names() {
        let session = cluster.read_write(&name)?.connect(CONNECT_TIMEOUT).await?;
        let (server, in_recovery) = server_of(&session).await?;
        assert!(!in_recovery);
        assert_eq!(servers.get(&server).map(String::as_str), Some(primary));
        session
            .run(&format!("INSERT INTO arrived VALUES ('{name}')"))
            .await?;
    }
    let session = direct.connect(CONNECT_TIMEOUT).await?;
    let by = session.rows("SELECT by FROM arrived").await?;
    let by: BTreeSet<String> = by.iter().map(|row| row.get(0)).collect();
    assert_eq!(by, cluster.names());
    Ok(())
}

/// Cancels a long statement through `canceler`, and returns the member that ran it.
async fn cancel(cluster: &Cluster, port: Target, canceler: Target) -> anyhow::Result<String> {
    let session = port.connect(CONNECT_TIMEOUT).await?;
    let (server, _) = server_of(&session).await?;
    let member = servers(cluster).get(&server).context("whose?")?.clone();
    let pid: i32 = session.value("SELECT pg_backend_pid()").await?;
    let token = session.client().cancel_token();
    let asleep = tokio::spawn(async move {
        let ended = session.client().batch_execute("SELECT pg_sleep(600)").await;
        (session, ended)
    });
    wait_until_sleeping(cluster, &member, &format!("pid = {pid}")).await?;
    canceler.cancel(&token).await;
    let (session, ended) = tokio::time::timeout(TIMEOUT, asleep)
        .await
        .context("the statement was not cancelled")??;
    let error = ended.err().context("600 s are not over")?;
    let code = error.code().map(|state| state.code().to_owned());
    anyhow::ensure!(code.as_deref() == Some(CANCELED), "{error}");
    // Only the statement was cancelled; the session survives.
    anyhow::ensure!(server_of(&session).await?.0 == server);
    Ok(member)
}

/// Waits until PostgreSQL itself shows the sleeper.
async fn wait_until_sleeping(cluster: &Cluster, member: &str, which: &str) -> anyhow::Result<()> {
    let direct = cluster.direct(member)?;
    let sql = format!(
        "SELECT count(*) FROM pg_stat_activity \
         WHERE state = 'active' AND wait_event = 'PgSleep' AND {which}"
    );
    until_value(&direct, &sql, &1_i64).await
}

async fn check_tls(cluster: &Cluster, primary: &str) -> anyhow::Result<()> {
    let ssl = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    for name in cluster.names() {
        for port in [cluster.read_write(&name)?, cluster.read_only(&name)?] {
            // Verified against PostgreSQL's own certificate: the port does not terminate TLS.
            let tls = Some(cluster.tls()?);
            let answer: bool = Target { tls, ..port }.value(ssl).await?;
            assert!(answer, "{name}");
        }
        // The cancel request is encrypted too, so no sidecar can see which session it is for.
        let tls = Target {
            tls: Some(cluster.tls()?),
            ..cluster.read_only(&name)?
        };
        let at = cancel(cluster, tls.clone(), tls).await;
        at.with_context(|| format!("read-only port of {name}, all encrypted"))?;
        let query = psql(cluster, &cluster.read_write(&name)?, ssl)?;
        let output = query.wait_with_output()?;
        assert_eq!(output.stdout, b"t\n", "{output:?}");

        let statement = format!("SELECT pg_sleep(600) /* through {name} */");
        let sleeper = psql(cluster, &cluster.read_write(&name)?, &statement)?;
        wait_until_sleeping(cluster, primary, &format!("query = '{statement}'")).await?;
        // What Ctrl-C does: libpq sends the request over a connection of its own, in plain.
        process::signal(i32::try_from(sleeper.id())?, Signal::SIGINT);
        let output = tokio::task::spawn_blocking(|| sleeper.wait_with_output()).await??;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains(CANCELED), "{output:?}");
    }
    Ok(())
}

fn psql(cluster: &Cluster, port: &Target, sql: &str) -> anyhow::Result<std::process::Child> {
    let program = plain::binaries()?.join("psql");
    let conninfo = format!(
        "host={} port={} user=postgres dbname=postgres sslmode=require",
        port.address.ip(),
        port.address.port()
    );
    let mut command = cluster.account.command(program, None);
    command
        .env("PGPASSWORD", &port.password)
        .args(["-X", "-At", "-v", "VERBOSITY=verbose", "-d", &conninfo])
        .args(["-c", sql])
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().context("psql does not start")
}

/// How long to wait before asserting that nothing happened.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
const CANNOT_CONNECT_NOW: &str = "57P03";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_held_while_there_is_no_primary() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).initial("proxy.hold_ms", 120_000);
    let mut cluster = Cluster::start_with(options).await?;
    let left = kill_all_but_one_replica(&mut cluster).await?;
    let port = cluster.read_write(&left)?;
    let mut held: Vec<_> = (0..4)
        .map(|_| {
            let port = port.clone();
            tokio::spawn(async move {
                let session = port.connect(TIMEOUT).await?;
                session.value::<bool>("SELECT pg_is_in_recovery()").await
            })
        })
        .collect();
    tokio::time::sleep(QUIET_PERIOD).await;
    let early = held.iter().filter(|client| client.is_finished()).count();
    assert_eq!(early, 0, "served or refused without a primary");
    // Reads need no primary.
    let reader = cluster.read_only(&left)?.connect(TIMEOUT).await?;
    assert!(reader.value("SELECT pg_is_in_recovery()").await?);
    cluster.restart_stopped()?;
    for client in held.drain(..) {
        let in_recovery = tokio::time::timeout(TIMEOUT, client)
            .await
            .context("held")???;
        assert!(!in_recovery, "served by a replica");
    }
    cluster.wait_healthy(TIMEOUT).await?;

    // Clients are refused after the hold time, and not before.
    const HOLD: Duration = Duration::from_millis(1500);
    let hold = format!("proxy.hold_ms={}", HOLD.as_millis());
    set(&cluster, &[&hold, "read.max_age=2s"]).await?;
    for name in cluster.names() {
        until_prints(&cluster.ctl_of(&name)?, &["settings", "show"], &["1500"]).await?;
    }
    let left = kill_all_but_one_replica(&mut cluster).await?;
    let port = cluster.read_write(&left)?;
    let began = Instant::now();
    let refusal = port.connect(TIMEOUT).await.err();
    let refusal = refusal.context("served by nobody")?;
    assert_eq!(refusal.code(), Some(CANNOT_CONNECT_NOW), "{refusal}");
    assert!(began.elapsed() >= HOLD, "refused too early");
    let ConnectError::Refused(_, error) = refusal else {
        anyhow::bail!("{refusal}")
    };
    let error = error.as_db_error();
    let error = error.context("no error of PostgreSQL's kind")?;
    assert!(error.message().contains("pgha"), "{error}");
    check_tls_declined_after_hold(&port).await?;
    let reader = cluster.read_only(&left)?.connect(TIMEOUT).await;
    assert!(reader.is_err(), "the data may be older than read.max_age");
    cluster.restart_stopped()?;
    finish_converged(cluster).await
}

/// Leaves one replica without a quorum, and returns its name.
async fn kill_all_but_one_replica(cluster: &mut Cluster) -> anyhow::Result<String> {
    let [_, left] = primary_first(cluster).await?;
    cluster.kill_at_once(others(cluster, &left))?;
    until_fenced(cluster, &left).await?;
    Ok(left)
}

/// A client that requests TLS receives nothing while it is held. Then TLS is declined, and the
/// error follows.
async fn check_tls_declined_after_hold(port: &Target) -> anyhow::Result<()> {
    const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
    let mut stream = port.stream(CONNECT_TIMEOUT).await?;
    stream.write_all(&SSL_REQUEST).await?;
    let mut answer = [0; 1];
    tokio::time::timeout(TIMEOUT, stream.read_exact(&mut answer)).await??;
    anyhow::ensure!(answer == *b"N", "{answer:?}");
    let mut startup = 196_608_u32.to_be_bytes().to_vec();
    startup.extend_from_slice(b"user\0postgres\0\0");
    let length = u32::try_from(startup.len() + 4)?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(&startup).await?;
    let mut rest = Vec::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest)).await??;
    let text = String::from_utf8_lossy(&rest).into_owned();
    anyhow::ensure!(text.starts_with('E') && text.contains("C57P03"), "{text:?}");
    Ok(())
}
