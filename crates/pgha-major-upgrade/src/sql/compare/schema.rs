//! Compares the schema of one database on two servers.

use pgha_postgres::session::logical::{LONG_TIMEOUT, OBJECT_NAME};
use pgha_postgres::session::response::Row;
use pgha_postgres::session::{Session, SessionError, SessionOptions};
use tokio::try_join;

use super::catalogs::{CatalogQuery, Dialect, Purpose};
use super::definitions::{Definitions, LOCK_TIMEOUT};
use super::objects::{Definition, DefinitionKind, Difference, Object, Objects, unquote};
use crate::sql::PINNED_SETTINGS;

/// The schema of a database, kept for a comparison after its server has stopped.
pub(crate) struct Schema(Vec<Objects>);

/// Compares a database repeatedly. Catalogs whose rows have not changed since the last run are not
/// read again.
pub(crate) struct SchemaComparison {
    queries: Vec<CatalogQuery>,
    /// The last result for each query.
    results: Vec<Option<CatalogResult>>,
    definitions: Definitions,
}

#[derive(Clone)]
struct CatalogResult {
    fingerprints: (String, String),
    objects: usize,
    differences: Vec<Difference>,
}

impl SchemaComparison {
    /// A comparison that has not run yet.
    pub(crate) fn new(dialect: Dialect) -> Self {
        let queries = dialect.queries(Purpose::Compare);
        let results = vec![None; queries.len()];
        Self {
            queries,
            results,
            definitions: Definitions::default(),
        }
    }

    /// Names the primary, if it runs a newer version than the copy. It parses the definitions that
    /// the copy cannot.
    #[must_use]
    pub(crate) fn with_newer_source(mut self, primary: Option<SessionOptions>) -> Self {
        self.definitions.newer_source = primary;
        self
    }

    /// Makes the next run read everything.
    pub(crate) fn reset(&mut self) {
        self.results.fill(None);
    }

    /// How many objects the last run has compared.
    pub(crate) fn objects(&self) -> usize {
        self.results.iter().flatten().map(|it| it.objects).sum()
    }

    /// Returns the differences. `copy` has to allow temporary objects.
    pub(crate) async fn run(
        &mut self,
        source: &Session,
        copy: &Session,
    ) -> Result<Vec<Difference>, SessionError> {
        // Read first, so that a change during this run shows in the next one.
        let (one, other) = try_join!(self.fingerprints(source), self.fingerprints(copy))?;
        let catalogs = self.queries.iter().zip(&mut self.results);
        for ((query, result), fingerprints) in catalogs.zip(one.into_iter().zip(other)) {
            if result
                .as_ref()
                .is_none_or(|it| it.fingerprints != fingerprints)
            {
                let (wanted, found) = match query.altered {
                    None => try_join!(objects(source, query, None), objects(copy, query, None))?,
                    Some(_) => {
                        let wanted = wanted_objects(source, query).await?;
                        let found = counterparts(copy, query, &wanted).await?;
                        (wanted, found)
                    }
                };
                let (objects, differences) = (
                    wanted.len(),
                    self.definitions
                        .differences(&wanted, (&found, copy))
                        .await?,
                );
                *result = Some(CatalogResult {
                    fingerprints,
                    objects,
                    differences,
                });
            }
        }
        let results = self.results.iter().flatten();
        Ok(results.flat_map(|it| it.differences.clone()).collect())
    }

    /// Reads the schema for [`Self::run_against`].
    pub(crate) async fn read(&self, source: &Session) -> Result<Schema, SessionError> {
        let mut all = Vec::new();
        for query in &self.queries {
            all.push(wanted_objects(source, query).await?);
        }
        Ok(Schema(all))
    }

    /// Returns the number of objects, and the differences.
    pub(crate) async fn run_against(
        &self,
        source: &Schema,
        copy: &Session,
    ) -> Result<(usize, Vec<Difference>), SessionError> {
        let (mut definitions, mut differences) = (Definitions::default(), Vec::new());
        for (query, wanted) in self.queries.iter().zip(&source.0) {
            let found = counterparts(copy, query, wanted).await?;
            differences.extend(definitions.differences(wanted, (&found, copy)).await?);
        }
        Ok((source.0.iter().map(Objects::len).sum(), differences))
    }

    /// For each query, a value that changes whenever one of its catalog rows is written.
    async fn fingerprints(&self, session: &Session) -> Result<Vec<String>, SessionError> {
        let each = self.queries.iter().map(|query| {
            format!(
                "(SELECT coalesce(sum(hashtextextended(concat(o.xmin, o.ctid), 0)), 0) {})",
                query.from
            )
        });
        let sql = format!(
            "SELECT unnest(ARRAY[{}])",
            each.collect::<Vec<_>>().join(", ")
        );
        let rows = session
            .prepared_rows(("pgha_fingerprints", &sql), LONG_TIMEOUT)
            .await?;
        Ok(rows.first_column())
    }
}

/// The objects of the source that are compared.
async fn wanted_objects(source: &Session, query: &CatalogQuery) -> Result<Objects, SessionError> {
    objects(source, query, query.altered.as_deref()).await
}

/// The objects of the copy that are compared with `wanted`.
async fn counterparts(
    copy: &Session,
    query: &CatalogQuery,
    wanted: &Objects,
) -> Result<Objects, SessionError> {
    if query.altered.is_some() && wanted.is_empty() {
        return Ok(Objects::new());
    }
    let mut found = objects(copy, query, None).await?;
    found.retain(|name, _| query.altered.is_none() || wanted.contains_key(name));
    Ok(found)
}

async fn objects(
    session: &Session,
    CatalogQuery { select, from, .. }: &CatalogQuery,
    condition: Option<&str>,
) -> Result<Objects, SessionError> {
    let condition = condition.unwrap_or("true");
    let sql = format!("{PINNED_SETTINGS}{LOCK_TIMEOUT} {select} {from} AND {condition}");
    let rows = session.rows(&sql, LONG_TIMEOUT).await?;
    let objects = rows.iter().filter_map(|row| {
        // The type is a keyword since PostgreSQL 17, and has no schema there.
        let name = unquote(row.text("object")?).replace("pg_catalog.json", "json");
        let is_own = |word: &str| word.starts_with(OBJECT_NAME) || word.starts_with("pg_temp");
        let is_own = name.split(' ').any(is_own);
        (!is_own).then(|| (name, object(row)))
    });
    Ok(objects.collect())
}

fn object(row: &Row) -> Object {
    let context = || row.text("context").unwrap_or_default().to_owned();
    let mut object = Object {
        is_optional: row.flag("optional"),
        ..Object::default()
    };
    for (column, value) in row.fields() {
        let kind = match column {
            "object" | "context" | "optional" => continue,
            "expression" => DefinitionKind::Expression(context()),
            "query" => DefinitionKind::Query,
            "statement" => DefinitionKind::Statement(context()),
            _ => {
                // Versions differ in which names they quote, and arrays quote these again.
                let value = value.replace("\\\"", "").replace('"', "");
                object.properties.push((column.to_owned(), value));
                continue;
            }
        };
        let text = value.to_owned();
        object.definition = (!text.is_empty()).then_some(Definition { kind, text });
    }
    object
}
