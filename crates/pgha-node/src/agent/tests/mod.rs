//! Feeds the agent individual events and actions without running its loop.

mod rig;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pgha_core::Mono;
use pgha_core::decide::{Action, LeaseView, StopMode, Tree};
use pgha_core::lease::{Hold, LeaseTiming, TreeDeadlines};
use pgha_guard::{self as guard, BoardDeadline, EmptyCause, EmptyReport, clock};
use pgha_raft::StateView;

use self::rig::{EPOCH, Rig};
use super::Event;
use crate::fixtures::{TEST_TIMEOUT, promotion};
use crate::postgres::{CLIENTS_FIRST_DELAY, ProbeReport};

/// A deadline that never passes.
const LATER: Mono = Mono::NEVER;

/// Other commands may be refused merely because the earlier start has not reached the guard yet. A
/// PostgreSQL that is about to run must not count as absent.
#[tokio::test]
async fn only_a_refused_start_is_a_failed_start() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    for command in ["ack", "assume", "empty", "route", "signal"] {
        rig.refuse_command(command);
        let local = &rig.agent.local;
        assert!(local.run.starting, "{command}");
        assert!(matches!(local.tree, Tree::Primary { .. }), "{command}");
        assert_eq!(local.faults.start.count, 0, "{command}");
    }
    rig.refuse_command("start");
    let local = &rig.agent.local;
    assert!(!local.run.starting);
    assert_eq!(local.tree, Tree::Empty);
    assert_eq!(local.faults.start.count, 1);
}

