//! The steps of a failover on real PostgreSQL servers: stop the receiver, promote, follow, rewind.

use std::collections::BTreeSet;
use std::time::Instant;

use nix::sys::signal::Signal;
use pgha_core::{ForkId, Lsn, TimelineId};
use pgha_data::{DataDirectory, Marker, rewound_to, timeline};
use pgha_postgres::job::JobOutcome;
use pgha_postgres::session::{EndOfWal, PromoteError, SessionFilter, SlotSpec};
use pgha_postgres::{Probe, Session};

use crate::common::{self, LIMIT, Node, caught_up, count, execute, installation, until, value};

/// Uses up all replication slots, as on a former primary that returns and is elected.
async fn fill_slots(session: &Session) {
    for member in 0..99 {
        let slot = SlotSpec {
            name: format!("pgha_t1_m{member}"),
            keep_from: None,
        };
        if session.ensure_slots(&[slot], LIMIT).await.is_err() {
            return;
        }
    }
    panic!("PostgreSQL takes any number of slots");
}

/// The old primary may have flushed part of a record. Before 13.19, a standby replays nothing until
/// the new primary has written beyond that part, unless its sidecar restarts it.
async fn write_beyond_old_timeline(primary: &Node) {
    let pages = "SELECT pg_logical_emit_message(true, '', repeat('x', 20000))";
    execute(&primary.client().await, pages).await;
}

