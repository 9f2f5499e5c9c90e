//! Which indexes depend on a collation, and what happens if amcheck cannot read them.

use pgha_postgres::session::collation::RecordPhase;

use crate::common::{self, LIMIT, Node, execute};

/// Index names begin with `d` for the default collation, `o` for the other one, and `n` for
/// neither.
const SCHEMA: &str = r#"CREATE EXTENSION hstore; CREATE COLLATION other (locale = 'C.utf8');
    CREATE TYPE pair AS (n int, t text); CREATE TYPE numbers AS (n int, t text COLLATE "C");
    CREATE TYPE inner_pair AS (t text COLLATE other); CREATE DOMAIN pairs AS inner_pair[]; CREATE TYPE nested AS (p pairs);
    CREATE TYPE textrange AS RANGE (subtype = text, collation = other); CREATE DOMAIN document AS jsonb;
    CREATE FUNCTION opaque(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN chr($1) < ''a''; END';
    CREATE TABLE t (n int, t text, o text COLLATE other, j jsonb, js document[], p pair, c numbers, e nested, r textrange, h hstore);
    CREATE INDEX d_text ON t (t); CREATE INDEX d_jsonb ON t (n, j); CREATE INDEX d_field ON t ((j->'mail'));
    CREATE INDEX d_array ON t (js); CREATE INDEX d_elements ON t USING gin (js); CREATE INDEX d_pair ON t (p);
    CREATE INDEX d_hstore ON t USING gin (h); CREATE INDEX d_function ON t (opaque(n));
    CREATE INDEX d_predicate ON t (n) WHERE j > '"m"'; CREATE INDEX d_expression ON t ((t < 'm'));
    CREATE INDEX o_nested ON t (e); CREATE INDEX o_range ON t USING gist (r); CREATE INDEX o_brin ON t USING brin (r);
    CREATE INDEX o_predicate ON t (n) WHERE o < 'm'; CREATE INDEX o_row ON t (n) WHERE (n, o) < (1, 'm');
    CREATE INDEX n_included ON t (n) INCLUDE (j); CREATE INDEX n_gin ON t USING gin (j); CREATE INDEX n_hash ON t USING hash (j);
    CREATE INDEX n_numbers ON t (c); CREATE INDEX n_sum ON t ((n + 1)) WHERE n > 0"#;

#[test]
fn indexes_depend_on_the_collations_inside_their_types_and_expressions() {
    common::run(async {
        let (node, session) = Node::primary("n1").await;
        let client = node.client().await;
        execute(&client, SCHEMA).await;
        if session.version().major >= 14 {
            execute(
                &client,
                "CREATE TABLE m (m textmultirange); CREATE INDEX o_multirange ON m USING gist (m)",
            )
            .await;
        }
        for (prefix, locale) in [("d", "C.UTF-8"), ("o", "C.utf8")] {
            let sql = format!(
                "SELECT array_agg('public.' || relname ORDER BY relname) FROM pg_class WHERE relname ~ '^{prefix}_'"
            );
            let expected: Vec<String> = common::value(&client, &sql).await;
            let found = session
                .indexes_using_collations(&[format!("libc {locale} UTF8")], LIMIT)
                .await
                .unwrap();
            assert_eq!(Vec::from_iter(found.0["postgres"].clone()), expected);
        }
    });
}

#[test]
fn an_index_that_amcheck_could_not_read_stays_unknown_until_it_is_read() {
    common::run(async {
        let (node, session) = Node::primary("n1").await;
        let client = node.client().await;
        execute(&client, "CREATE TABLE t (j jsonb PRIMARY KEY)").await;
        execute(&client, "BEGIN; LOCK t").await;
        let error = async |phase| {
            session
                .record_collations(phase, LIMIT)
                .await
                .unwrap()
                .amcheck_error
        };
        assert!(error(RecordPhase::Adopting).await.is_some());
        assert!(error(RecordPhase::Serving).await.is_some());
        execute(&client, "COMMIT").await;
        assert!(error(RecordPhase::Serving).await.is_none());
        execute(&client, "BEGIN; LOCK t").await;
        assert!(
            error(RecordPhase::Serving).await.is_none(),
            "the result is stored"
        );
    });
}
