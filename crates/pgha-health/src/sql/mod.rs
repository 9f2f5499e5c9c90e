//! The queries of the health checks.

pub(crate) mod archiver;
pub mod drill;
pub mod durability;
pub mod horizon;
pub mod inventory;
pub mod lock_queues;
pub mod precheck;
pub mod relations;

use pgha_postgres::{Session, SessionError};

/// The databases that accept connections.
pub(crate) async fn database_names(session: &Session) -> Result<Vec<String>, SessionError> {
    let databases = session.databases().await?;
    Ok(databases.into_iter().map(|it| it.name).collect())
}
