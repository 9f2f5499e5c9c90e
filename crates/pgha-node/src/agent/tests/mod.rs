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
use crate::fixtures::{PATIENCE, promotion};
use crate::postgres::{CLIENTS_FIRST, ProbeReport};

/// A deadline that never passes.
const LATER: Mono = Mono::NEVER;

/// Other commands may be refused merely because the earlier start has not reached the guard yet. A
/// PostgreSQL that is about to run must not count as absent.
#[tokio::test]
async fn only_a_refused_start_is_a_failed_start() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    for order in ["ack", "assume", "empty", "route", "signal"] {
        rig.refuses(order);
        let local = &rig.agent.local;
        assert!(local.starting, "{order}");
        assert!(matches!(local.tree, Tree::Primary { .. }), "{order}");
        assert_eq!(local.start_failures.count, 0, "{order}");
    }
    rig.refuses("start");
    let local = &rig.agent.local;
    assert!(!local.starting);
    assert_eq!(local.tree, Tree::Empty);
    assert_eq!(local.start_failures.count, 1);
}

#[tokio::test]
async fn a_tree_that_runs_is_not_taken_for_none_by_a_refusal() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.has_started();
    rig.refuses("start");
    let local = &rig.agent.local;
    assert!(matches!(local.tree, Tree::Primary { .. }));
    assert_eq!(local.start_failures.count, 0);
}

/// Forgetting the guard after the first failure would leave a tree that is never proven empty.
#[tokio::test]
async fn what_a_dead_guard_left_is_killed_again_until_it_is_gone() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.has_started();
    rig.agent.bury_guard();
    let killed = rig.next_event().await;
    assert!(matches!(killed, Event::Emptied(Ok(()))), "{killed:?}");

    // Simulates a process that survives SIGKILL, which no test can create.
    rig.agent.take(Event::Emptied(Err("it is left".to_owned())));
    assert!(rig.agent.guard.is_some(), "forgotten with its tree");
    assert!(rig.agent.busy.guard, "not tried again");
    assert!(matches!(rig.agent.local.tree, Tree::Primary { .. }));

    rig.goes_on().await;
    assert!(rig.agent.guard.is_none());
    assert!(!rig.agent.busy.guard);
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// The first start hung in a write, and fails when the next guard already runs a tree.
#[tokio::test]
async fn a_start_of_a_buried_guard_that_fails_late_says_nothing_about_the_next() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    let first = rig.agent.guard_number;
    rig.agent.bury_guard();
    rig.goes_on().await;

    rig.starts_primary();
    let late = Event::StartFailed(first, "broken pipe".to_owned());
    rig.agent.take(late);
    assert!(matches!(rig.agent.local.tree, Tree::Primary { .. }));
    rig.cannot_start();
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// A standby's guard has no deadline to miss. If it stalled, the standby would be `stopping`
/// forever.
#[tokio::test]
async fn a_guard_that_does_not_kill_is_killed() {
    let mut rig = Rig::new().await;
    rig.runs_standby();
    rig.stops(StopMode::Kill);
    rig.agent.look_at_guard();
    assert!(!rig.agent.busy.guard, "too early");
    assert!(rig.agent.guard_look < Mono::NEVER, "nobody looks again");

    let long_ago = clock::now() - Duration::from_secs(6);
    rig.agent.local.stopping = Some((StopMode::Kill, long_ago));
    rig.agent.busy.stuck = true;
    rig.agent.look_at_guard();
    assert!(!rig.agent.busy.guard, "it does what it can");

    rig.agent.busy.stuck = false;
    rig.agent.look_at_guard();
    rig.goes_on().await;
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// The old guard's last events are still queued when the next guard already runs a tree.
#[tokio::test]
async fn a_buried_guard_says_nothing_about_the_next_ones_tree() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.has_started();
    rig.agent.bury_guard();
    let killed = rig.next_event().await;
    let buried = rig.agent.guard_number;
    rig.agent.take(killed);

    rig.starts_primary();
    rig.has_started();
    rig.agent.take(Event::Guard(buried, empty()));
    assert!(matches!(rig.agent.local.tree, Tree::Primary { .. }));
    rig.says(empty());
    assert_eq!(rig.agent.local.tree, Tree::Empty);
}

/// A promotion whose tree no guard has assumed never opens, and its lease would block all other
/// members.
#[tokio::test]
async fn a_guard_that_does_not_answer_to_a_promotion_is_buried() {
    let mut rig = Rig::new().await;
    rig.guard.board().set_lease(Duration::from_millis(60));
    rig.runs_standby();
    rig.agent.look_at_guard();
    assert!(!rig.agent.busy.guard, "a standby's guard may be slow");

    rig.agent.execute(&Action::HoldLease(EPOCH));
    rig.agent.execute(&Action::Assume(EPOCH));
    let begun = Instant::now();
    while !rig.agent.busy.guard {
        assert!(begun.elapsed() < PATIENCE, "it is waited for");
        tokio::time::sleep(Duration::from_millis(5)).await;
        rig.agent.look_at_guard();
    }
    rig.goes_on().await;
    assert_eq!(rig.agent.local.tree, Tree::Empty);
    assert_eq!(rig.agent.busy.assuming, None);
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
async fn a_hurry_kills_what_was_being_stopped_gently() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.has_started();
    rig.stops(StopMode::Fast);
    assert_eq!(rig.stopping(), Some(StopMode::Fast));
    rig.agent.take(Event::Hurry);
    assert_eq!(rig.stopping(), Some(StopMode::Kill));
}

