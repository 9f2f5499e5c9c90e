//! Tests each exit code by provoking its real cause. Scripts depend on them.

use std::time::{Duration, Instant};

use crate::fake::{Change, Fake, RunResult, closed_port, ctl, run, run_command, without_quorum};
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tokio::net::TcpListener;

const SWITCHOVER: [&str; 4] = ["switchover", "--to", "n1", "--yes"];

async fn switchover_with(change: Change, arguments: &[&str], code: i32) -> RunResult {
    let fake = Fake {
        change,
        ..Fake::new()
    };
    fake.run(arguments, code).await
}

#[tokio::test]
async fn done_is_0_with_progress_on_stderr_and_the_result_on_stdout() {
    let lines = vec!["checkpoint", "holding clients"];
    let change = Change::Outcome(lines, Kind::Done, "n1 is primary");
    let result = switchover_with(change.clone(), &SWITCHOVER, 0).await;
    assert_eq!(result.err, "checkpoint\nholding clients\n");
    assert_eq!(result.out, "n1 is primary\n");
    let json = ["switchover", "--yes", "--output", "json"];
    let value = switchover_with(change, &json, 0).await.json();
    assert_eq!(value["outcome"], "done");
    assert_eq!(value["entry"]["epoch"], 2);
}

#[tokio::test]
async fn refused_and_failed_are_1_with_the_members_message() {
    for change in [
        Change::Refuses("n1 lags by 20 MiB"),
        Change::Outcome(Vec::new(), Kind::Refused, "n1 lags by 20 MiB"),
        Change::Outcome(Vec::new(), Kind::Failed, "n1 lags by 20 MiB"),
    ] {
        let result = switchover_with(change.clone(), &SWITCHOVER, 1).await;
        let expected = "pgha-ctl: n1 lags by 20 MiB; see `pgha-ctl status`\n";
        assert_eq!(result.err, expected);
    }
}

#[tokio::test]
async fn wrong_usage_is_2_and_one_line() {
    for (arguments, word) in [
        (&["failover", "--yes"][..], "--to <NAME>"),
        (&["settings", "set", "--yes"], "KEY=VALUE"),
        (&["settings", "set", "lease_ms", "--yes"], "`lease_ms`"),
        (&["switchover", "--timeout", "0", "--yes"], "`0`"),
        (&["switchover", "--timeot", "1"], "'--timeout'"),
        (&["frobnicate"], "'frobnicate'"),
    ] {
        let result = run("127.0.0.1:1", arguments, 2).await;
        let one_line = result.err.starts_with("pgha-ctl: ") && result.err.lines().count() == 1;
        assert!(one_line && result.err.contains(word), "{result:?}");
        assert_eq!(result.out, "");
    }
    run("nowhere", &["status"], 2).await;
}

#[tokio::test]
async fn help_and_version_are_0_on_stdout() {
    for (arguments, word) in [
        (&["--help"][..], "Usage: pgha-ctl"),
        (&["settings", "set", "--help"], "--no-wait"),
        (&["--version"], "pgha-ctl "),
    ] {
        let result = run("127.0.0.1:1", arguments, 0).await;
        assert_eq!(result.err, "", "{arguments:?}");
        assert!(result.out.contains(word), "{result:?}");
    }
}

#[tokio::test]
async fn without_a_terminal_and_without_yes_nothing_is_sent() {
    let fake = Fake::new();
    let member = fake.clone().serve().await;
    for arguments in [
        &["switchover"][..],
        &["failover", "--to", "n1"],
        &["settings", "set", "lease_ms=2000"],
        &["settings", "edit"],
    ] {
        let result = run(&member, arguments, 2).await;
        assert!(result.err.contains("--yes"), "{result:?}");
    }
    assert_eq!(fake.requests(), Vec::<String>::new());
}

