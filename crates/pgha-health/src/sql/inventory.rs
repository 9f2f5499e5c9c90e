//! What replication does not carry to a standby: the files that the catalogs name, and the rows of
//! unlogged tables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use pgha_postgres::session::{Session, SessionError};

/// pgha's sessions override the preload parameters, so the clients' values are read from the
/// configuration files.
const SERVER_PATHS_SQL: &str = "RESET dynamic_library_path;
    SELECT current_setting('dynamic_library_path') AS search,
    (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR') AS libdir,
    (SELECT setting FROM pg_config WHERE name = 'SHAREDIR') AS sharedir,
    (SELECT string_agg(setting, ',') FROM pg_file_settings WHERE applied AND name ~ '^(session|local)_preload_libraries$') AS preload";

/// What [`inventory`] returns. Relative paths start at the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Libraries and the files of foreign tables, each with the paths at which PostgreSQL looks for
    /// it.
    pub installed: BTreeMap<String, Vec<PathBuf>>,
    /// Files whose content matters: text search dictionaries, and control files with the versions
    /// of extensions.
    pub contents: BTreeMap<String, PathBuf>,
    /// Unlogged tables that are not empty on disk, and unlogged sequences, as
    /// `database.schema.name`.
    pub unlogged: BTreeSet<String>,
}

/// Reads the catalog of each database. `plugins` are the output plugins of logical slots, which a
/// standby may not have yet.
pub async fn inventory(
    session: &Session,
    plugins: &[String],
    limit: Duration,
) -> Result<Inventory, SessionError> {
    let server = session.rows(SERVER_PATHS_SQL, limit).await?;
    let server = server.one()?;
    let share: PathBuf = server.required("sharedir")?;
    let preload = server.text("preload").unwrap_or_default().split(',');
    let preload = preload.map(|name| name.trim_matches([' ', '"']).to_owned());
    let mut libraries: BTreeSet<_> = preload.chain(plugins.iter().cloned()).collect();
    let mut inventory = Inventory::default();
    for database in session.databases().await? {
        let there = session.connect_to_database(&database.name, limit).await?;
        for row in there
            .rows(include_str!("inventory.sql"), limit)
            .await?
            .iter()
        {
            let Some(name) = row.optional::<String>("name")? else {
                continue;
            };
            match row.text("kind") {
                Some("library") => {
                    libraries.insert(name);
                }
                Some("extension") => {
                    let path = share.join(format!("extension/{name}.control"));
                    inventory.contents.insert(format!("extension {name}"), path);
                }
                Some("dictionary") => {
                    let path = share.join("tsearch_data").join(&name);
                    inventory
                        .contents
                        .insert(format!("text search file {name}"), path);
                }
                Some("file") => {
                    inventory
                        .installed
                        .insert(format!("file {name}"), vec![name.into()]);
                }
                _ => {
                    inventory.unlogged.insert(name);
                }
            }
        }
    }
    let [search, libdir] = ["search", "libdir"].map(|it| server.text(it).unwrap_or_default());
    for name in libraries.iter().filter(|name| !name.is_empty()) {
        let paths = library_paths(name, search, libdir);
        inventory.installed.insert(format!("library {name}"), paths);
    }
    Ok(inventory)
}

/// The current values of parameters that a member can set locally and that the next primary needs
/// too. An empty value means unset.
pub async fn takeover_parameters(
    session: &Session,
    limit: Duration,
) -> Result<BTreeMap<String, String>, SessionError> {
    let sql = "SELECT name, CASE WHEN setting IN ('', 'off', '(disabled)') THEN '' \
         WHEN name IN ('shared_preload_libraries', 'wal_level') THEN replace(setting, ' ', '') ELSE 'set' END AS value \
         FROM unnest('{archive_command,archive_library,shared_preload_libraries,ssl,ssl_ca_file,wal_level}'::text[]) AS name, \
         current_setting(name, true) AS setting WHERE setting IS NOT NULL";
    let rows = session.prepared_rows(("pgha_takeover", sql), limit).await?;
    rows.iter()
        .map(|row| Ok((row.required("name")?, row.required("value")?)))
        .collect()
}

/// Where PostgreSQL looks for a library (manual, "Dynamic Loading"). `plugins` is for
/// `local_preload_libraries`.
fn library_paths(name: &str, search: &str, libdir: &str) -> Vec<PathBuf> {
    let in_directory = |directory| format!("{directory}/{name}");
    let paths = match name.contains('/') {
        true => vec![name.to_owned()],
        false => search
            .split(':')
            .chain(["$libdir/plugins"])
            .map(in_directory)
            .collect(),
    };
    let paths = paths.iter().map(|path| path.replacen("$libdir", libdir, 1));
    paths
        .flat_map(|path| [format!("{path}.so").into(), path.into()])
        .collect()
}
