//! Fifty clients of every kind at the ports while something happens to the primary: libpq and
//! tokio-postgres, in plain and with TLS, idle, in a transaction, cancelling.

use std::time::Duration;

use pgha_harness::mix::{Activity, ClientClass, ClientMix, ClientOutcome, Driver};
use pgha_harness::nemesis::{FaultTarget, Kind, Roles};
use pgha_harness::sql::Target;
use pgha_harness::trial::{self, assert_survives, ports_for};
use pgha_harness::{Cluster, ClusterOptions, netns};

use ExpectedOutcome::{Cut, Kept, Terminated, TerminatedUnlessKilled, TerminatedUnlessSending};

/// Longer than a failover, so that clients learn their outcome before the fault is healed.
const FAULT_DURATION: Duration = Duration::from_secs(6);

/// What becomes of the sessions of a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedOutcome {
    /// Closed or reset without an error message: the sidecar is gone, or its gate is closed.
    Cut,
    /// As if nothing had happened.
    Kept,
    /// Closed with 57P01, by the port or by PostgreSQL.
    Terminated,
    /// A backend whose postmaster is gone sends 57P01 if it is waiting for its client, and nothing
    /// if it is sleeping. It may also be killed before it notices.
    TerminatedUnlessKilled,
    /// A client that sends a statement just as the error is sent may find the socket closed before
    /// reading it.
    TerminatedUnlessSending,
}

/// Idle, in a transaction, cancelling.
const TABLE: [(Kind, [ExpectedOutcome; 3]); 13] = [
    (
        Kind::Switchover,
        [Terminated, Terminated, TerminatedUnlessSending],
    ),
    (
        Kind::StoppedByHand,
        [Terminated, Terminated, TerminatedUnlessSending],
    ),
    (Kind::PostmasterKilled, [TerminatedUnlessKilled; 3]),
    (Kind::GuardKilled, [TerminatedUnlessKilled; 3]),
    (Kind::DataRemoved, [TerminatedUnlessKilled; 3]),
    (Kind::SidecarKilled, [Cut; 3]),
    (Kind::NodeKilled, [Cut; 3]),
    (Kind::AllKilled, [Cut; 3]),
    (Kind::SidecarFrozen, [Cut; 3]),
    (Kind::NodeFrozen, [Cut; 3]),
    (Kind::HostCut, [Cut; 3]),
    (Kind::PromotedByHand, [Kept; 3]),
    (Kind::DataRemovedWhileRunning, [Kept; 3]),
];

fn expected(fault: Kind, activity: Activity) -> ExpectedOutcome {
    let row = TABLE.iter().find(|(known, _)| *known == fault);
    let (_, [idle, in_transaction, cancelling]) = row.expect("every fault has its row");
    match activity {
        Activity::Idle => *idle,
        Activity::InTransaction => *in_transaction,
        Activity::Cancelling => *cancelling,
    }
}

fn permits(expected: ExpectedOutcome, class: ClientClass, actual: &str) -> bool {
    // psql exits after each cancelled statement, so it may have had no session during the fault,
    // and its next one was held.
    if class.activity == Activity::Cancelling && class.driver == Driver::Libpq && actual == "kept" {
        return true;
    }
    match expected {
        Cut => actual == "cut",
        Kept => actual == "kept",
        Terminated => actual == "57P01",
        TerminatedUnlessKilled | TerminatedUnlessSending => actual == "57P01" || actual == "cut",
    }
}

/// Checks the table's outcome, and also that nothing hangs, uncommitted rows are absent, and a new
/// connection reaches a primary at the first try.
fn check(fault: Kind, class: ClientClass, outcome: &ClientOutcome) -> anyhow::Result<()> {
    let expected = expected(fault, class.activity);
    let as_expected = permits(expected, class, outcome.session_result());
    let committed = (class.activity == Activity::InTransaction).then_some(outcome.session_kept);
    let rest = outcome.anomalies.is_empty() && outcome.refusals.is_empty();
    anyhow::ensure!(
        as_expected && rest && outcome.committed == committed,
        "{fault:?}, {class:?}: expected {expected:?}, met `{}`: {outcome:?}",
        outcome.session_result()
    );
    Ok(())
}

/// Every port whose sidecar the fault leaves alive, the primary's own among them.
async fn ports(cluster: &Cluster, fault: Kind) -> anyhow::Result<Vec<Target>> {
    match fault {
        Kind::PostmasterKilled
        | Kind::GuardKilled
        | Kind::StoppedByHand
        | Kind::PromotedByHand
        | Kind::DataRemovedWhileRunning
        | Kind::DataRemoved
        | Kind::Switchover => cluster.read_write_except(&[]),
        _ => ports_for(cluster, fault, &Roles::of(cluster).await?),
    }
}

/// All faults in turn on one cluster, each with fifty clients of its own.
async fn on_a_new_cluster(options: ClusterOptions, faults: &[Kind]) -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(options.with_tls()).await?;
    for (round, fault) in (1..).zip(faults) {
        let targets = ports(&cluster, *fault).await?;
        let mut mix = ClientMix::start(&cluster.tls()?, &targets, round).await?;
        assert_survives(&mut cluster, *fault, FAULT_DURATION, round, &mut mix).await?;
        for (class, outcomes) in mix.outcomes() {
            for outcome in outcomes {
                check(*fault, *class, outcome)?;
            }
        }
    }
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_and_manual_actions() -> anyhow::Result<()> {
    let faults = [
        Kind::Switchover,
        Kind::StoppedByHand,
        Kind::PromotedByHand,
        Kind::DataRemovedWhileRunning,
    ];
    // No lease lapses here: a machine that is busy with other tests must not cause a failover.
    let options = ClusterOptions::new(3).initial("lease_ms", 6_000);
    on_a_new_cluster(options, &faults).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed() -> anyhow::Result<()> {
    let faults = [
        Kind::PostmasterKilled,
        Kind::SidecarKilled,
        Kind::GuardKilled,
        Kind::NodeKilled,
    ];
    on_a_new_cluster(ClusterOptions::new(3), &faults).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make proof"]
async fn frozen_removed_and_all_at_once() -> anyhow::Result<()> {
    let faults = [
        Kind::SidecarFrozen,
        Kind::NodeFrozen,
        Kind::DataRemoved,
        Kind::AllKilled,
    ];
    on_a_new_cluster(ClusterOptions::new(3), &faults).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn cut_off() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("cut_off") {
        return Ok(());
    }
    let options = ClusterOptions::new(3).in_namespaces();
    on_a_new_cluster(options, &[Kind::HostCut]).await
}

/// Where nothing that clients talk to is touched, no session may end.
#[test]
fn the_table_matches_each_fault_impact() {
    for (fault, sessions) in TABLE {
        let untouched = matches!(trial::target(fault), FaultTarget::Replica(_));
        assert_eq!(sessions == [Kept; 3], untouched, "{fault:?}");
    }
}
