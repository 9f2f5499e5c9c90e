//! A member's decisions about its shadow instance. They need no clock and no IO.

use std::collections::BTreeMap;

use pgha_core::Lsn;
use pgha_core::major_upgrade::{ComparisonRequest, ShadowState, Stage, Upgrade};

/// Consecutive failed attempts after which the shadow instance is abandoned. A restart of the
/// primary causes fewer.
const FAILURES_MAX: u32 = 60;
/// The limit for consecutive failed attempts that have cloned the data.
const CLONES_MAX: u32 = 3;

/// A consumer skips everything before its own position, so the shadow's WAL has to stay ahead of
/// the primary's: initially by 256 TiB.
pub(crate) const WAL_AHEAD: u64 = 1 << 48;
/// The shadow's head start in transaction ID epochs. The primary uses IDs that the shadow does not,
/// for savepoints and rollbacks.
const EPOCHS_AHEAD: u64 = 16;
/// With a smaller head start than this, the epoch is raised again.
const IDS_AHEAD_MIN: u64 = 1 << 30;

/// For each PostgreSQL major version, the first pgBackRest 2.x minor version that supports it.
const BACKREST_SINCE: [(u32, u32); 6] =
    [(14, 34), (15, 41), (16, 46), (17, 53), (18, 55), (19, 60)];

/// The planners of two versions count a little differently. A plan is worse if it costs this many
/// times as much.
const WORSE_BY: f64 = 2.0;
/// A worse plan also has to cost at least this much more, roughly in pages.
const WORSE_MIN: f64 = 10.0;

/// Counts the attempts since the shadow instance last kept up.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    failures: u32,
    clones: u32,
}

impl Attempts {
    /// Records a failure in this state. Returns true if another attempt is allowed.
    pub(crate) fn retry(&mut self, state: ShadowState, has_cloned: bool) -> bool {
        if state != ShadowState::Building {
            *self = Self::default();
        }
        self.failures += 1;
        self.clones += u32::from(has_cloned);
        self.failures < FAILURES_MAX && self.clones < CLONES_MAX
    }
}

/// The state of a running shadow instance. `handover` and `prepared` are the Raft indexes of the
/// current handover and of the one that the shadow is prepared for. While the primary stops, a
/// lagging subscriber still attempts the cutover proof.
pub(crate) fn shadow_state(
    lags: bool,
    is_cutover: bool,
    handover: Option<u64>,
    prepared: Option<u64>,
) -> ShadowState {
    match handover {
        Some(index) if !lags && prepared == handover => ShadowState::Ready(index),
        _ if lags && !is_cutover => ShadowState::Building,
        _ => ShadowState::Following,
    }
}

/// The comparison request that the subscriber has to answer. Comparing while the cutover has to
/// wait is useless, because the end of the wait renews the request.
pub(crate) fn open_request(
    upgrade: &Upgrade,
    is_paused: bool,
    answered: Option<u64>,
) -> Option<ComparisonRequest> {
    let waits = is_paused || upgrade.deferred;
    let is_due = upgrade.stage == Stage::Switching || upgrade.stage == Stage::Preparing && !waits;
    upgrade
        .comparison
        .filter(|it| is_due && Some(it.index) != answered)
}

/// Returns true if the shadow's next transaction ID is safely above the primary's.
pub(crate) const fn ids_are_ahead(shadow: u64, primary: u64) -> bool {
    shadow.saturating_sub(primary) >= IDS_AHEAD_MIN
}

/// The WAL position and epoch with which a shadow continues, given the position and next
/// transaction ID of both servers.
pub(crate) fn head_start(shadow: (Lsn, u64), primary: (Lsn, u64)) -> (Lsn, u64) {
    let (position, id) = (shadow.0.max(primary.0), shadow.1.max(primary.1));
    (
        Lsn(position.0.saturating_add(WAL_AHEAD)),
        (id >> 32) + EPOCHS_AHEAD,
    )
}

/// Returns true if a subscriber would catch up: in `seconds` it has applied more WAL than was
/// written, or lags by less than a second.
pub(crate) const fn keeps_up(seconds: u64, written: u64, applied: u64, lag: u64) -> bool {
    applied > written || lag.saturating_mul(seconds) <= written
}

/// The parameters that the primary has to change for logical replication, if it needs `slots` in
/// all.
pub(crate) fn needed_parameters(
    wal_level: &str,
    slots: u32,
    limits: &BTreeMap<String, u32>,
) -> Vec<(&'static str, String)> {
    let level = (wal_level != "logical").then(|| ("wal_level", "logical".to_owned()));
    let names = ["max_replication_slots", "max_wal_senders"].into_iter();
    let low = names.filter(|name| limits.get(*name).is_some_and(|limit| *limit < slots));
    level
        .into_iter()
        .chain(low.map(|name| (name, (slots + 5).to_string())))
        .collect()
}

