//! Aligned sleeps for periodic work. They end at multiples of their period on one clock, so an idle
//! sidecar wakes once for everything that is due: waking costs more than most of that work.

use std::time::Duration;

use pgha_core::Mono;
use pgha_guard::clock;

/// Sleeps until the next multiple of `period`.
pub async fn next(period: Duration) {
    tokio::time::sleep(until_next(period)).await;
}

/// The time until the next multiple of `period`; never zero.
pub fn until_next(period: Duration) -> Duration {
    remaining(clock::now(), period)
}

fn remaining(now: Mono, period: Duration) -> Duration {
    let nanos = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX).max(1);
    Duration::from_nanos(nanos - now.as_nanos() % nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleeps_are_aligned_to_the_period() {
        let period = Duration::from_millis(200);
        let at = |ms: u64| Mono::from_nanos(ms * 1_000_000);
        assert_eq!(remaining(at(1010), period), Duration::from_millis(190));
        assert_eq!(remaining(at(1150), period), Duration::from_millis(50));
        assert_eq!(remaining(at(1200), period), period);
    }
}