#[tokio::test]
async fn a_cluster_with_an_old_member_is_refused() {
    let (mut old, mut first) = (Fake::new(), Fake::new());
    old.status.members[0].knows_level = Some(10);
    first.status.feature_level = None;
    for fake in [old, first] {
        let member = fake.clone().serve().await;
        for arguments in [&["member", "remove", "n2", "--yes"][..], &["drain", "n2"]] {
            let result = run(&member, arguments, 1).await;
            let why = "pgha on n1 is older than 0.6.0";
            assert!(result.err.contains(why), "{result:?}");
        }
        assert_eq!(fake.requests(), Vec::<String>::new());
    }
}

/// A member replies `Unimplemented` to a call that it does not know.
#[tokio::test]
async fn an_unimplemented_call_is_blamed_on_an_older_member() {
    let result = Fake::new().run(&["events"], 1).await;
    assert!(
        result.err.contains("an older version of pgha"),
        "{result:?}"
    );
}

#[tokio::test]
async fn unreachable_is_3_and_names_each_endpoint() {
    let address = closed_port().await;
    for arguments in [&["status"][..], &["history"], &SWITCHOVER] {
        let result = run(&address, arguments, 3).await;
        let is_named = result.err.contains(&address) && result.err.contains("refused");
        assert!(is_named, "{result:?}");
        assert_eq!(result.out, "");
    }
}

#[tokio::test]
async fn a_member_that_accepts_and_never_replies_is_unreachable() {
    // The kernel completes the connection, as it does for a frozen process.
    let frozen = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = frozen.local_addr().expect("bound").to_string();
    run(&address, &["status", "--timeout", "500ms"], 3).await;
    let living = Fake::new().serve().await;
    run(&format!("{address},{living}"), &["status"], 0).await;
}

#[tokio::test]
async fn an_unknown_outcome_is_4() {
    let late = Change::Outcome(Vec::new(), Kind::TimedOut, "no primary after 60 s");
    for (change, arguments) in [
        (Change::Hangs, "switchover --yes --timeout 3s"),
        (Change::Hangs, "failover --to n1 --yes --timeout 3s"),
        (
            Change::Hangs,
            "settings set lease_ms=2000 --yes --timeout 3s",
        ),
        (Change::Hangs, "restart n1 --yes --timeout 3s"),
        (Change::Hangs, "verify n1 --timeout 3s"),
        (Change::Breaks, "switchover --to n1 --yes"),
        (late, "switchover --to n1 --yes"),
    ] {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let started = Instant::now();
        let member = Fake {
            change,
            ..Fake::new()
        };
        let result = run(&member.serve_as_all_members("").await, &arguments, 4).await;
        assert!(result.err.contains("outcome is unknown"), "{result:?}");
        assert!(started.elapsed() < Duration::from_secs(20));
    }
}

#[tokio::test]
async fn no_wait_returns_once_the_operation_is_accepted() {
    let no_wait = ["switchover", "--yes", "--no-wait"];
    let result = switchover_with(Change::Hangs, &no_wait, 0).await;
    assert!(result.out.contains("submitted"), "{result:?}");
    let refused = Change::Outcome(Vec::new(), Kind::Refused, "n1 is excluded");
    switchover_with(refused, &no_wait, 1).await;
}

#[tokio::test]
async fn a_restart_in_place_supports_no_wait_and_dry_run() {
    let restart = ["restart", "n2", "--in-place"];
    let no_wait = [&restart[..], &["--yes", "--no-wait"]].concat();
    let result = switchover_with(Change::Hangs, &no_wait, 0).await;
    assert!(result.out.starts_with("submitted"), "{result:?}");

    let mut fake = Fake::new();
    fake.change = Change::Refuses("there is no primary to switch from");
    let member = fake.clone().serve().await;
    let dry_run = [&restart[..], &["--dry-run"]].concat();
    let result = run(&member, &dry_run, 1).await;
    assert!(result.err.contains("no primary"), "{result:?}");
    let seen = fake.requests().concat();
    let is_dry_run = seen.contains("restart: true") && seen.contains("dry_run: true");
    assert!(is_dry_run, "{seen}");
}

