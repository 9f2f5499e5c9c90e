//! Compares the data directory with the catalog.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use pgha_data::pages::{PageFormat, RelationFile, RequiredFile};
use pgha_postgres::session::response::Rows;
use pgha_postgres::session::{Session, SessionError};
use tokio::task::spawn_blocking;
use tokio_postgres::error::SqlState;

const CLUSTER_FILES: &str = include_str!("cluster_files.sql");

/// Takes no locks on the relations. A replica has only the init fork of an unlogged relation, and
/// the table access method of an extension may use no files. Sequences and valid built-in indexes
/// have at least one page.
const RELATION_FILES: &str = "SELECT pg_relation_filepath(c.oid) || CASE c.relpersistence WHEN 'u' THEN '_init' ELSE '' END AS path,
        CASE c.relkind WHEN 'i' THEN 'index ' WHEN 'S' THEN 'sequence ' ELSE 'table ' END || coalesce(main.oid, c.oid)::regclass
            || CASE WHEN c.relisshared THEN '' ELSE ' of database ' || current_database() END AS owner,
        (c.relkind = 'S' OR indisvalid AND c.relam < 16384) IS NOT TRUE AS may_be_empty, greatest(c.relpages, 0) AS pages
    FROM pg_class AS c LEFT JOIN pg_class AS main ON main.reltoastrelid = c.oid LEFT JOIN pg_index ON indexrelid = c.oid
    WHERE c.relpersistence <> 't' AND (c.relkind = 'i' OR c.relkind IN ('r', 't', 'm', 'S') AND c.relam < 16384)";

/// Rows per fetch, which bounds the memory.
const BATCH: usize = 2000;
const CONFIRM_DELAY: Duration = Duration::from_millis(200);

/// What each missing file belongs to, by its path.
type Missing = BTreeMap<String, String>;
type Failure = Box<dyn Error + Send + Sync>;

struct Scan<'a> {
    data_dir: &'a Path,
    format: PageFormat,
    limit: Duration,
}

/// Returns the missing files by path, each with what it belongs to, and the reason if the list may
/// be incomplete.
pub async fn missing_files(
    session: &Session,
    data_dir: &Path,
    format: PageFormat,
    limit: Duration,
) -> (BTreeMap<String, String>, Option<String>) {
    let scan = Scan {
        data_dir,
        format,
        limit,
    };
    let (mut suspects, mut missing) = (Missing::new(), Missing::new());
    let mut result = scan.cluster(session, &mut suspects).await;
    if !suspects.is_empty() {
        // PostgreSQL removes a file only after the catalog change is visible, also in replay. So a
        // file that the catalog still names after it was found absent was not dropped or rewritten.
        tokio::time::sleep(CONFIRM_DELAY).await;
        result = scan.cluster(session, &mut missing).await.and(result);
        missing.retain(|path, _| suspects.contains_key(path));
    }
    (missing, result.err().map(|error| error.to_string()))
}

impl Scan<'_> {
    /// Continues after an error in one database.
    async fn cluster(&self, session: &Session, missing: &mut Missing) -> Result<(), Failure> {
        let rows = session.rows(CLUSTER_FILES, self.limit).await?;
        let mut result = self.check(&rows, missing).await;
        let databases = session
            .rows("SELECT oid FROM pg_database", self.limit)
            .await?;
        for row in databases.iter() {
            let oid = row.required("oid")?;
            let Some(name) = session.database_name(oid, self.limit).await? else {
                continue;
            };
            let Err(error) = self.database(session, &name, missing).await else {
                continue;
            };
            // It may have been dropped meanwhile.
            if session.database_name(oid, self.limit).await?.is_some() {
                let path = error.downcast_ref().and_then(missing_catalog_file);
                missing.extend(path.map(|path| (path, format!("the catalog of database {name}"))));
                result = Err(format!("database {name}: {error}").into());
            }
        }
        result
    }

    async fn database(
        &self,
        session: &Session,
        name: &str,
        missing: &mut Missing,
    ) -> Result<(), Failure> {
        let db_session = session.connect_to_database(name, self.limit).await?;
        db_session.query(&format!("BEGIN; SET cursor_tuple_fraction = 1; DECLARE files NO SCROLL CURSOR FOR {RELATION_FILES}"), self.limit).await?;
        loop {
            let rows = db_session
                .rows(&format!("FETCH {BATCH} FROM files"), self.limit)
                .await?;
            self.check(&rows, missing).await?;
            if rows.iter().count() < BATCH {
                db_session.query("COMMIT", self.limit).await?;
                return Ok(());
            }
        }
    }

    async fn check(&self, rows: &Rows, missing: &mut Missing) -> Result<(), Failure> {
        let mut files = Vec::new();
        // A relation that was dropped during the query has no path.
        for row in rows.iter().filter(|row| row.text("path").is_some()) {
            let file = RequiredFile {
                path: row.required("path")?,
                may_be_empty: row.flag("may_be_empty"),
                pages: row.required("pages")?,
            };
            files.push((file, row.required("owner")?));
        }
        let (data_dir, format) = (self.data_dir.to_owned(), self.format);
        let found = spawn_blocking(move || {
            let mut found = Missing::new();
            for (file, owner) in files {
                found.extend(
                    file.first_missing(&data_dir, format)?
                        .map(|path| (path, owner)),
                );
            }
            Ok::<_, Failure>(found)
        });
        missing.extend(found.await??);
        Ok(())
    }
}

/// If the catalog itself lacks a file, only PostgreSQL's error names it.
fn missing_catalog_file(error: &SessionError) -> Option<String> {
    let file = error.to_string().split('"').find_map(RelationFile::parse)?;
    error
        .is_code(&SqlState::UNDEFINED_FILE)
        .then_some(file.path)
}
