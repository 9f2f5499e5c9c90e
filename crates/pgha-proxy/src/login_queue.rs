//! Paces the logins to this host's PostgreSQL.
//!
//! The postmaster forks for one connection at a time. Logins wait here instead of in its listen
//! queue, where it would also fork for clients that have left, and where cancel requests and
//! standbys would wait behind them.

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use crate::limits::Limits;
use crate::stats::{Gauge, Stats, count};

/// A login that PostgreSQL has not answered by then may be waiting for a lock or a script, which
/// must not hold up the others.
const TURN_MAX: Duration = Duration::from_millis(500);

/// Too many logins are waiting.
pub(crate) struct QueueFull;

/// A first-in, first-out queue.
pub(crate) struct LoginQueue {
    turns: Semaphore,
    waiting_max: usize,
}

impl LoginQueue {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            turns: Semaphore::new(limits.concurrent_logins),
            waiting_max: limits.queued_max,
        }
    }

    /// Waits for a turn. Dropping the future leaves the queue.
    pub(crate) async fn enter(&self, stats: &Stats) -> Result<Turn<'_>, QueueFull> {
        let permit = match self.turns.try_acquire() {
            Ok(permit) => permit,
            Err(_) => {
                let queued = Gauge::enter_below(&stats.queued_now, self.waiting_max);
                let _queued = queued.ok_or(QueueFull)?;
                count(&stats.queued_total);
                self.turns.acquire().await.map_err(|_| QueueFull)?
            }
        };
        Ok(Turn {
            _permit: permit,
            until: Instant::now() + TURN_MAX,
        })
    }
}

/// The right to send one login to PostgreSQL.
pub(crate) struct Turn<'a> {
    _permit: SemaphorePermit<'a>,
    until: Instant,
}

impl Turn<'_> {
    /// Holds the turn until PostgreSQL's first `response`. That does not depend on the client, so a
    /// client that stalls keeps no turn.
    pub(crate) async fn hold_until<T>(self, response: impl Future<Output = T>) -> T {
        let mut response = std::pin::pin!(response);
        tokio::select! {
            response = &mut response => return response,
            () = sleep_until(self.until) => drop(self),
        }
        response.await
    }
}
