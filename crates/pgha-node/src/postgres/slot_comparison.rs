//! The session in which this replica compares its logical slots with the primary's, and the results
//! so far.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::decide::Upstream;
use pgha_postgres::slot_sync::{LogicalPosition, SlotSource};
use pgha_postgres::{Session, SessionError};

use super::{LocalPostgres, STATEMENT_TIMEOUT, host_and_port};

/// Advancing a slot reads all WAL consumed since the last advance, which can be a lot after an
/// outage.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(120);

/// The results of this process's slot comparisons.
#[derive(Default)]
pub(super) struct SlotComparison {
    source: Option<(Upstream, SlotSource)>,
    /// The positions of the primary's slots when their local copies were last found safe.
    pub(super) done: BTreeMap<String, LogicalPosition>,
    /// The database of each local logical slot.
    databases: BTreeMap<String, String>,
    /// Why each slot copy could not be advanced.
    failed: BTreeMap<String, String>,
}

impl SlotComparison {
    /// Advances the copies of these slots, in one session for each database. Returns those that
    /// could be advanced, with the positions of the original and of the copy.
    pub(super) async fn advance(
        &mut self,
        server: &LocalPostgres,
        slots: &[(&String, LogicalPosition)],
    ) -> Vec<(String, LogicalPosition, LogicalPosition)> {
        let (mut advanced, mut session) = (Vec::new(), None);
        let mut slots = slots.to_vec();
        slots.sort_by_key(|(name, _)| self.databases.get(*name).cloned());
        for (name, original) in slots {
            let copy = self.advance_one(server, &mut session, name, original).await;
            self.log_error_once(name, copy.as_ref().err());
            match copy {
                Ok(copy) => advanced.extend(copy.map(|copy| (name.clone(), original, copy))),
                // The database may have been renamed, or the slot declared in another one.
                Err(_) => (session, self.databases) = (None, BTreeMap::new()),
            }
        }
        advanced
    }

    async fn advance_one(
        &mut self,
        server: &LocalPostgres,
        session: &mut Option<Session>,
        name: &str,
        original: LogicalPosition,
    ) -> Result<Option<LogicalPosition>, SessionError> {
        let options = server.session_options();
        if !self.databases.contains_key(name) {
            let any = Session::connect(&options, STATEMENT_TIMEOUT).await?;
            self.databases = any.slot_databases(STATEMENT_TIMEOUT).await?;
        }
        let Some(database) = self.databases.get(name) else {
            return Ok(None);
        };
        let there = match session.take().filter(|it| it.database() == database) {
            Some(there) => there,
            None => Session::connect_in(&options, database, STATEMENT_TIMEOUT).await?,
        };
        (session.insert(there))
            .advance_slot_copy(name, original.confirmed, ADVANCE_TIMEOUT)
            .await
    }

    /// Logs an error once.
    fn log_error_once(&mut self, name: &str, error: Option<&SessionError>) {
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
