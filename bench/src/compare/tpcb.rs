//! Compares TPC-B through pgha's port with Patroni behind HAProxy. Both have the proxy on the
//! primary's host, TLS, data checksums, and commits that wait for either of two standbys.

use pgha_harness::sql::Target;
use pgha_harness::{pgbench, process};

use super::patroni::Patroni;
use super::system::{Pgha, Setup, System, SystemName};
use super::{loaded, round};
use crate::figures::Better;
use crate::pgbench::{TPS, parse_number};
use crate::{Figure, Plan, Unit};

pub(crate) async fn measure(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let pgha: Pgha = round::start(plan, Setup::loaded(SystemName::Pgha, plan)).await?;
    let setup = Setup {
        quorum_commit: true,
        ..Setup::loaded(SystemName::Patroni, plan)
    };
    let mut patroni: Patroni = round::start(plan, setup).await?;
    let ports = [
        pgha.port(round::wait_healthy(&pgha).await?)?,
        patroni
            .start_haproxy(round::wait_healthy(&patroni).await?)
            .await?,
    ];
    // Warms the caches.
    for port in &ports {
        sample(port).await?;
    }
    let mut tps = [Vec::new(), Vec::new()];
    for turn in 0..plan.rounds {
        for which in [turn % 2, 1 - turn % 2] {
            // pgha must not gain from having dropped its standbys.
            round::wait_healthy(&pgha).await?;
            tps[which].push(sample(&ports[which]).await?);
        }
    }
    let setups = [pgha.describe().await?, patroni.describe().await?];
    pgha.stop(false);
    patroni.stop(false);
    let [own, other] = tps;
    // Ratios of adjacent runs cancel slow changes in the machine's speed.
    let ratios: Vec<f64> = own.iter().zip(&other).map(|(a, b)| a / b).collect();
    let title = |what| format!("synchronous TPC-B, 16 clients: {what}");
    let rate = |what, tps| Figure {
        better: Better::Higher,
        ..Figure::new(title(what), Unit::Count, tps)
    };
    Ok(vec![
        rate("TPS through pgha", own).note(&setups[0]),
        rate("TPS of Patroni through HAProxy", other).note(&setups[1]),
        Figure::new(title("pgha to Patroni"), Unit::Ratio, ratios).at_least(1.0),
    ])
}

async fn sample(port: &Target) -> anyhow::Result<f64> {
    let mut command = pgbench::command(port)?;
    command.args(pgbench::SATURATION).arg("--time=5");
    let summary = process::run_ok(command.env("PGSSLMODE", "require"))?;
    // Otherwise the replay would take processor time from the other system.
    loaded::wait_replayed(port).await?;
    parse_number(&summary, TPS)
}
