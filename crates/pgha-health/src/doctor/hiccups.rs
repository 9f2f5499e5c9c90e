//! Proposes `failover_delay_ms` after repeated hiccups.

use jiff::{SignedDuration, Timestamp};
use pgha_core::lease::LeaseTiming;
use pgha_core::report::Hiccup;
use pgha_core::text::human_seconds;

use super::{CheckStatus, Findings};

const WINDOW: SignedDuration = SignedDuration::from_hours(24);
const REPEATED_MIN: usize = 3;
/// Anything longer is an outage, which a failover is meant to end.
const HICCUP_MS_MAX: u64 = 20_000;

pub(super) fn check<'a>(
    hiccups: impl Iterator<Item = &'a Hiccup>,
    timing: LeaseTiming,
    now: Timestamp,
    findings: &mut Findings,
) {
    let is_recent = |it: &&Hiccup| {
        let at = it.at.parse::<Timestamp>();
        at.is_ok_and(|at| now.duration_since(at) < WINDOW)
    };
    let lengths: Vec<u64> = hiccups.filter(is_recent).map(|it| it.ms).collect();
    let Some(&longest) = lengths.iter().max() else {
        let text = "no known loss of contact between the primary and a quorum in the last 24 hours";
        return findings.add(CheckStatus::Ok, "hiccups", text, "");
    };
    let times = match lengths.len() {
        1 => "once".to_owned(),
        count => format!("{count} times"),
    };
    let text = format!(
        "the primary lost contact with a quorum {times} in the last 24 hours, for up to {}",
        human_seconds(longest)
    );
    // 150% of the longest hiccup, so that the next one fits too.
    let needed = lengths.iter().filter(|ms| **ms <= HICCUP_MS_MAX).max();
    let needed = needed.map_or(0, |ms| ms * 3 / 2);
    let tolerated = u64::try_from(timing.failover_after().as_millis()).unwrap_or(u64::MAX);
    if lengths.len() < REPEATED_MIN || needed <= tolerated {
        return findings.add(CheckStatus::Ok, "hiccups", &text, "");
    }
    let tolerated = human_seconds(tolerated);
    let text = format!("{text}; a failover begins after {tolerated}");
    let hint = format!(
        "run `pgha-ctl settings set failover_delay_ms={}` to tolerate such outages; unlike \
         raising lease_ms, this does not increase data loss",
        needed.next_multiple_of(1000)
    );
    findings.add(CheckStatus::Warning, "hiccups", &text, &hint);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(lengths: &[u64], hours_ago: i64, delay_ms: u64) -> String {
        let now = Timestamp::now();
        let hiccup = |&ms: &u64| Hiccup {
            at: (now - SignedDuration::from_hours(hours_ago)).to_string(),
            ms,
            epoch: 1,
        };
        let hiccups: Vec<_> = lengths.iter().map(hiccup).collect();
        let timing = LeaseTiming::from_millis(1500).expect("valid");
        let mut findings = Findings::default();
        let timing = timing.with_failover_delay(delay_ms);
        check(hiccups.iter(), timing, now, &mut findings);
        findings.0.remove(0).way_out
    }

    #[test]
    fn repeated_hiccups_get_a_delay_that_covers_them() {
        let proposed = hint(&[600, 1400, 25_000], 1, 0);
        assert!(proposed.contains("failover_delay_ms=3000`"), "{proposed}");
        assert_eq!(hint(&[600, 1400, 900], 1, 3000), "", "it is set");
        assert_eq!(hint(&[600, 1400, 900], 25, 0), "", "they are old");
        assert_eq!(hint(&[1400, 900], 1, 0), "", "they are few");
        assert_eq!(hint(&[500, 500, 500], 1, 0), "", "they are short");
    }
}
