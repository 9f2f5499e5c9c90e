//! When a lost transaction runs again, and when it must not.

use pgha_core::Mono;
use pgha_session::{Leave, Options};

use super::dialogue::{Dialogue, extended, simple};
use super::server::Server;
use crate::wire::{message, shutdown_error};

pub(super) fn connect(server: &Server) -> Dialogue<'_> {
    Dialogue::new(
        server,
        Options {
            replays: true,
            trusts_functions: true,
            ..Options::default()
        },
    )
}

/// At each cut, another session deposits money before the replay.
#[test]
fn a_transfer_commits_only_with_the_balance_that_its_client_has_read() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE TABLE accounts AS SELECT id, 0 balance FROM generate_series(1, 2) id");
    let mut outcomes = Vec::new();
    let read = "SELECT balance FROM accounts WHERE id = 1";
    for (begin, read, protocol) in [
        (
            "BEGIN ISOLATION LEVEL SERIALIZABLE",
            read,
            simple as fn(&str) -> _,
        ),
        ("BEGIN", &format!("{read} FOR UPDATE"), extended),
    ] {
        // The new balance has as many digits, fewer, or more.
        for deposit in [0, 5, -45, 500] {
            for steps in 0.. {
                admin.query("UPDATE accounts SET balance = 50");
                let mut client = connect(&server);
                client.run(&[begin, read]);
                let transfer =
                    "UPDATE accounts SET balance = CASE id WHEN 1 THEN 49 ELSE balance + 1 END";
                if !client.cut_during(&[transfer, "COMMIT"].map(protocol).concat(), steps) {
                    break;
                }
                admin.query(&format!(
                    "UPDATE accounts SET balance = balance + {deposit} WHERE id = 1 AND {deposit} <> 0"
                ));
                let moved = i64::from(client.finish().contains("C(COMMIT)"));
                assert_eq!(
                    admin.query("SELECT balance FROM accounts ORDER BY id"),
                    [50 + deposit - moved, 50 + moved].map(|it| it as u64),
                    "{begin}, step {steps}"
                );
                assert!(moved == 1 || deposit != 0);
                outcomes.extend(&client.events);
            }
        }
    }
    for outcome in ["succeeded", "different_result", "committed"] {
        assert!(outcomes.contains(&outcome), "{outcome}");
    }
}

#[test]
fn a_commit_waits_for_results_that_the_replay_does_not_produce() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE TABLE t AS SELECT generate_series(1, 100) a");
    let mut client = connect(&server);
    client.run(&["BEGIN", "TABLE t", "INSERT INTO t VALUES (0)", "SELECT 1"]);
    client.cut_during(&simple("COMMIT"), 0);
    admin.query("DELETE FROM t");
    assert_eq!(client.finish(), "E(40001) Z(I)");
    assert_eq!(admin.query("TABLE t"), [0_u64; 0]);
}

#[test]
fn a_replay_is_attempted_once_and_can_be_cut_at_any_message() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE TABLE t (a int)");
    let mut most_replays = 0;
    for steps in 1.. {
        let mut client = connect(&server);
        client.run(&["BEGIN", "INSERT INTO t VALUES (1)", "SELECT 1"]);
        client.cut_during(&simple("COMMIT"), 0);
        let Some(answer) = client.interrupt(&[], steps) else {
            break;
        };
        match admin.query("DELETE FROM t RETURNING a")[..] {
            [] => assert_eq!(answer, "E(40001) Z(I)"),
            ref rows => assert_eq!((rows, &*answer), (&[1][..], "C(COMMIT) Z(I)")),
        }
        let replays = client.events.iter().filter(|it| **it == "succeeded");
        most_replays = replays.count().max(most_replays);
    }
    assert_eq!(most_replays, 1);
}

