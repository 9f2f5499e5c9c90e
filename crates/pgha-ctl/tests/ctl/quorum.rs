//! Tests quorum recovery: its output, its confirmation, and that nothing is sent before that.

use std::fs::File;
use std::io::Write;
use std::process::Stdio;

use nix::pty::openpty;
use pgha_proto::v1::QuorumMember;

use crate::fake::{Change, Fake, RunResult, ctl, run, run_command, silent, without_quorum};

const RECOVER: [&str; 5] = ["quorum", "recover", "--confirm", "c-1", "--yes"];

fn lost() -> Fake {
    Fake {
        status: without_quorum(),
        ..Fake::new()
    }
}

#[tokio::test]
async fn shows_what_the_member_has_and_what_is_lost_with_the_others() {
    let member = lost().serve().await;
    let result = run(&member, &["quorum", "show"], 0).await;
    assert_eq!(result.out, include_str!("golden/quorum.txt"));
    let show = ["quorum", "show", "--output", "json"];
    let value = run(&member, &show, 0).await.json();
    assert_eq!(value["cluster_id"], "c-1");
    assert_eq!(value["known_loss_bytes"], 8192);
    assert_eq!(value["obstacle"], serde_json::Value::Null);
}

/// Positions on different timelines are not comparable: this member has a higher LSN, yet lacks
/// everything since the fork.
#[tokio::test]
async fn diverged_data_lacks_the_wal_after_the_fork() {
    let mut fake = lost();
    fake.quorum.end_of_wal = Some(0x0600_0000);
    fake.quorum.left_line_at = Some(0x0500_0148);
    let result = fake.run(&["quorum", "show"], 0).await;
    for words in [
        "n1 is missing 8.0 KiB of that WAL",
        "diverged from the cluster's timeline history at 0/5000148",
    ] {
        assert!(result.out.contains(words), "{words}: {}", result.out);
    }
}

#[tokio::test]
async fn recovers_and_waits_until_the_member_is_primary() {
    let fake = lost();
    let member = fake.clone().serve().await;
    let result = run(&member, &RECOVER, 0).await;
    assert_eq!(result.out, "n1 is primary in epoch 3, generation 2\n");
    assert_eq!(result.err, include_str!("golden/recover.txt"));
    let seen = fake.requests();
    assert_eq!(seen.len(), 1);
    for words in ["c-1", "survivor: \"n1\"", "generation: 1"] {
        assert!(seen[0].contains(words), "{seen:?}");
    }
}

/// The one lost member cannot form a quorum that serves writes.
#[tokio::test]
async fn recovery_of_two_members_has_no_split_brain_warning() {
    let mut fake = lost();
    fake.quorum.members.truncate(2);
    let member = fake.serve().await;
    let result = run(&member, &RECOVER, 0).await;
    assert_eq!(result.err, include_str!("golden/recover_of_two.txt"));
}

/// A cluster of five in which a second member is reachable, which is still no quorum.
fn with_second_survivor(timeline: u32, end_of_wal: u64) -> Fake {
    let mut fake = lost();
    let survivor = QuorumMember {
        answer: Some("member of generation 1".into()),
        timeline: Some(timeline),
        end_of_wal: Some(end_of_wal),
        ..silent("n2", "data")
    };
    fake.quorum.members[1] = survivor;
    let others = ["n4", "n5"].map(|name| silent(name, "data"));
    fake.quorum.members.extend(others);
    fake
}

#[tokio::test]
async fn a_reachable_member_with_more_data_is_preferred() {
    for (timeline, end, words) in [
        (
            3,
            0x0500_2148,
            "n2 is reachable and has 8.0 KiB of WAL that n1 is missing",
        ),
        (
            4,
            0x0500_0000,
            "n2 is reachable and is on timeline 4, while n1 is still on timeline 3",
        ),
    ] {
        let fake = with_second_survivor(timeline, end);
        let member = fake.clone().serve().await;
        let result = run(&member, &["quorum", "show"], 0).await;
        assert!(
            result.out.ends_with(&format!("\n\n{words}\n")),
            "{result:?}"
        );
        let result = run(&member, &RECOVER, 1).await;
        let hint = "recover from the member that is ahead (--endpoint 10.0.0.2:7400), or discard \
                       its extra WAL with --allow-data-loss; nothing was changed";
        assert_eq!(result.err, format!("pgha-ctl: {words}: {hint}\n"));
        assert_eq!(fake.requests(), Vec::<String>::new());
    }
    let member = with_second_survivor(3, 0x0500_2148).serve().await;
    let arguments = [&RECOVER[..], &["--allow-data-loss"]].concat();
    let result = run(&member, &arguments, 0).await;
    assert_eq!(result.err, include_str!("golden/recover_of_five.txt"));
}