/// A pgBackRest that is older than PostgreSQL can neither archive its WAL nor back it up. `printed`
/// is its `version` output.
pub(crate) fn backrest_obstacle(printed: &str, major: u32) -> Option<String> {
    let (_, since) = BACKREST_SINCE
        .into_iter()
        .find(|(known, _)| *known == major)?;
    let version = printed.trim().strip_prefix("pgBackRest 2.")?;
    let own: u32 = version
        .split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()?;
    (own < since).then(|| {
        format!(
            "pgBackRest 2.{version} does not support PostgreSQL {major}: install 2.{since} or later"
        )
    })
}

pub(crate) fn is_worse_plan(cost_before: f64, cost_after: f64) -> bool {
    cost_after >= (cost_before * WORSE_BY).max(cost_before + WORSE_MIN)
}

#[cfg(test)]
mod tests {
    use pgha_core::major_upgrade::RowCheck;

    use super::*;

    #[test]
    fn the_data_is_cloned_at_most_three_times_in_a_row() {
        let attempts = |has_cloned| {
            let mut attempts = Attempts::default();
            (1..100).find(|_| !attempts.retry(ShadowState::Building, has_cloned))
        };
        assert_eq!([attempts(true), attempts(false)], [Some(3), Some(60)]);
        let mut attempts = Attempts::default();
        assert!((0..100).all(|_| attempts.retry(ShadowState::Following, true)));
    }

    #[test]
    fn a_shadow_is_ready_only_for_the_handover_that_it_has_prepared() {
        assert_eq!(
            shadow_state(false, true, Some(7), Some(7)),
            ShadowState::Ready(7)
        );
        assert_eq!(
            shadow_state(false, true, Some(7), Some(6)),
            ShadowState::Following
        );
        assert_eq!(
            shadow_state(true, true, Some(7), Some(7)),
            ShadowState::Following
        );
        assert_eq!(shadow_state(true, false, None, None), ShadowState::Building);
        assert_eq!(
            shadow_state(false, false, None, None),
            ShadowState::Following
        );
    }

    #[test]
    fn a_request_is_open_until_it_is_answered_or_withdrawn() {
        let is_open = |stage, is_paused, answered| {
            let upgrade = Upgrade {
                index: 1,
                serves: 15,
                other: 18,
                primary: "n1".into(),
                subscriber: "n2".into(),
                in_place: false,
                stage,
                tries: 0,
                former: None,
                comparison: Some(ComparisonRequest {
                    index: 5,
                    rows: RowCheck::DEFAULT,
                }),
                rehearsal: false,
                deferred: false,
                accepted: pgha_core::major_upgrade::AcceptedDifferences::default(),
            };
            open_request(&upgrade, is_paused, answered).is_some()
        };
        assert!(is_open(Stage::Preparing, false, Some(4)) && is_open(Stage::Switching, true, None));
        assert!(!is_open(Stage::Preparing, false, Some(5)));
        assert!(!is_open(Stage::Preparing, true, None) && !is_open(Stage::Switched, false, None));
    }

    #[test]
    fn the_head_start_is_ahead_of_both_servers_whatever_the_32_bit_counter_is() {
        for (shadow, primary) in [(3, u64::from(u32::MAX)), (3, 40 << 32), (40 << 32, 3)] {
            let (position, epoch) = head_start((Lsn(shadow), shadow), (Lsn(primary), primary));
            assert!(ids_are_ahead(epoch << 32, shadow.max(primary)));
            assert!(position.0 >= shadow.max(primary) + WAL_AHEAD);
        }
        assert!(!ids_are_ahead(1000, 900) && !ids_are_ahead(900, 1000));
    }

    #[test]
    fn a_subscriber_keeps_up_unless_its_lag_stays_or_grows() {
        assert!(
            keeps_up(30, 0, 0, 0)
                && keeps_up(30, 3000, 2990, 10)
                && keeps_up(30, 3000, 4000, 90_000)
        );
        assert!(!keeps_up(30, 3000, 2000, 1000) && !keeps_up(30, 0, 0, 1000));
    }

    #[test]
    fn only_parameters_that_are_too_low_are_changed() {
        let limits = [
            ("max_replication_slots".to_owned(), 10),
            ("max_wal_senders".to_owned(), 60),
        ]
        .into();
        assert_eq!(needed_parameters("logical", 10, &limits), []);
        let expected = [
            ("wal_level", "logical".to_owned()),
            ("max_replication_slots", "60".to_owned()),
        ];
        assert_eq!(needed_parameters("replica", 55, &limits), expected);
    }

    #[test]
    fn an_older_pgbackrest_is_an_obstacle() {
        assert!(
            backrest_obstacle("pgBackRest 2.54.2\n", 18).is_some_and(|text| text.contains("2.55"))
        );
        assert_eq!(backrest_obstacle("pgBackRest 2.55dev", 18), None);
    }

    #[test]
    fn a_cheap_plan_may_double_its_cost() {
        assert!(
            is_worse_plan(100.0, 200.0) && !is_worse_plan(100.0, 199.0) && !is_worse_plan(1.0, 8.0)
        );
    }
}
