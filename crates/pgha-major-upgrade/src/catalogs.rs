//! Checks the result of `pg_upgrade` against the saved catalogs of the clone that it consumed.

use pgha_postgres::Session;

use crate::sql::compare::{Report, Schema, SchemaComparison};
use crate::sql::{self, Globals, ServerPair};
use crate::work_dir::QUERY_TIMEOUT;

pub(crate) struct SavedCatalogs {
    pairing: ServerPair,
    globals: Globals,
    schemas: Vec<(String, Schema)>,
}

impl SavedCatalogs {
    pub(crate) async fn read(copy: &Session, pairing: ServerPair) -> anyhow::Result<Self> {
        let (comparison, mut schemas) = (SchemaComparison::new(pairing.dialect), Vec::new());
        for database in copy.databases().await? {
            let schema = comparison
                .read(
                    &copy
                        .connect_to_database(&database.name, QUERY_TIMEOUT)
                        .await?,
                )
                .await?;
            schemas.push((database.name, schema));
        }
        Ok(Self {
            globals: sql::globals::globals(copy, &pairing).await?,
            pairing,
            schemas,
        })
    }

    /// Compares the catalogs, after restoring the global objects that `pg_upgrade` has changed,
    /// such as the spelling of a `search_path`.
    pub(crate) async fn compare(&self, shadow: &Session) -> anyhow::Result<Report> {
        let (comparison, found) = (
            SchemaComparison::new(self.pairing.dialect),
            sql::globals::globals(shadow, &self.pairing).await?,
        );
        let mut report =
            sql::globals::sync_globals(shadow, (&self.globals, found), &self.pairing).await?;
        for (name, schema) in &self.schemas {
            let (objects, differences) = comparison
                .run_against(
                    schema,
                    &shadow.connect_to_database(name, QUERY_TIMEOUT).await?,
                )
                .await?;
            report.add_schema(name, objects, &differences);
        }
        report.skip_rows();
        Ok(report)
    }
}
