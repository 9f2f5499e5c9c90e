//! What replication does not carry to a standby: the files that the catalogs name, and the rows of
//! unlogged tables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use pgha_core::Lsn;
use pgha_postgres::session::{Session, SessionError};

use crate::rotation::Rotation;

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

/// The rows of `inventory.sql`, as kind and name.
type Needs = Vec<(String, String)>;

/// What was last read from each database, and the server's WAL position then.
#[derive(Default)]
pub struct Catalogs {
    databases: BTreeMap<String, (Option<Lsn>, Needs)>,
    rotation: Rotation,
}

impl Catalogs {
    /// Reads the databases that are new, and those whose turn it is. Returns the number of the latter.
    pub async fn refresh(
        &mut self,
        session: &Session,
        position: Option<Lsn>,
        limit: Duration,
    ) -> Result<usize, SessionError> {
        let names = super::database_names(session).await?;
        let existing = BTreeSet::from_iter(&names);
        self.databases.retain(|name, _| existing.contains(name));
        let due = self.rotation.next(&names);
        for name in &names {
            if due.contains(name) || !self.databases.contains_key(name) {
                let found = needs(session, name, limit).await;
                // A database that fails is tried again at once.
                self.databases.remove(name);
                self.databases.insert(name.clone(), (position, found?));
            }
        }
        Ok(due.len())
    }

    /// Whether every database was read at this WAL position, so that none has changed.
    pub fn are_current(&self, position: Option<Lsn>) -> bool {
        self.databases.values().all(|(at, _)| *at == position)
    }
}

async fn needs(session: &Session, database: &str, limit: Duration) -> Result<Needs, SessionError> {
    let there = session.connect_to_database(database, limit).await?;
    let rows = there.rows(include_str!("inventory.sql"), limit).await?;
    let named = rows
        .iter()
        .filter_map(|row| row.text("kind").zip(row.text("name")));
    Ok(named
        .map(|(kind, name)| (kind.to_owned(), name.to_owned()))
        .collect())
}

/// See [`Inventory::unlogged`]. Reads only the databases with these OIDs.
pub async fn unlogged_in(
    session: &Session,
    databases: BTreeSet<u32>,
    limit: Duration,
) -> Result<BTreeSet<String>, SessionError> {
    let mut unlogged = BTreeSet::new();
    for oid in databases {
        if let Some(database) = session.database_name(oid, limit).await? {
            let found = needs(session, &database, limit).await?.into_iter();
            unlogged.extend(found.filter_map(|(kind, name)| (kind == "unlogged").then_some(name)));
        }
    }
    Ok(unlogged)
}

/// Combines the `catalogs` with the server's configuration. `plugins` are the output plugins of
/// logical slots, which a standby may not have yet.
pub async fn inventory(
    session: &Session,
    catalogs: &Catalogs,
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
    for (kind, name) in catalogs.databases.values().flat_map(|(_, needs)| needs) {
        match kind.as_str() {
            "library" => {
                libraries.insert(name.clone());
            }
            "extension" => {
                let path = share.join(format!("extension/{name}.control"));
                inventory.contents.insert(format!("extension {name}"), path);
            }
            "dictionary" => {
                let path = share.join("tsearch_data").join(name);
                inventory
                    .contents
                    .insert(format!("text search file {name}"), path);
            }
            "file" => {
                inventory
                    .installed
                    .insert(format!("file {name}"), vec![name.into()]);
            }
            _ => {
                inventory.unlogged.insert(name.clone());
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
