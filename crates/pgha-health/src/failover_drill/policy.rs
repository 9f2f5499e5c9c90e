//! When a failover drill may run. No clock and no IO.

use std::time::Duration;

use pgha_core::drill::Switchover;
use pgha_core::report::MemberReport;
use pgha_core::{ClusterState, MemberName};

/// How long the write rate is measured before a scheduled drill.
pub(super) const QUIET_PERIOD: Duration = Duration::from_secs(60);
/// A drill that has waited this long is a warning. Most clusters have a quiet minute each night.
pub(super) const OVERDUE_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns true if the setting `rehearse` asks for a drill at `now`, in seconds since 1970.
pub(super) fn is_due(state: &ClusterState, now: u64) -> bool {
    let last = state.drill.as_ref().map_or(0, |last| last.at);
    let interval = state.settings.rehearse.seconds();
    interval.is_some_and(|interval| now >= last + interval)
}

/// Why a drill cannot run now.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Busy {
    #[error("the cluster is paused: run `pgha-ctl resume` first")]
    Paused,
    #[error("an upgrade is in progress: finish it first")]
    Upgrade,
    #[error("{0}: {1}; wait for it to finish")]
    Backup(MemberName, String),
    #[error("{0} is already running a failover drill: wait for it to finish")]
    Drill(MemberName),
    #[error("the write load is too high ({0} transactions per second)")]
    Writes(u64),
}

/// Checks that no other operation is under way. `other_drill` is another member that runs a drill.
pub(super) fn check_idle(
    state: &ClusterState,
    reports: &[&MemberReport],
    other_drill: Option<MemberName>,
) -> Result<(), Busy> {
    if state.paused {
        return Err(Busy::Paused);
    }
    let is_rollout = reports
        .windows(2)
        .any(|two| two[0].version != two[1].version);
    if state.upgrade.is_some() || is_rollout {
        return Err(Busy::Upgrade);
    }
    let backup = reports.iter().find_map(|report| {
        let activity = report.backup.as_ref()?.runs.clone()?;
        Some(Busy::Backup(report.name.clone(), activity))
    });
    backup
        .or_else(|| other_drill.map(Busy::Drill))
        .map_or(Ok(()), Err)
}

/// Checks the number of write transactions during [`QUIET_PERIOD`] against `rehearse.max_writes`.
pub(super) fn check_quiet(transactions: u64, rate_max: u64) -> Result<(), Busy> {
    match transactions / QUIET_PERIOD.as_secs() {
        rate if rate > rate_max => Err(Busy::Writes(rate)),
        _ => Ok(()),
    }
}

/// Returns true if the drill may go on to the next member: every active application has reconnected
/// so far.
pub(super) fn may_continue(switchovers: &[Switchover]) -> bool {
    switchovers
        .iter()
        .flat_map(|it| &it.missing)
        .all(|application| application.was_idle)
}

#[cfg(test)]
mod tests {
    use pgha_core::drill::{Application, DrillReport};
    use pgha_core::report::BackupReport;

    use super::*;
    use crate::initial_report;

    #[test]
    fn a_drill_is_due_one_interval_after_the_last() {
        const WEEK: u64 = 7 * 86_400;
        let mut state = ClusterState::default();
        assert!(!is_due(&state, 100 * WEEK));
        state.settings.set("rehearse", "weekly").unwrap();
        assert!(is_due(&state, 100 * WEEK));
        state.drill = Some(DrillReport {
            at: 100 * WEEK,
            ..DrillReport::default()
        });
        assert!(!is_due(&state, 101 * WEEK - 1));
        assert!(is_due(&state, 101 * WEEK));
    }

    #[test]
    fn a_drill_waits_for_other_operations() {
        let (mut state, n1, mut n2) = (
            ClusterState::default(),
            initial_report("n1"),
            initial_report("n2"),
        );
        assert_eq!(check_idle(&state, &[&n1, &n2], None), Ok(()));
        assert_eq!(
            check_idle(&state, &[], Some("n2".into())),
            Err(Busy::Drill("n2".into()))
        );
        n2.backup = Some(BackupReport {
            runs: Some("a backup runs".to_owned()),
            ..BackupReport::default()
        });
        assert!(matches!(
            check_idle(&state, &[&n1, &n2], None),
            Err(Busy::Backup(..))
        ));
        n2.version = "9.9.9".to_owned();
        assert_eq!(check_idle(&state, &[&n1, &n2], None), Err(Busy::Upgrade));
        state.paused = true;
        assert_eq!(check_idle(&state, &[], None), Err(Busy::Paused));
    }

    #[test]
    fn a_scheduled_drill_waits_for_a_quiet_minute() {
        assert_eq!(check_quiet(600, 10), Ok(()));
        assert_eq!(check_quiet(660, 10), Err(Busy::Writes(11)));
    }

    #[test]
    fn a_drill_stops_when_an_active_application_does_not_reconnect() {
        let lost = |was_idle| Switchover {
            missing: vec![Application {
                was_idle,
                ..Application::default()
            }],
            ..Switchover::default()
        };
        assert!(may_continue(&[Switchover::default(), lost(true)]));
        assert!(!may_continue(&[lost(false), Switchover::default()]));
    }
}
