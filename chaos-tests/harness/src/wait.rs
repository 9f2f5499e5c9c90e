//! Polling with a deadline, and cleanup on Ctrl-C for this crate's binaries.

use std::future::Future;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Bounds of the poll interval. Each poll may start a process, so polling fast for seconds would
/// take CPU from what is being waited for.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The poll interval is the time waited so far divided by this.
const BACKOFF_DIVISOR: u32 = 8;

/// Polls `probe` until it returns `Ok`. After `within`, fails with the last error.
///
/// A probe that outlasts the deadline is cancelled, so a hung probe cannot extend the wait.
pub async fn until<T, F, Fut>(what: &str, within: Duration, mut probe: F) -> anyhow::Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = anyhow::Result<T>>,
{
    let started = Instant::now();
    let mut last = String::from("no answer to the first question");
    while let Some(left) = within.checked_sub(started.elapsed()) {
        match tokio::time::timeout(left, probe()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(reason)) => last = format!("{reason:#}"),
            Err(_) => break,
        }
        let pause =
            (started.elapsed() / BACKOFF_DIVISOR).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        tokio::time::sleep(pause).await;
    }
    anyhow::bail!(
        "waited {:.1} s for {what}; last: {last}",
        within.as_secs_f64()
    )
}

/// As [`until`], for a condition that needs no `await`.
pub async fn until_true(
    what: &str,
    within: Duration,
    mut condition: impl FnMut() -> bool,
) -> anyhow::Result<()> {
    until(what, within, || {
        let holds = condition();
        async move {
            anyhow::ensure!(holds, "not yet");
            Ok(())
        }
    })
    .await
}

/// Returns true if a client was asked to stop, or its owner is gone.
pub fn should_stop(stopped: &watch::Receiver<bool>) -> bool {
    *stopped.borrow() || stopped.has_changed().is_err()
}

/// Runs `work` until SIGINT or SIGTERM. Dropping `work` stops the members that it started.
pub async fn unless_interrupted<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        done = work => done,
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
        _ = terminate.recv() => anyhow::bail!("terminated"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_probe_does_not_stretch_the_wait() {
        let started = Instant::now();
        let answer: anyhow::Result<()> = until("nothing", Duration::from_millis(200), || {
            std::future::pending()
        })
        .await;
        assert!(answer.is_err());
        assert!(started.elapsed() < Duration::from_secs(2));
    }

    #[test]
    fn a_client_without_an_owner_stops() {
        let (stop, stopped) = watch::channel(false);
        assert!(!should_stop(&stopped));
        stop.send_replace(true);
        assert!(should_stop(&stopped));
        let (stop, stopped) = watch::channel(false);
        drop(stop);
        assert!(should_stop(&stopped));
    }

    #[tokio::test]
    async fn the_last_error_is_reported() {
        let answer: anyhow::Result<()> = until("rain", Duration::from_millis(60), || async {
            anyhow::bail!("dry")
        })
        .await;
        let text = answer
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        assert!(text.contains("rain") && text.contains("dry"), "{text}");
    }
}
