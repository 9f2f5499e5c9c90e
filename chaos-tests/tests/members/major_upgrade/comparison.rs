//! Differences that are planted in the other version stop the cutover, and are named.

use anyhow::{Context, ensure};
use pgha_harness::{Cluster, plain};
use serde_json::Value;

use super::{
    VERSION, command, expect, follow_paused, request_stage, start_single, until_cleaned_up,
    until_following, until_problem, until_stage,
};
use crate::helpers::{TIMEOUT, path_string, until_prints, until_value};

/// The versions print the views, the rule, the check and the names `json` and `system_user`
/// differently, and differ in the identity columns of partitions.
const SCHEMA: &str = r#"CREATE ROLE clerk; CREATE ROLE "system_user"; CREATE SCHEMA "json" AUTHORIZATION "system_user";
    CREATE TYPE mood AS ENUM ('good'); CREATE DOMAIN positive AS int CHECK (VALUE BETWEEN 1 AND 9 AND VALUE <> 5);
    CREATE TABLE t (i serial PRIMARY KEY, n numeric DEFAULT 1, kind varchar CHECK (kind IN ('a', 'b')), "system_user" text);
    INSERT INTO t (n) SELECT 1.0 FROM generate_series(1, 1000); CREATE INDEX t_n ON t (n);
    CREATE TABLE keyless (i int); INSERT INTO keyless VALUES (1), (1), (2); CREATE UNLOGGED TABLE scratch ();
    CREATE VIEW v AS SELECT i, "system_user" FROM t; CREATE VIEW x AS SELECT xmlserialize(content kind::xml AS text) FROM t;
    CREATE RULE r AS ON DELETE TO v DO INSTEAD DELETE FROM t WHERE i = old.i;
    CREATE FUNCTION f(a int, OUT b json) LANGUAGE sql AS 'SELECT to_json(a)';
    CREATE FUNCTION g() RETURNS int BEGIN ATOMIC SELECT max(i) FROM t; END;
    CREATE FUNCTION nothing() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
    CREATE EVENT TRIGGER audit ON sql_drop EXECUTE FUNCTION nothing(); CREATE POLICY own ON t USING (i > 0);
    CREATE TRIGGER quiet BEFORE UPDATE ON t FOR EACH ROW WHEN (new.kind IN ('a', 'b')) EXECUTE FUNCTION suppress_redundant_updates_trigger();
    CREATE EXTENSION hstore; CREATE TABLE p (i int GENERATED ALWAYS AS IDENTITY PRIMARY KEY) PARTITION BY LIST (i);
    CREATE TABLE p1 PARTITION OF p DEFAULT;
    GRANT ALL ON t TO "system_user"; GRANT EXECUTE ON FUNCTION pg_reload_conf TO clerk"#;

