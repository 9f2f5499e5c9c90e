//! WAL removal and the preloaded library on a real PostgreSQL server.

#[allow(
    dead_code,
    unused_imports,
    reason = "the tests of pgha-postgres use the rest"
)]
#[path = "../../pgha-postgres/tests/postgres/common/mod.rs"]
mod common;

use std::process::{Command, Stdio};
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_core::Lsn;
use pgha_core::free_space::Reserve;
use pgha_disk::sql;
use pgha_guard::{LeaseBoard, preload};

use crate::common::{LIMIT, Node, execute, installation};

#[test]
fn needed_wal_includes_wal_keep_size_and_the_summarizer() {
    common::run(async {
        let (node, session) = Node::primary("a").await;
        let client = node.client().await;
        let advance = "CREATE TABLE t (); DROP TABLE t; SELECT pg_switch_wal(); CHECKPOINT";
        execute(&client, advance).await;
        let kept = sql::retained_wal(&session, LIMIT).await.unwrap();
        assert_eq!(kept.needed_from, Lsn(0), "{kept:?}");
        if installation().version.major < 17 {
            return;
        }
        execute(&client, "ALTER SYSTEM SET wal_keep_size = 0").await;
        execute(&client, "ALTER SYSTEM SET summarize_wal = on").await;
        execute(&client, "SELECT pg_reload_conf()").await;
        let idle = "SELECT max(pid) FROM pg_stat_activity WHERE wait_event = 'WalSummarizerWal'";
        let deadline = Instant::now() + LIMIT;
        let summarizer = loop {
            if let Some(pid) = common::value(&client, idle).await {
                break Pid::from_raw(pid);
            }
            assert!(Instant::now() < deadline, "no summarizer");
        };
        kill(summarizer, Signal::SIGSTOP).unwrap();
        let before = session.flush_lsn(LIMIT).await.unwrap();
        execute(&client, advance).await;
        let kept = sql::retained_wal(&session, LIMIT).await.unwrap();
        kill(summarizer, Signal::SIGCONT).unwrap();
        assert!(kept.needed_from <= before && before < kept.redo, "{kept:?}");
    });
}

/// PostgreSQL allocates dynamic shared memory at each start, and has no fallback of its own there.
#[test]
fn postgresql_starts_with_the_library_where_fallocate_is_missing() {
    common::run(async {
        let node = Node::new("a");
        node.initdb().await;
        let directory = &node.layout.run_dir;
        let (source, wrapper) = (directory.join("wrapper.c"), directory.join("wrapper"));
        std::fs::write(&source, include_str!("without_fallocate.c")).unwrap();
        let compiled = Command::new("cc")
            .arg(source)
            .arg("-o")
            .arg(&wrapper)
            .status();
        assert!(compiled.unwrap().success());

        let mut command = Command::new(wrapper);
        command.arg(installation().binary("postgres"));
        command.args(["--single", "-c", "dynamic_shared_memory_type=posix", "-D"]);
        command.arg(&node.layout.data_dir).arg("postgres");
        let board = LeaseBoard::create().unwrap();
        board.gate().set_reserve(Some(Reserve::AUTO));
        let inbox = preload::bind_inbox(directory).unwrap();
        preload::load_into(&mut command, &board, inbox).unwrap();
        let output = command.stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
}
