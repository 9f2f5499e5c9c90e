//! Tests whether new clients can log in, which existing sessions do not reveal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use pgha_core::Mono;
use pgha_core::health::Health;
use pgha_guard::clock;
use pgha_postgres::session::{LoginOutcome, log_in, try_login};
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::LocalPostgres;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How many attempts in a row have to go unanswered. A single one proves nothing: this process may
/// have been paused in the middle of it.
const MIN_ATTEMPTS: u32 = 3;
/// A full login reads the catalogs and takes a connection slot, so only every third round makes one
/// while all is well.
const FULL_LOGIN_EVERY: u64 = 3;

/// Consecutive login attempts that a stuck postmaster has not answered.
#[derive(Clone, Debug)]
pub struct LoginHang {
    /// The number of attempts.
    attempts: u32,
    /// When the first attempt began.
    pub since: Mono,
    /// The last attempt's error.
    pub error: String,
}

/// Tests logins until it is dropped.
pub(super) struct LoginProbe {
    hang: watch::Receiver<Option<LoginHang>>,
    is_primary: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl LoginProbe {
    /// Starts probing. Calls `report` with each system error, and with `None` once logins work
    /// again.
    pub(super) fn start(
        server: Arc<LocalPostgres>,
        report: impl Fn(Option<String>) + Send + 'static,
    ) -> Self {
        let (hang_sender, hang) = watch::channel(None);
        let is_primary = Arc::new(AtomicBool::new(false));
        let each_round = Arc::clone(&is_primary);
        let task = tokio::spawn(async move {
            let (mut fails, mut full) = (false, None);
            for round in 1..=u64::MAX {
                tick::next(Health::interval(server.config.primary_hang)).await;
                let is_full = fails || round % FULL_LOGIN_EVERY == 0;
                if !is_full && !each_round.load(Ordering::Relaxed) {
                    continue;
                }
                let began = clock::now();
                let (error, unanswered) = match attempt(&server, is_full, &mut full).await {
                    LoginOutcome::Answered => (None, None),
                    LoginOutcome::Failed(error) => (Some(error), None),
                    LoginOutcome::Unanswered(error) => (None, Some(error)),
                    LoginOutcome::Inconclusive(error) => {
                        tracing::debug!(error, "test login was inconclusive");
                        continue;
                    }
                };
                if std::mem::replace(&mut fails, error.is_some()) || fails {
                    report(error);
                }
                hang_sender.send_modify(|known: &mut Option<LoginHang>| {
                    let before = known.as_ref().map_or((0, began), |s| (s.attempts, s.since));
                    *known = unanswered.map(|error| LoginHang {
                        attempts: before.0 + 1,
                        since: before.1,
                        error: format!("new clients cannot log in: {error}"),
                    });
                });
            }
        });
        Self {
            hang,
            is_primary,
            task,
        }
    }

    /// Sets whether this is a primary, which is tested in every round.
    pub(super) fn set_primary(&self, is_primary: bool) {
        self.is_primary.store(is_primary, Ordering::Relaxed);
    }

    /// Set while the postmaster of a primary is stuck.
    pub(super) fn hang(&self) -> Option<LoginHang> {
        let hang = self.hang.borrow().clone();
        hang.filter(|hang| hang.attempts >= MIN_ATTEMPTS && self.is_primary.load(Ordering::Relaxed))
    }
}

impl Drop for LoginProbe {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Attempts a login. A blocked full login, perhaps waiting for a catalog lock, is kept in `full` so
/// that no second one starts.
async fn attempt(
    server: &LocalPostgres,
    is_full: bool,
    full: &mut Option<BoxFuture<'static, LoginOutcome>>,
) -> LoginOutcome {
    let options = server.session_options();
    let answer = try_login(&options, LOGIN_TIMEOUT).await;
    if answer != LoginOutcome::Answered || !is_full && full.is_none() {
        return answer;
    }
    let login = full.get_or_insert_with(|| Box::pin(async move { log_in(&options).await }));
    let Ok(answer) = timeout(LOGIN_TIMEOUT, login).await else {
        return LoginOutcome::Answered;
    };
    *full = None;
    answer
}
