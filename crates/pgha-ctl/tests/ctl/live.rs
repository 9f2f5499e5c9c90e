//! Tests the commands that run until the user quits.

use std::fs::File;
use std::io::{Read, Write};
use std::process::Stdio;

use nix::pty::openpty;
use nix::sys::termios::tcgetattr;
use pgha_proto::v1;
use tokio::process::Child;

use crate::fake::{DEADLINE, Fake, ctl, lines, next, without_quorum};

fn event(index: u64, text: &str) -> v1::Event {
    v1::Event {
        index,
        at: format!("2026-12-22T10:00:0{index}Z"),
        by: "ann".into(),
        text: text.into(),
        ..v1::Event::default()
    }
}

async fn assert_exits_cleanly(mut child: Child) {
    let status = tokio::time::timeout(DEADLINE, child.wait()).await;
    assert!(status.expect("ends").expect("waited for").success());
}

/// The second member takes over before it has applied the last event, and then receives another.
#[tokio::test]
async fn events_are_followed_across_a_failover() {
    let (first, second) = (Fake::new(), Fake::new());
    *first.events.lock() = vec![event(1, "one"), event(2, "two")];
    *second.events.lock() = vec![event(1, "one")];
    let endpoints = [
        first.clone().serve_as_all_members("").await,
        second.clone().serve_as_all_members("").await,
    ];
    let mut child = ctl(&endpoints.join(","), &["events", "--follow"])
        .spawn()
        .expect("starts");
    let mut lines = lines(&mut child);
    assert_eq!(next(&mut lines).await, "2026-12-22T10:00:01Z  ann  one");
    assert_eq!(next(&mut lines).await, "2026-12-22T10:00:02Z  ann  two");
    *first.status_override.lock() = Some(status_without_members());
    let mut requests = second.status_requests.subscribe();
    let answers = requests.wait_for(|times| *times >= 2);
    let answers = tokio::time::timeout(DEADLINE, answers).await;
    answers.expect("in time").expect("serving");
    *second.events.lock() = vec![event(1, "one"), event(2, "two"), event(3, "three")];
    assert_eq!(next(&mut lines).await, "2026-12-22T10:00:03Z  ann  three");
    // The command exits on a closed pipe even with nothing to write.
    drop(lines);
    assert_exits_cleanly(child).await;
}

/// A status without members, so that the client does not contact their made-up addresses.
fn status_without_members() -> v1::StatusReply {
    v1::StatusReply {
        members: Vec::new(),
        ..without_quorum()
    }
}

#[tokio::test]
async fn each_snapshot_is_a_line_of_json() {
    let mut fake = Fake::new();
    fake.status.members[0].lag_bytes = Some(4096);
    let member = fake
        .serve_as_all_members("pgha_proxy_sessions_now 7\n")
        .await;
    let arguments = ["top", "--interval", "200ms", "--output", "json"];
    let mut child = ctl(&member, &arguments).spawn().expect("starts");
    let mut lines = lines(&mut child);
    let first: serde_json::Value = serde_json::from_str(&next(&mut lines).await).expect("json");
    assert_eq!(first["members"][0]["lag_bytes"], 4096);
    assert!(first["members"][0]["lag_bytes_per_second"].is_null());
    assert_eq!(first["members"][1]["sessions"], 7);
    assert_eq!(first["last_change"]["cause"], "lease_expired");
    let second: serde_json::Value = serde_json::from_str(&next(&mut lines).await).expect("json");
    assert_eq!(second["members"][0]["lag_bytes_per_second"], 0);
    drop(lines);
    assert_exits_cleanly(child).await;
}

#[tokio::test]
async fn without_a_terminal_snapshots_are_plain_text() {
    let member = Fake::new().serve_as_all_members("").await;
    let mut command = ctl(&member, &["top"]);
    command.stdin(Stdio::null());
    let mut child = command.spawn().expect("starts");
    let mut lines = lines(&mut child);
    let header = next(&mut lines).await;
    assert!(header.contains("cluster main  primary n2"), "{header}");
    assert!(!header.contains('\x1b'), "{header}");
    drop(lines);
    assert_exits_cleanly(child).await;
}

/// The last key is what a terminal sends for Ctrl-C.
#[tokio::test]
async fn the_terminal_is_restored() {
    for key in [b"q", b"\x03"] {
        let member = Fake::new().serve_as_all_members("").await;
        let terminal = openpty(None, None).expect("a terminal");
        let before = tcgetattr(&terminal.slave).expect("its settings");
        let mut command = ctl(&member, &["top"]);
        let slave = || Stdio::from(terminal.slave.try_clone().expect("open"));
        command.env("TERM", "xterm").stdin(slave()).stdout(slave());
        let child = command.spawn().expect("starts");
        let mut screen = File::from(terminal.master.try_clone().expect("open"));
        let mut keyboard = screen.try_clone().expect("open");
        let shown = tokio::task::spawn_blocking(move || {
            let mut shown = String::new();
            let mut bytes = [0; 4096];
            while !shown.ends_with("\x1b[?1049l") {
                let length = screen.read(&mut bytes).expect("readable");
                shown.push_str(&String::from_utf8_lossy(&bytes[..length]));
                if shown.contains("n2 has been primary") {
                    keyboard.write_all(key).expect("typed");
                }
            }
            shown
        });
        assert_exits_cleanly(child).await;
        let shown = shown.await.expect("no panic");
        assert!(shown.starts_with("\x1b[?1049h"), "{shown:?}");
        let after = tcgetattr(&terminal.slave).expect("its settings");
        assert_eq!(before, after);
    }
}
