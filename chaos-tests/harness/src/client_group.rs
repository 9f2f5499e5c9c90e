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
const PATIENCE: Duration = Duration::from_secs(15);

/// A group of running clients.
pub(crate) struct Witnesses<T> {
    pub(crate) notes: Notes<T>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

/// A client's handle to the shared clock, results and stop signal.
#[derive(Clone)]
pub(crate) struct Notes<T> {
    /// Recorded times are relative to this instant.
    pub(crate) origin: Instant,
    noted: Arc<Mutex<T>>,
    stopped: watch::Receiver<bool>,
}

impl<T: Default> Witnesses<T> {
    /// Creates an empty group.
    pub(crate) fn new(origin: Instant) -> Self {
        let (stop, stopped) = watch::channel(false);
        Self {
            notes: Notes {
                origin,
                noted: Arc::default(),
                stopped,
            },
            stop,
            tasks: Vec::new(),
        }
    }

    /// Starts another client.
    pub(crate) fn begin(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(tokio::spawn(client));
    }

    /// Stops the clients, allowing each `within` to finish its operation, and returns the results.
    pub(crate) async fn end(self, who: &str, within: Duration) -> anyhow::Result<T> {
        self.stop.send_replace(true);
        for task in self.tasks {
            tokio::time::timeout(within, task)
                .await
                .with_context(|| format!("{who} does not end"))??;
        }
        Ok(std::mem::take(&mut *self.notes.lock()))
    }
}

impl<T> Notes<T> {
    /// Returns the time on the shared clock.
    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Locks the shared results.
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.noted.lock()
    }

    /// Returns true once the client must stop.
    pub(crate) fn is_over(&self) -> bool {
        wait::is_over(&self.stopped)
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
    pub astray: u64,
}

/// Clients that each reconnect in a loop over their own list of ports.
pub struct Storm(Witnesses<Vec<Tally>>);

impl Storm {
    /// Starts one client for each list of targets.
    pub fn start(rounds: Vec<Vec<Target>>) -> Self {
        let mut clients = Witnesses::<Vec<Tally>>::new(Instant::now());
        clients
            .notes
            .lock()
            .resize_with(rounds.len(), Tally::default);
        for (number, targets) in rounds.into_iter().enumerate() {
            clients.begin(connect_for_ever(targets, number, clients.notes.clone()));
        }
        Self(clients)
    }

    /// Waits until every client was answered so many more times.
    pub async fn advance(&self, answers: u64, within: Duration) -> anyhow::Result<()> {
        let tallies = || self.0.notes.lock();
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
        self.0.end("a client of the storm", PATIENCE * 2).await
    }
}

async fn connect_for_ever(targets: Vec<Target>, number: usize, tallies: Notes<Vec<Tally>>) {
    for target in targets.iter().cycle() {
        if tallies.is_over() {
            return;
        }
        let opened = target.connect(PATIENCE).await;
        let asked = match &opened {
            Ok(session) => Some(ask(session).await),
            Err(_) => None,
        };
        let tally = &mut tallies.lock()[number];
        match (opened, asked) {
            (Err(error), _) => tally.failed.push(describe(&error)),
            (Ok(_), answer) => {
                tally.logins += 1;
                match answer {
                    Some(Ok(false)) => tally.answered += 1,
                    Some(Ok(true)) => tally.astray += 1,
                    Some(Err(code)) => *tally.ended.entry(code).or_default() += 1,
                    None => {}
                }
            }
        }
    }
}

/// Whether the server is in recovery, or how the session ended.
async fn ask(session: &Session) -> Result<bool, String> {
    let question = "SELECT pg_is_in_recovery()";
    let answer = tokio::time::timeout(PATIENCE, session.client().query_one(question, &[])).await;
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