/// The guard refuses a route that overtakes the start, and would release to outdated members.
#[tokio::test]
async fn the_route_is_sent_again_once_the_primary_has_started() {
    let mut rig = Rig::new().await;
    let commands = rig.record_commands();
    rig.start_primary();
    rig.report_started();
    let deadline = Instant::now() + TEST_TIMEOUT;
    let read = || std::fs::read(&commands).unwrap_or_default();
    while !String::from_utf8_lossy(&read()).contains("{\"route\":") {
        assert!(Instant::now() < deadline, "no route was sent");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn refusal_does_not_mark_a_running_tree_as_empty() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.report_started();
    rig.refuse_command("start");
    let local = &rig.agent.local;
    assert!(matches!(local.tree, Tree::Primary { .. }));
    assert_eq!(local.faults.start.count, 0);
}

/// Forgetting the guard after the first failure would leave a tree that is never proven empty.
#[tokio::test]
async fn killing_a_dead_guards_tree_is_retried() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.report_started();
    rig.agent.kill_guard();
    let killed = rig.next_event().await;
    assert!(matches!(killed, Event::Emptied(Ok(()))), "{killed:?}");

    // Simulates a process that survives SIGKILL, which no test can create.
    rig.agent
        .handle_event(Event::Emptied(Err("it is left".to_owned())));
    assert!(rig.agent.guard.is_some(), "forgotten with its tree");
    assert!(rig.agent.in_flight.killing_guard, "not tried again");
    assert!(matches!(rig.agent.local.tree, Tree::Primary { .. }));

    rig.handle_next_event().await;
    assert!(rig.agent.guard.is_none());
    assert!(!rig.agent.in_flight.killing_guard);
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// The first start hung in a write, and fails when the next guard already runs a tree.
#[tokio::test]
async fn late_start_failure_of_a_killed_guard_is_ignored() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    let first = rig.agent.guard_number;
    rig.agent.kill_guard();
    rig.handle_next_event().await;

    rig.start_primary();
    let late = Event::StartFailed(first, "broken pipe".to_owned());
    rig.agent.handle_event(late);
    assert!(matches!(rig.agent.local.tree, Tree::Primary { .. }));
    rig.fail_start();
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// A standby's guard has no deadline to miss. If it stalled, the standby would be `stopping`
/// forever.
#[tokio::test]
async fn a_guard_that_does_not_kill_is_killed() {
    let mut rig = Rig::new().await;
    rig.run_standby();
    rig.stop(StopMode::Kill);
    rig.agent.check_guard();
    assert!(!rig.agent.in_flight.killing_guard, "too early");
    assert!(
        rig.agent.next_guard_check < Mono::NEVER,
        "nobody looks again"
    );

    let long_ago = clock::now() - Duration::from_secs(6);
    rig.agent.local.run.stopping = Some((StopMode::Kill, long_ago));
    rig.agent.in_flight.stuck = true;
    rig.agent.check_guard();
    assert!(!rig.agent.in_flight.killing_guard, "it does what it can");

    rig.agent.in_flight.stuck = false;
    rig.agent.check_guard();
    rig.handle_next_event().await;
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// The old guard's last events are still queued when the next guard already runs a tree.
#[tokio::test]
async fn late_events_of_a_killed_guard_are_ignored() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.report_started();
    rig.agent.kill_guard();
    let killed = rig.next_event().await;
    let old_guard = rig.agent.guard_number;
    rig.agent.handle_event(killed);

    rig.start_primary();
    rig.report_started();
    rig.agent.handle_event(Event::Guard(old_guard, empty()));
    assert!(matches!(rig.agent.local.tree, Tree::Primary { .. }));
    rig.send_guard_event(empty());
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// A promotion whose tree no guard has assumed never opens, and its lease would block all other
/// members.
#[tokio::test]
async fn guard_unresponsive_during_promotion_is_killed() {
    let mut rig = Rig::new().await;
    rig.guard.board().set_lease(Duration::from_millis(60));
    rig.run_standby();
    rig.agent.check_guard();
    assert!(
        !rig.agent.in_flight.killing_guard,
        "a standby's guard may be slow"
    );

    rig.agent.execute(&Action::HoldLease(EPOCH));
    rig.agent.execute(&Action::Assume(EPOCH));
    let begun = Instant::now();
    while !rig.agent.in_flight.killing_guard {
        assert!(begun.elapsed() < TEST_TIMEOUT, "it is waited for");
        tokio::time::sleep(Duration::from_millis(5)).await;
        rig.agent.check_guard();
    }
    rig.handle_next_event().await;
    assert_eq!(rig.agent.local.tree, Tree::Empty);
    assert_eq!(rig.agent.in_flight.assuming, None);
}

fn empty() -> guard::Event {
    guard::Event::Empty(EmptyReport {
        epoch: EPOCH,
        secret: None,
        cause: EmptyCause::PostmasterExited,
        seen_at: clock::now(),
        seen_to_fenced_us: 1,
        seen_to_empty_us: 2,
    })
}

#[tokio::test]
async fn forced_shutdown_escalates_a_fast_stop_to_kill() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.report_started();
    rig.stop(StopMode::Fast);
    assert_eq!(rig.stopping(), Some(StopMode::Fast));
    rig.agent.handle_event(Event::ForceShutdown);
    assert_eq!(rig.stopping(), Some(StopMode::Kill));
}

/// During the start there is nothing to kill yet, and no third shutdown request will come.
#[tokio::test]
async fn forced_shutdown_during_a_start_kills_once_started() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.agent.handle_event(Event::ForceShutdown);
    assert_eq!(rig.stopping(), None);
    rig.report_started();
    assert_eq!(rig.stopping(), Some(StopMode::Kill));
}

#[tokio::test]
async fn stop_during_a_start_is_left_to_the_next_decision() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.stop(StopMode::Immediate);
    rig.report_started();
    assert_eq!(rig.stopping(), None);
}

impl Rig {
    /// Reports a silence that is longer or shorter than a primary's hang timeout.
    fn report_silence(&mut self, for_too_long: bool) {
        let hang = self.agent.context.node.config.primary_hang;
        let silent = if for_too_long { hang * 2 } else { hang / 2 };
        self.send_probe_report(ProbeReport::Silent {
            is_timeout: true,
            since: clock::now() - silent,
            error: "no answer".to_owned(),
        });
    }

    fn send_probe_report(&mut self, report: ProbeReport) {
        self.agent.handle_event(Event::Probe(report));
    }

    /// The hung flag as seen by decisions and by the lease.
    fn hung_flags(&self) -> [bool; 2] {
        let shared = &self.agent.context.holder;
        [
            self.agent.local.run.hung,
            shared.hung.load(Ordering::Acquire),
        ]
    }
}

