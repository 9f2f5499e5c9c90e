//! The queries of the health checks on real PostgreSQL servers.

#[allow(
    dead_code,
    unused_imports,
    reason = "the tests of pgha-postgres use the rest"
)]
#[path = "../../pgha-postgres/tests/postgres/common/mod.rs"]
mod common;

use std::cell::Cell;
use std::fs;

use nix::sys::signal::Signal;
use pgha_data::pages::{RelationFile, replayed_blocks};
use pgha_health::sql;
use pgha_postgres::Session;

use crate::common::{LIMIT, Node, caught_up, execute, installation, value};

async fn missing(node: &Node, session: &Session) -> (Vec<String>, Option<String>) {
    let format = session.page_format(LIMIT).await.unwrap();
    let (found, failure) =
        sql::relations::missing::missing_files(session, &node.layout.data_dir, format, LIMIT).await;
    (found.into_keys().collect(), failure)
}

#[test]
fn files_that_the_catalog_names_must_exist() {
    common::run(async {
        let (node, session) = Node::primary("n1").await;
        execute(&node.client().await, "CREATE DATABASE shop").await;
        let client = node.client_in("shop").await;
        execute(
            &client,
            "CREATE TABLE t (n serial PRIMARY KEY); CREATE UNLOGGED TABLE u (n int)",
        )
        .await;
        execute(&client, "INSERT INTO t DEFAULT VALUES; SELECT FROM t FOR SHARE; BEGIN; SAVEPOINT s; DELETE FROM t; COMMIT; CHECKPOINT").await;
        let sql = "SELECT ARRAY[pg_relation_filepath('t'), pg_relation_filepath('t_pkey'), pg_relation_filepath('t_n_seq'),
            pg_relation_filepath('u') || '_init', pg_relation_filepath('pg_class'), 'pg_xact/0000', 'pg_multixact/offsets/0000', 'base/' || oid]
            FROM pg_database WHERE datname = 'shop'";
        let data_dir = &node.layout.data_dir;
        for path in value::<Vec<String>>(&client, sql).await {
            assert_eq!(missing(&node, &session).await, (Vec::new(), None));
            fs::rename(data_dir.join(&path), data_dir.join("aside")).unwrap();
            let (found, failure) = missing(&node, &session).await;
            assert!(
                !found.is_empty() && found.iter().all(|it| it.starts_with(&path)),
                "{path}: {found:?} {failure:?}"
            );
            fs::rename(data_dir.join("aside"), data_dir.join(&path)).unwrap();
        }
    });
}

#[test]
fn concurrent_ddl_and_its_replay_lose_no_file() {
    common::run(async {
        let (primary, on_primary) = Node::primary("n1").await;
        let client = primary.client().await;
        execute(&client, "CREATE UNLOGGED TABLE u (t text PRIMARY KEY); CREATE TEMP TABLE temporary (t text PRIMARY KEY);
            CREATE TABLE parent (n int PRIMARY KEY) PARTITION BY LIST (n)").await;
        let (standby, on_standby) = Node::standby("n2", &primary).await;
        let is_done = Cell::new(false);
        let ddl = async {
            let statements = "CREATE TABLE t (t text PRIMARY KEY); TRUNCATE t, u; REINDEX TABLE CONCURRENTLY t; VACUUM FULL t; \
                ALTER TABLE t SET UNLOGGED; ALTER TABLE t SET LOGGED; DROP TABLE t; VACUUM FULL pg_am; CHECKPOINT";
            for database in ["CREATE DATABASE d", "DROP DATABASE d"].repeat(2) {
                for sql in statements.split(';').chain([database]) {
                    execute(&client, sql).await;
                }
            }
            is_done.set(true);
        };
        let scans = async {
            while !is_done.get() {
                for (node, session) in [(&primary, &on_primary), (&standby, &on_standby)] {
                    assert_eq!(missing(node, session).await.0, [""; 0], "{}", node.name);
                }
            }
        };
        tokio::join!(ddl, scans);
    });
}

#[test]
fn a_crashed_standby_names_the_blocks_that_it_has_not_written_again() {
    common::run(async {
        let (primary, on_primary) = Node::primary("n1").await;
        let client = primary.client().await;
        execute(
            &client,
            "CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000)",
        )
        .await;
        let (mut standby, _) = Node::standby("n2", &primary).await;
        execute(&client, "DELETE FROM t WHERE ctid = '(2,1)'").await;
        standby.stop(Signal::SIGQUIT).await;
        let mut session = standby.follow(&primary, &on_primary).await;
        caught_up(&on_primary, &standby, &mut session).await;
        let wal = sql::relations::flush_recovered_pages(&session, LIMIT)
            .await
            .unwrap()
            .unwrap();
        let path: String = value(&client, "SELECT pg_relation_filepath('t')").await;
        let file = RelationFile::parse(&path).unwrap();
        let blocks = replayed_blocks(&installation(), &standby.layout.data_dir, &file, wal);
        assert_eq!(blocks.unwrap(), [2].into());
        // A checkpoint's time has whole seconds, so the first ones may not count.
        while sql::relations::flush_recovered_pages(&session, LIMIT)
            .await
            .unwrap()
            .is_some()
        {
            execute(&client, "CHECKPOINT").await;
        }
    });
}

/// This session has opened before pgha's own role existed.
#[test]
fn a_session_as_the_superuser_sees_that_roles_old_transactions() {
    common::run(async {
        let (node, session) = Node::primary("n1").await;
        let (idle, other) = (node.client().await, node.client().await);
        execute(&idle, "BEGIN; SELECT txid_current()").await;
        execute(&other, "SELECT txid_current()").await;
        let holders = sql::horizon::vacuum_holders(&session, LIMIT).await.unwrap();
        let roles: Vec<_> = holders.iter().map(|it| it.role.as_deref()).collect();
        assert_eq!(roles, [Some("postgres")]);
    });
}