#[test]
fn transactions_with_other_effects_are_not_replayed() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE EXTENSION \"uuid-ossp\"; CREATE EXTENSION file_fdw;
         CREATE TABLE t (a serial, b uuid DEFAULT uuid_generate_v4());
         CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
         CREATE FUNCTION claim() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_xact_lock(1)';
         CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM claim(); RETURN NULL; END'");
    let mut client = connect(&server);
    let check = |client: &mut Dialogue<'_>, sql: &str, expected| {
        assert!(client.run(&["BEGIN", sql]).ends_with("Z(T)"), "{sql}");
        client.fail_over();
        assert_eq!(std::mem::take(&mut client.events)[0], expected, "{sql:.80}");
        assert_eq!(
            client.run(&["COMMIT"]) == "E(40001) Z(I)",
            expected != "succeeded"
        );
    };
    let insert = "INSERT INTO t DEFAULT VALUES";
    for (sql, expected) in [
        ("SELECT pg_try_advisory_xact_lock(1)", "lock"),
        ("SELECT claim()", "lock"),
        ("LOCK t", "lock"),
        ("TRUNCATE t", "lock"),
        ("COPY t TO PROGRAM 'cat >/dev/null'", "external_effect"),
        ("SELECT setval('t_a_seq', 5)", "external_effect"),
        ("SELECT file_fdw_validator('{}', 0)", "external_effect"),
        ("SELECT run('SELECT 1')", "unknown_effect"),
        ("CREATE TABLE u ()", "unknown_effect"),
        ("COMMIT AND CHAIN", "not_recorded"),
        (&format!("SELECT 1{}", " ".repeat(1 << 20)), "too_large"),
        ("SELECT now()", "different_result"),
        (
            "INSERT INTO t DEFAULT VALUES RETURNING a",
            "different_result",
        ),
        ("SELECT repeat('x', 3000000)", "succeeded"),
        (insert, "succeeded"),
    ] {
        check(&mut client, sql, expected);
    }
    admin.query("CREATE TRIGGER guard AFTER INSERT ON t EXECUTE FUNCTION guard()");
    check(&mut client, insert, "lock");
    check(&mut client, "TABLE t", "succeeded");
    admin.query(
        "CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
         CREATE FOREIGN TABLE f (a text) SERVER files OPTIONS (program 'true')",
    );
    check(&mut client, "TABLE f", "external_effect");
    client.cluster.is_forced = true;
    check(&mut client, "SELECT 1", "forced");
}

/// The faults that other proxies and drivers with replay have had.
#[test]
fn cursors_statements_and_local_settings_continue_where_they_were() {
    let server = Server::start();
    let rows = "SELECT generate_series(1, 3)";
    let mut client = connect(&server);
    client.run(&[
        "BEGIN",
        "SET LOCAL TimeZone = 'Asia/Tokyo'",
        &format!("DECLARE c CURSOR FOR {rows}"),
        "FETCH c",
    ]);
    let fetch = [message(b'E', "p\0\0\0\0\x01"), message(b'S', "")].concat();
    client.request(
        &[
            message(b'P', format!("s\0{rows}\0\0\0")),
            message(b'B', "p\0s\0\0\0\0\0\0\0"),
            fetch.clone(),
        ]
        .concat(),
    );
    assert_eq!(client.interrupt(&fetch, 1).unwrap(), "D(2) Z(T)");
    assert_eq!(client.run(&["FETCH c"]), "D(2) C(FETCH 1) Z(T)");
    assert_eq!(client.run(&["SHOW TimeZone"]), "D(Asia/Tokyo) C(SHOW) Z(T)");
    client.run(&["COMMIT"]);
    client.fail_over();
    assert!(!client.run(&["SHOW TimeZone"]).contains("Tokyo"));
    assert_eq!(
        client.interrupt(&simple(rows), 6).unwrap(),
        "D(1) D(2) D(3) C(SELECT 3) Z(I)"
    );

    client.cut_during(&simple("SELECT pg_sleep(600)"), 0);
    client.session.cancel();
    assert_eq!(client.finish(), "E(40001) Z(I)");
}

