//! A mix of fifty clients of different kinds that run during a fault. The test has a table of the
//! expected outcome for each kind.

mod client;
mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;

use crate::sql::{Target, Tls};
use crate::trial::ExtraClients;
use crate::wait;

pub use client::ClientOutcome;
pub use session::Driver;

/// Clients of each class: 12 classes make 48, two insert loads make 50.
const CLIENTS_PER_CLASS: usize = 4;
/// Time for all clients to connect and start working, on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(40);
/// Time to check the old session, and to open and verify a new one. Longer than the ports hold a
/// connection.
const RESULT_TIMEOUT: Duration = Duration::from_secs(60);

/// What a client is doing when the fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Between two statements, outside a transaction.
    Idle,
    /// Inside a transaction that has inserted a row.
    InTransaction,
    /// Running long statements and cancelling them.
    Cancelling,
}

/// A kind of client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientClass {
    /// Which library.
    pub driver: Driver,
    /// Encrypted end to end, or plain.
    pub tls: bool,
    /// What it does.
    pub activity: Activity,
}

/// The stage of the test, as broadcast to the clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Connect and begin to work.
    Working,
    /// Writes work again after the fault: report the old session's outcome and reconnect.
    ServiceRestored,
}

/// The running clients.
pub struct ClientMix {
    stage: watch::Sender<Stage>,
    clients: Vec<(
        ClientClass,
        tokio::task::JoinHandle<anyhow::Result<ClientOutcome>>,
    )>,
    outcomes: BTreeMap<ClientClass, Vec<ClientOutcome>>,
}

/// The classes, in the order of the table.
pub fn classes() -> Vec<ClientClass> {
    let mut all = Vec::new();
    for activity in [
        Activity::Idle,
        Activity::InTransaction,
        Activity::Cancelling,
    ] {
        for driver in [Driver::Libpq, Driver::TokioPostgres] {
            all.extend([false, true].map(|tls| ClientClass {
                driver,
                tls,
                activity,
            }));
        }
    }
    all
}

impl ClientMix {
    /// Connects all clients to `targets` in turn and waits until each is working. `round`
    /// distinguishes the rows of different mixes.
    pub async fn start(tls: &Tls, targets: &[Target], round: i32) -> anyhow::Result<Self> {
        let setup = "CREATE TABLE IF NOT EXISTS pgha_mix (round int, client int, note text)";
        targets
            .first()
            .context("a mix needs a port")?
            .run(setup)
            .await?;
        let (stage, stage_rx) = watch::channel(Stage::Working);
        let (ready, mut readiness) = tokio::sync::mpsc::unbounded_channel();
        let mut clients = Vec::new();
        for class in classes() {
            for _ in 0..CLIENTS_PER_CLASS {
                let number = i32::try_from(clients.len())?;
                let mut target = targets[clients.len() % targets.len()].clone();
                target.tls = class.tls.then(|| tls.clone());
                let client = client::MixClient {
                    class,
                    target,
                    round,
                    number,
                };
                let task = tokio::spawn(client.run(stage_rx.clone(), ready.clone()));
                clients.push((class, task));
            }
        }
        drop(ready);
        let all = async {
            for _ in 0..clients.len() {
                readiness
                    .recv()
                    .await
                    .context("a client of the mix failed before the fault")?;
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(READY_TIMEOUT, all)
            .await
            .context("the mix is not ready in time")??;
        let mix = Self {
            stage,
            clients,
            outcomes: BTreeMap::new(),
        };
        mix.wait_for_long_statements(&targets[0]).await?;
        Ok(mix)
    }

    /// A cancel request that arrives before its statement does nothing, so statements come first.
    async fn wait_for_long_statements(&self, target: &Target) -> anyhow::Result<()> {
        let count = "SELECT count(*) FROM pg_stat_activity \
                     WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'";
        wait::until("the long statements to run", READY_TIMEOUT, || async {
            let running: i64 = target.value(count).await?;
            anyhow::ensure!(running > 0, "none runs");
            Ok(())
        })
        .await
    }

    /// The outcome of every client, by class.
    pub const fn outcomes(&self) -> &BTreeMap<ClientClass, Vec<ClientOutcome>> {
        &self.outcomes
    }
}

impl ExtraClients for ClientMix {
    async fn on_service_restored(&mut self) -> anyhow::Result<()> {
        self.stage.send_replace(Stage::ServiceRestored);
        for (class, task) in self.clients.drain(..) {
            let outcome = tokio::time::timeout(RESULT_TIMEOUT, task)
                .await
                .with_context(|| format!("{class:?} hangs"))??
                .with_context(|| format!("{class:?}"))?;
            self.outcomes.entry(class).or_default().push(outcome);
        }
        Ok(())
    }
}
