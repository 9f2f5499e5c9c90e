//! A cut at every message boundary of typical requests.

use std::collections::BTreeSet;

use pgha_session::ReplayOutcome;

use super::driver::{Database, Fault, Plan};

/// The session always continues, and learns the outcome of its commit.
const RESOLVED: &str = "committed idle rolled_back";
const IN_DOUBT: &str = "commit_unknown idle";
/// The session is terminated if its changed state has not been read back yet.
const STATEFUL: &str = "idle rolled_back unknown_state";

/// Each script, with all outcomes that a failover may have.
const SCRIPTS: &[(&str, &str)] = &[
    (
        "parse sync . BEGIN . INSERT . DEALLOCATE . COMMIT",
        RESOLVED,
    ),
    ("BEGIN SELECT COMMIT", RESOLVED),
    ("BEGIN . READ . COMMIT", RESOLVED),
    ("begin sync . select sync . commit sync", RESOLVED),
    ("begin insert sync . commit sync", RESOLVED),
    ("insert sync select sync", RESOLVED),
    ("insert flush . sync", RESOLVED),
    ("insert parse sync . parse bind sync", RESOLVED),
    ("begin insert commit insert commit sync", RESOLVED),
    ("BEGIN . INSERT . commit close sync", RESOLVED),
    (
        "BEGIN . INSERT . SAVEPOINT . INSERT . FAIL . UNDO . INSERT . COMMIT",
        RESOLVED,
    ),
    ("BEGIN . INSERT . CHAIN . INSERT . COMMIT", RESOLVED),
    ("BEGIN . INSERT . VIOLATE . COMMIT", "idle rolled_back"),
    ("insert violate sync", "idle rolled_back"),
    ("BEGIN . COPY . data . COMMIT", RESOLVED),
    ("BEGIN . copy sync . data sync . COMMIT", RESOLVED),
    ("parse describe flush . bind sync . close sync", RESOLVED),
    ("parse_unnamed sync . bind_unnamed sync", RESOLVED),
    ("INSERT . ADD . READ", RESOLVED),
    ("VIOLATE FAIL", "idle rolled_back"),
    ("CALL . DO . BEGIN+INSERT+COMMIT", IN_DOUBT),
    ("call sync", IN_DOUBT),
    ("COPY . data . copy sync . data sync", IN_DOUBT),
    ("BEGIN . NOTIFY . COMMIT", "commit_unknown idle rolled_back"),
    ("SET . BEGIN . SET_NAME . ROLLBACK", STATEFUL),
    ("set_config sync . SHOW", STATEFUL),
    ("BEGIN . SET . INSERT . COMMIT", STATEFUL),
    (
        "PREPARE . BEGIN EXECUTE COMMIT",
        "committed idle rolled_back unknown_state",
    ),
];

/// Injects `fault` at each step after the `earlier` faults. Returns the last outcome of each run.
fn sweep(
    database: &mut Database,
    script: &str,
    earlier: &[(usize, Fault)],
    fault: Fault,
) -> Vec<&'static str> {
    let reports = (0..).map(|step| {
        let faults = [earlier, &[(step, fault)]].concat();
        database.run(
            script,
            Plan {
                faults,
                ..Plan::default()
            },
        )
    });
    let reports = reports.take_while(|it| !it.has_unused_faults);
    let outcomes: Vec<_> = reports.map(|it| *it.outcomes.last().unwrap()).collect();
    println!(
        "{} cuts: {script}: {fault:?}: {}",
        outcomes.len(),
        distinct(&outcomes)
    );
    outcomes
}

fn distinct(outcomes: &[&str]) -> String {
    Vec::from_iter(outcomes.iter().copied().collect::<BTreeSet<_>>()).join(" ")
}

#[test]
fn responses_are_unchanged_without_a_cut() {
    let mut database = Database::start();
    for (script, _) in SCRIPTS {
        let expected = database.run_directly(script);
        for always_reconnects in [false, true] {
            let report = database.run(
                script,
                Plan {
                    always_reconnects,
                    ..Plan::default()
                },
            );
            assert_eq!(report.responses, expected, "{script}");
            assert_eq!(
                report.outcomes.contains(&"idle"),
                always_reconnects,
                "{script}"
            );
        }
    }
}

#[test]
fn a_stale_prepared_statement_behaves_the_same_after_a_move() {
    let mut database = Database::start();
    let summarize = |responses: Vec<String>| -> Vec<_> {
        let is_stale = |it: &str| it.contains("C0A000") && it.contains("RRevalidateCachedQuery");
        responses
            .iter()
            .map(|it| (it.chars().next(), is_stale(it)))
            .collect()
    };
    for migration in [
        "WIDEN . bind sync . BEGIN . bind sync . ROLLBACK . DEALLOCATE . DROP",
        "DROP . DEALLOCATE",
        "DROP . deallocate sync",
    ] {
        let script = format!("CREATE . parse_view describe sync . {migration} . parse bind sync");
        let report = database.run(
            &script,
            Plan {
                always_reconnects: true,
                ..Plan::default()
            },
        );
        assert_eq!(
            summarize(report.responses),
            summarize(database.run_directly(&script)),
            "{script}"
        );
    }
}

#[test]
fn responses_are_true_after_a_cut_at_any_message() {
    let mut database = Database::start();
    for (script, expected) in SCRIPTS {
        let outcomes = sweep(&mut database, script, &[], Fault::Failover);
        assert_eq!(distinct(&outcomes), *expected, "{script}");
    }
}

#[test]
fn a_commit_is_confirmed_only_if_the_new_primary_has_it() {
    let mut database = Database::start();
    for script in ["BEGIN . INSERT . COMMIT", "insert sync"] {
        let lost = sweep(&mut database, script, &[], Fault::LostCommit);
        assert_eq!(distinct(&lost), "idle rolled_back");
        let unknown = sweep(&mut database, script, &[], Fault::AsyncFailover);
        assert_eq!(distinct(&unknown), "committed possible_data_loss");
    }
}

#[test]
fn a_restore_can_be_cut_at_any_message() {
    let mut database = Database::start();
    let script = "parse sync . BEGIN . INSERT . CHAIN . ROLLBACK . describe sync";
    let outcomes = sweep(&mut database, script, &[], Fault::Failover);
    let step = outcomes.iter().position(|it| *it == "committed").unwrap();
    let outcomes = sweep(
        &mut database,
        script,
        &[(step, Fault::Failover)],
        Fault::Failover,
    );
    assert_eq!(distinct(&outcomes), RESOLVED);
}

#[test]
fn with_replay_a_cut_changes_no_response_unless_a_write_may_have_been_answered() {
    let mut database = Database::start();
    let is_replayable =
        |script: &str| !script.contains("CHAIN") && !script.contains("commit insert");
    let resolved = SCRIPTS
        .iter()
        .filter(|it| it.1 == RESOLVED && is_replayable(it.0));
    for script in resolved
        .map(|it| it.0)
        .chain(["BEGIN . LOCAL . INSERT . FAIL . ROLLBACK"])
    {
        let expected = database.run_directly(script);
        let mut was_replayed = false;
        for step in 0.. {
            let plan = Plan {
                faults: vec![(step, Fault::LostCommit)],
                replays: true,
                ..Plan::default()
            };
            let report = database.run(script, plan);
            if report.replays != [ReplayOutcome::PossibleConflict] {
                assert_eq!(report.responses, expected, "{script}: step {step}");
            }
            was_replayed |= report.replays == [ReplayOutcome::Succeeded];
            if report.has_unused_faults {
                break;
            }
        }
        assert!(was_replayed, "{script}");
    }
}