#[tokio::test]
async fn a_reachable_member_with_less_data_is_not_reported_lost() {
    let behind = "n2 is reachable and is not ahead of n1. That member will stop as soon as it \
                  learns of the recovery";
    for (timeline, end) in [(3, 0x0500_0148), (3, 0x0400_0000), (2, 0x0600_0000)] {
        let member = with_second_survivor(timeline, end).serve().await;
        let result = run(&member, &RECOVER, 0).await;
        assert!(result.err.contains(behind), "{result:?}");
    }
    let mut fake = with_second_survivor(3, 1);
    fake.quorum.members[1].end_of_wal = None;
    let member = fake.clone().serve().await;
    let unknown = "n2 is reachable, but its WAL position is unknown";
    let result = run(&member, &RECOVER, 1).await;
    assert!(result.err.contains(unknown), "{result:?}");
    let accepted = [&RECOVER[..], &["--allow-data-loss"]].concat();
    let result = run(&member, &accepted, 0).await;
    assert!(result.err.contains(unknown), "{result:?}");
    // A new host that replaces a lost one.
    fake.quorum.members[1].answer = Some("nothing of generation 0".into());
    fake.run(&RECOVER, 0).await;
}

#[tokio::test]
async fn without_the_right_confirmation_nothing_is_sent() {
    let fake = lost();
    let member = fake.clone().serve().await;
    let two = format!("{member},{member}");
    for (endpoints, arguments, words) in [
        (&member, &["quorum", "recover", "--yes"][..], "--confirm"),
        (&member, &RECOVER[..4], "no terminal"),
        (
            &member,
            &["quorum", "recover", "--confirm", "main", "--yes"],
            "does not match the cluster id",
        ),
        (&two, &RECOVER[..], "2 endpoints"),
        (&two, &["quorum", "show"], "2 endpoints"),
    ] {
        let result = run(endpoints, arguments, 2).await;
        assert!(result.err.contains(words), "{result:?}");
    }
    assert_eq!(fake.requests(), Vec::<String>::new());
}

/// Runs `quorum recover` on a terminal, and types `line` at the prompt.
async fn recover_on_terminal(endpoints: &str, line: &str, code: i32) -> RunResult {
    let terminal = openpty(None, None).expect("a terminal");
    let mut keyboard = File::from(terminal.master);
    keyboard.write_all(line.as_bytes()).expect("typed");
    let mut command = ctl(endpoints, &RECOVER[..4]);
    command.stdin(Stdio::from(terminal.slave));
    let result = run_command(command).await;
    assert_eq!(result.code, code, "{line:?}: {result:?}");
    result
}

#[tokio::test]
async fn on_a_terminal_the_members_name_has_to_be_typed() {
    let fake = lost();
    let member = fake.clone().serve().await;
    for answer in ["y\n", "yes\n", "n2\n", "\n"] {
        let refused = recover_on_terminal(&member, answer, 2).await;
        for words in [
            "n1 is missing 8.0 KiB of that WAL",
            "not confirmed, nothing was changed",
        ] {
            assert!(refused.err.contains(words), "{words}: {}", refused.err);
        }
    }
    assert_eq!(fake.requests(), Vec::<String>::new());
    recover_on_terminal(&member, "n1\n", 0).await;
    assert_eq!(fake.requests().len(), 1);
}

/// The member with more data is unreachable at the prompt, and back once the operator has typed.
#[tokio::test]
async fn a_member_that_returns_during_confirmation_blocks_recovery() {
    let fake = with_second_survivor(3, 0x0500_2148);
    let before = lost().quorum;
    fake.earlier_quorums.lock().push(before);
    let member = fake.clone().serve().await;
    let refused = recover_on_terminal(&member, "n1\n", 1).await;
    for words in [
        "n2, n3 are unreachable",
        "n2 is reachable and has 8.0 KiB of WAL that n1 is missing",
    ] {
        assert!(refused.err.contains(words), "{words}: {}", refused.err);
    }
    assert_eq!(fake.requests(), Vec::<String>::new());
}

#[tokio::test]
async fn an_obstacle_is_1_and_nothing_is_sent() {
    let mut fake = lost();
    fake.quorum.obstacle = Some("n1 is a witness and has no data".to_owned());
    let member = fake.clone().serve().await;
    let result = run(&member, &RECOVER, 1).await;
    let expected = "pgha-ctl: n1 is a witness and has no data; nothing was changed; see `pgha-ctl quorum show`\n";
    assert_eq!(result.err, expected);
    assert_eq!(fake.requests(), Vec::<String>::new());
}

#[tokio::test]
async fn a_refusal_is_1_and_a_member_that_does_not_come_back_is_4() {
    for (change, code) in [(Change::Refuses("a quorum answers"), 1), (Change::Hangs, 4)] {
        let fake = Fake { change, ..lost() };
        let arguments = [&RECOVER[..], &["--timeout", "700ms"]].concat();
        fake.run(&arguments, code).await;
    }
}
