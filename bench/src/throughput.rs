//! Compares the throughput of the read-write ports with direct connections and with HAProxy.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Context;

use crate::figures::{Figure, Unit, median};
use crate::pgbench::{TPS, TRANSACTIONS, parse_number};
use pgha_harness::cluster::Cluster;
use pgha_harness::options::ClusterOptions;
use pgha_harness::plain::HaProxy;
use pgha_harness::{plain, process};

/// Rounds are interleaved, so that background load affects all paths equally.
const ROUNDS_MAX: usize = 8;
const SECONDS: &str = "5";
const SCALE: &str = "10";
/// Smaller differences are noise.
const RATIO_MIN: f64 = 0.9;

/// One kind of load: title, pgbench's script, clients.
const WORKLOADS: [(&str, &str, &str); 4] = [
    ("select-only, 1 client", "select-only", "1"),
    ("select-only, 16 clients", "select-only", "16"),
    ("select-only, 200 clients", "select-only", "200"),
    ("TPC-B, 16 clients", "tpcb-like", "16"),
];

/// Transactions a second, and the proxy's processor time for each.
pub(super) struct Sample {
    pub(super) tps: f64,
    cpu_us: Option<f64>,
}

pub(super) async fn measure(rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let options =
        ClusterOptions::with_default_sizes(2).initial("postgres.parameters.max_connections", 300);
    let mut cluster = Cluster::start_with(options).await?;
    let primary = cluster.primary().await?;
    let at = cluster.member(&primary)?.addresses;
    let port = cluster.ports.take()?;
    let haproxy = start_haproxy(&cluster, port, at.postgres.port()).await?;
    let bench = Pgbench {
        password: cluster.read_write("n1")?.password,
    };
    bench.run(
        at.postgres.port(),
        &["--initialize", "--quiet", "--scale", SCALE],
    )?;
    let replica = cluster.members.iter().find(|it| it.name != primary);
    let replica = replica.context("no replica")?;
    let haproxy_pid = i32::try_from(haproxy.child.0.id())?;
    let paths = [
        (at.postgres.port(), None),
        (at.read_write.port(), None),
        (
            replica.addresses.read_write.port(),
            Some(replica.sidecar_pid()?),
        ),
        (port, Some(haproxy_pid)),
    ];
    let mut figures = Vec::new();
    for (title, script, clients) in WORKLOADS {
        let mut samples: [Vec<Sample>; 4] = Default::default();
        for round in 0..rounds.min(ROUNDS_MAX) {
            for step in 0..paths.len() {
                // Each path is first in turn.
                let which = (round + step) % paths.len();
                let (port, proxy) = paths[which];
                samples[which].push(bench.sample(port, proxy, script, clients)?);
            }
        }
        figures.extend(compare(title, &samples));
    }
    drop(haproxy);
    cluster.finish();
    Ok(figures)
}

fn compare(title: &str, samples: &[Vec<Sample>; 4]) -> Vec<Figure> {
    let [direct, port, forwarded, haproxy] = samples.each_ref().map(|samples| {
        let tps: Vec<_> = samples.iter().map(|sample| sample.tps).collect();
        median(&tps).unwrap_or(f64::NAN)
    });
    let [.., own_cpu, other_cpu] = samples
        .each_ref()
        .map(|samples| Vec::from_iter(samples.iter().filter_map(|sample| sample.cpu_us)));
    let limit = median(&other_cpu);
    let ratio = |what: &str, tps: f64, baseline: f64| {
        Figure::new(
            format!("{title}: TPS, {what}"),
            Unit::Ratio,
            vec![tps / baseline],
        )
        .at_least(RATIO_MIN)
        .note(format!("{tps:.0}/s to {baseline:.0}/s"))
    };
    vec![
        ratio("primary's port to direct", port, direct),
        ratio("replica's port to HAProxy", forwarded, haproxy),
        Figure::new(
            format!("{title}: CPU to forward a transaction"),
            Unit::Microseconds,
            own_cpu,
        )
        .below(limit, None)
        .note(format!("HAProxy {:.1} us", limit.unwrap_or(f64::NAN))),
    ]
}

/// `pgbench` with the password of a server.
pub(super) struct Pgbench {
    pub(super) password: String,
}

impl Pgbench {
    pub(super) fn sample(
        &self,
        port: u16,
        proxy: Option<i32>,
        script: &str,
        clients: &str,
    ) -> anyhow::Result<Sample> {
        let before = proxy.and_then(process::cpu_time);
        let text = self.run(
            port,
            &[
                "--builtin",
                script,
                "--client",
                clients,
                "--jobs",
                "2",
                "--time",
                SECONDS,
            ],
        )?;
        let after = proxy.and_then(process::cpu_time);
        let transactions: f64 = parse_number(&text, TRANSACTIONS)?;
        let spent = after
            .zip(before)
            .map(|(after, before)| after.saturating_sub(before));
        Ok(Sample {
            tps: parse_number(&text, TPS)?,
            cpu_us: spent.map(|spent| spent.as_micros() as f64 / transactions),
        })
    }

    pub(super) fn run(&self, port: u16, arguments: &[&str]) -> anyhow::Result<String> {
        let mut pgbench = Command::new(plain::binaries()?.join("pgbench"));
        pgbench
            .args([
                "--no-vacuum",
                "--host",
                "127.0.0.1",
                "--username",
                "postgres",
            ])
            .args(["--port", &port.to_string()])
            .args(arguments)
            .arg("postgres")
            .env("PGPASSWORD", &self.password)
            .stdin(Stdio::null());
        process::run_ok(&mut pgbench)
    }
}

/// Starts HAProxy in a typical configuration: TCP mode, one thread per core, otherwise defaults.
async fn start_haproxy(cluster: &Cluster, port: u16, server: u16) -> anyhow::Result<HaProxy> {
    let path: PathBuf = cluster.scratch.path().join("haproxy.cfg");
    let text = format!(
        "global\n  maxconn 4000\n\
         defaults\n  mode tcp\n  timeout connect 5s\n  timeout client 10m\n  timeout server 10m\n\
         listen postgres\n  bind 127.0.0.1:{port}\n  server primary 127.0.0.1:{server}\n"
    );
    HaProxy::start(&path, &text, port).await
}
