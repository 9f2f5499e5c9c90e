//! Groups of clients that record their results on a shared clock until stopped. The simplest, a
//! connection storm, connects, runs one query and disconnects in a tight loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior};

use crate::sql::{ConnectError, Session, Target};
use crate::wait;

/// Longer than the ports hold a connection, so that the port times out first.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A group of running clients.
pub(crate) struct ClientGroup<T> {
    pub(crate) recorder: Recorder<T>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

/// A client's handle to the shared clock, results and stop signal.
#[derive(Clone)]
pub(crate) struct Recorder<T> {
    /// Recorded times are relative to this instant.
    pub(crate) origin: Instant,
    recorded: Arc<Mutex<T>>,
    stopped: watch::Receiver<bool>,
}

impl<T: Default> ClientGroup<T> {
    /// Creates an empty group.
    pub(crate) fn new(origin: Instant) -> Self {
        let (stop, stopped) = watch::channel(false);
        Self {
            recorder: Recorder {
                origin,
                recorded: Arc::default(),
                stopped,
            },
            stop,
            tasks: Vec::new(),
        }
    }

    /// Starts another client.
    pub(crate) fn spawn(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(tokio::spawn(client));
    }

    /// Stops the clients, allowing each `within` to finish its operation, and returns the results.
    pub(crate) async fn finish(self, who: &str, within: Duration) -> anyhow::Result<T> {
        self.stop.send_replace(true);
        for task in self.tasks {
            tokio::time::timeout(within, task)
                .await
                .with_context(|| format!("{who} does not end"))??;
        }
        Ok(std::mem::take(&mut *self.recorder.lock()))
    }
}

impl<T> Recorder<T> {
    /// Returns the time on the shared clock.
    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Locks the shared results.
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.recorded.lock()
    }

    /// Returns true once the client must stop.
    pub(crate) fn should_stop(&self) -> bool {
        wait::should_stop(&self.stopped)
    }
}

/// Paces a client. A slow operation delays all later ones.
pub(crate) fn ticks(every: Duration) -> Interval {
    let mut tick = tokio::time::interval(every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

/// The results of one client.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    /// Successful logins.
    pub logins: u64,
    /// Failed logins: refused, disconnected or timed out.
    pub failed: Vec<String>,
    /// Sessions whose query was answered by a primary.
    pub answered: u64,
    /// Sessions that ended before their answer, by SQLSTATE or `closed`.
    pub ended: BTreeMap<String, u64>,
    /// Sessions that reached a server that is not a primary.
    pub misrouted: u64,
}

/// Clients that each reconnect in a loop over their own list of ports.
pub struct ConnectionStorm(ClientGroup<Vec<Tally>>);

impl ConnectionStorm {
    /// Starts one client for each list of targets.
    pub fn start(rounds: Vec<Vec<Target>>) -> Self {
        let mut clients = ClientGroup::<Vec<Tally>>::new(Instant::now());
        clients
            .recorder
            .lock()
            .resize_with(rounds.len(), Tally::default);
        for (number, targets) in rounds.into_iter().enumerate() {
            clients.spawn(connect_loop(targets, number, clients.recorder.clone()));
        }
        Self(clients)
    }

    /// Waits until every client was answered so many more times.
    pub async fn wait_for_answers(&self, answers: u64, within: Duration) -> anyhow::Result<()> {
        let tallies = || self.0.recorder.lock();
        let goals: Vec<u64> = tallies()
            .iter()
            .map(|seen| seen.answered + answers)
            .collect();
        let what = format!("{answers} more answers to each client of the storm");
        wait::until_true(&what, within, || {
            tallies()
                .iter()
                .zip(&goals)
                .all(|(seen, goal)| seen.answered >= *goal)
        })
        .await
    }

    /// Stops the clients after their current connections, and returns their results in the order of
    /// the lists.
    pub async fn stop(self) -> anyhow::Result<Vec<Tally>> {
        self.0.finish("a client of the storm", TIMEOUT * 2).await
    }
}

async fn connect_loop(targets: Vec<Target>, number: usize, tallies: Recorder<Vec<Tally>>) {
    for target in targets.iter().cycle() {
        if tallies.should_stop() {
            return;
        }
        let opened = target.connect(TIMEOUT).await;
        let asked = match &opened {
            Ok(session) => Some(query_in_recovery(session).await),
            Err(_) => None,
        };
        let tally = &mut tallies.lock()[number];
        match (opened, asked) {
            (Err(error), _) => tally.failed.push(describe(&error)),
            (Ok(_), answer) => {
                tally.logins += 1;
                match answer {
                    Some(Ok(false)) => tally.answered += 1,
                    Some(Ok(true)) => tally.misrouted += 1,
                    Some(Err(code)) => *tally.ended.entry(code).or_default() += 1,
                    None => {}
                }
            }
        }
    }
}

/// Whether the server is in recovery, or how the session ended.
async fn query_in_recovery(session: &Session) -> Result<bool, String> {
    let query = "SELECT pg_is_in_recovery()";
    let answer = tokio::time::timeout(TIMEOUT, session.client().query_one(query, &[])).await;
    match answer {
        Ok(Ok(row)) => row.try_get(0).map_err(|error| error.to_string()),
        Ok(Err(error)) => Err(error
            .code()
            .map_or_else(|| "closed".to_owned(), |state| state.code().to_owned())),
        Err(_) => Err("silent".to_owned()),
    }
}

fn describe(error: &ConnectError) -> String {
    match error.code() {
        Some(code) => format!("{code}: {error:?}"),
        None => format!("{error:?}"),
    }
}
