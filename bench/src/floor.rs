//! Measures the least downtime that PostgreSQL allows: three servers without pgha, and a promotion that
//! needs neither detection nor an election. The first commit waits for a standby.

use std::time::{Duration, Instant};

use pgha_harness::account::{Account, Certificate};
use pgha_harness::plain::{PASSWORD, PlainPostgres};
use pgha_harness::scratch::Scratch;
use pgha_harness::sql::{Session, Target, Tls};
use pgha_harness::wait;
use tokio::time::sleep;

use crate::{Figure, Plan, Unit};

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const ROUNDS_MAX: usize = 8;

pub(super) async fn measure(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (title, is_planned) in [("failover", false), ("switchover", true)] {
        let mut seconds = Vec::new();
        for _ in 0..plan.rounds.min(ROUNDS_MAX) {
            seconds.push(downtime(is_planned).await?.as_secs_f64());
        }
        let title = format!("{title} of plain PostgreSQL by a script");
        figures.push(Figure::new(title, Unit::Seconds, seconds));
    }
    Ok(figures)
}

/// In a switchover, the other standby follows the candidate before the primary stops.
async fn downtime(is_planned: bool) -> anyhow::Result<Duration> {
    let account = Account::detect()?;
    let scratch = Scratch::new(&account)?;
    let certificate = Certificate::generate(scratch.path(), &account)?;
    let directory = |name: &str| scratch.path().join(name);
    let mut primary = PlainPostgres::init(&account, &directory("a"), free_port()?)?;
    start(&mut primary, "a", &certificate).await?;
    primary
        .target()
        .run("SET synchronous_commit = local; CREATE TABLE t ()")
        .await?;
    let mut candidate = primary.base_backup(&directory("b"), free_port()?, true)?;
    start(&mut candidate, "b", &certificate).await?;
    let mut standby = primary.base_backup(&directory("c"), free_port()?, true)?;
    start(&mut standby, "c", &certificate).await?;
    let (b, c) = (
        candidate.target().connect(TIMEOUT).await?,
        standby.target().connect(TIMEOUT).await?,
    );
    if is_planned {
        follow(&c, &candidate).await?;
        wait::until("the cascade", TIMEOUT, || async {
            b.value::<i32>("SELECT pid FROM pg_stat_replication WHERE state = 'streaming'")
                .await
        })
        .await?;
    }
    primary.target().run("CHECKPOINT").await?;
    nix::unistd::syncfs(std::fs::File::open(scratch.path())?)?;
    if !is_planned {
        primary.kill();
    }
    sleep(Duration::from_millis(500)).await;

    let began = Instant::now();
    if is_planned {
        primary.shut_down()?;
    }
    b.run("SELECT pg_promote(false)").await?;
    while b.value("SELECT pg_is_in_recovery()").await? {
        anyhow::ensure!(began.elapsed() < TIMEOUT, "the promotion did not finish");
        sleep(POLL_INTERVAL).await;
    }
    if !is_planned {
        follow(&c, &candidate).await?;
    }
    let tls = Some(Tls::trusting(&certificate.certificate)?);
    Target {
        tls,
        ..candidate.target()
    }
    .run("INSERT INTO t DEFAULT VALUES")
    .await?;
    Ok(began.elapsed())
}

fn free_port() -> std::io::Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?
        .local_addr()?
        .port())
}

async fn start(
    server: &mut PlainPostgres,
    name: &str,
    certificate: &Certificate,
) -> anyhow::Result<()> {
    server.set("fsync", "on");
    server.set("cluster_name", name);
    server.set("wal_keep_size", "128MB");
    server.set("wal_retrieve_retry_interval", "100ms");
    server.set("synchronous_standby_names", "ANY 1 (b, c)");
    server.start(Some(certificate)).await
}

async fn follow(standby: &Session, upstream: &PlainPostgres) -> anyhow::Result<()> {
    let conninfo = format!(
        "host=127.0.0.1 port={} user=postgres password={PASSWORD}",
        upstream.port
    );
    standby
        .run(&format!("ALTER SYSTEM SET primary_conninfo = '{conninfo}'"))
        .await?;
    standby.run("SELECT pg_reload_conf()").await
}
