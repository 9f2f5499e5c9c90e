//! The session in which this replica compares its logical slots with the primary's, and the results
//! so far.

use std::collections::BTreeMap;

use pgha_core::ClusterState;
use pgha_core::decide::Upstream;
use pgha_postgres::SessionError;
use pgha_postgres::slot_sync::{LogicalPosition, SlotSource};

use super::{LocalPostgres, STATEMENT_TIMEOUT, host_and_port};

/// The results of this process's slot comparisons.
#[derive(Default)]
pub(super) struct SlotComparison {
    source: Option<(Upstream, SlotSource)>,
    /// The positions of the primary's slots when their local copies were last found safe.
    pub(super) done: BTreeMap<String, LogicalPosition>,
    /// Why each slot copy could not be advanced.
    failed: BTreeMap<String, String>,
}

impl SlotComparison {
    /// Logs an error once.
    pub(super) fn log_error_once(&mut self, name: &str, error: Option<&SessionError>) {
        let Some(error) = error.map(ToString::to_string) else {
            self.failed.remove(name);
            return;
        };
        if self.failed.get(name) != Some(&error) {
            tracing::warn!(
                error,
                "could not synchronize logical slot {name} with the primary"
            );
            self.failed.insert(name.to_owned(), error);
        }
    }

    /// The session with the primary. Results from a previous session are discarded.
    pub(super) async fn source(
        &mut self,
        server: &LocalPostgres,
        state: &ClusterState,
        upstream: &Upstream,
        database: &str,
    ) -> anyhow::Result<&SlotSource> {
        let present = self.source.take();
        let present = present.filter(|(of, source)| of == upstream && !source.is_closed());
        let source = match present {
            Some((_, source)) => source,
            None => {
                self.done.clear();
                let (host, port) = host_and_port(&upstream.address)?;
                SlotSource::connect(
                    (&host, port),
                    database,
                    &server.config.postgres.replication_user,
                    &state.replication_secret,
                    server.config.name.as_str(),
                    server.requires_tls(state),
                    STATEMENT_TIMEOUT,
                )
                .await?
            }
        };
        Ok(&self.source.insert((upstream.clone(), source)).1)
    }
}
