//! Compares a role's privileges in a database with its level in the file.

use std::collections::BTreeSet;

use pgha_data::config::quote_literal;

use super::declared::Level;
use super::step::{DdlSteps, QUERY_TIMEOUT, step};
use crate::session::response::Rows;
use crate::{Session, SessionError};

/// Grants what the level includes, and revokes the role's other direct privileges. The session is
/// `None` if the database does not exist yet.
pub(super) async fn grants(db_session: Option<&Session>, role: &str, level: Level) -> DdlSteps {
    let mut text = format!("{level:?}").to_lowercase();
    let has_access = !matches!(level, Level::None);
    let Some(db_session) = db_session else {
        return Ok(Vec::from_iter(
            has_access.then(|| step(text, String::new())),
        ));
    };
    let rows = query(db_session, role, level, include_str!("grants.sql")).await?;
    let extra = rows.iter().filter_map(|row| row.text("extra"));
    let extra: BTreeSet<_> = extra.flat_map(|list| list.split(',')).collect();
    if has_access && !extra.is_empty() {
        text = format!("{text}, revoke {}", Vec::from_iter(extra).join(", "));
    }
    let sql = rows.first_column().join(";\n");
    Ok(Vec::from_iter((!sql.is_empty()).then(|| step(text, sql))))
}

/// Describes the role's effective privileges beyond its level.
pub(super) async fn excess(
    db_session: &Session,
    role: &str,
    level: Level,
) -> Result<Vec<String>, SessionError> {
    let rows = query(db_session, role, level, include_str!("excess.sql")).await?;
    Ok(rows.first_column())
}

async fn query(
    db_session: &Session,
    role: &str,
    level: Level,
    select: &str,
) -> Result<Rows, SessionError> {
    let sql = format!(
        "WITH asked (name, wanted) AS (VALUES ({}::text, {})),\n{}{select}",
        quote_literal(role)?,
        level as u8,
        include_str!("privileges.sql")
    );
    db_session.rows(&sql, QUERY_TIMEOUT).await
}