#[test]
fn failover_end_to_end() {
    common::run(async {
        let (mut a, mut on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        let (mut c, mut on_c) = Node::standby("c", &a).await;
        let client = a.client().await;
        execute(&client, "CREATE TABLE t (id int); INSERT INTO t VALUES (1)").await;

        let probe = until(&a, &mut on_a, "two standbys", |probe| {
            let senders = probe.walsenders.iter();
            senders.filter(|sender| sender.state == "streaming").count() == 2
        })
        .await;
        let names = probe.walsenders.iter().map(|s| s.application_name.as_str());
        assert_eq!(names.collect::<BTreeSet<_>>(), BTreeSet::from(["b", "c"]));
        let probe = caught_up(&on_a, &b, &mut on_b).await;
        let receiver = probe.receiver.unwrap();
        assert_eq!(receiver.status, "streaming");
        assert_eq!(receiver.port, Some(a.port));
        assert_eq!((probe.in_recovery, probe.timeline), (true, TimelineId(1)));
        caught_up(&on_a, &c, &mut on_c).await;

        // Revoke: no further WAL from the old primary may arrive. Stop the next primary's receiver
        // last: otherwise a record arriving in between would put the other standby ahead, unable to
        // follow.
        for (node, session) in [(&mut c, &mut on_c), (&mut b, &mut on_b)] {
            let started = Instant::now();
            node.stop_receiver(session).await;
            println!("cut of {} took {:?}", node.name, started.elapsed());
            assert!(session.probe(LIMIT).await.unwrap().receiver.is_none());
        }
        let end = on_b.end_of_wal(LIMIT).await.unwrap();
        let unreplicated = "INSERT INTO t SELECT generate_series(100, 2000)";
        execute(&client, unreplicated).await;
        assert_eq!(on_b.end_of_wal(LIMIT).await.unwrap(), end);
        let EndOfWal::Known(end) = end else {
            panic!("{end:?}")
        };
        let segment = pgha_data::replayed_segment(&b.layout.data_dir);
        assert_eq!(segment, Some(end.0 >> 32 << 32 | end.0 >> 24 & 0xFF));
        a.stop(Signal::SIGQUIT).await;

        // Promote to an assigned timeline, with the slots created beforehand.
        let slots = [SlotSpec {
            name: "pgha_t4_c".into(),
            keep_from: Some(end),
        }];
        fill_slots(&on_b).await;
        on_b.ensure_slots_evicting_stale(&slots, LIMIT)
            .await
            .unwrap();
        let made = on_b.probe(LIMIT).await.unwrap().slots;
        assert!(made[0].restart.unwrap() > Lsn::ZERO);
        let started = Instant::now();
        let fork_lsn = b.promote(&on_b, 1, 4).await;
        println!("promotion took {:?}", started.elapsed());
        assert!(fork_lsn <= end);
        let (four, fork) = (TimelineId(4), ForkId::from("3f2a-b1"));
        let after = on_b.create_fork_row(four, &fork, LIMIT).await.unwrap();
        let again = on_b.create_fork_row(four, &fork, LIMIT).await.unwrap();
        assert!(again >= after);
        // The control file lags behind; the probe does not.
        let probe = on_b.probe(LIMIT).await.unwrap();
        assert_eq!((probe.in_recovery, probe.timeline), (false, four));
        for number in [2, 3] {
            let path = timeline::history_path(&b.layout.data_dir, TimelineId(number));
            assert_eq!(std::fs::metadata(path).unwrap().len(), 0);
        }
        let again = on_b.promote(&b.layout.data_dir, four, TimelineId(5), LIMIT, || ());
        let again = again.await.unwrap_err();
        let is_refused =
            matches!(again, PromoteError::NotInRecovery { timeline } if timeline == four);
        assert!(is_refused, "{again}");

        // The other follows, through its slot.
        write_beyond_old_timeline(&b).await;
        let upstream = c.upstream(&b, Some("pgha_t4_c"));
        let started = Instant::now();
        on_c.set_upstream(&c.layout.data_dir, &mut c.settings, Some(upstream), LIMIT)
            .await
            .unwrap();
        let probe = caught_up(&on_b, &c, &mut on_c).await;
        println!("repoint took {:?}", started.elapsed());
        assert_eq!(probe.timeline, four);
        assert_eq!(on_c.fork_rows(LIMIT).await.unwrap(), [(four, fork)]);
        // The receiver is restarted if replay had begun with an incomplete record.
        until(&b, &mut on_b, "use of the slot", |probe| {
            let slot = probe.slots.last();
            slot.is_some_and(|it| it.active_pid.is_some() && it.physical)
        })
        .await;

        // The old primary returns with diverged WAL, is rewound, and follows.
        on_b.checkpoint(LIMIT).await.unwrap();
        let diverged = Some((fork_lsn, TimelineId(1)));
        assert_eq!(
            a.rewind(&b).await.unwrap(),
            JobOutcome::Rewound { diverged }
        );
        assert!(!Marker::exists(&a.layout.run_dir).unwrap());
        let epoch = a.rewind_options(b.port).job.epoch;
        assert_eq!(rewound_to(&a.layout.run_dir).unwrap(), Some(epoch));
        let mut on_a = a.follow(&b, &on_b).await;
        assert_eq!(on_a.probe(LIMIT).await.unwrap().timeline, four);
        assert_eq!(count(&a.client().await, "t").await, 1);

        // Stale member slots are dropped; other slots stay.
        let users_own = "SELECT pg_create_physical_replication_slot('users_own')";
        execute(&b.client().await, users_own).await;
        let dropped = on_b.drop_slots_except(&BTreeSet::new(), LIMIT).await;
        assert_eq!(dropped.unwrap(), ["pgha_t4_c"]);
        let left = on_b.probe(LIMIT).await.unwrap().slots.into_iter();
        let left: Vec<_> = left.map(|slot| slot.name).collect();
        assert_eq!(left, ["users_own"]);
    });
}

/// M23: a reader holds a lock that replay needs. The receiver still stops, and the promotion
/// terminates the reader.
#[test]
fn lock_conflict_blocks_neither_receiver_stop_nor_promotion() {
    common::run(async {
        let (mut a, on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        let client = a.client().await;
        execute(&client, "CREATE TABLE t (id int); INSERT INTO t VALUES (1)").await;
        caught_up(&on_a, &b, &mut on_b).await;

        let reader = b.client().await;
        execute(&reader, "BEGIN; SELECT * FROM t").await;
        let change = "ALTER TABLE t ADD COLUMN more int; INSERT INTO t VALUES (2, 2)";
        execute(&client, change).await;
        let end = on_a.flush_lsn(LIMIT).await.unwrap();
        until(&b, &mut on_b, "a blocked replay", |probe| {
            probe.receive >= Some(end)
                && probe.replay < Some(end)
                && probe.startup_wait.as_deref() == Some("relation")
        })
        .await;

        let started = Instant::now();
        b.stop_receiver(&on_b).await;
        println!("cut behind a reader took {:?}", started.elapsed());
        // A reload alone would leave the receiver running here.
        assert!(on_b.probe(LIMIT).await.unwrap().receiver.is_none());
        let received = on_b.end_of_wal(LIMIT).await.unwrap();
        let has_all = matches!(received, EndOfWal::Known(at) if at >= end);
        assert!(has_all, "{received:?}, {end}");
        a.stop(Signal::SIGQUIT).await;
        let started = Instant::now();
        b.promote(&on_b, 1, 2).await;
        println!("promotion past a reader took {:?}", started.elapsed());
        assert!(reader.batch_execute("SELECT 1").await.is_err());
        assert_eq!(count(&b.client().await, "t").await, 2);
    });
}

#[test]
fn an_archive_command_that_hangs_does_not_stop_a_promotion() {
    common::run(async {
        let (mut a, on_a) = Node::primary("a").await;
        let mut b = Node::new("b");
        b.clone_data_from(&a).await.unwrap();
        let hangs = [
            ("archive_mode", "always"),
            ("archive_command", "touch hangs; exec sleep 600"),
        ];
        b.settings.parameters = common::parameters(&hangs);
        let mut on_b = b.follow(&a, &on_a).await;
        let client = a.client().await;
        execute(&client, "CREATE DATABASE gone").await;
        execute(&client, "SELECT pg_switch_wal()").await;
        let mark = b.layout.data_dir.join("hangs");
        until(&b, &mut on_b, "the archiver", |_| mark.exists()).await;
        // Since version 15, replaying DROP DATABASE waits for all processes.
        execute(&client, "DROP DATABASE gone").await;
        let end = on_a.flush_lsn(LIMIT).await.unwrap();
        until(&b, &mut on_b, "the WAL", |probe| probe.receive >= Some(end)).await;
        b.stop_receiver(&on_b).await;
        a.stop(Signal::SIGQUIT).await;
        b.promote(&on_b, 1, 2).await;
        let was_ended = b.log_text().contains("terminated by signal 9");
        assert_eq!(was_ended, installation().version.major >= 15);
        b.stop(Signal::SIGQUIT).await;
    });
}

/// Vacuum removed rows that the reader still sees. PostgreSQL does not show which session blocks
/// replay.
#[test]
fn snapshot_conflict_does_not_block_promotion() {
    common::run(async {
        let (mut a, on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        let client = a.client().await;
        let fill = "CREATE TABLE t AS SELECT generate_series(1, 2000) AS id";
        execute(&client, fill).await;
        caught_up(&on_a, &b, &mut on_b).await;
        let reader = b.client().await;
        let reads = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM pg_class";
        execute(&reader, reads).await;
        let idle = b.client().await;
        execute(&idle, "SELECT 1").await;
        execute(&client, "DELETE FROM t WHERE id % 2 = 0").await;
        execute(&client, "VACUUM (TRUNCATE off) t").await;
        until(&b, &mut on_b, "a snapshot conflict", |probe| {
            let wait = probe.startup_wait.as_deref();
            wait.is_some_and(|wait| wait.starts_with("RecoveryConflict"))
        })
        .await;
        b.stop_receiver(&on_b).await;
        a.stop(Signal::SIGQUIT).await;
        b.promote(&on_b, 1, 2).await;
        assert!(reader.batch_execute("SELECT 1").await.is_err());
        execute(&idle, "SELECT 1").await;
        let ended = on_b
            .terminate_sessions(&SessionFilter::Clients, LIMIT)
            .await;
        assert_eq!(ended.unwrap(), 1);
    });
}

/// M21: nothing has been received since the restart, so the WAL ends where replay stops. That may
/// be short of the received position by a partial record, but never by a commit.
#[test]
fn the_end_of_wal_survives_a_restart() {
    common::run(async {
        let (a, _on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        let client = a.client().await;
        let insert = "CREATE TABLE t AS SELECT generate_series(1, 5000) AS id";
        execute(&client, insert).await;
        let written: String = value(&client, "SELECT pg_current_wal_lsn()::text").await;
        let written: Lsn = written.parse().unwrap();
        let is_there = |probe: &Probe| probe.replay >= Some(written);
        until(&b, &mut on_b, "the commit", is_there).await;
        b.stop_receiver(&on_b).await;
        let EndOfWal::Known(received) = on_b.end_of_wal(LIMIT).await.unwrap() else {
            panic!()
        };
        let read_all =
            |probe: &Probe| probe.startup_wait.as_deref() == Some("RecoveryRetrieveRetryInterval");
        let probe = until(&b, &mut on_b, "end of replay", read_all).await;
        let records = probe.replay.unwrap();
        let in_order = written <= records && records <= received;
        assert!(in_order, "{written} {records} {received}");
        drop(on_b);
        b.stop(Signal::SIGQUIT).await;
        let mut on_b = b.start_standby().await;
        let probe = until(&b, &mut on_b, "end of replay", read_all).await;
        assert_eq!((probe.receive, probe.timeline), (None, TimelineId(1)));
        assert_eq!(probe.replay, Some(records));
        let end = on_b.end_of_wal(LIMIT).await.unwrap();
        assert_eq!(end, EndOfWal::Known(records));
    });
}

/// A promotion that was prepared and did not happen leaves empty history files; a start with
/// `latest` would take one of them for its target.
#[test]
fn abandoned_promotion_is_undone() {
    common::run(async {
        let (a, on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        caught_up(&on_a, &b, &mut on_b).await;
        drop(on_b);
        b.stop(Signal::SIGINT).await;
        let data_dir = b.layout.data_dir.clone();
        timeline::block_timelines(&data_dir, TimelineId(1), TimelineId(4)).unwrap();

        // When pinned to its own timeline, it starts despite the files.
        b.settings.pinned_timeline = Some(TimelineId(1));
        drop(b.follow(&a, &on_a).await);
        b.stop(Signal::SIGINT).await;

        let removed = timeline::unblock_timelines(&data_dir, TimelineId(1)).unwrap();
        assert_eq!(removed, [TimelineId(2), TimelineId(3)]);
        b.settings.pinned_timeline = None;
        b.follow(&a, &on_a).await;
    });
}

/// M15: two standbys are promoted from the same point. PostgreSQL gives them the same timeline
/// number and history; the fork rows distinguish them.
#[test]
fn fork_rows_distinguish_forked_timelines() {
    common::run(async {
        let (mut a, on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        let (mut c, mut on_c) = Node::standby("c", &a).await;
        caught_up(&on_a, &b, &mut on_b).await;
        caught_up(&on_a, &c, &mut on_c).await;
        // A clean shutdown sends all WAL to both: background writes must not reach only one.
        a.stop(Signal::SIGINT).await;
        b.stop_receiver(&on_b).await;
        c.stop_receiver(&on_c).await;

        let two = TimelineId(2);
        b.promote(&on_b, 1, 2).await;
        c.promote(&on_c, 1, 2).await;
        let history = |node: &Node| {
            std::fs::read(timeline::history_path(&node.layout.data_dir, two)).unwrap()
        };
        assert_eq!(history(&b), history(&c));
        let left = timeline::switch_points(&b.layout.data_dir, two);
        let read = timeline::read_history(&b.layout.data_dir, two).unwrap();
        assert_eq!(left, read.iter().map(|a| (a.timeline, a.switch)).collect());
        assert_eq!(left.len(), 1);
        for (session, fork) in [(&on_b, "of-b"), (&on_c, "of-c")] {
            let made = session.create_fork_row(two, &fork.into(), LIMIT).await;
            made.unwrap();
        }
        let rows_b = on_b.fork_rows(LIMIT).await.unwrap();
        let rows_c = on_c.fork_rows(LIMIT).await.unwrap();
        assert_eq!(rows_b, [(two, ForkId::from("of-b"))]);
        assert_ne!(rows_b, rows_c);

        // pg_rewind finds nothing to do, so its result alone cannot be trusted.
        on_c.checkpoint(LIMIT).await.unwrap();
        drop(on_b);
        b.stop(Signal::SIGINT).await;
        assert_eq!(b.rewind(&c).await.unwrap(), JobOutcome::RewindNotNeeded);
        // A clone does help; the forked data is moved aside.
        let JobOutcome::Cloned { aside: Some(aside) } = b.clone_data_from(&c).await.unwrap() else {
            panic!()
        };
        let kept = DataDirectory::inspect(&installation(), &aside).unwrap();
        assert!(matches!(kept, DataDirectory::Cluster(_)));
        let on_b = b.follow(&c, &on_c).await;
        assert_eq!(on_b.fork_rows(LIMIT).await.unwrap(), rows_c);
        drop(on_b);
        b.stop(Signal::SIGINT).await;
        // The next clone replaces the directory that was moved aside.
        let JobOutcome::Cloned { aside: Some(newer) } = b.clone_data_from(&c).await.unwrap() else {
            panic!()
        };
        assert!(newer.exists() && !aside.exists());
    });
}

#[test]
fn sessions_share_the_timeline_of_a_detached_standby_until_it_replays_more() {
    common::run(async {
        let (a, on_a) = Node::primary("a").await;
        let (mut b, mut on_b) = Node::standby("b", &a).await;
        let (mut c, mut on_c) = Node::standby("c", &a).await;
        let options = c.session_options();
        let mut first = Session::connect(&options, LIMIT).await.unwrap();
        let mut second = Session::connect(&options, LIMIT).await.unwrap();
        c.stop_receiver(&on_c).await;
        assert_eq!(first.probe(LIMIT).await.unwrap().timeline, TimelineId(1));

        caught_up(&on_a, &b, &mut on_b).await;
        b.stop_receiver(&on_b).await;
        b.promote(&on_b, 1, 2).await;
        write_beyond_old_timeline(&b).await;
        let upstream = Some(c.upstream(&b, None));
        let followed = on_c.set_upstream(&c.layout.data_dir, &mut c.settings, upstream, LIMIT);
        followed.await.unwrap();
        caught_up(&on_b, &c, &mut on_c).await;
        c.stop_receiver(&on_c).await;
        until(&c, &mut on_c, "the end of replay", |probe| {
            probe.startup_wait.as_deref() == Some("RecoveryRetrieveRetryInterval")
        })
        .await;
        assert_eq!(first.probe(LIMIT).await.unwrap().timeline, TimelineId(2));

        // A stopped postmaster answers no login.
        c.signal(Signal::SIGSTOP);
        let probed = tokio::time::timeout(LIMIT / 2, second.probe(LIMIT)).await;
        c.signal(Signal::SIGCONT);
        assert_eq!(probed.unwrap().unwrap().timeline, TimelineId(2));
    });
}
