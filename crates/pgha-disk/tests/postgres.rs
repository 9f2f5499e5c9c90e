//! WAL removal on a real PostgreSQL server.

#[allow(
    dead_code,
    unused_imports,
    reason = "the tests of pgha-postgres use the rest"
)]
#[path = "../../pgha-postgres/tests/postgres/common/mod.rs"]
mod common;

use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_core::Lsn;
use pgha_disk::sql;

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
