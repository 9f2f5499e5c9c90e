//! What particular drivers and applications rely on.

use pgha_session::{Leave, Options};

use super::dialogue::{Dialogue, extended, simple};
use super::server::Server;
use crate::wire::{self, message};

#[test]
fn a_ping_fails_in_a_lost_transaction() {
    let server = Server::start();
    for ping in [simple("-- ping"), extended(""), message(b'S', "")] {
        let mut client = Dialogue::new(&server, Options::default());
        client.run(&["BEGIN", "SELECT pg_advisory_xact_lock(1)"]);
        client.fail_over();
        assert_eq!(client.request(&ping), "E(40001) Z(E)");
        assert_eq!(client.run(&[";"]), "E(40001) Z(E)");
        assert_eq!(client.run(&["ROLLBACK", ";"]), "I() Z(I)");
    }
}

#[test]
fn a_chain_keeps_the_modes_of_a_lost_transaction_or_ends_the_session() {
    let server = Server::start();
    let mut client = Dialogue::new(&server, Options::default());
    let modes = "SELECT current_setting('transaction_isolation') || ' ' || current_setting('transaction_read_only')";
    for (statements, expected) in [
        (
            [
                "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY",
                "COMMIT AND CHAIN",
            ],
            "D(serializable on)",
        ),
        (["BEGIN", "SELECT 1"], "D(read committed off)"),
        (
            [
                "BEGIN NOT DEFERRABLE",
                "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
            ],
            "D(repeatable read off)",
        ),
    ] {
        client.run(&statements);
        client.fail_over();
        assert_eq!(
            client.run(&["ROLLBACK AND CHAIN", modes]),
            format!("{expected} C(SELECT 1) Z(T)")
        );
        client.run(&["ROLLBACK"]);
    }
    client.run(&["BEGIN", "SET LOCAL transaction_isolation = serializable"]);
    client.fail_over();
    assert_eq!(client.run(&["ROLLBACK AND CHAIN"]), "E(57P01)");
}

#[test]
fn a_planned_move_waits_for_the_id_of_a_new_row() {
    let server = Server::start();
    server.log_in().query("CREATE TABLE t (id serial)");
    let close = [message(b'C', "Ss\0"), message(b'S', "")].concat();
    for (id, free) in [(1, simple("DEALLOCATE s")), (2, close)] {
        let mut client = Dialogue::new(&server, Options::default());
        client.run(&["PREPARE s AS INSERT INTO t DEFAULT VALUES", "EXECUTE s"]);
        client.session.set_grace(true);
        client.session.set_leave(Some(Leave::Required));
        client.request(&free);
        assert_eq!(
            client.run(&["SELECT lastval()"]),
            format!("D({id}) C(SELECT 1) Z(I)")
        );
        assert_eq!(client.events, ["idle"]);
    }
}

#[test]
fn no_result_of_a_lost_autocommit_reaches_the_client() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE TABLE t (id int)");
    let flushed = |sql: &str| {
        [
            &wire::extended(sql.as_bytes())[..],
            &b"HS".map(|it| message(it, "")),
        ]
        .concat()
        .concat()
    };
    for request in [simple, extended, flushed].map(|it| it("INSERT INTO t VALUES (7) RETURNING id"))
    {
        for steps in 0.. {
            admin.query("DELETE FROM t");
            let mut client = Dialogue::new(&server, Options::default());
            let Some(answer) = client.interrupt(&request, steps) else {
                break;
            };
            match admin.query("TABLE t")[..] {
                [7] => assert_eq!(answer, "D(7) C(INSERT 0 1) Z(I)"),
                _ => assert_eq!(answer, "E(40001) Z(I)"),
            }
        }
    }
}

#[test]
fn a_function_with_computed_sql_ends_a_session_only_in_a_failover() {
    let server = Server::start();
    server.log_in().query(
        "CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'",
    );
    let mut client = Dialogue::new(&server, Options::default());
    client.run(&["SELECT run('SET work_mem = 99')"]);
    client.session.set_leave(Some(Leave::Required));
    assert_eq!(client.run(&["SHOW work_mem"]), "D(99kB) C(SHOW) Z(I)");
    client.run(&["SELECT run('LISTEN jobs')"]);
    assert_eq!(client.fail_over(), "E(57P01)");
    assert_eq!(client.events, ["idle", "function_state"]);
}