/// The primary goes first, because replicas flush up to its last checkpoint. A failure on one
/// member does not stop the others.
#[tokio::test]
async fn maintenance_runs_on_one_member_or_all() {
    let done = Change::Outcome(Vec::new(), Kind::Done, "it is done");
    let refused = Change::Outcome(Vec::new(), Kind::Failed, "it refuses work_mem");
    for (change, arguments, seen, code, out) in [
        (
            &done,
            &["checkpoint"][..],
            &["Checkpoint n2", "Checkpoint n1"][..],
            0,
            "it is done; it is done\n",
        ),
        (
            &done,
            &["checkpoint", "n1", "--no-wait"],
            &["Checkpoint n2", "Checkpoint n1"],
            0,
            "submitted; see `pgha-ctl status --watch`\n",
        ),
        (&done, &["reload", "n1"], &["Reload n1"], 0, "it is done\n"),
        (&refused, &["reload"], &["Reload n1", "Reload n2"], 1, ""),
    ] {
        let mut fake = Fake::new();
        fake.change = change.clone();
        let member = fake.clone().serve_as_all_members("").await;
        let result = run(&member, arguments, code).await;
        assert_eq!(result.out, out);
        assert_eq!(fake.requests(), seen);
        assert_eq!(result.err.contains("refuses work_mem"), code == 1);
    }
}

#[tokio::test]
async fn a_settings_change_supports_no_wait() {
    let set = ["settings", "set", "lease_ms=2000", "--yes", "--no-wait"];
    let result = switchover_with(Change::Hangs, &set, 0).await;
    assert!(result.out.starts_with("submitted"), "{result:?}");
    let json = [&set[..], &["--output", "json"]].concat();
    let result = switchover_with(Change::Hangs, &json, 0).await;
    assert_eq!(result.json()["outcome"], "submitted");
}

#[tokio::test]
async fn a_settings_change_is_retried_after_a_raft_leader_change() {
    let set = ["settings", "set", "lease_ms=2000", "--yes"];
    switchover_with(Change::LeaderChanges, &set, 0).await;
}

#[tokio::test]
async fn status_without_quorum_is_0() {
    let fake = Fake {
        status: without_quorum(),
        ..Fake::new()
    };
    let value = fake.run(&["status", "--output", "json"], 0).await.json();
    assert_eq!(value["quorum"], false);
    assert_eq!(value["primary"], serde_json::Value::Null);
    assert_eq!(value["raft"]["leader"], serde_json::Value::Null);
    assert_eq!(value["stale_ms"], 4200);
}

#[tokio::test]
async fn a_problem_makes_doctor_1_and_a_warning_does_not() {
    let finding = |level: &str| v1::Finding {
        level: level.into(),
        check: "voters".into(),
        text: "two voters".into(),
        way_out: "add a witness".into(),
    };
    for (level, code) in [("ok", 0), ("warning", 0), ("problem", 1)] {
        let fake = Fake {
            findings: vec![finding(level)],
            ..Fake::new()
        };
        let result = fake.run(&["doctor"], code).await;
        assert!(
            result.out.contains("voters: two voters") && result.out.contains("-> add a witness")
        );
    }
}

#[tokio::test]
async fn a_closed_pipe_is_not_a_failure() {
    let member = Fake::new().serve().await;
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = ctl(&member, &["history"]);
    command.stdout(writer);
    let result = run_command(command).await;
    assert_eq!((result.code, result.err.as_str()), (0, ""));
}

/// Scripts add members before they start them, and wait in between.
#[tokio::test]
async fn wait_succeeds_with_a_warning_if_an_added_member_does_not_join() {
    let mut fake = Fake::new();
    fake.status.admitted = vec!["n4".to_owned()];
    let member = fake.serve_as_all_members("").await;
    let err = run(&member, &["wait"], 0).await.err;
    assert!(err.contains("warning: n4 has not joined yet"), "{err}");
}
