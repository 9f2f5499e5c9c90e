//! Who may log in, and how completed logins are distinguished from those in progress.

use pgha_core::Secret;
use tokio_postgres::NoTls;

use crate::common::{self, LIMIT, Node, PASSWORD, REPLICATION, execute, value};

async fn tcp(node: &Node, user: &str, password: &str, database: &str) -> Result<(), String> {
    let mut config = tokio_postgres::Config::new();
    config
        .host("127.0.0.1")
        .port(node.port)
        .user(user)
        .password(password)
        .dbname(database);
    let connected = config.connect(NoTls).await.map(drop);
    connected.map_err(|error| match error.as_db_error() {
        Some(refusal) => refusal.message().to_owned(),
        None => error.to_string(),
    })
}

#[test]
fn logins_need_a_password_over_tcp() {
    common::run(async {
        let (node, session) = Node::primary("n1").await;
        let client = node.client().await;
        let bad =
            "SELECT count(DISTINCT auth_method) FROM pg_hba_file_rules WHERE error IS NOT NULL";
        assert_eq!(value::<i64>(&client, bad).await, 0);
        assert_eq!(tcp(&node, "postgres", PASSWORD, "postgres").await, Ok(()));
        let refused = tcp(&node, "postgres", "wrong", "postgres").await;
        assert!(refused.unwrap_err().contains("authentication"));
        assert_eq!(tcp(&node, REPLICATION, PASSWORD, "postgres").await, Ok(()));
        // Operators may drop any database, and pg_rewind needs one.
        execute(&client, "CREATE DATABASE app").await;
        assert_eq!(tcp(&node, REPLICATION, PASSWORD, "app").await, Ok(()));

        let log_all = "ALTER SYSTEM SET log_statement = 'all'; SELECT pg_reload_conf()";
        client.batch_execute(log_all).await.ok();
        let another = "another'one";
        let fresh = Secret::new(another.to_owned());
        let changed = session.ensure_replication_role(REPLICATION, &fresh, LIMIT);
        changed.await.unwrap();
        assert_eq!(tcp(&node, REPLICATION, another, "postgres").await, Ok(()));
        let refused = tcp(&node, REPLICATION, PASSWORD, "postgres").await;
        assert!(refused.unwrap_err().contains("authentication"));
        let stored = format!("SELECT rolpassword FROM pg_authid WHERE rolname = '{REPLICATION}'");
        let stored: String = value(&client, &stored).await;
        assert!(stored.starts_with("SCRAM-SHA-256$1:"), "{stored}");
        let log = node.log_text();
        assert!(!log.contains("SCRAM-SHA-256$"), "{log}");
        assert!(!log.contains("another"), "{log}");

        node.write_authentication(&["host all nobody 127.0.0.1/32 reject"]);
        session.reload(LIMIT).await.unwrap();
        let rules = "SELECT count(*) FROM pg_hba_file_rules WHERE 'nobody' = ANY(user_name)";
        // Once for pgha's ports, and once for PostgreSQL's own.
        assert_eq!(value::<i64>(&client, rules).await, 2);
    });
}
