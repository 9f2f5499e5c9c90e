//! Keys of this member's PostgreSQL, with the user's own lines for `pg_hba.conf`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use pgha_core::settings::{HBA_PREFIX, IDENT_PREFIX};
use pgha_core::{Secret, Settings};
use pgha_data::config::{
    ClientAuth, HbaError, RESTORE_COMMAND, UserParameters, check_shared_hba, check_shared_ident,
    lint_hba,
};
use pgha_data::existing::{access_lines, reject_ident};
use pgha_input::{check_visible, pair};
use pgha_runtime::live::Live;

use crate::error::ConfigError;
use crate::names::parse_role;
use crate::resolver::{Resolver, parse_bool, parse_path};
use crate::{RAFT_DIR, RUN_DIR, address, overlaps, secret};

/// The PostgreSQL of this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresConfig {
    pub listen: SocketAddr,
    /// Whether logins from other hosts may use PostgreSQL's own port.
    pub direct: bool,
    /// Its data directory, absolute.
    pub data_dir: PathBuf,
    /// Directory of its unix socket, absolute.
    pub socket_dir: PathBuf,
    /// The directory of a second socket, for local clients.
    pub client_socket_dir: Option<PathBuf>,
    /// The directory of PostgreSQL's binaries; detected if `None`.
    pub bin_dir: Option<PathBuf>,
    pub superuser: String,
    /// The superuser's initial password; generated if `None`.
    pub superuser_password: Option<Secret>,
    pub replication_user: String,
    pub hba: Live<Vec<String>>,
    /// `pg_hba.conf` lines as written for a server without pgha.
    pub server_hba: Live<Vec<String>>,
    /// Member-specific parameters, which override the cluster's.
    pub parameters: Live<UserParameters>,
    /// Fetches WAL from the user's own archive. The member's PostgreSQL never gets it (P4).
    pub restore_command: Live<Option<String>>,
    pub client_auth: ClientAuth,
    /// Whether every local user is trusted on the Unix socket.
    pub local_trust: bool,
    pub initdb: InitdbConfig,
}

/// `sun_path` holds 108 bytes, including the terminator (unix(7)).
const SOCKET_PATH_BYTES_MAX: usize = 107;

pub(crate) fn parse(
    resolver: &mut Resolver,
    data_dir: &Path,
) -> Result<PostgresConfig, ConfigError> {
    let listen = resolver.required("postgres.listen", address::parse_listen)?;
    let direct = resolver.required("postgres.direct", parse_bool)?;
    let superuser = resolver.required("postgres.superuser", parse_role)?;
    let replication_user = resolver.required("postgres.replication_user", parse_role)?;
    if superuser == replication_user {
        let what = "must differ from the superuser; replication requires a separate role";
        return Err(resolver.refusal("postgres.replication_user", what));
    }
    let server_hba = parse_hba_lines(resolver, SERVER_HBA_KEY)?;
    let (parameters, restore_command) = parse_parameters(resolver)?;
    let data = parse_data_dir(resolver, data_dir)?;
    let socket_dir = parse_socket_dir(resolver, data_dir, listen.port())?;
    let client_socket_dir = parse_client_socket_dir(resolver)?;
    for (key, path) in [
        ("postgres.socket_dir", Some(&socket_dir)),
        ("postgres.client_socket_dir", client_socket_dir.as_ref()),
    ] {
        if let Some(path) = path.filter(|it| it.starts_with(&data)) {
            let what = format!(
                "{path:?} is in postgres.data_dir, where a socket makes pg_rewind fail; specify a separate directory"
            );
            return Err(ConfigError::refused(key, what));
        }
    }
    Ok(PostgresConfig {
        listen,
        direct,
        data_dir: data,
        socket_dir,
        client_socket_dir,
        bin_dir: parse_bin_dir(resolver)?,
        superuser,
        superuser_password: secret::password(resolver)?,
        replication_user,
        hba: parse_hba_lines(resolver, HBA_KEY)?.into(),
        server_hba: server_hba.into(),
        parameters: parameters.into(),
        restore_command: restore_command.into(),
        client_auth: resolver.required("postgres.client_auth", str::parse)?,
        local_trust: resolver.required("postgres.local_trust", parse_bool)?,
        initdb: parse_initdb(resolver)?,
    })
}

impl PostgresConfig {
    /// The data directory without links, even before it exists. A job that replaces the data has to rename
    /// the directory and not a link to it, and pgBackRest compares its path with that of the server.
    pub fn real_data_dir(&self) -> PathBuf {
        let real = self.data_dir.ancestors().find_map(|existing| {
            let mut real = existing.canonicalize().ok()?;
            real.extend(self.data_dir.strip_prefix(existing).ok()?);
            Some(real)
        });
        real.unwrap_or_else(|| self.data_dir.clone())
    }
}

