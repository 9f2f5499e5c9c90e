//! Reading WAL files: where the WAL ends (even if a primary's data directory is removed), how many
//! commits a failover loses, their times, and their locks.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::Signal;
use pgha_core::{Lsn, TimelineId};
use pgha_data::segment::{segment_bytes, segment_name};
use pgha_data::{
    ControlData, WAL_PAGE_BYTES, WalFiles, WalTail, commits_between, end_of_wal,
    remove_lock_records,
};
use pgha_postgres::session::EndOfWal;

use crate::common::{self, LIMIT, Node, execute, installation};

#[test]
fn the_end_of_removed_wal_is_read() {
    common::run(async {
        let (mut node, session) = Node::primary("a").await;
        let client = node.client().await;
        let mut tail = WalTail::new(&node.layout);
        let known = session.flush_lsn(LIMIT).await.unwrap();
        tail.hold(TimelineId(1), known);
        // Cross a segment boundary; the next poll picks up the new segment.
        execute(&client, "CREATE TABLE t (id int); SELECT pg_switch_wal()").await;
        execute(&client, "INSERT INTO t VALUES (1)").await;
        let known = session.flush_lsn(LIMIT).await.unwrap();
        tail.hold(TimelineId(1), known);
        let more = "INSERT INTO t SELECT generate_series(2, 1000)";
        execute(&client, more).await;
        let acknowledged = session.flush_lsn(LIMIT).await.unwrap();
        assert!(acknowledged > known);
        drop((session, client));
        node.stop(Signal::SIGQUIT).await;

        let data_dir = &node.layout.data_dir;
        let end = end_of_wal(&installation(), data_dir, TimelineId(1), known).unwrap();
        let page_end = end.0.next_multiple_of(WAL_PAGE_BYTES);
        assert!(page_end >= acknowledged.0, "{end} {acknowledged}");
        fs::remove_dir_all(data_dir).unwrap();
        let held = tail.end(&installation(), TimelineId(1), known).unwrap();
        assert_eq!(held, end);

        let nothing = WalTail::new(&node.layout);
        let refused = nothing.end(&installation(), TimelineId(1), known);
        assert!(refused.is_err(), "{refused:?}");
    });
}

/// Voters learn a primary's WAL position even while it does not respond to its sidecar (P3).
#[test]
fn primary_write_position_is_read_from_wal_files() {
    common::run(async {
        let (node, session) = Node::primary("a").await;
        let client = node.client().await;
        let mut tail = WalTail::new(&node.layout);
        assert_eq!(tail.write_position(), None);
        let known = session.flush_lsn(LIMIT).await.unwrap();
        tail.hold(TimelineId(1), known);
        for sql in [
            "CREATE TABLE t (id int)",
            "INSERT INTO t VALUES (1)",
            "INSERT INTO t SELECT generate_series(2, 300000)",
            "SELECT pg_switch_wal(); INSERT INTO t VALUES (2)",
            "INSERT INTO t SELECT generate_series(2, 300000)",
        ] {
            execute(&client, sql).await;
            let flushed = session.flush_lsn(LIMIT).await.unwrap();
            let written = tail.write_position().unwrap();
            // Others than this client write, too, and a record may end in zeros.
            let after = session.flush_lsn(LIMIT).await.unwrap();
            let range = flushed.0.saturating_sub(8)..=after.0 + WAL_PAGE_BYTES;
            let is_near = range.contains(&written.0);
            assert!(is_near, "{sql}: {written}, not {flushed}");
        }
    });
}

