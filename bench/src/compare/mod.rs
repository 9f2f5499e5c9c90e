//! Compares pgha with Patroni and etcd, using the same faults, clients and method.

mod journal;
mod loaded;
mod patroni;
mod profile;
pub(crate) mod readers;
pub(crate) mod reconnect;
mod round;
mod scenario;
pub(crate) mod standbys;
mod system;
mod table;
pub(crate) mod tpcb;

use anyhow::Context;
use pgha_harness::netns;
use pgha_harness::wait::unless_interrupted;

use crate::Plan;
use patroni::Patroni;
use system::{Pgha, Setup, System};
use table::Row;

pub(crate) use profile::Profile;
pub(crate) use scenario::Scenario;
pub(crate) use system::SystemName;
pub(crate) use table::Comparison;

/// Timed rows get the machine to themselves. The others mostly wait, so all systems run at once.
pub(crate) fn measure(plan: &Plan, scenarios: &[Scenario]) -> anyhow::Result<Comparison> {
    if let Some(obstacle) = netns::unavailable_reason() {
        anyhow::bail!(obstacle);
    }
    let (timed, others): (Vec<Scenario>, _) = scenarios.iter().partition(|it| it.is_repeated());
    let (loaded, idle): (Vec<Scenario>, _) = timed.iter().partition(|it| it.is_loaded());
    let mut rows = measure_at_once(plan, &plan.systems, &others)?;
    for &name in &plan.systems {
        rows.extend(measure_at_once(plan, &[name], &idle)?);
        rows.extend(measure_at_once(plan, &[name], &loaded)?);
    }
    rows.sort_by_key(|row| scenarios.iter().position(|it| it.title() == row.fault));
    Ok(Comparison(rows))
}

/// Each system has its own thread, because injecting a fault blocks.
fn measure_at_once(
    plan: &Plan,
    names: &[SystemName],
    scenarios: &[Scenario],
) -> anyhow::Result<Vec<Row>> {
    let runtime = tokio::runtime::Handle::current();
    let measure = |name| {
        runtime.block_on(unless_interrupted(async {
            Ok(match name {
                SystemName::Pgha | SystemName::PghaAsync => {
                    measure_system::<Pgha>(plan, name, scenarios).await
                }
                SystemName::Patroni | SystemName::PatroniFast => {
                    measure_system::<Patroni>(plan, name, scenarios).await
                }
            })
        }))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = names
            .iter()
            .map(|name| scope.spawn(|| measure(*name)))
            .collect();
        let mut rows = Vec::new();
        for thread in threads {
            rows.extend(thread.join().ok().context("the measurement panicked")??);
        }
        Ok(rows)
    })
}

/// A row that fails keeps its logs, and the next one gets a new cluster.
async fn measure_system<S: System>(
    plan: &Plan,
    name: SystemName,
    scenarios: &[Scenario],
) -> Vec<Row> {
    let (mut rows, mut running, mut number) = (Vec::new(), None::<S>, 0);
    for &scenario in scenarios {
        let setup = Setup {
            name,
            load: scenario.is_loaded().then_some(plan.profile),
            // Loop devices are slower, so only the row that needs them gets them.
            loop_disks: scenario == Scenario::HungDisk,
            quorum_commit: false,
            trusted_tls: false,
        };
        if let Some(system) = running.take_if(|_| setup.loop_disks) {
            system.stop(false);
        }
        let rounds = match scenario.is_repeated() {
            true => plan.rounds.min(S::ROUNDS_MAX),
            false => plan.slow_rounds,
        };
        let fault = scenario.title();
        let mut row = Row {
            fault,
            system: name,
            setup: String::new(),
            samples: Vec::new(),
            error: None,
        };
        let measured = async {
            let system = match &mut running {
                Some(system) => system,
                None => running.insert(round::start(plan, setup).await?),
            };
            row.setup = system.describe().await?;
            for _ in 0..rounds {
                number += 1;
                let sample = round::run(system, scenario, setup.load, number).await?;
                eprintln!("  {name}, {fault}: {}", serde_json::to_string(&sample)?);
                row.samples.push(sample);
            }
            anyhow::Ok(())
        };
        row.error = measured.await.err().map(|error| format!("{error:#}"));
        if let Some(failure) = row.failure() {
            eprintln!("  {name}, {fault}: {failure}");
            if let Some(system) = running.take() {
                system.stop(true);
            }
        }
        rows.push(row);
    }
    if let Some(system) = running {
        system.stop(false);
    }
    rows
}
