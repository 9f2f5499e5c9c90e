//! Random schemas and changes during an upgrade and its rollback. A plain server runs the same
//! statements: the cluster stays equal to it, or refuses the statement or the cutover.
//!
//! `PGHA_UPGRADE_SEEDS=FIRST..END` chooses the seeds, and `PGHA_UPGRADE_VERSIONS=OLD..NEW` the
//! versions.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context, ensure};
use pgha_harness::plain::PlainPostgres;
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, wait};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::{VERSION, follow_paused, start_single, until_following};
use crate::helpers::TIMEOUT;

const TABLES: usize = 4;
/// Types, and a value for the number `n`.
const TYPES: [(&str, &str); 8] = [
    ("float8", "n / 7.0"),
    ("numeric", "n / 3.0"),
    (
        "text",
        "(SELECT string_agg(md5(k::text), E'\\n\"') FROM generate_series(1, n * 9) k)",
    ),
    ("timestamptz", "to_timestamp(n * 1e7 + 0.5)"),
    ("interval", "make_interval(days => -n, secs => n)"),
    ("jsonb", "jsonb_build_object('n', n)"),
    ("bytea", "int4send(n)"),
    ("int[]", "ARRAY[n, NULL]"),
];
/// `$t` is a table, `$y` its type and `$v` a value; `$r` and `$q` are roles, `$n` is a number and
/// `$d` a small one.
const SHAPES: &str = "CREATE TABLE $t (i int PRIMARY KEY, v $y)
CREATE TABLE $t (i int, v $y); ALTER TABLE $t REPLICA IDENTITY FULL
CREATE TABLE $t (i int PRIMARY KEY, v $y, g int GENERATED ALWAYS AS (i * 2) STORED); ALTER TABLE $t REPLICA IDENTITY FULL
CREATE TABLE $t (i int PRIMARY KEY, v $y) PARTITION BY RANGE (i); CREATE TABLE $t_a PARTITION OF $t FOR VALUES FROM (0) TO (30); CREATE TABLE $t_b PARTITION OF $t DEFAULT
CREATE TABLE $t (x int, i int NOT NULL CONSTRAINT $t_k UNIQUE, v $y); ALTER TABLE $t DROP x, REPLICA IDENTITY USING INDEX $t_k";
const ORDINARY: &str =
    "INSERT INTO $t (i, v) SELECT n, $v FROM generate_series($n, $n + 9) n ON CONFLICT DO NOTHING
INSERT INTO $t (i, v) SELECT n, $v FROM generate_series($d, $n) n ON CONFLICT DO NOTHING
UPDATE $t SET v = (SELECT $v FROM (SELECT $n) s (n)) WHERE i % 3 = $d
UPDATE $t SET i = i + 100 WHERE i = $n
DELETE FROM $t WHERE i % 7 = $d
BEGIN; DELETE FROM $t WHERE i = $n; SAVEPOINT s; DELETE FROM $t; ROLLBACK TO s; COMMIT
TRUNCATE $t; INSERT INTO $t (i) VALUES ($n)
CREATE ROLE $r
DROP ROLE $r
ALTER ROLE $r LOGIN CONNECTION LIMIT $n VALID UNTIL '2040-01-01 UTC'
ALTER ROLE $r NOLOGIN CREATEDB
ALTER ROLE $r SET work_mem = '1$nMB'
ALTER ROLE $r IN DATABASE postgres SET search_path = 'A b', s$d
ALTER ROLE $r RESET ALL
COMMENT ON ROLE $r IS 'it''s $n'
GRANT $r TO $q
GRANT $r TO $q WITH ADMIN OPTION
REVOKE $r FROM $q
GRANT CREATE ON DATABASE postgres TO $r
REVOKE CREATE ON DATABASE postgres FROM $r
ALTER DATABASE postgres SET app.n = $n
ALTER TABLE $t ADD COLUMN IF NOT EXISTS c$d int DEFAULT $d
ALTER TABLE $t DROP COLUMN IF EXISTS c$d
ALTER TABLE $t ALTER c$d TYPE int USING $n
ALTER TABLE $t ALTER i SET DEFAULT $d
ALTER TABLE $t OWNER TO $r
ALTER TABLE $t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY
CREATE INDEX IF NOT EXISTS $t_i$d ON $t ((i + $d))
DROP INDEX IF EXISTS $t_i$d
CREATE OR REPLACE VIEW $t_v AS SELECT i + $d AS i FROM $t
COMMENT ON TABLE $t IS '$d'
GRANT SELECT ON $t TO $r
REVOKE SELECT ON $t FROM $r";
/// These pass the guard, and may make pgha refuse the cutover.
const UNGUARDED: &str = "REASSIGN OWNED BY $r TO $q
CLUSTER $t USING $t_k
EXPLAIN ANALYZE CREATE MATERIALIZED VIEW made$d AS SELECT $n
CREATE EVENT TRIGGER e$d ON sql_drop EXECUTE FUNCTION nothing()
ALTER ROLE $r RENAME TO $q";
const RESET: &str = "DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC; \
     CREATE FUNCTION nothing() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'";

