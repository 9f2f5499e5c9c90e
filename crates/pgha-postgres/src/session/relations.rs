//! Tables and indexes by the names that people know.

use std::time::Duration;

use pgha_data::pages::{PageFormat, RelationFile};

use super::{Session, SessionError};

impl Session {
    /// How this server's pages are made.
    pub async fn page_format(&self, limit: Duration) -> Result<PageFormat, SessionError> {
        let sql = "SELECT database_block_size AS bytes, blocks_per_segment AS pages, current_setting('data_checksums') = 'on' AS checksums
            FROM pg_control_init()";
        let rows = self.rows(sql, limit).await?;
        let row = rows.one()?;
        Ok(PageFormat {
            page_bytes: row.required("bytes")?,
            pages_per_file: row.required("pages")?,
            checksums: row.flag("checksums"),
        })
    }

    /// Such as `table public.orders of database shop`. None for a file that a crash has left, or that is not committed yet.
    pub async fn relation_of(
        &self,
        file: &RelationFile,
        limit: Duration,
    ) -> Result<Option<String>, SessionError> {
        let oid = format!(
            "pg_filenode_relation({}, {})",
            file.tablespace, file.filenode
        );
        self.relation(file.database, &oid, limit).await
    }

    /// The same of the relation that the expression `oid` gives in `database`. Long values count as their table's.
    pub(super) async fn relation(
        &self,
        database: u32,
        oid: &str,
        limit: Duration,
    ) -> Result<Option<String>, SessionError> {
        let sql = format!(
            "SELECT CASE WHEN c.relkind IN ('i', 'I') THEN 'index ' WHEN c.relkind = 'S' THEN 'sequence ' ELSE 'table ' END
                || coalesce(owner.oid, c.oid)::regclass
            FROM pg_class AS c LEFT JOIN pg_class AS owner ON owner.reltoastrelid = c.oid WHERE c.oid = {oid}"
        );
        if database == 0 {
            return self.value(&sql, limit).await;
        }
        let Some(name) = self.database_name(database, limit).await? else {
            return Ok(Some(format!(
                "a relation of the database with the number {database}"
            )));
        };
        let relation = self.visit(&name, limit).await?.value(&sql, limit).await?;
        Ok(relation.map(|relation| format!("{relation} of database {name}")))
    }
}
