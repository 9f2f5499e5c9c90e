//! Quoted strings round-trip through the parsers of PostgreSQL and libpq.

use std::collections::BTreeSet;
use std::process::Command;

use pgha_core::Secret;
use pgha_data::config::{
    Conninfo, HbaOptions, quote_identifier, quote_literal, write_authentication, write_passfile,
};
use pgha_postgres::session::SIDECAR_ROLE;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use tokio_postgres::Client;

use crate::common::{self, LIMIT, Node, REPLICATION, execute, installation, parameters};

const TEXTS: usize = 200;
/// `NAMEDATALEN` without the last byte: PostgreSQL cuts longer names off.
const NAME_BYTES_MAX: usize = 63;

/// Random strings that differ on each run; a failure prints them.
fn texts(parts: &'static str) -> Vec<String> {
    let mut runner = TestRunner::default();
    let mut draw = || parts.new_tree(&mut runner).unwrap().current();
    (0..TEXTS).map(|_| draw()).collect()
}

/// Strings full of characters that are special to one of the parsers.
fn nasty() -> Vec<String> {
    texts(concat!(
        r#"(['"\\$;#,:/*+@=%&!{}() \t-]|''|""|\\[bfnrtxu0'"\\]|\\[0-7]{3}|--|/\*|\*/|\$\$|"#,
        r#"E'|U&'|all|include|[^\p{Cc}]){0,12}"#
    ))
}

fn nasty_names() -> BTreeSet<String> {
    let is_name = |text: &String| {
        (1..=NAME_BYTES_MAX).contains(&text.len())
            && !text.starts_with("pg_")
            && !["public", "none"].contains(&text.as_str())
    };
    nasty().into_iter().filter(is_name).collect()
}

/// Quotes the strings as a list of literals.
fn literals(texts: &[String]) -> String {
    let quoted = texts.iter().map(|text| quote_literal(text).unwrap());
    quoted.collect::<Vec<_>>().join(", ")
}

