//! Measures the overhead of idle members, of idle clients, and of clients that wait for a primary.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::{Figure, Unit};
use pgha_harness::cluster::Cluster;
use pgha_harness::member::{Component, Member};
use pgha_harness::options::ClusterOptions;
use pgha_harness::sql::{Session, Target};
use pgha_harness::status::Status;
use pgha_harness::{process, wait};

/// Long enough for formation, and for the weekly scrub that starts a minute after it.
const SETTLE_DELAY: Duration = Duration::from_secs(75);
const MEASURE_DURATION: Duration = Duration::from_secs(120);
const MEBIBYTE: f64 = 1024.0 * 1024.0;
/// Limit on concurrent connects: the port closes connections if one address has too many that send
/// nothing.
const CONCURRENT_CONNECTS: usize = 200;
/// The default of `proxy.hold_ms`.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(60);
/// When to sample memory: all clients have connected, and none has a reply yet.
const SAMPLE_DELAY: Duration = Duration::from_secs(6);
/// Sessions to open, if the open file limit allows.
const SESSIONS: usize = 10_000;
/// Connections per batch, so that PostgreSQL's backlog does not affect the measurement.
const BATCH: usize = 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A daemon needs two descriptors for each session, and this client one.
const FILES: u64 = 65_536;
/// Other descriptors that a daemon and this client have open.
const OTHER_FILES: usize = 400;

pub(super) async fn measure(cluster: &Cluster) -> anyhow::Result<Vec<Figure>> {
    sleep(SETTLE_DELAY).await;
    let status = cluster.status().await?;
    let used = |pid: i32| process::cpu_time(pid).context("a process is gone");
    let mut before = Vec::new();
    for member in &cluster.members {
        before.push((used(member.sidecar_pid()?)?, used(member.guard_pid()?)?));
    }
    let (started, all_before) = (Instant::now(), total_cpu_time(cluster));
    sleep(MEASURE_DURATION).await;
    let (elapsed, by_all) = (
        started.elapsed(),
        total_cpu_time(cluster).saturating_sub(all_before),
    );
    let by_all = 100.0 * by_all.as_secs_f64() / elapsed.as_secs_f64();
    let (mut leading, mut following, mut guards) = (Vec::new(), Vec::new(), Vec::new());
    let (mut resident, mut private, mut locked) = (Vec::new(), Vec::new(), Vec::new());
    for (member, (sidecar, guard)) in cluster.members.iter().zip(before) {
        let share = |pid: i32, before: Duration| -> anyhow::Result<f64> {
            let spent = used(pid)?.saturating_sub(before);
            Ok(100.0 * spent.as_secs_f64() / elapsed.as_secs_f64())
        };
        let sidecar = share(member.sidecar_pid()?, sidecar)?;
        let name = Some(&member.name);
        let leads = status.raft.leader.as_ref() == name || status.primary.as_ref() == name;
        if leads { &mut leading } else { &mut following }.push(sidecar);
        guards.push(share(member.guard_pid()?, guard)?);
        let memory = process::memory(member.sidecar_pid()?).context("no memory figures")?;
        resident.push(memory.resident as f64);
        let memory = process::memory(member.guard_pid()?).context("no memory figures")?;
        private.push(memory.private as f64);
        locked.push(memory.locked as f64);
    }
    let both = resident.iter().zip(&private).map(|(a, b)| a + b).collect();
    Ok(vec![
        Figure::new(
            "idle cluster with its PostgreSQL: CPU",
            Unit::Percent,
            vec![by_all],
        ),
        Figure::new("idle sidecar and guard: memory", Unit::Bytes, both)
            .note("what is resident of the sidecar, and private of the guard"),
        Figure::new("idle sidecar: resident memory", Unit::Bytes, resident)
            .below(None, Some(20.0 * MEBIBYTE)),
        Figure::new(
            "idle sidecar that leads nothing: CPU",
            Unit::Percent,
            following,
        )
        .below(None, Some(0.5)),
        Figure::new(
            "idle sidecar, raft leader or primary: CPU",
            Unit::Percent,
            leading,
        )
        .below(None, Some(1.0)),
        Figure::new("guard: private memory", Unit::Bytes, private)
            .below(None, Some(2.0 * MEBIBYTE)),
        Figure::new("guard: locked memory", Unit::Bytes, locked),
        Figure::new("guard: CPU", Unit::Percent, guards),
    ])
}

/// Returns the CPU time of all members' processes, including those that have exited.
pub(super) fn total_cpu_time(cluster: &Cluster) -> Duration {
    let processes = cluster.members.iter().flat_map(Member::processes);
    let used = |pid| Some(process::cpu_time(pid)? + process::cpu_time_of_exited_children(pid)?);
    processes.filter_map(|process| used(process.pid)).sum()
}

