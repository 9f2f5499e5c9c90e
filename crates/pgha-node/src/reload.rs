//! Reloads the member's configuration file, and PostgreSQL.

use std::sync::Arc;

use pgha_config::{ConfigError, Warning};

use crate::context::{Event, Node};
use crate::postgres::check_own_parameters;

/// Returns the warning about keys that need a restart. An invalid file changes nothing, but
/// PostgreSQL still reloads its own files.
pub async fn reload(node: &Node) -> Result<Option<Warning>, String> {
    let config = Arc::clone(&node.config);
    let read = tokio::task::spawn_blocking(move || -> Result<_, ConfigError> {
        let new = config.read_again()?;
        if new.postgres.parameters != config.postgres.parameters {
            check_own_parameters(&new)?;
        }
        Ok(config.apply(&new))
    });
    let applied = read.await.map_err(|error| error.to_string())?;
    if node.server.is_some() {
        node.send(Event::Reload);
    }
    applied.map_err(|error| format!("the sidecar keeps its previous configuration: {error}"))
}