async fn texts_of(client: &Client, sql: &str) -> Vec<String> {
    let rows = client.query(sql, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn literals_and_identifiers_round_trip() {
    common::run(async {
        let (node, _session) = Node::primary("n1").await;
        let client = node.client().await;

        let texts = nasty();
        let sql = format!("SELECT unnest(ARRAY[{}])", literals(&texts));
        assert_eq!(texts_of(&client, &sql).await, texts);

        let names = nasty_names();
        let quoted = names.iter().map(|name| quote_identifier(name).unwrap());
        let quoted: Vec<_> = quoted.collect();
        let sql = format!("SELECT 1 AS {}", quoted.join(", 1 AS "));
        let statement = client.prepare(&sql).await.unwrap();
        let columns = statement.columns().iter();
        let columns = columns.map(|column| column.name().to_owned());
        assert_eq!(columns.collect::<Vec<_>>(), Vec::from_iter(names.clone()));

        for name in &quoted {
            execute(&client, &format!("CREATE ROLE {name}")).await;
        }
        let made = "SELECT rolname::text FROM pg_roles WHERE oid >= 16384 AND rolname <> ";
        let made = format!("{made}{}", quote_literal(REPLICATION).unwrap());
        assert_eq!(BTreeSet::from_iter(texts_of(&client, &made).await), names);
    });
}

#[test]
fn settings_round_trip() {
    common::run(async {
        let (mut node, session) = Node::primary("n1").await;
        let texts = nasty();
        let names: Vec<_> = (0..TEXTS).map(|at| format!("test.value_{at:03}")).collect();
        let pairs = names.iter().zip(&texts);
        let pairs: Vec<_> = pairs.map(|(name, text)| (&**name, &**text)).collect();
        node.settings.parameters = parameters(&pairs);
        let report = node.apply(&session).await;
        assert!(report.refused.is_empty(), "{report:?}");

        let client = node.client().await;
        let written = "SELECT setting FROM pg_file_settings \
                       WHERE name LIKE 'test.value%' AND error IS NULL ORDER BY name";
        assert_eq!(texts_of(&client, written).await, texts);
        let names = literals(&names);
        let shown = format!("SELECT current_setting(name) FROM unnest(ARRAY[{names}]) AS name");
        assert_eq!(texts_of(&client, &shown).await, texts);
    });
}

#[test]
fn names_round_trip_through_authentication_files() {
    const FILES: usize = 20;
    common::run(async {
        let (node, _session) = Node::primary("n1").await;
        let client = node.client().await;
        let names = nasty_names()
            .into_iter()
            .filter(|name| !name.starts_with('/'))
            .take(3 * FILES);
        for [system_user, superuser, replication_user] in Vec::from_iter(names).as_chunks().0 {
            let options = HbaOptions {
                system_user: system_user.clone(),
                superuser: superuser.clone(),
                replication_user: replication_user.clone(),
                members: vec!["127.0.0.1".parse().unwrap()],
                ..HbaOptions::default()
            };
            write_authentication(&node.layout, &options).unwrap();

            let rules = "SELECT coalesce(error, type || ' ' || array_to_string(user_name, ' | ')) \
                         FROM pg_hba_file_rules ORDER BY line_number LIMIT 4";
            let wanted = [
                format!("local {SIDECAR_ROLE}"),
                format!("local {superuser}"),
                format!("local {replication_user}"),
                format!("host {SIDECAR_ROLE} | {replication_user}"),
            ];
            assert_eq!(texts_of(&client, rules).await, wanted, "{options:?}");
            let [direct, _] = node.layout.direct_hba_files();
            std::fs::copy(direct, node.layout.hba_file()).unwrap();
            let users = [
                SIDECAR_ROLE,
                replication_user,
                replication_user,
                replication_user,
            ];
            let wanted = users.map(|user| format!("host {user}"));
            assert_eq!(texts_of(&client, rules).await, wanted, "{options:?}");
            if installation().version.major >= 15 {
                let map = "SELECT coalesce(error, sys_name || ' | ' || pg_username) \
                           FROM pg_ident_file_mappings";
                let wanted =
                    [SIDECAR_ROLE, superuser].map(|role| format!("{system_user} | {role}"));
                assert_eq!(texts_of(&client, map).await, wanted, "{options:?}");
            }
        }
    });
}

/// The WAL receiver, `pg_basebackup` and `pg_rewind` parse both with libpq, as `psql` does.
#[test]
fn libpq_logs_in_by_connection_string_and_password_file() {
    const LOGINS: usize = 20;
    common::run(async {
        let (node, session) = Node::primary("n1").await;
        let path = node.layout.conf_dir.join("nasty.pgpass");
        // Beyond ASCII, use only letters: password normalisation would change other characters.
        let passwords = texts(r#"(['"\\$;#,:/*+@=%&!{}() \t-]|\\[:\\*]|[a-zé雪]){1,12}"#);
        let names = nasty_names().into_iter().take(LOGINS - 1);
        for (user, password) in names.chain(["*".to_owned()]).zip(passwords) {
            let secret = Secret::new(password.clone());
            let made = session.ensure_replication_role(&user, &secret, LIMIT);
            made.await.unwrap();
            write_passfile(&path, &user, &secret).unwrap();
            let pairs = [
                ("host", "127.0.0.1"),
                ("port", &node.port.to_string()),
                ("dbname", "postgres"),
                ("user", &user),
                ("passfile", &path.to_string_lossy()),
            ];
            let mut pairs = pairs.into_iter();
            let conninfo =
                pairs.try_fold(Conninfo::new(), |text, (key, value)| text.with(key, value));
            let output = Command::new(installation().binary("psql"))
                .args(["-XAtw", "-c", "SELECT session_user", "-d"])
                .arg(conninfo.unwrap().as_str())
                .env_remove("PGPASSWORD")
                .env("PGCLIENTENCODING", "UTF8")
                .output()
                .unwrap();
            let shown = String::from_utf8_lossy(&output.stdout).into_owned();
            assert_eq!(shown, format!("{user}\n"), "{password:?}: {output:?}");
        }
    });
}
