//! Compares a database and its contents with the declared state.

use pgha_data::config::{quote_identifier, quote_literal};

use super::declared::{Database, Extension, Schema};
use super::step::{DdlStep, DdlSteps, QUERY_TIMEOUT, parameters, step};
use crate::session::response::Rows;
use crate::{Session, SessionError};

/// Finds a catalog row by name. A `None` session stands for a database that does not exist yet.
pub(super) async fn find(
    session: Option<&Session>,
    (columns, catalog, column): (&str, &str, &str),
    name: &str,
) -> Result<Rows, SessionError> {
    let name = quote_literal(name)?;
    let sql = format!("SELECT {columns} FROM {catalog} WHERE {column} = {name}");
    match session {
        Some(session) => session.rows(&sql, QUERY_TIMEOUT).await,
        None => Ok(Rows::default()),
    }
}

pub(super) async fn row_of(session: &Session, name: &str) -> Result<Rows, SessionError> {
    let columns = "pg_get_userbyid(datdba) AS owner, pg_encoding_to_char(encoding) AS encoding, datcollate AS locale, datconnlimit";
    find(Some(session), (columns, "pg_database", "datname"), name).await
}

/// Reports a declared encoding or locale that differs from the database's, which cannot be changed.
pub(super) fn immutable_difference(found: &Rows, wanted: &Database) -> Option<String> {
    let plain = |text: &str| text.to_lowercase().replace(['-', '_'], "");
    let all = [("encoding", &wanted.encoding), ("locale", &wanted.locale)];
    all.into_iter().find_map(|(key, wanted)| {
        let (has, wanted) = (found.first()?.text(key)?, wanted.as_ref()?);
        (plain(has) != plain(wanted)).then(|| {
            format!("cannot change {key} from {has} to {wanted}; edit the file, or dump and restore into a new database")
        })
    })
}

/// The changes that create or drop the database, or set its attributes.
pub(super) async fn attributes(session: &Session, name: &str, wanted: &Database) -> DdlSteps {
    let (found, target) = (
        row_of(session, name).await?,
        format!("DATABASE {}", quote_identifier(name)?),
    );
    let has = |column| found.first().and_then(|row| row.text(column));
    let mut steps = Vec::new();
    if wanted.absent {
        steps.extend(
            found
                .first()
                .map(|_| step("DROP, with all its data", format!("DROP {target}"))),
        );
        return Ok(steps);
    }
    if found.first().is_none() {
        let mut options = String::new();
        for (key, value) in [("ENCODING", &wanted.encoding), ("LOCALE", &wanted.locale)] {
            if let Some(value) = value {
                options = format!("{options} {key} {}", quote_literal(value)?);
            }
        }
        // `template1` may hold text that is invalid in this encoding or locale.
        let template = if options.is_empty() {
            "template1"
        } else {
            "template0"
        };
        steps.push(step(
            "create",
            format!("CREATE {target} TEMPLATE {template}{options}"),
        ));
    }
    steps.extend(owner(&target, has("owner"), wanted.owner.as_deref())?);
    let limit = wanted.connection_limit.map(|limit| limit.to_string());
    let limit = limit.filter(|limit| has("datconnlimit") != Some(limit));
    let limit = limit.map(|limit| format!("connection limit {limit}"));
    steps.extend(limit.map(|text| step(&text, format!("ALTER {target} {text}"))));
    let row_filter = format!(
        "setrole = 0 AND setdatabase = (SELECT oid FROM pg_database WHERE datname = {})",
        quote_literal(name)?
    );
    steps.extend(parameters(session, (&target, &row_filter), &wanted.parameters).await?);
    Ok(steps)
}

fn owner(
    target: &str,
    has: Option<&str>,
    wanted: Option<&str>,
) -> Result<Option<DdlStep>, SessionError> {
    let Some(owner) = wanted.filter(|_| has != wanted) else {
        return Ok(None);
    };
    let sql = format!("ALTER {target} OWNER TO {}", quote_identifier(owner)?);
    Ok(Some(step(format!("owner {owner}"), sql)))
}

/// The changes for one schema. A new schema belongs to the database's owner, unless the file names
/// another.
pub(super) async fn schema(
    db_session: Option<&Session>,
    (name, wanted): (&str, &Schema),
    database_owner: Option<&str>,
) -> DdlSteps {
    let catalog = (
        "pg_get_userbyid(nspowner) AS owner",
        "pg_namespace",
        "nspname",
    );
    let found = find(db_session, catalog, name).await?;
    let has = found.first().and_then(|row| row.text("owner"));
    let target = format!("SCHEMA {}", quote_identifier(name)?);
    if wanted.absent {
        return Ok(has
            .map(|_| step("DROP", format!("DROP {target}")))
            .into_iter()
            .collect());
    }
    let create = has
        .is_none()
        .then(|| step("create", format!("CREATE {target}")));
    let wanted = wanted
        .owner
        .as_deref()
        .or_else(|| database_owner.filter(|_| has.is_none()));
    Ok(create
        .into_iter()
        .chain(owner(&target, has, wanted)?)
        .collect())
}

pub(super) async fn extension(
    db_session: Option<&Session>,
    name: &str,
    wanted: &Extension,
) -> DdlSteps {
    let columns = "extversion, (SELECT nspname FROM pg_namespace WHERE oid = extnamespace)";
    let found = find(db_session, (columns, "pg_extension", "extname"), name).await?;
    let target = format!("EXTENSION {}", quote_identifier(name)?);
    let Some(row) = found.first() else {
        let schema = quote_identifier(wanted.schema.as_deref().unwrap_or("public"))?;
        let version = wanted.version.as_deref().map(quote_literal).transpose()?;
        let version = version
            .map(|it| format!("VERSION {it}"))
            .unwrap_or_default();
        // With CASCADE an extension that names its own schema gets that.
        let sql = format!("CREATE {target} SCHEMA {schema} {version} CASCADE");
        return Ok((!wanted.absent)
            .then(|| step("create", sql))
            .into_iter()
            .collect());
    };
    if wanted.absent {
        return Ok(vec![step("DROP", format!("DROP {target}"))]);
    }
    let differs = |column, wanted: Option<&str>| {
        wanted
            .filter(|it| row.text(column) != Some(it))
            .map(str::to_owned)
    };
    let mut steps = Vec::new();
    if let Some(version) = differs("extversion", wanted.version.as_deref()) {
        let sql = format!("ALTER {target} UPDATE TO {}", quote_literal(&version)?);
        steps.push(step(format!("version {version}"), sql));
    }
    if let Some(schema) = differs("nspname", wanted.schema.as_deref()) {
        let sql = format!("ALTER {target} SET SCHEMA {}", quote_identifier(&schema)?);
        steps.push(step(format!("schema {schema}"), sql));
    }
    Ok(steps)
}