/// What an application sees, without pgha's own queries.
const STATE: &str = "WITH c AS (SELECT * FROM pg_class WHERE relnamespace = 'public'::regnamespace), r AS (SELECT * FROM pg_roles WHERE rolname ~ '^r[0-9]')
    SELECT concat_ws(' ', relname, relowner::regrole, relrowsecurity, obj_description(oid, 'pg_class'),
        (SELECT indisclustered FROM pg_index WHERE indexrelid = c.oid),
        ARRAY(SELECT rolname FROM r WHERE has_table_privilege(r.oid, c.oid, 'SELECT') ORDER BY 1),
        CASE WHEN relkind IN ('r', 'v', 'm') THEN md5(query_to_xml(format('SELECT md5(t::text) FROM %I t ORDER BY 1', relname), false, true, '')::text) END) FROM c
    UNION ALL SELECT concat_ws(' ', table_name, column_name, data_type, column_default) FROM information_schema.columns WHERE table_schema = 'public'
    UNION ALL SELECT concat_ws(' ', rolname, rolcanlogin, rolcreatedb, rolconnlimit, nullif(rolvaliduntil, 'infinity'),
        shobj_description(oid, 'pg_authid'), has_database_privilege(oid, 'postgres', 'CREATE')) FROM r
    UNION ALL SELECT concat_ws(' ', roleid::regrole, rolname, admin_option) FROM pg_auth_members JOIN r ON r.oid = member
    UNION ALL SELECT concat_ws(' ', setrole::regrole, setdatabase > 0, unnest(setconfig)) FROM pg_db_role_setting
        WHERE setrole = 0 OR setrole IN (SELECT oid FROM r)
    UNION ALL SELECT evtname::text FROM pg_event_trigger WHERE evtname ~ '^e'";

struct Trial<'a> {
    rng: StdRng,
    types: [(&'static str, &'static str); TABLES],
    cluster: &'a Cluster,
    port: Target,
    plain: Target,
    /// Zero for even seeds, which have to pass both cutovers.
    unguarded_max: usize,
    /// An unguarded statement has succeeded.
    may_refuse: bool,
}

