//! When a scrub runs, and when it counts as clean. No clock and no IO.

use std::collections::BTreeSet;
use std::time::Duration;

use pgha_core::integrity::Corruption;

use super::state::ScrubState;

/// Minimum backoff after a scrub that failed or did not explain the checksum failures. The backoff
/// is ten times the scrub's duration.
const BACKOFF_MIN: Duration = Duration::from_secs(10);

/// The longest backoff after a failure, and the interval between scrubs that skip a file.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(600);

/// The signs that may call for an immediate scrub.
#[derive(Default)]
pub(super) struct Evidence {
    /// PostgreSQL's count of checksum failures.
    pub(super) checksum_failures: u64,
    /// The newest backup, if it found corrupt pages.
    pub(super) corrupt_backup: Option<String>,
    /// The corruption that other members report.
    pub(super) elsewhere: BTreeSet<Corruption>,
}

impl Evidence {
    /// Returns true if there is a new sign of corruption here, or another member needs a clean
    /// source for its re-clone.
    pub(super) fn needs_full_scrub(
        &self,
        state: &ScrubState,
        clean_after: &BTreeSet<Corruption>,
    ) -> bool {
        let is_suspect = self.checksum_failures > state.checksum_failures
            || self.corrupt_backup.is_some() && self.corrupt_backup != state.corrupt_backup;
        state.corruption.is_none() && (is_suspect || !self.elsewhere.is_subset(clean_after))
    }
}

/// How a full scrub has ended.
pub(super) struct ScrubResult {
    /// The corruption that other members had reported when the scrub began.
    pub(super) reported_before: BTreeSet<Corruption>,
    pub(super) is_corrupt: bool,
    /// No file was skipped, and the search for missing files succeeded.
    pub(super) is_complete: bool,
    /// The member is backing off, for example because its own corruption has only just disappeared.
    pub(super) is_backing_off: bool,
}

impl ScrubResult {
    /// Updates the cases of corruption after which this member is proven clean. Other members are
    /// re-cloned on that proof (P13).
    pub(super) fn apply_to(self, clean_after: &mut BTreeSet<Corruption>) {
        if self.is_corrupt || !self.is_complete {
            clean_after.clear();
        } else if !self.is_backing_off {
            *clean_after = self.reported_before;
        }
    }
}

/// Returns true if the background scrub is due at `now`, in seconds since 1970. An `interval` of 0
/// turns it off.
pub(super) fn is_background_scrub_due(state: &ScrubState, interval: Duration, now: u64) -> bool {
    // A clock that was set back must not postpone the scrub.
    let age = Duration::from_secs(now.abs_diff(state.verified_at));
    !interval.is_zero() && (age >= interval || state.skipped.is_some())
}

/// The pause after a scrub that took this long, and failed or explained nothing.
pub(super) fn backoff(took: Duration) -> Duration {
    BACKOFF_MIN.max(took * 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proof after a scrub that began after case 2, on a member that was clean after case 1.
    fn proof(change: impl FnOnce(&mut ScrubResult)) -> Vec<u64> {
        let mut result = ScrubResult {
            reported_before: [Corruption(2)].into(),
            is_corrupt: false,
            is_complete: true,
            is_backing_off: false,
        };
        change(&mut result);
        let mut clean_after = [Corruption(1)].into();
        result.apply_to(&mut clean_after);
        clean_after.iter().map(|case| case.0).collect()
    }

    #[test]
    fn only_a_complete_scrub_without_corruption_is_clean() {
        assert_eq!(proof(|_| {}), [2]);
        assert!(proof(|it| it.is_corrupt = true).is_empty());
        assert!(proof(|it| it.is_complete = false).is_empty());
    }

    #[test]
    fn a_scrub_during_the_backoff_proves_nothing_new() {
        assert_eq!(proof(|it| it.is_backing_off = true), [1]);
    }

    #[test]
    fn each_sign_starts_one_full_scrub() {
        let (backup, elsewhere) = (Some("full".to_owned()), BTreeSet::from([Corruption(1)]));
        let scrubbed = ScrubState {
            checksum_failures: 1,
            corrupt_backup: backup.clone(),
            ..ScrubState::default()
        };
        let corrupt = ScrubState {
            corruption: Some(Corruption(2)),
            ..ScrubState::default()
        };
        for evidence in [
            Evidence {
                checksum_failures: 1,
                ..Evidence::default()
            },
            Evidence {
                corrupt_backup: backup,
                ..Evidence::default()
            },
            Evidence {
                elsewhere: elsewhere.clone(),
                ..Evidence::default()
            },
        ] {
            assert!(evidence.needs_full_scrub(&ScrubState::default(), &BTreeSet::new()));
            assert!(!evidence.needs_full_scrub(&scrubbed, &elsewhere));
            assert!(!evidence.needs_full_scrub(&corrupt, &BTreeSet::new()));
        }
    }

    #[test]
    fn the_background_scrub_is_due_by_age_or_after_a_skipped_file() {
        let mut state = ScrubState {
            verified_at: 1000,
            ..ScrubState::default()
        };
        let interval = Duration::from_secs(100);
        let due = [1099, 1100, 900].map(|now| is_background_scrub_due(&state, interval, now));
        assert_eq!(due, [false, true, true]);
        state.skipped = Some("permission denied".to_owned());
        assert!(is_background_scrub_due(&state, interval, 1000));
        assert!(!is_background_scrub_due(&state, Duration::ZERO, 1000));
    }
}
