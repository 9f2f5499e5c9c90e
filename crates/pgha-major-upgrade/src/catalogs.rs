//! Checks the result of `pg_upgrade` against the saved catalogs of the clone that it consumed.

use pgha_postgres::Session;

use crate::sql::compare::{Report, Schema, SchemaComparison};
use crate::sql::{self, Globals, Pairing};
use crate::work_dir::ANSWER_MAX;

pub(crate) struct SavedCatalogs {
    pairing: Pairing,
    globals: Globals,
    schemas: Vec<(String, Schema)>,
}

impl SavedCatalogs {
    pub(crate) async fn read(copy: &Session, pairing: Pairing) -> anyhow::Result<Self> {
        let (comparison, mut schemas) = (SchemaComparison::new(pairing.dialect), Vec::new());
        for database in copy.databases().await? {
            let schema = comparison
                .read(&copy.visit(&database.name, ANSWER_MAX).await?)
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
    pub(crate) async fn compare(&self, twin: &Session) -> anyhow::Result<Report> {
        let (comparison, found) = (
            SchemaComparison::new(self.pairing.dialect),
            sql::globals::globals(twin, &self.pairing).await?,
        );
        let mut report =
            sql::globals::sync_globals(twin, (&self.globals, found), &self.pairing).await?;
        for (name, schema) in &self.schemas {
            let (objects, differences) = comparison
                .run_against(schema, &twin.visit(name, ANSWER_MAX).await?)
                .await?;
            report.add_schema(name, objects, &differences);
        }
        report.skip_rows();
        Ok(report)
    }
}