#[test]
fn durability_is_read_from_the_server() {
    let server = Server::start();
    server.log_in().query("CREATE TABLE t (a text); CREATE VIEW hurry AS SELECT set_config('synchronous_commit', 'off', true)");
    let insert = "INSERT INTO t TABLE hurry";
    let computed = "INSERT INTO t SELECT set_config('work' || '_mem', '99', true)";
    let unchecked = "DO $$BEGIN PERFORM set_config('synchronous' || '_commit', 'off', true); INSERT INTO t VALUES (1); END$$";
    for (requests, expected) in [
        (
            ["BEGIN", insert, "SELECT 1", "COMMIT"].map(simple).concat(),
            "possible_data_loss",
        ),
        (
            ["BEGIN", insert, "COMMIT"].map(extended).concat(),
            "possible_data_loss",
        ),
        (extended(insert), "possible_data_loss"),
        (simple(insert), "possible_data_loss"),
        (simple(unchecked), "possible_data_loss"),
        (extended(computed), "idle"),
    ] {
        let mut client = Dialogue::new(&server, Options::default());
        client.request(&requests);
        client.fail_over();
        assert_eq!(client.events, [expected], "{}", requests.escape_ascii());
    }
}

#[test]
fn a_plain_read_is_repeated_and_soon_needs_no_extra_round_trip() {
    let server = Server::start();
    server.log_in().query("CREATE TABLE t AS SELECT 5 a");
    let (read, answer) = (
        "SELECT max(a) FROM t WHERE a IN (5)",
        "D(5) C(SELECT 1) Z(I)",
    );
    let mut client = Dialogue::new(&server, Options::default());
    for _ in 0..8 {
        assert_eq!(client.interrupt(&extended(read), 1).unwrap(), answer);
    }
    for request in [simple(read), extended(read)] {
        client.session.receive_from_client(&request);
        assert_eq!(client.session.for_server(), request);
        assert_eq!(client.fail_over(), answer);
    }
}

#[test]
fn a_write_that_looks_like_a_read_is_not_repeated() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query("CREATE TABLE t (a int); CREATE TABLE one AS SELECT 1;
         CREATE FUNCTION bump(one) RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (1) RETURNING a'");
    let unknown = "E(08007) Z(I) E(08007)";
    // Only the transaction ID of the second attempt reveals this call.
    let mut client = Dialogue::new(&server, Options::default());
    assert_eq!(
        client
            .interrupt(&simple("SELECT one.bump FROM one"), 1)
            .unwrap(),
        unknown
    );
    assert_eq!(admin.query("DELETE FROM t RETURNING a"), [1]);

    // A second attempt would not write.
    admin.query("CREATE VIEW once AS SELECT bump(one) FROM one WHERE NOT EXISTS (TABLE t)");
    let mut client = Dialogue::new(&server, Options::default());
    assert_eq!(client.interrupt(&simple("TABLE once"), 1).unwrap(), unknown);
    let mut client = Dialogue::new(&server, Options::default());
    client.request(&extended("TABLE once").repeat(10));
    assert_eq!(admin.query("DELETE FROM t RETURNING a"), [1]);
    assert_eq!(
        client.interrupt(&extended("TABLE once"), 1).unwrap(),
        "E(40001) Z(I)"
    );
    assert_eq!(admin.query("TABLE t"), [0_u64; 0]);
}

#[test]
fn a_simple_query_gets_the_rows_of_a_rule() {
    let server = Server::start();
    let mut client = Dialogue::new(&server, Options::default());
    client.run(&["CREATE TABLE t (a int); CREATE RULE r AS ON INSERT TO t DO ALSO SELECT NEW.a"]);
    assert_eq!(
        client.run(&["INSERT INTO t VALUES (1 / 0)"]),
        "E(22012) Z(I)"
    );
    assert_eq!(
        client.run(&["INSERT INTO t VALUES (7)"]),
        "D(7) C(INSERT 0 1) Z(I)"
    );
}

/// PostGIS topology has such a cast.
#[test]
fn computed_sql_behind_an_extensions_own_cast_ends_no_session() {
    let server = Server::start();
    let mut admin = server.log_in();
    let create = "CREATE FUNCTION f(point) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
        CREATE CAST (point AS int) WITH FUNCTION f";
    for (sql, expected) in [
        (create, "function_state"),
        ("ALTER EXTENSION plpgsql ADD CAST (point AS int)", "idle"),
    ] {
        admin.query(sql);
        let mut client = Dialogue::new(&server, Options::default());
        client.run(&["SELECT 1"]);
        client.fail_over();
        assert_eq!(client.events, [expected]);
    }
}

