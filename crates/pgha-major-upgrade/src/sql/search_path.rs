//! Finds functions that fail on a subscriber. Its workers evaluate constraints, generated columns
//! and index expressions with an empty `search_path`.

use pgha_postgres::session::logical::SHORT_TIMEOUT;
use pgha_postgres::session::{Session, SessionError};
use tokio_postgres::error::SqlState;

use super::compare::UNDO;

/// The expressions that call a function written by users, each with a table that has input for it.
const CALLS: &str = "SELECT DISTINCT ON (p.oid, expression) p.oid, prosrc, proconfig, expression, relowner, c.oid::regclass AS name, \
     format(coalesce(input, 'ONLY %s'), c.oid::regclass) AS input FROM ( \
     SELECT tableoid AS class, oid, conrelid AS relation, conbin AS tree, NULL AS input FROM pg_constraint \
     UNION ALL SELECT k.tableoid, k.oid, attrelid, conbin, '(SELECT ' || replace(quote_ident(attname), '%', '%%') || ' AS value FROM ONLY %s) AS v' \
         FROM pg_constraint k JOIN pg_attribute ON atttypid = contypid AND NOT attisdropped \
     UNION ALL SELECT 'pg_class'::regclass, indexrelid, indrelid, tree, NULL FROM pg_index, LATERAL (VALUES (indexprs), (indpred)) AS t (tree) \
     UNION ALL SELECT class, id, adrelid, adbin, NULL FROM pg_attrdef d JOIN pg_attribute a ON (attrelid, attnum) = (adrelid, adnum), \
         LATERAL (VALUES (d.tableoid, d.oid), ('pg_class'::regclass, adrelid)) AS o (class, id) WHERE {generated}) AS e \
     JOIN pg_depend ON (classid, objid, refclassid) = (class, e.oid, 'pg_proc'::regclass) \
     JOIN pg_proc p ON p.oid = refobjid AND prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('c', 'internal')) \
     JOIN pg_class c ON c.oid = relation AND relkind = 'r' AND relpersistence = 'p', pg_get_expr(tree, relation) AS expression \
     WHERE tree IS NOT NULL ORDER BY p.oid, expression, relpages DESC";

/// A name that the function `f` calls without a schema, and that is not built in. This covers code
/// that the probe does not reach.
const UNQUALIFIED: &str = r"SELECT word[1] FROM regexp_matches(lower(regexp_replace(f.prosrc, '--[^\n]*|''[^'']*''', '', 'g')), '(?<![.\w])(\w+)\s*\(', 'g') AS word
     WHERE coalesce(f.proconfig::text, '') !~ 'search_path=' AND word[1] NOT IN (SELECT k.word FROM pg_get_keywords() AS k)
     AND (SELECT bool_and(pronamespace <> 'pg_catalog'::regnamespace) FROM pg_proc WHERE proname = word[1]::name) LIMIT 1";

const NOT_FOUND: [SqlState; 3] = [
    SqlState::UNDEFINED_FUNCTION,
    SqlState::UNDEFINED_TABLE,
    SqlState::UNDEFINED_OBJECT,
];

/// Evaluates each such expression for some rows, as the table's owner, in a read-only transaction.
pub(super) async fn search_path_obstacles(session: &Session) -> Result<Vec<String>, SessionError> {
    let calls = CALLS.replace(
        "{generated}",
        if session.version().major >= 12 {
            "attgenerated = 's'"
        } else {
            "false"
        },
    );
    let sql = format!(
        "SELECT f.oid::regprocedure AS function, name, ({UNQUALIFIED}) AS unqualified, format( \
         'CREATE FUNCTION pg_temp.pgha() RETURNS bigint LANGUAGE sql SECURITY DEFINER SET search_path = '''' AS %L; \
         ALTER FUNCTION pg_temp.pgha() OWNER TO %s; SET LOCAL transaction_read_only = on; SELECT pg_temp.pgha()', \
         format('SELECT sum(n) FROM (SELECT num_nulls(%s) FROM (SELECT) AS pgha LEFT JOIN %s ON true LIMIT 100) AS s (n)', \
         expression, input), relowner::regrole) AS probe FROM ({calls}) AS f"
    );
    let mut found = Vec::new();
    for row in session.rows(&sql, SHORT_TIMEOUT).await?.iter() {
        let probe = format!("{}; {UNDO}", row.required::<String>("probe")?);
        let failure = match session.query(&probe, SHORT_TIMEOUT).await {
            // Other errors come from the NULL that stands in for the rows of an empty table.
            Err(SessionError::Server { code, message }) => NOT_FOUND
                .iter()
                .any(|it| it.code() == code)
                .then_some(message),
            done => done.map(|_| None)?,
        };
        let call = row
            .text("unqualified")
            .map(|name| format!("it calls {name}() without a schema"));
        if let Some(why) = failure.or(call) {
            let (function, table): (String, String) =
                (row.required("function")?, row.required("name")?);
            found.push(format!(
                "database {}: table {table} depends on function {function}, which fails with the \
                 empty search_path that logical replication uses ({why}): run ALTER FUNCTION \
                 {function} SET search_path = ... with the schemas it needs",
                session.database()
            ));
        }
    }
    // The functions may have prepared statements under the names that this session uses.
    session.query("DEALLOCATE ALL", SHORT_TIMEOUT).await?;
    session.forget_prepared();
    Ok(found)
}
