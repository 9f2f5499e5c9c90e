//! Random scripts, chunk sizes and faults.

use std::cell::RefCell;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::driver::{Database, Fault, Plan};

const STATEMENTS: &[&str] = &[
    "insert",
    "insert",
    "insert",
    "select",
    "add",
    "begin",
    "begin",
    "commit",
    "commit",
    "chain",
    "rollback",
    "savepoint",
    "undo",
    "set",
    "set_config",
    "set_name",
    "show",
    "read",
    "notify",
    "execute",
    "deallocate",
    "fail",
    "violate",
];
const MESSAGES: &[&str] = &["parse", "describe", "bind", "close", "flush", "flush ."];
const REQUESTS: &[&str] = &[
    "BEGIN",
    "COMMIT",
    "PREPARE",
    "CALL",
    "do sync",
    "COPY . data",
    "copy sync . data sync",
];
const FAULTS: &[Fault] = &[
    Fault::Failover,
    Fault::LostCommit,
    Fault::Shutdown,
    Fault::Leave,
    Fault::Cancel,
];

fn scripts() -> impl Strategy<Value = String> {
    let extended = prop_oneof![2 => select(STATEMENTS), 1 => select(MESSAGES)];
    let request = prop_oneof![
        3 => select(STATEMENTS).prop_map(str::to_uppercase),
        3 => select(REQUESTS).prop_map(String::from),
        5 => vec(extended, 0..5).prop_map(|it| it.join(" ") + " sync"),
        1 => vec(select(STATEMENTS), 2..4).prop_map(|it| it.join("+").to_uppercase()),
    ];
    vec(vec(request, 1..3).prop_map(|it| it.join(" ")), 1..7).prop_map(|it| it.join(" . "))
}

fn plans() -> impl Strategy<Value = Plan> {
    let faults = vec((0..45_usize, select(FAULTS)), 1..5);
    (
        faults,
        proptest::option::of(3..80_usize),
        any::<[bool; 2]>(),
    )
        .prop_map(|(faults, chunk, [is_client_slow, replays])| Plan {
            faults,
            chunk,
            is_client_slow,
            always_reconnects: false,
            replays,
        })
}

#[test]
fn responses_are_true_for_random_scripts_and_faults() {
    let database = RefCell::new(Database::start());
    let result = crate::runner(80).run(&(scripts(), plans()), |(script, plan)| {
        let mut database = database.borrow_mut();
        let mut planned = plan.clone();
        planned.faults.retain(|(_, fault)| *fault == Fault::Leave);
        let expected = database.run_directly(&script);
        assert_eq!(database.run(&script, planned).responses, expected);
        let has_state = ["set", "prepare", "deallocate"]
            .iter()
            .any(|it| script.to_lowercase().contains(it));
        let cancels = plan.faults.iter().any(|it| it.1 == Fault::Cancel);
        for outcome in database.run(&script, plan).outcomes {
            match outcome {
                // The client has checked the reason for an unknown outcome.
                "idle" | "replayed" | "rolled_back" | "committed" | "commit_unknown" => {}
                "unknown_state" if has_state => {}
                // A cancel request may end a commit's wait for the standbys.
                "possible_data_loss" | "canceled" if cancels => {}
                _ => panic!("the session was terminated: {outcome}"),
            }
        }
        Ok(())
    });
    result.unwrap();
}
