//! Clients that note the answers they get, all on one clock, until their owner ends them. The plainest of them
//! connect, ask one question, leave and connect again, without pause.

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

/// Longer than the ports hold, so that it is the port that gives up, if anybody.
const PATIENCE: Duration = Duration::from_secs(15);

/// The clients, at work.
pub(crate) struct Witnesses<T> {
    pub(crate) notes: Notes<T>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

/// What each client has of what all share.
#[derive(Clone)]
pub(crate) struct Notes<T> {
    /// The times in the notes count from it.
    pub(crate) origin: Instant,
    noted: Arc<Mutex<T>>,
    stopped: watch::Receiver<bool>,
}

impl<T: Default> Witnesses<T> {
    /// None yet.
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

    /// Starts one more.
    pub(crate) fn begin(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(tokio::spawn(client));
    }

    /// Ends them after what each is at, for which it has that time; what they noted.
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
    /// The time on the clock.
    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// What all of them noted so far, to read and to add to.
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.noted.lock()
    }

    /// True once a client has to end.
    pub(crate) fn is_over(&self) -> bool {
        wait::is_over(&self.stopped)
    }
}

/// The pace of a client: what takes longer delays all that follows.
pub(crate) fn ticks(every: Duration) -> Interval {
    let mut tick = tokio::time::interval(every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

/// What one client met.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    /// Logins that ended in a session.
    pub logins: u64,
    /// Logins that did not: refused, closed on the way, or silent.
    pub failed: Vec<String>,
    /// Sessions whose question was answered by a primary.
    pub answered: u64,
    /// Sessions that ended before their answer, by SQLSTATE or `closed`.
    pub ended: BTreeMap<String, u64>,
    /// Sessions that led to somebody who is no primary.
    pub astray: u64,
}

/// Clients that each go round their own list of ports.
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

    /// Ends the clients after their present connections; what they met, in the order of the lists.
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