/// A statement, the one that undoes it, and what the comparison names.
const PLANTED: &str = r#"ALTER TABLE keyless OWNER TO clerk | ALTER TABLE keyless OWNER TO postgres | table public.keyless differs: owner
GRANT SELECT ON t TO clerk | REVOKE SELECT ON t FROM clerk | table public.t differs: privileges
GRANT SELECT (n) ON t TO clerk | REVOKE SELECT (n) ON t FROM clerk | column public.t.n differs: privileges
REVOKE ALL ON FUNCTION pg_reload_conf FROM clerk | GRANT ALL ON FUNCTION pg_reload_conf TO clerk | built-in function pg_catalog.pg_reload_conf() differs: privileges
ALTER DEFAULT PRIVILEGES GRANT ALL ON TYPES TO clerk | ALTER DEFAULT PRIVILEGES REVOKE ALL ON TYPES FROM clerk | default privileges
CREATE TABLE extra () | DROP TABLE extra | table public.extra exists only in the copy
ALTER TABLE t ADD more int | ALTER TABLE t DROP more | column public.t.more
ALTER TABLE t ALTER n SET DEFAULT 2 | ALTER TABLE t ALTER n SET DEFAULT 1 | default of column public.t.n
ALTER TABLE t ADD CONSTRAINT c CHECK (i > 0) | ALTER TABLE t DROP CONSTRAINT c | constraint c on public.t
DROP INDEX t_n | CREATE INDEX t_n ON t (n) | index public.t_n is missing
CLUSTER t USING t_pkey | ALTER TABLE t SET WITHOUT CLUSTER | index public.t_pkey differs: CLUSTER
ALTER SEQUENCE t_i_seq INCREMENT 2 | ALTER SEQUENCE t_i_seq INCREMENT 1 | sequence public.t_i_seq
CREATE OR REPLACE VIEW v AS SELECT i, "system_user" FROM ONLY t | CREATE OR REPLACE VIEW v AS SELECT i, "system_user" FROM t | view public.v
ALTER FUNCTION f SECURITY DEFINER | ALTER FUNCTION f SECURITY INVOKER | function public.f(integer)
ALTER TYPE mood RENAME VALUE 'good' TO 'bad' | ALTER TYPE mood RENAME VALUE 'bad' TO 'good' | type public.mood
ALTER TABLE t DISABLE TRIGGER quiet | ALTER TABLE t ENABLE TRIGGER quiet | trigger quiet on public.t
ALTER POLICY own ON t USING (i > 1) | ALTER POLICY own ON t USING (i > 0) | policy own on public.t
ALTER EVENT TRIGGER audit DISABLE | ALTER EVENT TRIGGER audit ENABLE | event trigger audit
COMMENT ON COLUMN t.n IS 'x' | COMMENT ON COLUMN t.n IS NULL | comment on table column public.t.n
CREATE ROLE guest; CREATE SCHEMA AUTHORIZATION guest | DROP SCHEMA guest | ROLE guest
UPDATE t SET n = 1.00 WHERE i = 7 | UPDATE t SET n = 1.0 WHERE i = 7 | table public.t differs: checksum mismatch in column n, for example the row with (i)=(7)
UPDATE t SET "system_user" = '' WHERE i = 7 | UPDATE t SET "system_user" = NULL | table public.t differs: checksum mismatch in column system_user
UPDATE keyless SET i = 3 WHERE i = 1 | UPDATE keyless SET i = 1 WHERE i = 3 | table public.keyless differs: checksum mismatch in column i, for example the row with ctid=(0,1)
DELETE FROM keyless WHERE i = 2 | INSERT INTO keyless VALUES (2) | it has 3 rows, but 2 in the copy, for example the row with ctid=(0,3)"#;

fn plant(cluster: &Cluster, sql: &str) -> anyhow::Result<()> {
    let socket = cluster
        .member("n1")?
        .postgres_directory()
        .with_file_name("run/twin");
    let conninfo = format!(
        "host={} port=1 user=postgres options=-cdefault_transaction_read_only=off",
        path_string(&socket)
    );
    plain::run_binary(
        &cluster.account,
        "psql",
        &["-X", "-d", &conninfo, "-c", sql],
    )
    .map(drop)
}