/// Kills two members. Returns the port and sidecar PID of the third, which has no quorum.
async fn kill_majority(cluster: &mut Cluster) -> anyhow::Result<(Target, i32)> {
    for name in ["n1", "n2"] {
        cluster.member_mut(name)?.kill(Component::Node)?;
    }
    let ctl = cluster.ctl_of("n3")?;
    wait::until("the loss of the quorum", TIMEOUT, || async {
        let status: Status = ctl.json(&["status"]).await?;
        ensure!(!status.quorum && status.primary.is_none(), "{status:?}");
        Ok(())
    })
    .await?;
    let sidecar = cluster.member("n3")?.sidecar_pid()?;
    Ok((cluster.read_write("n3")?, sidecar))
}

/// How long a client waits for its answer.
async fn time_to_refusal(port: &Target, permits: &Semaphore) -> anyhow::Result<f64> {
    let permit = permits.acquire().await?;
    let began = Instant::now();
    let mut stream = port.stream(TIMEOUT).await?;
    let mut startup = vec![0, 0, 0, 23, 0, 3, 0, 0];
    startup.extend_from_slice(b"user\0postgres\0\0");
    stream.write_all(&startup).await?;
    drop(permit);
    let mut answer = [0; 512];
    let length = timeout(TIMEOUT, stream.read(&mut answer)).await??;
    let text = String::from_utf8_lossy(&answer[..length]);
    ensure!(text.contains("C57P03"), "{text:?}");
    Ok(began.elapsed().as_secs_f64())
}

pub(super) async fn without_primary(
    cluster: &mut Cluster,
    count: usize,
) -> anyhow::Result<Vec<Figure>> {
    let (port, sidecar) = kill_majority(cluster).await?;
    let memory = || process::memory(sidecar).context("memory");
    let before = memory()?.resident;
    let permits = Semaphore::new(CONCURRENT_CONNECTS);
    let clients = try_join_all((0..count).map(|_| time_to_refusal(&port, &permits)));
    let sample = async {
        sleep(SAMPLE_DELAY).await;
        memory()
    };
    let (waits, during) = tokio::join!(clients, sample);
    let each = during?.resident.saturating_sub(before) as f64 / count as f64;
    Ok(vec![
        Figure::new(
            format!("answer to each of {count} clients without a primary"),
            Unit::Seconds,
            waits?,
        )
        .below(
            None,
            Some((HOLD_TIMEOUT + Duration::from_secs(2)).as_secs_f64()),
        )
        .note("proxy.hold_ms is 10 s"),
        Figure::new("memory for each of them", Unit::Bytes, vec![each]),
    ])
}

/// Raises the open file limit for this process and its future children. Returns how many
/// connections they can hold.
pub(super) fn raise_limits() -> anyhow::Result<usize> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let wanted = FILES.max(hard);
    // Only root may go beyond the hard limit.
    setrlimit(Resource::RLIMIT_NOFILE, wanted, wanted)
        .or_else(|_| setrlimit(Resource::RLIMIT_NOFILE, hard, hard))
        .context("the limit of open files")?;
    let (files, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(SESSIONS.min((usize::try_from(files)?.saturating_sub(OTHER_FILES)) / 2))
}

pub(super) async fn connections() -> anyhow::Result<Vec<Figure>> {
    let count = raise_limits()?;
    let options = ClusterOptions::with_default_sizes(1)
        .initial("postgres.parameters.max_connections", count + 100);
    let cluster = Cluster::start_with(options).await?;
    let sidecar = cluster.members[0].sidecar_pid()?;
    let port = cluster.read_write("n1")?;
    // Warm up, so that one-time allocations are not counted per connection.
    let _warm = port.connect(CONNECT_TIMEOUT).await?;
    let resident = || {
        process::memory(sidecar)
            .map(|memory| memory.resident)
            .context("memory")
    };
    let before = resident()?;
    let mut sessions: Vec<Session> = Vec::with_capacity(count);
    while sessions.len() < count {
        let batch = (0..BATCH).map(|_| port.connect(CONNECT_TIMEOUT));
        sessions.extend(try_join_all(batch).await?);
    }
    let each = resident()?.saturating_sub(before) as f64 / sessions.len() as f64;
    for session in [sessions.first(), sessions.last()].into_iter().flatten() {
        session.value::<i32>("SELECT 1").await?;
    }
    drop(sessions);
    cluster.finish();
    let title = format!("memory for each of {count} idle proxied connections");
    Ok(vec![
        Figure::new(title, Unit::Bytes, vec![each])
            .below(Some(16.0 * 1024.0), None)
            .note("growth of the sidecar's resident memory; the aim is 4 KiB"),
    ])
}