#[test]
fn a_canceled_read_is_not_repeated() {
    let server = Server::start();
    let mut client = Dialogue::new(&server, Options::default());
    client.cut_during(&simple("SELECT 1"), 0);
    client.session.cancel();
    assert_eq!(client.finish(), "E(40001) Z(I)");
}

/// The strings of asyncpg and Npgsql.
#[test]
fn the_reset_of_a_pool_is_repeated() {
    let server = Server::start();
    for reset in [
        "SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;",
        "SET SESSION AUTHORIZATION DEFAULT;RESET ALL;CLOSE ALL;UNLISTEN *;\
         SELECT pg_advisory_unlock_all();DISCARD SEQUENCES;DISCARD TEMP",
    ] {
        let mut client = Dialogue::new(&server, Options::default());
        let expected = client.run(&[reset]);
        assert_eq!(client.interrupt(&simple(reset), 1).unwrap(), expected);
    }
}

/// pg8000 queues a Bind before it reads the response to its Describe.
#[test]
fn a_query_that_would_be_skipped_after_a_failover_ends_the_session() {
    let server = Server::start();
    let mut client = Dialogue::new(&server, Options::default());
    client.run(&["BEGIN", "SELECT 1"]);
    let sync = message(b'S', "");
    client.request(&[message(b'P', "\0SELECT 2\0\0\0"), sync.clone()].concat());
    client.cut();
    let describe = [message(b'D', "S\0"), sync].concat();
    assert_eq!(client.request(&describe), "E(40001) Z(E)");
    let bind = [message(b'B', [0; 8]), message(b'H', "")].concat();
    client.request(&[bind, simple("ROLLBACK")].concat());
    assert_eq!(client.events, ["rolled_back", "missing_sync"]);
}

#[test]
fn a_prepared_statement_keeps_the_meaning_of_its_dates_or_ends_the_session() {
    let server = Server::start();
    let date = "SELECT extract(epoch FROM timestamptz '01/02/2027')";
    let parse = |sql| message(b'P', format!("p\0{sql}\0\0\0"));
    let sync = || message(b'S', "");
    let (parsed, prepared) = (
        [parse(date), sync()].concat(),
        simple(&format!("PREPARE p AS {date}")),
    );
    let (zone, local) = (
        "SET TimeZone = 'Asia/Tokyo'",
        "SET LOCAL TimeZone = 'Asia/Tokyo'",
    );
    let unreported = wire::extended(b"SELECT set_config('DateStyle', 'ISO, DMY', true)").concat();
    let ended = "prepared_statement";
    for (requests, expected) in [
        (vec![parsed.clone(), simple(zone)], ended),
        (vec![prepared.clone(), simple("SET DateStyle = DMY")], ended),
        (
            vec![simple(zone), parsed.clone(), simple("RESET ALL")],
            ended,
        ),
        (vec![simple("BEGIN"), simple(local), parsed.clone()], ended),
        (
            vec![
                simple("BEGIN"),
                simple(local),
                prepared.clone(),
                simple("COMMIT"),
            ],
            ended,
        ),
        (vec![unreported, parsed.clone()], ended),
        (vec![simple(zone), prepared], "idle"),
        (
            vec![parsed, simple("BEGIN"), simple(local), simple("COMMIT")],
            "idle",
        ),
        (vec![parse("SELECT 'text'"), sync(), simple(zone)], "idle"),
    ] {
        let mut client = Dialogue::new(&server, Options::default());
        let requests = requests.concat();
        client.request(&requests);
        let before = client.run(&["EXECUTE p"]);
        client.fail_over();
        assert_eq!(client.events, [expected], "{}", requests.escape_ascii());
        if expected != ended {
            assert_eq!(client.run(&["EXECUTE p"]), before);
        }
    }
}

#[test]
fn the_unnamed_statement_is_not_prepared_again_with_another_date_format() {
    let server = Server::start();
    let mut client = Dialogue::new(&server, Options::default());
    let local = wire::extended(b"SELECT set_config('DateStyle', 'ISO, DMY', true)").concat();
    let parse = message(b'P', "\0SELECT date '01/02/2027'\0\0\0");
    client.request(&[local, parse, message(b'S', "")].concat());
    client.fail_over();
    assert_eq!(client.request(&message(b'B', [0; 8])), "E(57P01)");
    assert_eq!(client.events, ["idle", "prepared_statement"]);
}
