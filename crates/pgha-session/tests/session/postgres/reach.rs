//! A transaction is judged by the objects that it can reach, and by no others.

use super::dialogue::simple;
use super::replay::connect;
use super::server::Server;

const SCHEMA: &str = r#"
    CREATE EXTENSION file_fdw; CREATE EXTENSION moddatetime; CREATE EXTENSION tablefunc;
    CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
    CREATE FOREIGN TABLE remote (a int) SERVER files OPTIONS (program 'true');
    CREATE MATERIALIZED VIEW snapshot AS TABLE remote;
    CREATE TABLE plain (a int, at timestamptz);
    CREATE TRIGGER touch BEFORE UPDATE ON plain FOR EACH ROW EXECUTE FUNCTION moddatetime(at);
    CREATE UNLOGGED TABLE staging (a int);
    CREATE UNLOGGED TABLE "Quo""ted" (a int);
    CREATE VIEW inner_view AS TABLE staging; CREATE VIEW outer_view AS TABLE inner_view;
    CREATE TABLE parted (a int) PARTITION BY LIST (a);
    CREATE UNLOGGED TABLE part PARTITION OF parted DEFAULT;
    CREATE TABLE guarded (a int); CREATE POLICY own ON guarded USING (a IN (TABLE staging));
    CREATE PROCEDURE publish() LANGUAGE sql AS 'INSERT INTO plain TABLE staging';
    CREATE FUNCTION size(name) RETURNS void LANGUAGE plpgsql
        AS $$BEGIN EXECUTE format('SELECT count(*) FROM %I', $1); END$$;
    CREATE FUNCTION step(int, int) RETURNS int LANGUAGE sql AS 'SELECT max(a) FROM staging';
    CREATE AGGREGATE total(int) (sfunc = step, stype = int);
    CREATE FUNCTION claim() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE TABLE parent (a int PRIMARY KEY);
    CREATE TABLE child (a int REFERENCES parent ON DELETE CASCADE);
    CREATE TRIGGER claim AFTER INSERT OR DELETE ON child EXECUTE FUNCTION claim();
    CREATE VIEW children AS TABLE child;
    CREATE TABLE ruled (a int); CREATE RULE r AS ON INSERT TO ruled DO ALSO DELETE FROM child"#;

#[test]
fn only_a_reachable_object_prevents_a_replay() {
    let server = Server::start();
    server.log_in().query(SCHEMA);
    let mut client = connect(&server);
    let (unlogged, staging, claim) = (
        "unlogged_table",
        "unlogged table staging",
        "(through function claim)",
    );
    for (sql, expected, blocker) in [
        ("INSERT INTO plain VALUES (1)", "succeeded", ""),
        ("UPDATE plain SET a = 2", "succeeded", ""),
        ("TABLE snapshot", "succeeded", ""),
        (
            "TABLE children; INSERT INTO plain VALUES (1)",
            "succeeded",
            "",
        ),
        ("TABLE remote", "external_effect", "foreign table remote"),
        ("SELECT 1 FROM plain, public.STAGING", unlogged, staging),
        (r#"TABLE "Quo""ted""#, unlogged, "unlogged table Quo\"ted"),
        (
            "TABLE outer_view",
            unlogged,
            "table outer_view (through unlogged table staging)",
        ),
        (
            "INSERT INTO parted VALUES (1)",
            unlogged,
            "unlogged table part",
        ),
        ("TABLE guarded", unlogged, staging),
        ("CALL publish()", unlogged, staging),
        ("SELECT total(a) FROM plain", unlogged, staging),
        (
            "SELECT size('plain')",
            "external_effect",
            "foreign table remote",
        ),
        (
            "SELECT table_to_xml('plain', true, true, '')",
            "external_effect",
            "remote",
        ),
        (
            "SELECT * FROM crosstab('VALUES (1, 2, 3)') AS (a int, b int)",
            "external_effect",
            "remote",
        ),
        ("DELETE FROM parent", "lock", claim),
        ("DELETE FROM children", "lock", claim),
        ("INSERT INTO ruled VALUES (1)", "lock", claim),
    ] {
        assert!(client.run(&["BEGIN", sql]).ends_with("Z(T)"), "{sql}");
        client.run(&["ROLLBACK", "BEGIN"]);
        client.interrupt(&simple(sql), 0);
        assert_eq!(std::mem::take(&mut client.events)[0], expected, "{sql}");
        let named = client.blocker.take().unwrap_or_default();
        assert!(named.contains(blocker), "{sql}: {named}");
        client.run(&["ROLLBACK"]);
    }
    for (read, expected) in [
        ("TABLE plain", "C(SELECT 0) Z(I)"),
        ("TABLE staging", "E(40001) Z(I)"),
    ] {
        assert_eq!(client.interrupt(&simple(read), 1).unwrap(), expected);
    }
}

/// The commit reaches the server, whose response is lost.
#[test]
fn a_commit_that_may_write_without_an_earlier_id_has_an_unknown_outcome() {
    let server = Server::start();
    let mut admin = server.log_in();
    admin.query(
        "CREATE TABLE t (a int);
         CREATE FUNCTION bill() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (1) RETURNING a';
         CREATE FUNCTION hold() RETURNS int LANGUAGE plpgsql
             AS $$BEGIN EXECUTE 'DECLARE c CURSOR WITH HOLD FOR SELECT bill()'; RETURN 1; END$$;
         CREATE FUNCTION run(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
         CREATE VIEW holds AS SELECT hold();
         CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NOTIFY c; RETURN NULL; END';
         CREATE TABLE triggered (a int); CREATE TRIGGER tell AFTER DELETE ON triggered EXECUTE FUNCTION tell();
         CREATE TABLE ruled (a int); CREATE RULE tell AS ON DELETE TO ruled DO ALSO NOTIFY c",
    );
    for (sql, rows) in [
        ("DECLARE c CURSOR WITH HOLD FOR SELECT bill()", 1),
        ("SELECT hold()", 1),
        ("TABLE holds", 1),
        (
            "SELECT run('DECLARE c CURSOR WITH HOLD FOR SELECT bill()')",
            1,
        ),
        ("DELETE FROM triggered", 0),
        ("DELETE FROM ruled", 0),
    ] {
        let mut client = connect(&server);
        client.run(&["BEGIN", sql]);
        client.session.receive_from_client(&simple("COMMIT"));
        while !client.session.for_server().ends_with(b"COMMIT\0") {
            client.step();
        }
        client.step();
        assert_eq!(client.fail_over(), "E(08007) Z(I) E(08007)", "{sql}");
        assert_eq!(
            admin.query("DELETE FROM t RETURNING a").len(),
            rows,
            "{sql}"
        );
    }
}