/// Parses the data directory. It must not overlap the sidecar's files, because a clone moves it
/// aside.
fn parse_data_dir(resolver: &mut Resolver, data_dir: &Path) -> Result<PathBuf, ConfigError> {
    let path = resolver.path("postgres.data_dir", &data_dir.join("postgres"))?;
    let own = [RAFT_DIR, RUN_DIR].map(|name| data_dir.join(name));
    if data_dir.starts_with(&path) || own.iter().any(|own| overlaps(&path, own)) {
        let what =
            format!("overlaps the sidecar's files in {data_dir:?}; specify a separate directory");
        return Err(ConfigError::refused("postgres.data_dir", what));
    }
    Ok(path)
}

/// The guard always listens in `data_dir`.
pub(crate) fn check_guard_socket(data_dir: &Path) -> Result<(), ConfigError> {
    let socket = data_dir.join(RUN_DIR).join(pgha_guard::SOCKET);
    refuse_long("data_dir", "guard socket path", &socket)
}

fn refuse_long(key: &'static str, what: &str, socket: &Path) -> Result<(), ConfigError> {
    let length = socket.as_os_str().len();
    if length <= SOCKET_PATH_BYTES_MAX {
        return Ok(());
    }
    let what = format!(
        "{what} {socket:?} is too long ({length} bytes, maximum {SOCKET_PATH_BYTES_MAX}); specify \
         a directory with a shorter path"
    );
    Err(ConfigError::refused(key, what))
}

fn parse_socket_dir(
    resolver: &mut Resolver,
    data_dir: &Path,
    port: u16,
) -> Result<PathBuf, ConfigError> {
    const KEY: &str = "postgres.socket_dir";
    let path = resolver.path(KEY, &data_dir.join(RUN_DIR))?;
    let socket = path.join(format!(".s.PGSQL.{port}"));
    refuse_long(KEY, "socket path", &socket)?;
    // PostgreSQL separates directories by commas and takes a leading @ for an abstract socket.
    if path.to_string_lossy().contains([',', '"', '\'']) {
        let what = "expected a directory path without commas or quotes";
        return Err(ConfigError::refused(KEY, what));
    }
    Ok(path)
}

fn parse_client_socket_dir(resolver: &mut Resolver) -> Result<Option<PathBuf>, ConfigError> {
    const KEY: &str = "postgres.client_socket_dir";
    let path = resolver.given(KEY, parse_path)?;
    resolver.record(KEY, path.clone().unwrap_or_default().display());
    Ok(path)
}

fn parse_bin_dir(resolver: &mut Resolver) -> Result<Option<PathBuf>, ConfigError> {
    let path = resolver.given("postgres.bin_dir", parse_path)?;
    let shown = path.as_ref().map(|path| path.display().to_string());
    let shown = shown.unwrap_or_else(|| "<found at start>".to_owned());
    resolver.record("postgres.bin_dir", shown);
    Ok(path)
}

pub(crate) const PARAMETERS: &str = "postgres.parameters";

/// Returns the parameters for PostgreSQL, and `restore_command`.
fn parse_parameters(
    resolver: &mut Resolver,
) -> Result<(UserParameters, Option<String>), ConfigError> {
    let mut given = BTreeMap::new();
    for item in resolver.items(PARAMETERS) {
        let refused = |accepted: &str| resolver.refusal_of(PARAMETERS, item, accepted);
        let (name, value) = pair::parse(item).map_err(|why| {
            refused(&format!(
                "{why}; expected NAME=VALUE, for example work_mem=8MB"
            ))
        })?;
        // PostgreSQL's parameter names are case-insensitive.
        let name = name.to_ascii_lowercase();
        if given.insert(name, value).is_some() {
            return Err(refused("parameter is specified more than once"));
        }
    }
    let restore_command = given
        .remove(RESTORE_COMMAND)
        .filter(|it| !it.trim().is_empty());
    // A standalone member has no peers whose values could differ.
    let is_alone = ["peers", "join", "discover", "advertise"]
        .iter()
        .all(|key| !resolver.is_given(key));
    let parameters = match is_alone {
        true => UserParameters::from_file(&given),
        false => UserParameters::from_member_config(&given),
    };
    let parameters = parameters.map_err(|error| {
        let item = format!("{}={}", error.name, error.value);
        resolver.refusal_of(PARAMETERS, item, error.why.to_string())
    })?;
    let pair = |(name, value)| format!("{name}={value}");
    let mut shown: Vec<String> = parameters.redacted().into_iter().map(pair).collect();
    shown.extend(
        restore_command
            .as_ref()
            .map(|_| format!("{RESTORE_COMMAND}=<redacted>")),
    );
    resolver.record(PARAMETERS, shown.join(";"));
    Ok((parameters, restore_command))
}

/// `NAMEDATALEN` - 1 (manual, 4.1.1 "Identifiers and Key Words").
const DATABASE_LENGTH_MAX: usize = 63;
/// Arguments that pgha sets itself, to this member's data directory and superuser.
const RESERVED_INITDB_ARGS: [&str; 5] = ["-D", "--pgdata", "-U", "--username", "--pwfile"];

