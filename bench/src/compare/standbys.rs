//! Measures how often and how long saturation alone makes pgha drop synchronous standbys.

use std::time::{Duration, Instant};

use super::loaded::Saturation;
use super::round;
use super::system::{Pgha, Setup, System, SystemName};
use crate::{Figure, Plan, Unit};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn measure(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let pgha: Pgha = round::start(plan, Setup::loaded(SystemName::Pgha, plan)).await?;
    let primary = round::wait_healthy(&pgha).await?;
    let session = pgha.postgres(primary)?.connect(TIMEOUT).await?;
    let mut load = Saturation::start(&pgha, primary, plan.profile).await?;
    let (started, seconds) = (Instant::now(), plan.profile.saturation_seconds);
    let mut listed = Vec::new();
    while started.elapsed().as_secs() < seconds {
        let names: String = session.value("SHOW synchronous_standby_names").await?;
        listed.push((
            started.elapsed().as_secs_f64(),
            names.split_terminator(',').count(),
        ));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let tps = load.tps().await?;
    drop(load);
    pgha.stop(false);
    let figures = [("a standby", 1), ("all standbys", 0)].map(|(what, most)| {
        let periods = periods_with_at_most(most, &listed);
        let total = periods.iter().fold(0.0, |sum, period| sum + period);
        let title = |figure| format!("saturation drops {what}: {figure}");
        [
            Figure::new(title("times"), Unit::Count, vec![periods.len() as f64]).note(format!(
                "{total:.1} s of {seconds} s, at {tps} transactions a second"
            )),
            Figure::new(title("duration"), Unit::Seconds, periods),
        ]
    });
    Ok(figures.concat())
}

/// Returns the length of each period in which at most `most` standbys were listed.
fn periods_with_at_most(most: usize, listed: &[(f64, usize)]) -> Vec<f64> {
    // Each chunk ends with the poll that found the standbys listed again.
    let chunks = listed.split_inclusive(|(_, standbys)| *standbys > most);
    let periods = chunks.filter(|polls| polls[0].1 <= most);
    periods
        .map(|polls| polls[polls.len() - 1].0 - polls[0].0)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_lasts_until_the_standby_returns_or_the_run_ends() {
        let listed: Vec<_> = (0..).map(f64::from).zip([2, 1, 0, 1, 2, 2, 1, 1]).collect();
        assert_eq!(periods_with_at_most(1, &listed), [3.0, 1.0]);
        assert_eq!(periods_with_at_most(0, &listed), [1.0]);
    }
}
