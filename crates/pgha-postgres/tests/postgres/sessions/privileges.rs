//! `apply` revokes what exceeds the file, and names what it cannot revoke.

use pgha_postgres::session::objects::{Objects, Reconciler};
use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::common::{self, Node, REPLICATION, execute, value};

/// Applies the file, and returns the differences that a second run finds.
async fn apply(node: &Node, file: Value) -> Result<String, String> {
    let wanted = Objects::parse(&file.to_string(), REPLICATION)?;
    let session = node.session().await;
    Reconciler::new(false).apply(&session, &wanted).await?;
    let mut again = Reconciler::new(true);
    again.apply(&session, &wanted).await?;
    assert_eq!(again.changes, [""; 0], "{file}");
    Ok(again.differences.join("\n"))
}

async fn grant(node: &Node, role: &str, level: &str) -> String {
    apply(
        node,
        json!({"databases": {"postgres": {"grants": {role: level}}}}),
    )
    .await
    .unwrap()
}

async fn assert_all(client: &Client, conditions: &[&str]) {
    for condition in conditions {
        assert!(
            value::<bool>(client, &format!("SELECT {condition}")).await,
            "{condition}"
        );
    }
}

#[test]
fn direct_privileges_are_revoked_and_other_roles_keep_theirs() {
    common::run(async {
        let (node, _) = Node::primary("n1").await;
        let client = node.client().await;
        execute(&client, r#"CREATE ROLE dan; CREATE ROLE "Bo%s"; CREATE ROLE eve; CREATE SCHEMA s;
            CREATE TABLE s.t (n serial, "a b" int); CREATE TABLE s.u (n int);
            CREATE PROCEDURE s.p() LANGUAGE sql AS ''; REVOKE ALL ON ROUTINE s.p FROM PUBLIC; GRANT ALL ON ROUTINE s.p TO dan;
            GRANT ALL ON SCHEMA s TO dan, "Bo%s" WITH GRANT OPTION; GRANT ALL ON s.t, s.t_n_seq TO dan, "Bo%s" WITH GRANT OPTION;
            GRANT ALL ON DATABASE postgres TO dan; GRANT ALL (n) ON s.u TO dan;
            ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT ALL ON TABLES TO dan; ALTER DEFAULT PRIVILEGES FOR ROLE eve GRANT ALL ON TABLES TO dan;
            SET ROLE "Bo%s"; GRANT SELECT, DELETE, UPDATE ("a b") ON s.t TO dan;
            SET ROLE dan; GRANT USAGE ON SCHEMA s TO eve; GRANT SELECT, INSERT (n) ON s.t TO eve; RESET ROLE"#).await;
        assert_eq!(grant(&node, "dan", "read").await, "");
        assert_all(&client, &[
            "has_table_privilege('dan', 's.u', 'SELECT') AND has_function_privilege('dan', 's.p()', 'EXECUTE')",
            "NOT has_table_privilege('dan', 's.t', 'DELETE, TRUNCATE, TRIGGER, SELECT WITH GRANT OPTION')",
            "NOT has_any_column_privilege('dan', 's.t', 'UPDATE') AND NOT has_any_column_privilege('dan', 's.u', 'UPDATE')",
            "NOT has_schema_privilege('dan', 's', 'CREATE') AND NOT has_database_privilege('dan', 'postgres', 'CREATE')",
            "NOT has_sequence_privilege('dan', 's.t_n_seq', 'USAGE, UPDATE')",
        ]).await;
        assert_eq!(grant(&node, "dan", "none").await, "");
        assert_all(&client, &[
            "NOT EXISTS (SELECT FROM pg_shdepend WHERE refobjid = 'dan'::regrole)",
            "has_table_privilege('eve', 's.t', 'SELECT') AND has_column_privilege('eve', 's.t', 'n', 'INSERT')",
            "has_schema_privilege('eve', 's', 'USAGE')",
        ]).await;
    });
}

#[test]
fn indirect_privileges_are_named() {
    common::run(async {
        let (node, _) = Node::primary("n1").await;
        execute(&node.client().await, "CREATE ROLE staff; CREATE ROLE admin SUPERUSER; CREATE ROLE dan IN ROLE staff, admin;
            CREATE TABLE t (n int); GRANT UPDATE (n) ON t TO staff; ALTER DEFAULT PRIVILEGES GRANT DELETE ON TABLES TO PUBLIC;
            CREATE SEQUENCE own; ALTER SEQUENCE own OWNER TO dan").await;
        let differences = grant(&node, "dan", "read").await;
        for expected in [
            "UPDATE on TABLE public.t (n), through the role staff",
            "DELETE on future TABLES of postgres, through PUBLIC",
            "ALL on SEQUENCE public.own, as the owner dan",
            "as the superuser admin",
        ] {
            assert!(differences.contains(expected), "{differences}");
        }
        assert_eq!(grant(&node, "dan", "write").await, "");
    });
}

#[test]
fn a_role_is_dropped_with_its_privileges_but_never_with_its_objects() {
    common::run(async {
        let (node, _) = Node::primary("n1").await;
        let file =
            json!({"roles": {"dan": {}}, "databases": {"shop": {"grants": {"dan": "write"}}}});
        apply(&node, file).await.unwrap();
        let client = node.client_in("shop").await;
        execute(
            &client,
            "CREATE TABLE t (); ALTER TABLE t OWNER TO dan; GRANT USAGE ON LANGUAGE sql TO dan;
            ALTER DEFAULT PRIVILEGES FOR ROLE dan GRANT SELECT ON TABLES TO PUBLIC",
        )
        .await;
        let absent = || apply(&node, json!({"roles": {"dan": {"absent": true}}}));
        let refusal = absent().await.unwrap_err();
        assert!(
            refusal.contains("database shop: run `REASSIGN OWNED BY dan"),
            "{refusal}"
        );
        assert_all(
            &client,
            &["datacl::text ~ 'dan=' FROM pg_database WHERE datname = 'shop'"],
        )
        .await;
        execute(&client, "ALTER TABLE t OWNER TO postgres").await;
        absent().await.unwrap();
        assert_all(
            &client,
            &["to_regrole('dan') IS NULL AND to_regclass('t') IS NOT NULL"],
        )
        .await;
    });
}

#[test]
fn memberships_take_effect_and_creators_keep_managing_their_roles() {
    common::run(async {
        let (node, _) = Node::primary("n1").await;
        let client = node.client().await;
        execute(&client, "CREATE ROLE staff; CREATE ROLE ann IN ROLE staff; CREATE ROLE hr CREATEROLE; CREATE ROLE lead;
            GRANT staff TO lead WITH ADMIN OPTION; SET ROLE hr; CREATE ROLE readers; CREATE ROLE bob;
            SET ROLE lead; GRANT staff TO bob; RESET ROLE").await;
        let roles = json!({"ann": {"inherit": false}, "hr": {"member_of": ["readers"]}, "lead": {"member_of": []}});
        apply(&node, json!({"roles": roles})).await.unwrap();
        assert_all(&client, &[
            "NOT pg_has_role('ann', 'staff', 'USAGE') AND pg_has_role('ann', 'staff', 'MEMBER')",
            "pg_has_role('hr', 'readers', 'USAGE')",
            "NOT pg_has_role('lead', 'staff', 'MEMBER') AND pg_has_role('bob', 'staff', 'USAGE')",
        ]).await;
        let roles = json!({"ann": {"inherit": true}, "hr": {"inherit": true, "member_of": []}});
        apply(&node, json!({"roles": roles})).await.unwrap();
        assert_all(&client, &[
            "pg_has_role('ann', 'staff', 'USAGE')",
            "NOT pg_has_role('hr', 'readers', 'USAGE') AND NOT pg_has_role('hr', 'bob', 'USAGE')",
        ]).await;
        execute(
            &client,
            "SET ROLE hr; ALTER ROLE bob LOGIN; ALTER ROLE readers LOGIN",
        )
        .await;
    });
}
