//! One difference between a file and the server, with the statements that remove it.

use std::time::Duration;

use pgha_data::config::{quote_identifier, quote_literal};

use super::declared::Parameters;
use crate::{Session, SessionError};

/// Timeout for catalog queries.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Parameters whose value is a list of separately quoted names (manual, "SET").
const LIST_PARAMETERS: [&str; 4] = [
    "local_preload_libraries",
    "search_path",
    "session_preload_libraries",
    "temp_tablespaces",
];

pub(super) type DdlSteps = Result<Vec<DdlStep>, SessionError>;

pub(super) struct DdlStep {
    pub(super) text: String,
    pub(super) sql: String,
    /// Whether the SQL contains a password verifier and must stay out of logs.
    pub(super) is_secret: bool,
}

pub(super) fn step(text: impl Into<String>, sql: String) -> DdlStep {
    DdlStep {
        text: text.into(),
        sql,
        is_secret: false,
    }
}

/// The changes that set the parameters of `target`, such as `ROLE "app"`. The filter selects its
/// row of `pg_db_role_setting`.
pub(super) async fn parameters(
    session: &Session,
    (target, row_filter): (&str, &str),
    wanted: &Parameters,
) -> DdlSteps {
    let mut steps = Vec::new();
    for (name, value) in wanted {
        let lowercase = name.to_ascii_lowercase();
        let stored = format!(
            "(SELECT substr(pair, strpos(pair, '=') + 1) FROM pg_db_role_setting, unnest(setconfig) AS pair \
             WHERE {row_filter} AND lower(split_part(pair, '=', 1)) = {})",
            quote_literal(&lowercase)?
        );
        let alter = |verb| {
            Ok::<_, SessionError>(format!(
                "ALTER {target} {verb} {}",
                quote_identifier(&lowercase)?
            ))
        };
        let (as_stored, change) = match value {
            None => (
                "NULL".to_owned(),
                step(format!("unset {name}"), alter("RESET")?),
            ),
            Some(value) => {
                let (as_stored, given) = value_of(&lowercase, value)?;
                let sql = format!("{} TO {given}", alter("SET")?);
                (as_stored, step(format!("{name} = {value}"), sql))
            }
        };
        let differs = format!("SELECT 1 WHERE {stored} IS DISTINCT FROM {as_stored}");
        steps.extend(
            session
                .value(&differs, QUERY_TIMEOUT)
                .await?
                .map(|_| change),
        );
    }
    Ok(steps)
}

/// An expression for the value as PostgreSQL stores it, and the value as `SET` takes it.
fn value_of(name: &str, value: &str) -> Result<(String, String), SessionError> {
    if !LIST_PARAMETERS.contains(&name) {
        return Ok((quote_literal(value)?, quote_literal(value)?));
    }
    let parts = value.split(',').map(|it| it.trim().trim_matches('"'));
    let parts = parts.map(quote_literal).collect::<Result<Vec<_>, _>>()?;
    let stored = parts.join(") || ', ' || quote_ident(");
    Ok((format!("quote_ident({stored})"), parts.join(", ")))
}