/// The files of a timeline begin before the fork, with a copy of what its parent had there.
#[test]
fn the_end_of_a_promoted_timeline_is_read_from_its_fork_on() {
    common::run(async {
        let (a, on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        common::caught_up(&on_a, &b, &mut on_b).await;
        b.stop_receiver(&on_b).await;
        let EndOfWal::Known(fork) = on_b.end_of_wal(LIMIT).await.unwrap() else {
            panic!("replay is not at its end");
        };
        b.promote(&on_b, 1, 2).await;
        execute(&b.client().await, "CREATE TABLE t (id int)").await;
        let acknowledged = on_b.flush_lsn(LIMIT).await.unwrap();
        assert!(acknowledged > fork);
        drop(on_b);
        b.stop(Signal::SIGQUIT).await;
        let end = end_of_wal(&installation(), &b.layout.data_dir, TimelineId(2), fork).unwrap();
        assert!(end >= acknowledged, "{end}, acknowledged {acknowledged}");
    });
}

/// pg_waldump waits five seconds for a segment that does not exist yet, and the election does not
/// wait that long for a member's report.
#[test]
fn wal_that_ends_with_a_full_segment_is_read_at_once() {
    common::run(async {
        let (mut node, session) = Node::primary("a").await;
        let before = session.flush_lsn(LIMIT).await.unwrap();
        let create = "CREATE TABLE t (id int); SELECT pg_switch_wal()";
        execute(&node.client().await, create).await;
        let known = session.flush_lsn(LIMIT).await.unwrap();
        drop(session);
        node.stop(Signal::SIGQUIT).await;
        for from in [before, known] {
            let begun = Instant::now();
            let end = end_of_wal(&installation(), &node.layout.data_dir, TimelineId(1), from);
            assert!(end.unwrap() >= known, "from {from}");
            assert!(begun.elapsed() < Duration::from_secs(4), "from {from}");
        }
    });
}

/// Unless it is given a segment, pg_waldump takes the segment size from the first one it finds.
#[test]
fn preallocated_segments_do_not_hide_wal() {
    common::run(async {
        let (mut node, session) = Node::primary("a").await;
        let start = session.flush_lsn(LIMIT).await.unwrap();
        let create = "CREATE TABLE t (id int)";
        execute(&node.client().await, create).await;
        let flushed = session.flush_lsn(LIMIT).await.unwrap();
        drop(session);
        node.stop(Signal::SIGQUIT).await;
        let (data_dir, timeline) = (&node.layout.data_dir, TimelineId(1));
        let wal_dir = data_dir.join("pg_wal");
        let bytes = segment_bytes(&wal_dir).unwrap();
        let unused = (flushed.0 / bytes + 2) * bytes;
        for n in 0..200 {
            let name = segment_name(timeline, Lsn(unused + n * bytes), bytes);
            File::create(wal_dir.join(name))
                .unwrap()
                .set_len(bytes)
                .unwrap();
        }
        let read = |from| end_of_wal(&installation(), data_dir, timeline, from).unwrap();
        assert!(read(start) >= flushed);
        assert_eq!(read(Lsn(unused)), Lsn(unused));
    });
}

/// WAL is flushed in whole pages, so a crash may leave a partial record. The record before it was
/// acknowledged: its end must be reported, not a position inside it.
#[test]
fn wal_ends_before_a_torn_record() {
    common::run(async {
        let (mut node, session) = Node::primary("a").await;
        let known = session.flush_lsn(LIMIT).await.unwrap();
        let fill = "CREATE TABLE t (note text); \
                    INSERT INTO t SELECT repeat('x', n * 7) FROM generate_series(1, 300) n";
        execute(&node.client().await, fill).await;
        drop(session);
        node.stop(Signal::SIGQUIT).await;
        let data_dir = &node.layout.data_dir;
        let read = |from| end_of_wal(&installation(), data_dir, TimelineId(1), from).unwrap();
        let begins = record_starts(data_dir, known);
        let first_page = known.0 / WAL_PAGE_BYTES + 1;
        let (mut torn, mut started_inside) = (0, 0);
        for page in (first_page + 1..=read(known).0 / WAL_PAGE_BYTES).rev() {
            let page = Lsn(page * WAL_PAGE_BYTES);
            let (last, next) = records_around(&begins, page);
            if let Some(next) = next {
                // The known flush position is a page boundary in the middle of a complete record.
                zero_from(data_dir, next);
                assert_eq!(read(page), next, "from {page}");
                started_inside += 1;
            }
            zero_from(data_dir, page);
            let end = read(known);
            let is_end = end == last || end == page;
            assert!(is_end, "{end}, not {last}, cut at {page}");
            torn += usize::from(end == last);
        }
        assert!(
            torn > 5 && started_inside > 5,
            "{torn} and {started_inside}"
        );
    });
}

/// Returns the last record that starts before `page` and, if that record spills into the page and
/// ends there, the first record that starts in it.
fn records_around(begins: &[Lsn], page: Lsn) -> (Lsn, Option<Lsn>) {
    let last = begins.iter().rfind(|lsn| **lsn < page).unwrap();
    let next = begins.iter().find(|lsn| **lsn > page).copied();
    let next = next.filter(|next| (41..WAL_PAGE_BYTES).contains(&(next.0 - page.0)));
    (*last, next)
}

/// The start LSN of each record, according to `pg_waldump`.
fn record_starts(data_dir: &Path, from: Lsn) -> Vec<Lsn> {
    let listed = Command::new(installation().binary("pg_waldump"))
        .arg("--path")
        .arg(data_dir.join("pg_wal"))
        .arg(format!("--start={from}"))
        .output()
        .unwrap();
    let text = String::from_utf8(listed.stdout).unwrap();
    let lsn = |line: &str| line.split_once("lsn: ")?.1.split(',').next()?.parse().ok();
    text.lines().filter_map(lsn).collect()
}

/// Zeroes the first segment from `position` on.
fn zero_from(data_dir: &Path, position: Lsn) {
    let segment = data_dir.join("pg_wal/000000010000000000000001");
    let file = OpenOptions::new().write(true).open(segment).unwrap();
    let begin = position.0 % (16 << 20);
    let zeros = vec![0; (16 << 20) - usize::try_from(begin).unwrap()];
    file.write_all_at(&zeros, begin).unwrap();
}

const HOUR_MICROS: i64 = 3_600_000_000;

#[test]
fn commits_of_a_range_are_counted() {
    common::run(async {
        let (mut node, session) = Node::primary("a").await;
        let client = node.client().await;
        // Autovacuum workers commit too.
        execute(&client, "ALTER SYSTEM SET autovacuum = off").await;
        execute(&client, "SELECT pg_reload_conf(); CREATE TABLE t (id int)").await;
        let from = session.flush_lsn(LIMIT).await.unwrap();
        for _ in 0..3 {
            execute(&client, "INSERT INTO t VALUES (1)").await;
        }
        let rolled_back = "BEGIN; LOCK TABLE t; INSERT INTO t VALUES (2); ROLLBACK";
        execute(&client, rolled_back).await;
        execute(&client, "SELECT pg_switch_wal()").await;
        execute(&client, "INSERT INTO t VALUES (3)").await;
        let to = session.flush_lsn(LIMIT).await.unwrap();
        drop((session, client));
        node.stop(Signal::SIGQUIT).await;

        let installation = installation();
        let data_dir = node.layout.data_dir.clone();
        let count =
            |from, to| commits_between(&installation, &data_dir, TimelineId(1), (from, to), LIMIT);
        // Enough empty segments that one of them is listed first.
        let empty =
            (0..200).map(|number| data_dir.join(format!("pg_wal/00000009000000FF{number:08X}")));
        empty.clone().for_each(|path| fs::write(path, "").unwrap());
        assert_eq!(count(from, to).await, Some(4));
        empty.for_each(|path| fs::remove_file(path).unwrap());
        // A WAL tail is reported in whole pages, and ends inside the last one.
        assert_eq!(count(from, Lsn(to.0.next_multiple_of(8192))).await, Some(4));
        assert_eq!(count(to, to).await, Some(0));
        let gone = Lsn(1 << 40);
        assert_eq!(count(gone, Lsn(gone.0 + 100)).await, None);

        assert!(waldump(&data_dir, from, "Standby").contains("desc: LOCK"));
        let before = waldump(&data_dir, from, "Transaction");
        let ended: Vec<_> = before.lines().filter_map(parse_transaction_end).collect();
        let read = transaction_ends(&data_dir)
            .into_iter()
            .filter(|(at, _)| *at >= from);
        let (read, times): (Vec<_>, Vec<_>) = read.unzip();
        assert_eq!(read.len(), 5);
        assert_eq!(read, ended);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros() as i64;
        assert!(times.is_sorted() && times.iter().all(|at| (now - HOUR_MICROS..now).contains(at)));
        let begin = ControlData::read(&installation, &data_dir).unwrap().redo;
        remove_lock_records(&data_dir, begin, to).unwrap();
        assert!(!waldump(&data_dir, from, "Standby").contains("desc: LOCK"));
        let after = waldump(&data_dir, from, "Transaction");
        assert_eq!(after, before, "every record is whole");
    });
}

/// Where each transaction ended, and when, in microseconds since 1970.
fn transaction_ends(data_dir: &Path) -> Vec<(Lsn, i64)> {
    let mut files = WalFiles::new(16 << 20);
    for number in 1..=2 {
        let name = format!("pg_wal/0000000100000000{number:08X}");
        files.add(number, File::open(data_dir.join(name)).unwrap());
    }
    let times = (1..=2).flat_map(|number| files.timed_records(number).0);
    let ends = times.filter(|record| record.ends_transaction);
    ends.map(|record| (record.at, record.micros)).collect()
}

/// Parses the LSN of a commit or abort from a line of `pg_waldump`.
fn parse_transaction_end(line: &str) -> Option<Lsn> {
    let is_end = line.contains("desc: COMMIT") || line.contains("desc: ABORT");
    let at = line.split_once("lsn: ")?.1.split(',').next()?;
    is_end.then(|| at.parse().unwrap())
}

/// The `pg_waldump` output for one resource manager, up to the end of the second segment.
fn waldump(data_dir: &Path, from: Lsn, kind: &str) -> String {
    let listed = Command::new(installation().binary("pg_waldump"))
        .env("TZ", "UTC")
        .arg(format!("--path={}", data_dir.join("pg_wal").display()))
        .arg(format!("--start={from}"))
        .args(["--end=0/3000000", "--rmgr", kind])
        .output()
        .unwrap();
    String::from_utf8(listed.stdout).unwrap()
}