/// If the lease expires during a start, a stop command would arrive before the start. So the guard
/// has to refuse the start, based on the board that it reads then.
#[tokio::test]
async fn a_start_keeps_its_deadline_only_with_its_lease() {
    let timing = LeaseTiming::from_millis(1500).expect("the default");
    let (fast, immediate) = (StopMode::Fast, StopMode::Immediate);
    for (lease, runs, mode, kill_at, stopping) in [
        // The stop command itself waits until there is something to stop.
        (None, false, immediate, Mono::ZERO, None),
        (Some(EPOCH.next()), false, immediate, Mono::ZERO, None),
        (Some(EPOCH), false, fast, LATER, None),
        // A tree that runs may be reinstated until then.
        (None, true, fast, LATER, Some(fast)),
    ] {
        let mut rig = Rig::new().await;
        assert!(
            rig.guard
                .board()
                .set_deadlines(EPOCH, TreeDeadlines::kill_at(LATER))
        );
        rig.start_primary();
        if let Some(epoch) = lease {
            rig.agent.local.lease = LeaseView {
                epoch,
                hold: Hold::Held(timing.deadlines(clock::now())),
                ..LeaseView::default()
            };
        }
        if runs {
            rig.report_started();
        }
        rig.stop(mode);
        let epoch = EPOCH;
        let tree = TreeDeadlines::kill_at(kill_at);
        let expected = BoardDeadline { epoch, tree };
        let case = format!("the lease of {lease:?}, runs: {runs}");
        assert_eq!(rig.guard.board().deadline(), Some(expected), "{case}");
        assert_eq!(rig.stopping(), stopping, "{case}");
    }
}

#[tokio::test]
async fn only_a_response_clears_the_hung_state() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.report_started();
    rig.report_silence(false);
    assert_eq!(rig.hung_flags(), [false; 2]);
    rig.report_silence(true);
    assert_eq!(rig.hung_flags(), [true; 2]);
    rig.report_silence(false);
    assert_eq!(
        rig.hung_flags(),
        [true; 2],
        "a younger silence is no answer"
    );

    rig.send_probe_report(ProbeReport::Answer(Box::default(), None));
    assert_eq!(rig.hung_flags(), [false; 2]);

    // Exhausted connection slots are not a hang.
    rig.report_silence(true);
    rig.send_probe_report(ProbeReport::Refusal(
        "sorry, too many clients already".to_owned(),
    ));
    assert_eq!(rig.hung_flags(), [false; 2]);
    let shown = "PostgreSQL reports: sorry, too many clients already";
    assert_eq!(rig.agent.refusal_detail().as_deref(), Some(shown));
    rig.send_probe_report(ProbeReport::Answer(Box::default(), None));
    assert_eq!(rig.agent.refusal_detail(), None);
}

/// Otherwise this member would not get the lease for its next epoch.
#[tokio::test]
async fn hung_state_does_not_carry_over_to_the_next_run() {
    let mut rig = Rig::new().await;
    rig.start_primary();
    rig.report_started();
    rig.report_silence(true);
    rig.fail_start();
    assert_eq!(rig.hung_flags(), [false; 2]);
    rig.report_silence(true);
    assert_eq!(rig.hung_flags(), [false; 2], "told late");
    rig.start_primary();
    assert_eq!(rig.hung_flags(), [false; 2]);
}

#[tokio::test]
async fn reload_is_delayed_on_opening_and_immediate_on_closing() {
    let mut rig = Rig::new().await;
    rig.agent.me.name = "n2".into();
    rig.agent.handled.parameters = 1;
    let mut view = StateView::default();
    std::sync::Arc::make_mut(&mut view.state).phase = promotion(true);
    rig.agent.apply_settings(&view);
    assert!(
        rig.agent.handled.opening_reload_pending,
        "the gate is closed"
    );

    let began = Instant::now();
    rig.agent.local.epochs.gate_open = Some(EPOCH);
    rig.agent.apply_settings(&view);
    assert_eq!(rig.agent.handled.parameters, 1);
    assert!(matches!(rig.next_event().await, Event::ApplyParameters));
    assert!(began.elapsed() >= CLIENTS_FIRST_DELAY);

    rig.agent.apply_settings(&StateView::default());
    assert_eq!(rig.agent.handled.parameters, 0);
}