/// Plants each difference, and expects the command to fail because of it.
async fn assert_each_difference_fails(cluster: &Cluster, command: &str) -> anyhow::Result<()> {
    for line in PLANTED.lines() {
        let [statement, undo, named]: [&str; 3] = Vec::from_iter(line.split(" | "))
            .try_into()
            .ok()
            .context(line)?;
        plant(cluster, statement)?;
        expect(&cluster.ctl(), &[command], 1, &[named]).await?;
        plant(cluster, undo)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn each_kind_of_difference_stops_the_cutover() -> anyhow::Result<()> {
    let Some(cluster) = start_single("each_kind_of_difference_stops_the_cutover", 14, 17).await?
    else {
        return Ok(());
    };
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run(SCHEMA).await?;
    follow_paused(&ctl, 17).await?;
    assert_each_difference_fails(&cluster, "compare").await?;
    expect(
        &ctl,
        &["compare"],
        0,
        &["1003 rows of 3 tables", "unlogged table public.scratch"],
    )
    .await?;
    plant(&cluster, "UPDATE t SET n = 2")?;
    let partly = |method| ["compare", "--large-from", "0", "--large-tables", method];
    expect(&ctl, &partly("count"), 0, &["table public.t (counted)"]).await?;
    expect(&ctl, &partly("sample"), 1, &["1% sampled"]).await?;
    ctl.run_ok(&["resume"]).await?;
    let ended = until_stage(&ctl, "none").await?;
    ensure!(
        ended["major"] == 14 && ended.to_string().contains("table public.t differs"),
        "{ended}"
    );
    until_cleaned_up(&cluster).await?;

    request_stage(&ctl, &["--to", "17"], "switched").await?;
    until_following(&ctl).await?;
    assert_each_difference_fails(&cluster, "back").await?;
    port.run("ALTER EVENT TRIGGER audit DISABLE").await?;
    until_problem(
        &cluster,
        "would be refused: database postgres: event trigger audit",
        true,
    )
    .await?;
    expect(&ctl, &["back", "--skip-rows"], 1, &["event trigger audit"]).await?;
    port.run("ALTER EVENT TRIGGER audit ENABLE").await?;
    plant(&cluster, "UPDATE t SET n = 2")?;
    let ended = request_stage(&ctl, &["back", "--skip-rows"], "none").await?;
    ensure!(
        ended["compared"]
            .to_string()
            .contains("Not compared: the rows"),
        "{ended}"
    );
    until_value(&port, VERSION, &14).await?;
    cluster.finish();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_change_and_a_loss_in_place_stop_the_cutover() -> anyhow::Result<()> {
    let Some(cluster) =
        start_single("a_late_change_and_a_loss_in_place_stop_the_cutover", 14, 17).await?
    else {
        return Ok(());
    };
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run(SCHEMA).await?;
    follow_paused(&ctl, 17).await?;
    // It commits after the catalogs were compared.
    let session = port.connect(TIMEOUT).await?;
    session
        .run("BEGIN; ALTER EVENT TRIGGER audit DISABLE")
        .await?;
    let impatient = ["compare", "--transaction-wait", "1s"];
    expect(&ctl, &impatient, 1, &["is still open after 1 s", "PID"]).await?;
    ctl.run_ok(&["resume"]).await?;
    until_prints(
        &ctl,
        &["upgrade", "postgres"],
        &["waiting for a transaction to finish (PID"],
    )
    .await?;
    session.run("COMMIT").await?;
    let ended = until_stage(&ctl, "none").await?;
    ensure!(
        ended["major"] == 14 && ended["text"].to_string().contains("event trigger audit"),
        "{ended}"
    );

    // pg_upgrade drops what users create in pg_catalog. This function appears after the checks.
    request_stage(&ctl, &["--to", "17", "--in-place"], "preparing").await?;
    ctl.run_ok(&["pause"]).await?;
    port.run("CREATE FUNCTION pg_catalog.lost() RETURNS int RETURN 1")
        .await?;
    ctl.run_ok(&["resume"]).await?;
    let ended = until_stage(&ctl, "none").await?;
    ensure!(
        ended["major"] == 14 && ended.to_string().contains("pg_catalog.lost() is missing"),
        "{ended}"
    );
    cluster.finish();
    Ok(())
}

/// Traces of administration that a restore normalizes or loses, and values that PostgreSQL 14 and
/// 18 print or generate differently.
const HISTORY: &str = r#"CREATE EXTENSION unaccent;
    ALTER TEXT SEARCH CONFIGURATION french ALTER MAPPING FOR word WITH unaccent, french_stem;
    ALTER TEXT SEARCH CONFIGURATION german DROP MAPPING FOR email; ALTER TEXT SEARCH DICTIONARY german_stem (stopwords);
    CREATE TABLE note (id serial PRIMARY KEY, body varchar(255) DEFAULT NULL);
    ALTER TABLE note ALTER body TYPE varchar;
    ALTER TABLE note ADD words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED;
    CREATE TABLE tag (id int PRIMARY KEY, kind regtype, path jsonpath); INSERT INTO tag VALUES (1, 'json', '(1).type()');
    CREATE VIEW targets AS SELECT attname, attstattarget FROM pg_attribute;
    GRANT EXECUTE ON FUNCTION pg_current_logfile() TO pg_monitor;
    GRANT EXECUTE ON FUNCTION pg_start_backup, pg_is_in_backup TO pg_monitor;
    REVOKE EXECUTE ON FUNCTION pg_start_backup, pg_is_in_backup FROM pg_monitor;
    CREATE TABLE p (k int PRIMARY KEY, v int) PARTITION BY LIST (k);
    CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1); CREATE INDEX p_v ON ONLY p (v); DROP TABLE p1;
    CREATE TABLE r (id int NOT NULL); CREATE UNIQUE INDEX r_id ON r (id);
    ALTER TABLE r REPLICA IDENTITY USING INDEX r_id, ADD PRIMARY KEY (id); DROP INDEX r_id;
    CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER first AFTER INSERT ON r FOR EACH ROW EXECUTE FUNCTION nothing(); ALTER TRIGGER first ON r RENAME TO second;
    CREATE UNLOGGED TABLE u (k int) PARTITION BY LIST (k);
    ALTER FUNCTION texticlike LEAKPROOF; REVOKE SELECT ON information_schema.tables FROM PUBLIC;
    ALTER SCHEMA public RENAME TO app"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn differences_are_found_in_advance_and_can_be_accepted() -> anyhow::Result<()> {
    const SEARCH: &str = "SELECT concat(to_tsvector('french', U&'cr\\00E8me'), to_tsvector('german', 'und a@b.de'), \
                          to_regnamespace('public'))";
    let Some(cluster) = start_single(
        "differences_are_found_in_advance_and_can_be_accepted",
        14,
        18,
    )
    .await?
    else {
        return Ok(());
    };
    let (ctl, port) = (cluster.ctl(), cluster.read_write("n1")?);
    port.run(HISTORY).await?;
    let searched: String = port.value(SEARCH).await?;
    let function = "database postgres: built-in function pg_catalog.texticlike(pg_catalog.text,pg_catalog.text)";
    let view = "database postgres: built-in view information_schema.tables";
    let refusal = command(&ctl, &["--to", "18", "--in-place"]).await?;
    let lines = refusal
        .stderr
        .lines()
        .map(|line| line.trim().trim_end_matches(" \\"));
    let options: Vec<_> = lines
        .filter(|line| line.starts_with("--accept-difference"))
        .collect();
    let expected = [function, view].map(|name| format!("--accept-difference '{name}'"));
    ensure!(refusal.code == 1 && options == expected, "{refusal:?}");
    let history: Vec<Value> = ctl.json(&["history"]).await?;
    ensure!(history.len() == 1, "clients have waited: {history:?}");

    let accepted = [
        "--accept-difference",
        function,
        "--accept-difference",
        "database postgres: built-in view *",
    ];
    request_stage(
        &ctl,
        &[&["--to", "18"], &accepted[..]].concat(),
        "preparing",
    )
    .await?;
    ctl.run_ok(&["pause"]).await?;
    until_following(&ctl).await?;
    port.run("INSERT INTO app.note (body) VALUES ('we added a row')")
        .await?;
    let explained = [
        "generated column words",
        "print column kind, path differently",
        "accepted: ",
    ];
    expect(&ctl, &["compare"], 0, &explained).await?;
    ctl.run_ok(&["resume"]).await?;
    until_stage(&ctl, "switched").await?;
    until_value(&port, VERSION, &18).await?;
    until_value(&port, SEARCH, &searched).await?;
    until_prints(
        &ctl,
        &["events"],
        &[&format!("accepting differences of {function}")],
    )
    .await?;
    until_following(&ctl).await?;
    request_stage(&ctl, &["back"], "none").await?;
    until_value(&port, VERSION, &14).await?;

    port.run("CREATE VIEW app.backup AS SELECT pg_is_in_backup()")
        .await?;
    let dry_run = ["--to", "18", "--dry-run"];
    expect(
        &ctl,
        &dry_run,
        1,
        &["would fail in pg_upgrade", "pg_is_in_backup"],
    )
    .await?;
    cluster.finish();
    Ok(())
}
