//! What a major upgrade rehearsal checks on both versions: the plans of the costliest statements,
//! and index integrity.

use std::time::Duration;

use pgha_postgres::session::logical::LONG_TIMEOUT;
use pgha_postgres::session::response::split_results;
use pgha_postgres::{Session, SessionError, SessionOptions};
use serde_json::Value;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls};

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of statements to plan.
const STATEMENTS_MAX: usize = 100;

/// A normalised user statement, with placeholders such as `$1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    /// Where it runs.
    pub database: String,
    /// Who runs it.
    pub role: String,
    /// Its text.
    pub text: String,
}

/// A summary of a query plan.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// The estimated total cost.
    pub cost: f64,
    /// How it reads its tables and joins them.
    pub steps: String,
    /// Whether it reads no user table. Catalogs differ between versions, so such plans are not
    /// comparable.
    pub is_catalog_only: bool,
}

/// The statements that took most time. None where no database has `pg_stat_statements`.
pub(crate) async fn costly_statements(
    session: &Session,
) -> Result<Option<Vec<Statement>>, SessionError> {
    for database in session.databases().await? {
        let visited = session
            .connect_to_database(&database.name, QUERY_TIMEOUT)
            .await?;
        let schema = "SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'pg_stat_statements'";
        let Some(schema) = visited.value(schema, QUERY_TIMEOUT).await? else {
            continue;
        };
        // Before version 1.8 of the extension the column has another name.
        let sql = format!(
            "SELECT datname, rolname, query FROM {schema}.pg_stat_statements s JOIN pg_database d ON d.oid = dbid \
             JOIN pg_roles r ON r.oid = userid WHERE rolname <> current_user \
             AND query ~* '^(\\s|\\(|/\\*.*\\*/|--[^\\n]*)*(select|insert|update|delete|merge|with|table|values)\\M' \
             ORDER BY coalesce(to_jsonb(s) -> 'total_exec_time', to_jsonb(s) -> 'total_time') DESC LIMIT {STATEMENTS_MAX}"
        );
        let rows = match visited.rows(&sql, QUERY_TIMEOUT).await {
            // Its library is not loaded.
            Err(error) if error.is_code(&SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE) => break,
            rows => rows?,
        };
        let statements = rows.iter().map(|row| {
            Ok(Statement {
                database: row.required("datname")?,
                role: row.required("rolname")?,
                text: row.required("query")?,
            })
        });
        return statements.collect::<Result<_, _>>().map(Some);
    }
    Ok(None)
}

/// Checks every user B-tree index, in a disposable clone. Returns their number and the error for
/// each that fails, or `None` if `amcheck` is not installed.
pub(crate) async fn check_indexes(
    session: &Session,
) -> Result<Option<(usize, Vec<String>)>, SessionError> {
    let (mut count, mut failed) = (0, Vec::new());
    let available = "SELECT name FROM pg_available_extensions WHERE name = 'amcheck'";
    if session.value(available, QUERY_TIMEOUT).await?.is_none() {
        return Ok(None);
    }
    for database in session.databases().await? {
        let visited = session
            .connect_to_database(&database.name, QUERY_TIMEOUT)
            .await?;
        let sql = "CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA pg_catalog; \
             SELECT format('SELECT %s.bt_index_check(%s::oid::regclass)', extnamespace::regnamespace, c.oid) \
             FROM pg_extension, pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_am a ON a.oid = relam \
             WHERE extname = 'amcheck' AND amname = 'btree' AND relkind = 'i' AND relpersistence = 'p' AND indisvalid \
             AND c.oid >= 16384 AND relnamespace <> 'pg_toast'::regnamespace";
        for check in visited.rows(sql, QUERY_TIMEOUT).await?.first_column() {
            count += 1;
            match visited.query(&check, LONG_TIMEOUT).await {
                Err(SessionError::Server { message, .. }) => {
                    failed.push(format!("database {}: {message}", database.name));
                }
                done => drop(done?),
            }
        }
    }
    Ok(Some((count, failed)))
}

impl Statement {
    /// Returns the generic plan on the shadow instance at `options`. The planner runs user
    /// functions, so this logs in as the statement's own role, which also applies that role's
    /// `search_path`.
    pub(crate) async fn plan(&self, options: &SessionOptions) -> Result<Plan, SessionError> {
        let mut config = Config::new();
        config
            .host_path(&options.socket_dir)
            .port(options.port)
            .user(&self.role)
            .dbname(&self.database);
        config.options("-c plan_cache_mode=force_generic_plan -c statement_timeout=30s");
        let (client, connection) = config
            .connect(NoTls)
            .await
            .map_err(SessionError::from_connect)?;
        tokio::spawn(connection);
        let value = async |sql: &str| {
            let answer = client.simple_query(sql).await;
            let mut answer = split_results(
                answer.map_err(|error| SessionError::from_query(error, client.is_closed()))?,
            );
            Ok::<_, SessionError>(
                answer
                    .pop()
                    .and_then(|rows| rows.first_column().pop())
                    .unwrap_or_default(),
            )
        };
        value(&format!("PREPARE pgha AS {}", self.text)).await?;
        let count = value(
            "SELECT pg_catalog.cardinality(parameter_types) FROM pg_catalog.pg_prepared_statements",
        )
        .await?;
        let values = match count.parse() {
            Ok(0) | Err(_) => String::new(),
            Ok(count) => format!("({})", vec!["NULL"; count].join(", ")),
        };
        let plan = value(&format!("EXPLAIN (FORMAT JSON) EXECUTE pgha{values}")).await?;
        let plan: Value = serde_json::from_str(&plan)
            .map_err(|error| SessionError::unexpected(error.to_string()))?;
        let mut steps = Vec::new();
        describe(&plan[0]["Plan"], &mut steps);
        Ok(Plan {
            cost: plan[0]["Plan"]["Total Cost"].as_f64().unwrap_or_default(),
            is_catalog_only: steps
                .iter()
                .all(|step| !step.contains("Scan ") || step.contains("Scan pg_")),
            steps: steps.join(", "),
        })
    }
}

fn describe(node: &Value, steps: &mut Vec<String>) {
    let kind = node["Node Type"].as_str().unwrap_or_default();
    match node["Index Name"]
        .as_str()
        .or_else(|| node["Relation Name"].as_str())
    {
        Some(name) if kind.contains("Scan") => steps.push(format!("{kind} {name}")),
        _ if node["Join Type"].is_string() || kind == "Sort" => steps.push(kind.to_owned()),
        _ => {}
    }
    node["Plans"]
        .as_array()
        .into_iter()
        .flatten()
        .for_each(|child| describe(child, steps));
}
