//! Measures how long clients of the read-only port wait while the primary changes.

use std::time::{Duration, Instant};

use pgha_harness::sql::Target;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::system::{HOSTS, Pgha, Setup, System, SystemName};
use super::{Scenario, round};
use crate::{Figure, Plan, Unit};

const QUERY_INTERVAL: Duration = Duration::from_millis(10);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn measure(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let setup = Setup {
        load: None,
        ..Setup::loaded(SystemName::Pgha, plan)
    };
    let mut pgha: Pgha = round::start(plan, setup).await?;
    let (mut figures, mut number) = (Vec::new(), 0);
    for scenario in [Scenario::HostLoss, Scenario::PlannedSwitchover] {
        let mut gaps = Vec::new();
        for _ in 0..plan.rounds {
            let primary = round::wait_healthy(&pgha).await?;
            let (running, mut readers) = (watch::Sender::new(()), JoinSet::new());
            for host in (0..HOSTS).filter(|host| *host != primary) {
                readers.spawn(longest_gap(pgha.read_only_port(host)?, running.subscribe()));
            }
            number += 1;
            round::run(&mut pgha, scenario, None, number).await?;
            drop(running);
            let longest = readers.join_all().await.into_iter().max();
            gaps.extend(longest.map(|gap| gap.as_secs_f64()));
        }
        let title = format!("longest gap of a reader: {}", scenario.title());
        figures.push(Figure::new(title, Unit::Seconds, gaps));
    }
    pgha.stop(false);
    Ok(figures)
}

/// Queries, and reconnects after an error, until the sender of `running` is dropped.
async fn longest_gap(port: Target, running: watch::Receiver<()>) -> Duration {
    let (mut session, mut answered_at, mut longest) = (None, Instant::now(), Duration::ZERO);
    while running.has_changed().is_ok() {
        if session.is_none() {
            session = port.connect(LOGIN_TIMEOUT).await.ok();
        }
        let is_answered = match &session {
            Some(session) => session.run("SELECT 1").await.is_ok(),
            None => false,
        };
        longest = longest.max(answered_at.elapsed());
        match is_answered {
            true => answered_at = Instant::now(),
            false => session = None,
        }
        sleep(QUERY_INTERVAL).await;
    }
    longest
}
