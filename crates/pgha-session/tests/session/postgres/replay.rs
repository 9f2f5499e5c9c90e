//! When a lost transaction runs again, and when it must not.

use pgha_core::Mono;
use pgha_session::{Leave, Options};

use super::dialogue::{Dialogue, extended, simple};
use super::server::Server;
use crate::wire::{message, shutdown_error};

const CONFLICT: &str = "possible_conflict";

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
    for (begin, protocol) in [
        (
            "BEGIN ISOLATION LEVEL SERIALIZABLE",
            simple as fn(&str) -> _,
        ),
        ("BEGIN", extended),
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
                assert!(moved == 1 || deposit != 0 || client.events[0] == CONFLICT);
                outcomes.extend(&client.events);
            }
        }
    }
    for outcome in ["succeeded", "different_result", CONFLICT, "committed"] {
        assert!(outcomes.contains(&outcome), "{outcome}");
    }
}

#[test]
fn a_commit_waits_for_results_that_the_replay_does_not_produce() {
    let server = Server::start();
    let mut admin = server.log_in();
    let [b, c] = ["b", "c"].map(|it| it.repeat(60));
    admin.query(&format!("CREATE TABLE t (a int, {b} int, {c} int)"));
    let mut client = connect(&server);
    let insert = extended("INSERT INTO t VALUES (1) RETURNING *");
    client.session.receive_from_client(&insert);
    while !client.session.for_server().ends_with(&message(b'S', "")) {
        client.step();
    }
    client.cut();
    // The whole response is now shorter than the description that the client has received.
    admin.query(&format!("ALTER TABLE t DROP {b}, DROP {c}"));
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
        client.run(&["BEGIN", "SELECT 1"]);
        client.cut_during(&simple("INSERT INTO t VALUES (1)"), 0);
        let Some(answer) = client.interrupt(&[], steps) else {
            break;
        };
        let commit = client.run(&["COMMIT"]);
        match admin.query("DELETE FROM t RETURNING a")[..] {
            [] => assert!(answer.ends_with("E(40001) Z(E)"), "{answer}"),
            ref rows => assert_eq!((rows, &*commit), (&[1][..], "C(COMMIT) Z(I)")),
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
        ("SELECT repeat('x', 3000000)", "succeeded"),
        (insert, CONFLICT),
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

const WRITES: &str = "
    CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 0);
    CREATE TABLE log (a int);
    CREATE FUNCTION reset() RETURNS void LANGUAGE sql AS 'UPDATE t SET a = 0 WHERE a <> 0';
    CREATE FUNCTION touch(t) RETURNS void LANGUAGE sql AS 'UPDATE t SET a = a';
    CREATE VIEW locked AS SELECT id FROM t FOR UPDATE";

#[test]
fn a_transaction_is_replayed_only_if_its_answered_statements_had_no_id() {
    let server = Server::start();
    server.log_in().query(WRITES);
    let update = "UPDATE t SET a = 0";
    for (answered, expected) in [
        (update, CONFLICT),
        ("INSERT INTO log VALUES (1)", CONFLICT),
        ("SELECT id FROM t FOR KEY SHARE", CONFLICT),
        ("TABLE locked", CONFLICT),
        ("SELECT t.touch FROM t", CONFLICT),
        ("SELECT 1; SAVEPOINT s; TABLE locked; RELEASE s", CONFLICT),
        ("SET LOCAL work_mem = 99", "succeeded"),
        ("SAVEPOINT s; TABLE t; RELEASE s", "succeeded"),
        ("SELECT id FROM t WHERE id = 2 FOR UPDATE", "succeeded"),
        ("SELECT reset()", "succeeded"),
    ] {
        let mut client = connect(&server);
        client.run(&["BEGIN", answered]);
        let answer = client.interrupt(&extended(update), 1).unwrap();
        assert_eq!(client.events[0], expected, "{answered}");
        assert_eq!(answer == "E(40001) Z(E)", expected == CONFLICT, "{answer}");
    }
}

#[test]
fn a_result_prevents_a_replay_until_the_server_has_denied_an_id() {
    let server = Server::start();
    let mut outcomes = Vec::new();
    for steps in 0.. {
        let mut client = connect(&server);
        client.run(&["BEGIN"]);
        let is_complete = client.interrupt(&simple("SELECT 1"), steps).is_none();
        if is_complete {
            client.fail_over();
        }
        outcomes.push(client.events[0]);
        if is_complete {
            break;
        }
    }
    outcomes.dedup();
    assert_eq!(outcomes, ["succeeded", CONFLICT, "succeeded"]);
}

/// On one server, the function would have run before the other write.
#[test]
fn an_answered_statement_that_only_read_does_not_write_in_its_replay() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query(WRITES);
    let mut client = connect(&server);
    client.run(&["BEGIN", "SELECT reset()"]);
    client.cut();
    admin.query("UPDATE t SET a = 2");
    assert_eq!(client.run(&["COMMIT"]), "E(40001) Z(I)");
    assert_eq!(client.events[0], CONFLICT);
    assert_eq!(admin.query("SELECT a FROM t"), [2]);
}

#[test]
fn asking_for_the_id_takes_no_snapshot_before_the_first_query() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query(WRITES);
    let mut client = connect(&server);
    client.run(&["BEGIN ISOLATION LEVEL REPEATABLE READ", "SAVEPOINT s"]);
    admin.query("UPDATE t SET a = 2");
    assert_eq!(client.run(&["SELECT a FROM t"]), "D(2) C(SELECT 1) Z(T)");
}
