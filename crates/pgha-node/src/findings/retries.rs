//! Notices steps that keep failing, and spaces out their retries.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::Mono;
use pgha_core::report::Finding;
use pgha_core::text::single_line;

/// A restart of PostgreSQL or an election explains fewer failures, or a shorter time.
const FAILURES_MIN: u32 = 5;
const DURATION_MIN: Duration = Duration::from_secs(10);
/// A step that has not been tried for this long is no longer needed.
const EXPIRY: Duration = Duration::from_secs(30);
const DELAY_MIN: Duration = Duration::from_millis(10);
const DELAY_MAX: Duration = Duration::from_secs(2);

/// The steps whose last attempt failed, by the words that follow "could not".
#[derive(Default)]
pub(super) struct Retries(BTreeMap<&'static str, Failures>);

struct Failures {
    count: u32,
    first: Mono,
    last: Mono,
    error: String,
}

impl Failures {
    fn persist(&self, now: Mono) -> bool {
        self.count >= FAILURES_MIN
            && self.last >= self.first + DURATION_MIN
            && now < self.last + EXPIRY
    }
}

impl Retries {
    /// Records an attempt, and logs its error once it persists. Returns the delay before the next
    /// attempt, which doubles with each failure.
    pub(super) fn record(
        &mut self,
        step: &'static str,
        error: Option<String>,
        now: Mono,
    ) -> Duration {
        let before = self.0.remove(step).filter(|it| now < it.last + EXPIRY);
        let Some(error) = error else {
            return Duration::ZERO;
        };
        let failures = Failures {
            count: before.as_ref().map_or(1, |it| it.count.saturating_add(1)),
            first: before.as_ref().map_or(now, |it| it.first),
            last: now,
            error: single_line(&error),
        };
        if failures.persist(now) && !before.is_some_and(|it| it.persist(now)) {
            tracing::warn!(error = failures.error, "could not {step}; still retrying");
        }
        let delay = DELAY_MIN.saturating_mul(2_u32.saturating_pow(failures.count - 1));
        self.0.insert(step, failures);
        delay.min(DELAY_MAX)
    }

    /// A finding for each failure that persists.
    pub(super) fn findings(&self, now: Mono) -> impl Iterator<Item = (String, Finding)> {
        let persistent = self.0.iter().filter(move |(_, it)| it.persist(now));
        persistent.map(|(step, failures)| {
            let finding = Finding {
                text: format!("could not {step}: {}", failures.error),
                hint: "pgha keeps retrying; remove the cause that the error names".to_owned(),
            };
            (format!("retry to {step}"), finding)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_persistent_error_backs_off_and_is_quoted_until_it_ends() {
        let (mut retries, mut now, mut attempts) = (Retries::default(), Mono::ZERO, 0);
        while retries.findings(now).count() == 0 {
            now = now + retries.record("write", Some("too large".to_owned()), now);
            attempts += 1;
        }
        assert!(now >= Mono::ZERO + DURATION_MIN && attempts < 15);
        let (_, finding) = retries.findings(now).next().unwrap();
        assert_eq!(finding.text, "could not write: too large");
        assert_eq!(retries.findings(now + EXPIRY).count(), 0);
        assert_eq!(retries.record("write", None, now), Duration::ZERO);
        assert_eq!(retries.findings(now).count(), 0);
    }
}