/// During the start there is nothing to kill yet, and no third shutdown request will come.
#[tokio::test]
async fn a_hurry_during_a_start_is_remembered_until_there_is_something_to_kill() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.agent.take(Event::Hurry);
    assert_eq!(rig.stopping(), None);
    rig.has_started();
    assert_eq!(rig.stopping(), Some(StopMode::Kill));
}

#[tokio::test]
async fn what_has_started_without_a_hurry_is_left_to_the_next_decision() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.stops(StopMode::Immediate);
    rig.has_started();
    assert_eq!(rig.stopping(), None);
}

impl Rig {
    /// Reports a silence that is longer or shorter than a primary's hang timeout.
    fn is_silent(&mut self, for_too_long: bool) {
        let hang = self.agent.context.node.config.primary_hang;
        let silent = if for_too_long { hang * 2 } else { hang / 2 };
        self.hears(ProbeReport::Silent {
            since: clock::now() - silent,
            error: "no answer".to_owned(),
        });
    }

    fn hears(&mut self, report: ProbeReport) {
        self.agent.take(Event::Probe(report));
    }

    /// The hung flag as seen by decisions and by the lease.
    fn hangs(&self) -> [bool; 2] {
        let shared = &self.agent.context.holder;
        [self.agent.local.hung, shared.hung.load(Ordering::Acquire)]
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
        rig.starts_primary();
        if let Some(epoch) = lease {
            rig.agent.local.lease = LeaseView {
                epoch,
                hold: Hold::Held(timing.deadlines(clock::now())),
                ..LeaseView::default()
            };
        }
        if runs {
            rig.has_started();
        }
        rig.stops(mode);
        let epoch = EPOCH;
        let tree = TreeDeadlines::kill_at(kill_at);
        let expected = BoardDeadline { epoch, tree };
        let case = format!("the lease of {lease:?}, runs: {runs}");
        assert_eq!(rig.guard.board().deadline(), Some(expected), "{case}");
        assert_eq!(rig.stopping(), stopping, "{case}");
    }
}

#[tokio::test]
async fn only_an_answer_ends_a_silence() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.has_started();
    rig.is_silent(false);
    assert_eq!(rig.hangs(), [false; 2]);
    rig.is_silent(true);
    assert_eq!(rig.hangs(), [true; 2]);
    rig.is_silent(false);
    assert_eq!(rig.hangs(), [true; 2], "a younger silence is no answer");

    rig.hears(ProbeReport::Answer(Box::default(), None));
    assert_eq!(rig.hangs(), [false; 2]);

    // Exhausted connection slots are not a hang.
    rig.is_silent(true);
    rig.hears(ProbeReport::Refusal(
        "sorry, too many clients already".to_owned(),
    ));
    assert_eq!(rig.hangs(), [false; 2]);
    let shown = "PostgreSQL answers: sorry, too many clients already";
    assert_eq!(rig.agent.refused().as_deref(), Some(shown));
    rig.hears(ProbeReport::Answer(Box::default(), None));
    assert_eq!(rig.agent.refused(), None);
}

/// Otherwise this member would not get the lease for its next epoch.
#[tokio::test]
async fn silence_of_a_postgresql_that_has_ended_is_not_held_against_the_next() {
    let mut rig = Rig::new().await;
    rig.starts_primary();
    rig.has_started();
    rig.is_silent(true);
    rig.cannot_start();
    assert_eq!(rig.hangs(), [false; 2]);
    rig.is_silent(true);
    assert_eq!(rig.hangs(), [false; 2], "told late");
    rig.starts_primary();
    assert_eq!(rig.hangs(), [false; 2]);
}

#[tokio::test]
async fn an_opening_is_reloaded_after_the_held_clients_and_its_end_at_once() {
    let mut rig = Rig::new().await;
    rig.agent.me.name = "n2".into();
    rig.agent.seen.parameters = 1;
    let mut view = StateView::default();
    view.state.phase = promotion(true);
    rig.agent.apply_settings(&view);
    assert!(rig.agent.seen.owes_opening, "the gate is closed");

    let began = Instant::now();
    rig.agent.local.gate_open = Some(EPOCH);
    rig.agent.apply_settings(&view);
    assert_eq!(rig.agent.seen.parameters, 1);
    assert!(matches!(rig.next_event().await, Event::ApplyParameters));
    assert!(began.elapsed() >= CLIENTS_FIRST);

    rig.agent.apply_settings(&StateView::default());
    assert_eq!(rig.agent.seen.parameters, 0);
}