impl Trial<'_> {
    fn draw(&mut self, templates: &str, table: usize) -> String {
        let (rng, (kind, value)) = (&mut self.rng, self.types[table]);
        let template = Vec::from_iter(templates.lines())
            .choose(rng)
            .map_or("", |it| *it);
        let mut sql = template
            .replace("$t", &format!("t{table}"))
            .replace("$y", kind)
            .replace("$v", value);
        for (name, prefix, end) in [
            ("$r", "r", 5),
            ("$q", "r", 5),
            ("$n", "", 60),
            ("$d", "", 3),
        ] {
            sql = sql.replace(name, &format!("{prefix}{}", rng.random_range(0..end)));
        }
        sql
    }

    /// Runs statements on both servers. Returns true if one has succeeded.
    async fn change(&mut self, templates: &str, count: usize) -> anyhow::Result<bool> {
        let (own, plain, mut any) = (
            self.port.connect(TIMEOUT).await?,
            self.plain.connect(TIMEOUT).await?,
            false,
        );
        for _ in 0..count {
            let table = self.rng.random_range(0..TABLES);
            let sql = self.draw(templates, table);
            let answer = own.run(&sql).await;
            if !format!("{answer:?}").contains("is refused while") {
                let expected = plain.run(&sql).await;
                ensure!(
                    answer.is_ok() == expected.is_ok(),
                    "{sql}: {answer:?}, and on the plain server {expected:?}"
                );
            }
            any |= answer.is_ok();
        }
        Ok(any)
    }

    /// Changes things, asks for a cutover to `major`, and compares the result. Returns false if the
    /// cutover was refused.
    async fn cut_over(&mut self, command: &[&str], major: u32) -> anyhow::Result<bool> {
        let ctl = self.cluster.ctl();
        until_following(&ctl).await?;
        self.change(ORDINARY, 150).await?;
        let unguarded = self.rng.random_range(0..=self.unguarded_max);
        self.may_refuse |= self.change(UNGUARDED, unguarded).await?;
        ctl.run_ok(command).await?;
        let end = wait::until("the cutover or its refusal", TIMEOUT * 2, || async {
            let state: Value = ctl.json(&["upgrade", "postgres"]).await?;
            ensure!(
                state["stage"] == "none"
                    || state["stage"] == "switched" && state["way_back"] == true,
                "{state}"
            );
            ensure!(state["major"] == self.port.value::<i32>(VERSION).await?);
            Ok(state)
        })
        .await?;
        let (own, plain) = (state(&self.port).await?, state(&self.plain).await?);
        ensure!(
            own == plain,
            "{:?}",
            Vec::from_iter(own.symmetric_difference(&plain))
        );
        ensure!(
            end["major"] == major || self.may_refuse,
            "refused without a reason: {end}"
        );
        Ok(end["major"] == major)
    }

    /// Returns the number of cutovers.
    async fn run(&mut self, versions: &Range<u32>) -> anyhow::Result<u32> {
        let shapes = (0..TABLES).map(|table| self.draw(SHAPES, table));
        let schema = format!("{RESET}; {}", Vec::from_iter(shapes).join("; "));
        tokio::try_join!(self.port.run(&schema), self.plain.run(&schema))?;
        self.change("CREATE ROLE $r", 5).await?;
        self.change(ORDINARY, 150).await?;
        follow_paused(&self.cluster.ctl(), versions.end).await?;
        if !self.cut_over(&["resume"], versions.end).await? {
            return Ok(0);
        }
        let back = ["upgrade", "postgres", "back", "--yes", "--no-wait"];
        Ok(1 + u32::from(self.cut_over(&back, versions.start).await?))
    }
}

async fn state(server: &Target) -> anyhow::Result<BTreeSet<String>> {
    let session = server.connect(TIMEOUT).await?;
    session.run("SET timezone = 'UTC'").await?;
    Ok(session
        .rows(STATE)
        .await?
        .iter()
        .map(|row| row.get(0))
        .collect())
}

fn range(variable: &str, default: Range<u32>) -> anyhow::Result<Range<u32>> {
    let Ok(text) = std::env::var(variable) else {
        return Ok(default);
    };
    let (start, end) = text
        .split_once("..")
        .with_context(|| format!("{variable} is no range"))?;
    Ok(start.parse()?..end.parse()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long variant: make proof"]
async fn random_changes_end_equal_or_refused() -> anyhow::Result<()> {
    let versions = range("PGHA_UPGRADE_VERSIONS", 14..17)?;
    for seed in range("PGHA_UPGRADE_SEEDS", 0..2)? {
        let Some(mut cluster) = start_single(
            "random_changes_end_equal_or_refused",
            versions.start,
            versions.end,
        )
        .await?
        else {
            return Ok(());
        };
        let mut plain = PlainPostgres::init(
            &cluster.account,
            &cluster.scratch.path().join("plain"),
            cluster.ports.take()?,
        )?;
        plain.start(None).await?;
        let mut rng = StdRng::seed_from_u64(seed.into());
        let types = [(); TABLES].map(|()| TYPES[rng.random_range(0..TYPES.len())]);
        let port = cluster.read_write("n1")?;
        let mut trial = Trial {
            rng,
            types,
            cluster: &cluster,
            port,
            plain: plain.target(),
            unguarded_max: seed as usize % 2 * 2,
            may_refuse: false,
        };
        let done = trial
            .run(&versions)
            .await
            .with_context(|| format!("seed {seed}"))?;
        println!("seed {seed}: {done} of 2 cutovers");
        plain.kill();
        cluster.finish();
    }
    Ok(())
}