#[test]
fn a_canceled_request_never_starts_later() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE SEQUENCE starts");
    let statement = extended("SELECT nextval('starts')");
    let batch = [simple("BEGIN"), statement.clone()].concat();
    for (before, request, is_sent, expected) in [
        (
            &["BEGIN", "SELECT 1"][..],
            &statement,
            false,
            "E(57014) Z(E)",
        ),
        (&[], &batch, false, "E(57014)"),
        (&[], &batch, true, "E(57014)"),
    ] {
        let mut client = connect(&server);
        client.run(before);
        if !is_sent {
            client.cut();
        }
        client.session.receive_from_client(request);
        client.session.cancel();
        assert_eq!(client.fail_over(), expected);
    }
    let mut client = connect(&server);
    client.run(&["BEGIN"]);
    client.session.set_yielding(true);
    client.session.receive_from_client(&statement);
    client.session.cancel();
    assert_eq!(client.finish(), "E(57014)");
    assert_eq!(admin.query("SELECT nextval('starts')"), [1]);
}

#[test]
fn a_statement_that_a_planned_stop_interrupts_does_not_run_again() {
    let server = Server::start();
    server.log_in().query("CREATE TABLE t AS SELECT 1 a");
    for sql in ["DELETE FROM t", "TABLE t"] {
        for has_drain in [true, false] {
            let mut client = connect(&server);
            client.session.receive_from_client(&simple(sql));
            if has_drain {
                client.session.set_leave(Some(Leave::Required));
            } else {
                client
                    .session
                    .receive_from_server(&shutdown_error(), Mono::ZERO);
                client.session.resolve_termination(true);
            }
            assert_eq!(client.fail_over(), "E(40001) Z(I)", "{sql}");
        }
    }
}

/// On one server, the other write would have waited, and would be the last.
#[test]
fn no_replay_gets_past_a_write_that_would_have_waited_for_it() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query(
        "CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 0);
         CREATE FUNCTION reset() RETURNS void LANGUAGE sql AS 'UPDATE t SET a = 1';
         CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM reset(); RETURN NULL; END';
         CREATE TABLE log (a int); CREATE TABLE audited (a int);
         CREATE TRIGGER touch AFTER INSERT ON audited EXECUTE FUNCTION touch()",
    );
    let (update, conflict) = ("UPDATE t SET a = 1", "possible_conflict");
    for (answered, unanswered, expected) in [
        (update, "SELECT 1", conflict),
        ("SELECT id FROM t FOR UPDATE", update, conflict),
        (
            "INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET a = 1",
            "SELECT 1",
            conflict,
        ),
        ("SELECT reset()", "SELECT 1", conflict),
        ("INSERT INTO audited VALUES (1)", "SELECT 1", conflict),
        ("INSERT INTO log VALUES (1)", update, "succeeded"),
        ("UPDATE t SET a = 1 WHERE id = 2", update, "succeeded"),
    ] {
        for (other, expected) in [
            ("UPDATE t SET a = 2", expected),
            ("BEGIN; UPDATE t SET a = 2; ROLLBACK", "succeeded"),
        ] {
            let mut client = connect(&server);
            client.run(&["BEGIN", answered]);
            client.cut_during(&extended(unanswered), 0);
            admin.query(other);
            client.finish();
            assert_eq!(client.events[0], expected, "{answered}; {other}");
        }
    }
}

#[test]
fn only_the_answered_statements_run_while_other_sessions_replay() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE TABLE t AS SELECT 0 a; CREATE SEQUENCE starts");
    let mut client = connect(&server);
    client.run(&["BEGIN", "UPDATE t SET a = 1"]);
    assert_eq!(client.session.replay_position(), None);
    client.cut_during(&simple("SELECT nextval('starts')"), 0);
    client.session.set_yielding(true);
    assert!(client.session.replay_position().is_some());
    while client.session.replay_position().is_some() {
        client.step();
    }
    assert!(client.session.for_server().is_empty());
    assert!(
        admin
            .query("SELECT a FROM t FOR UPDATE SKIP LOCKED")
            .is_empty()
    );
    assert_eq!(admin.query("SELECT nextval('starts')"), [1]);
    client.session.set_yielding(false);
    assert_eq!(client.finish(), "D(2) C(SELECT 1) Z(T)");
}
