//! Backoff for unreachable sidecars: one held client retries on behalf of all.
//!
//! Thousands of clients may wait while the primary's host is down. If each retried on its own, they
//! would use up the CPU and descriptors of the host that is about to become primary.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::Epoch;
use tokio::time::Instant;

/// The initial delay after a failed attempt; doubles up to the maximum while nothing changes.
pub(crate) const RETRY_FIRST: Duration = Duration::from_millis(20);
pub(crate) const RETRY_MAX: Duration = Duration::from_millis(500);

/// The addresses whose last connection failed, each for the epoch in which it was tried.
#[derive(Debug, Default)]
pub(crate) struct Unreachable(Mutex<BTreeMap<(String, Epoch), Failure>>);

#[derive(Debug)]
struct Failure {
    why: String,
    /// When the next client may try.
    retry_at: Instant,
    backoff: Duration,
    /// Whether a client is currently retrying.
    in_progress: bool,
}

impl Unreachable {
    /// Lets a client start an attempt of at most `within`, or returns why the last attempt failed.
    pub(crate) fn begin_attempt(
        &self,
        address: &str,
        epoch: Epoch,
        now: Instant,
        within: Duration,
    ) -> Result<(), String> {
        match self.0.lock().get_mut(&(address.to_owned(), epoch)) {
            Some(failure) if now < failure.retry_at => Err(failure.why.clone()),
            Some(failure) => {
                failure.retry_at = now + within;
                failure.in_progress = true;
                Ok(())
            }
            None => Ok(()),
        }
    }

    pub(crate) fn record_failure(&self, address: &str, epoch: Epoch, now: Instant, why: &str) {
        let mut failures = self.0.lock();
        // An epoch that is over is not asked for again.
        failures.retain(|(_, known), _| *known >= epoch);
        let failure = failures
            .entry((address.to_owned(), epoch))
            .or_insert_with(|| Failure {
                why: String::new(),
                retry_at: now,
                backoff: RETRY_FIRST / 2,
                in_progress: true,
            });
        why.clone_into(&mut failure.why);
        // Clients that began before the first failure fail after it, and are no reason to wait
        // longer.
        if std::mem::take(&mut failure.in_progress) {
            failure.backoff = (failure.backoff * 2).min(RETRY_MAX);
            failure.retry_at = now + failure.backoff;
        }
    }

    /// Clears the failure of an address. Returns whether it had one.
    pub(crate) fn record_success(&self, address: &str, epoch: Epoch) -> bool {
        let mut failures = self.0.lock();
        !failures.is_empty() && failures.remove(&(address.to_owned(), epoch)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_secs(2);

    #[test]
    fn one_client_tries_for_all() {
        let unreachable = Unreachable::default();
        let turn = |epoch, now| unreachable.begin_attempt("n1:7400", Epoch(epoch), now, WITHIN);
        let began = Instant::now();
        assert_eq!(turn(1, began), Ok(()));
        assert_eq!(turn(1, began), Ok(()), "until one of them has failed");
        unreachable.record_failure("n1:7400", Epoch(1), began, "refused");
        unreachable.record_failure("n1:7400", Epoch(1), began, "refused");
        assert_eq!(turn(1, began), Err("refused".to_owned()));
        assert_eq!(turn(2, began), Ok(()), "a new primary there is another one");

        let later = began + RETRY_FIRST;
        assert_eq!(turn(1, later), Ok(()));
        assert_eq!(turn(1, later), Err("refused".to_owned()), "one tries");
        assert_eq!(
            turn(1, later + WITHIN),
            Ok(()),
            "its client may have left meanwhile"
        );
        unreachable.record_failure("n1:7400", Epoch(1), later, "silent");
        assert_eq!(turn(1, later + RETRY_FIRST), Err("silent".to_owned()));
        assert_eq!(turn(1, later + 2 * RETRY_FIRST), Ok(()));

        assert!(unreachable.record_success("n1:7400", Epoch(1)));
        assert!(!unreachable.record_success("n1:7400", Epoch(1)));
        assert_eq!(turn(1, later), Ok(()));
    }
}
