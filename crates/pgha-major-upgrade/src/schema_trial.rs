//! Finds catalog differences before an upgrade starts, on a copy of the schema without rows.

use anyhow::{Context as _, ensure};
use pgha_core::major_upgrade::AcceptedDifferences;
use pgha_node::rpc::progress::ProgressFn;
use pgha_postgres::Session;

use crate::catalogs::SavedDatabase;
use crate::shadow::schema_restore::SchemaRestore;
use crate::shadow::{Conversion, Shadow, ShadowRole};
use crate::sql::compare::{Dialect, Difference, DifferenceKind, Report};
use crate::sql::limits::current_limits;
use crate::work_dir::{QUERY_TIMEOUT, WorkDir};

/// The dump has statements for each large object.
const LARGE_OBJECTS_MAX: u32 = 100_000;
/// The name under which the errors of a database can be accepted.
const SCHEMA: &str = "restore of the schema";

/// Compares the catalogs of the live server, `own`, with their copy under the new version.
pub(crate) async fn run(
    work_dir: &WorkDir<'_>,
    (conversion, own): (&Conversion<'_>, &Session),
    accepted: &AcceptedDifferences,
    progress: &ProgressFn<'_>,
) -> anyhow::Result<Report> {
    let major = conversion.to.version.major;
    let dialect = Dialect {
        is_schema_only: true,
        ..work_dir.pairing(major).dialect
    };
    let (live, mut report) = (work_dir.server.session_options(), Report::default());
    let restore = SchemaRestore::start(conversion, &live).await?;
    report.add_differences(
        "",
        &failures("restore of roles", restore.copy_roles().await?),
    );
    let mut databases = Vec::new();
    for database in own.databases().await? {
        let name = &database.name;
        progress(format!(
            "copying the schema to PostgreSQL {major}: database {name}"
        ));
        let source = own.connect_to_database(name, QUERY_TIMEOUT).await?;
        ensure_dump_is_harmless(&source).await?;
        // Clients may change the schema meanwhile.
        let export = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT pg_export_snapshot()";
        let snapshot = source.value(export, QUERY_TIMEOUT).await?;
        let snapshot = snapshot.context("no snapshot was exported")?;
        let saved = SavedDatabase::read(&source, dialect).await?;
        let errors = restore.copy_database(name, &snapshot).await?;
        // After an error, the comparison would mostly list its consequences.
        if errors.is_empty() || accepted.covers(&format!("database {name}: {SCHEMA}")) {
            databases.push(saved);
        }
        report.add_schema(name, 0, &failures(SCHEMA, errors));
    }
    let directory = restore.finish().await?;
    progress("comparing the catalogs".to_owned());
    let (role, limits) = (ShadowRole::Subscriber(0), current_limits(own).await?);
    let copy = Shadow::start(
        conversion.to,
        (&directory, conversion.runtime),
        &role,
        &limits,
    )
    .await?;
    let copy = copy.session().await?;
    for database in &databases {
        database.compare(&copy, &mut report).await?;
    }
    report.skip_rows();
    report.accept(accepted);
    Ok(report)
}

fn failures(step: &str, errors: Vec<String>) -> Vec<Difference> {
    let failure = |error| Difference {
        object: step.to_owned(),
        change: DifferenceKind::Failed(error),
    };
    let mut failures: Vec<_> = errors.into_iter().map(failure).collect();
    // One cause may make every table fail.
    failures.dedup_by_key(|it| it.to_string());
    failures
}

/// `pg_dump` locks every table at once, and must leave room in the lock table for the clients.
async fn ensure_dump_is_harmless(source: &Session) -> anyhow::Result<()> {
    let sql = format!(
        "SELECT (SELECT count(*) FROM pg_class WHERE relkind IN ('r', 'p') AND oid >= 16384) AS tables, \
         current_setting('max_locks_per_transaction')::int8 * current_setting('max_connections')::int AS locks, \
         EXISTS (SELECT FROM pg_largeobject_metadata OFFSET {LARGE_OBJECTS_MAX}) AS large"
    );
    let rows = source.rows(&sql, QUERY_TIMEOUT).await?;
    let (row, name) = (rows.one()?, source.database());
    let (tables, locks): (u64, u64) = (row.required("tables")?, row.required("locks")?);
    ensure!(
        tables <= locks / 2,
        "the {tables} tables of database {name} would take over half of the primary's lock table"
    );
    ensure!(
        !row.flag("large"),
        "database {name} has more than {LARGE_OBJECTS_MAX} large objects"
    );
    Ok(())
}