/// What `initdb` and the users' scripts are given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitdbConfig {
    /// More arguments for `initdb`.
    pub args: Vec<String>,
    /// A database for applications.
    pub database: Option<String>,
    /// Directory of the users' scripts.
    pub scripts: Option<PathBuf>,
}

impl InitdbConfig {
    /// The directory of `--waldir`, which applies to clones too.
    pub fn wal_dir(&self) -> Option<PathBuf> {
        let mut args = self.args.iter().map(String::as_str);
        let value = args.find_map(|arg| {
            arg.strip_prefix("--waldir")
                .or_else(|| arg.strip_prefix("-X"))
        })?;
        match value {
            "" => args.next().map(PathBuf::from),
            joined => Some(joined.trim_start_matches('=').into()),
        }
    }
}

pub(crate) fn parse_initdb(resolver: &mut Resolver) -> Result<InitdbConfig, ConfigError> {
    const ARGS: &str = "initdb.args";
    let args = resolver.given(ARGS, parse_args)?;
    resolver.record(ARGS, resolver.items(ARGS).concat());
    Ok(InitdbConfig {
        args: args.unwrap_or_default(),
        database: resolver.optional("initdb.database", parse_database)?,
        scripts: resolver.optional_path("initdb.scripts")?,
    })
}

/// Splits the arguments, and rejects those that pgha sets.
pub(crate) fn parse_args(text: &str) -> Result<Vec<String>, String> {
    let args = shlex::split(text).ok_or("unterminated quoted string")?;
    let is_own = |arg: &&String| {
        let name = arg.split('=').next().unwrap_or_default();
        RESERVED_INITDB_ARGS.contains(&name) || name.starts_with("-D") || name.starts_with("-U")
    };
    match args.iter().find(is_own) {
        Some(own) => Err(format!(
            "{own} is managed by pgha: set postgres.data_dir, postgres.superuser or the superuser password instead"
        )),
        None => Ok(args),
    }
}

fn parse_database(text: &str) -> Result<String, String> {
    let fits = (1..=DATABASE_LENGTH_MAX).contains(&text.len());
    if fits && !text.chars().any(char::is_control) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "expected a database name of 1 to {DATABASE_LENGTH_MAX} bytes"
    ))
}

const HBA_KEY: &str = "postgres.hba";
const SERVER_HBA_KEY: &str = "postgres.server_hba";

/// The lines as they were given.
fn parse_hba_lines(resolver: &mut Resolver, key: &'static str) -> Result<Vec<String>, ConfigError> {
    let lines = resolver.items(key).to_vec();
    // A line break inside an item would smuggle in an unchecked line.
    let bad = |line: &&String| line.chars().any(|c| c.is_control() && c != '\t');
    if let Some(line) = lines.iter().find(bad) {
        let what = format!("item {line:?} contains control characters; specify one line per item");
        return Err(ConfigError::refused(key, what));
    }
    resolver.record(key, lines.join(" | "));
    Ok(lines)
}

/// Validates the HBA lines.
pub(crate) fn check_hba(config: &PostgresConfig, is_new: bool) -> Result<(), ConfigError> {
    // An existing member may have run with `ident` since 0.2.0, so it only warns of it.
    let own = match is_new {
        true => config.hba.get(),
        false => config
            .hba
            .get()
            .iter()
            .map(|line| reject_ident(line))
            .collect(),
    };
    for (key, lines) in [(HBA_KEY, &own), (SERVER_HBA_KEY, &config.server_hba.get())] {
        let refused = |error: HbaError| ConfigError::refused(key, error.to_string());
        lint_hba(lines).map_err(refused)?;
        for line in access_lines(&lines.join("\n")).iter().filter(|_| is_new) {
            check_visible(line)
                .map_err(|why| ConfigError::refused(key, format!("`{line}` {why}")))?;
        }
    }
    Ok(())
}

/// Validates the HBA and ident lines in a new cluster's initial settings.
pub(crate) fn check_initial(initial: &Settings) -> Result<(), ConfigError> {
    let hba = initial.lines_of(HBA_PREFIX);
    let hba = hba.map(|(key, line)| (key, line, check_shared_hba(line)));
    let ident = initial.lines_of(IDENT_PREFIX);
    let ident = ident.map(|(key, line)| (key, line, check_shared_ident(line)));
    for (key, line, checked) in hba.chain(ident) {
        let refused = |why| ConfigError::refused("initial", format!("{key} = {line:?}: {why}"));
        checked.map_err(refused)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_split_as_by_a_shell() {
        let args = parse_args("--locale='de DE' -k").expect("arguments");
        assert_eq!(args, ["--locale=de DE", "-k"]);
        for wrong in ["'", "-D /x", "-D/x", "--pgdata=/x", "-Uapp", "--pwfile /x"] {
            assert!(parse_args(wrong).is_err(), "{wrong}");
        }
    }
}
