//! Watches a cluster during the actions, as its service manager and its monitoring would.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;

use crate::features::Feature;
use crate::reports::{Event, Operation, PrimaryChange, SettingsVersion};
use crate::restores;
use crate::world::World;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Each run of `doctor` makes every member start PostgreSQL on trial.
const DOCTOR_INTERVAL: Duration = Duration::from_secs(5);
const WINDOWS_INTERVAL: Duration = Duration::from_secs(15);
const POLLS_PER_REFRESH: usize = 10;

/// What pgha has reported. It keeps only the latest entries of each list, so they accumulate here.
#[derive(Default)]
pub(crate) struct Reported {
    pub(crate) history: BTreeMap<u64, PrimaryChange>,
    pub(crate) events: BTreeSet<Event>,
    pub(crate) settings: BTreeSet<SettingsVersion>,
    pub(crate) operations: BTreeMap<String, Operation>,
    /// The start and end of each `status` that promised that a failover loses no commit.
    pub(crate) synchronous: Vec<(Duration, Duration)>,
}

impl Reported {
    pub(crate) async fn refresh(&mut self, world: &World<'_>) -> anyhow::Result<()> {
        let operator = world.operator();
        let history: Vec<PrimaryChange> = operator.query("history").await?;
        // An epoch that ends without a primary is merged into the next entry.
        if let Some(first) = history.first() {
            self.history.retain(|epoch, _| *epoch < first.entry.epoch);
        }
        self.history
            .extend(history.into_iter().map(|it| (it.entry.epoch, it)));
        self.events
            .extend(operator.query::<Vec<Event>>("events").await?);
        self.settings.extend(
            operator
                .query::<Vec<SettingsVersion>>("settings history")
                .await?,
        );
        let ended = operator
            .operations()
            .await?
            .into_iter()
            .filter(|it| !it.is_running());
        self.operations.extend(ended.map(|it| (it.id.clone(), it)));
        Ok(())
    }

    pub(crate) async fn poll(&mut self, world: &World<'_>) -> ! {
        let clock = world.journal.clock;
        loop {
            for _ in 0..POLLS_PER_REFRESH {
                let sent = clock.now();
                if let Ok(status) = world.operator().status().await
                    && status["sync"]["mode"] != "async"
                    && status["sync"]["keeps_commits"] == true
                {
                    self.synchronous.push((sent, clock.now()));
                }
                sleep(POLL_INTERVAL).await;
            }
            let _repeated_later = self.refresh(world).await;
        }
    }
}

/// Runs `doctor` on each member in turn, so that an oracle can check what it claims.
pub(crate) async fn poll_doctor(world: &World<'_>) -> ! {
    loop {
        let _repeated_later = world.operator().current_findings().await;
        sleep(DOCTOR_INTERVAL).await;
    }
}

/// Collects the recovery windows that pgha advertises.
pub(crate) async fn poll_windows(world: &World<'_>) -> ! {
    loop {
        sleep(WINDOWS_INTERVAL).await;
        if world.features.has(Feature::Backups) {
            let _repeated_later = restores::windows(world).await;
        }
    }
}

/// Reports and restarts a sidecar that exited although no fault has claimed its host.
pub(crate) async fn supervise(world: &World<'_>) -> ! {
    loop {
        for host in world
            .hosts
            .iter()
            .filter(|host| world.claim(&host.name).is_some())
        {
            world.with_member(host, |member| {
                if !member.is_up() {
                    let text = format!(
                        "the sidecar of {} exited: {}",
                        host.name,
                        member.log_tail(2)
                    );
                    world.journal.violation("processes", text);
                    world.journal.check("processes", member.start());
                }
            });
        }
        sleep(Duration::from_millis(500)).await;
    }
}
