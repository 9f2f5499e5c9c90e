//! Maps the environment variables of the official image to pgha's.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use pgha_input::{SECRET_BYTES_MAX, read_bytes, read_text, read_value};
use pgha_runtime::environment::{CONTAINER, hidden};

const DATA: &str = "/var/lib/postgresql/data";
const SCRIPTS: &str = "/docker-entrypoint-initdb.d";
const SOCKETS: &str = "/var/run/postgresql";
const PORT: u16 = 5432;
/// Variables that may also be given as `NAME_FILE`.
const FILE_VARIABLES: [&str; 4] = [
    "POSTGRES_PASSWORD",
    "POSTGRES_USER",
    "POSTGRES_DB",
    "POSTGRES_INITDB_ARGS",
];
/// Variables that imply that there are, or may be, other members.
const CLUSTER_VARIABLES: [&str; 5] = [
    "PGHA_PEERS",
    "PGHA_JOIN",
    "PGHA_DISCOVER",
    "PGHA_ADVERTISE",
    "PGHA_CONFIG",
];
/// Resolver option without which Consul returns at most three addresses for a name (man 5
/// resolv.conf).
const ALL_ADDRESSES: &str = "edns0";
/// The members of a cluster share one volume, and each claims a directory of its own in it.
const SHARED_VOLUME: &str = "PGHA_SHARED_VOLUME";

/// Where this member's data is.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MemberDir {
    pub(super) directory: PathBuf,
    /// The member's name, if no other volume can have a member of the same name.
    pub(super) name: Option<String>,
}

/// All variables of the container.
pub(super) struct Variables(BTreeMap<String, String>);

#[cfg(test)]
impl From<BTreeMap<String, String>> for Variables {
    fn from(variables: BTreeMap<String, String>) -> Self {
        Self(variables)
    }
}

impl Variables {
    pub(super) fn from_env() -> anyhow::Result<Self> {
        let all = std::env::vars_os().chain(hidden());
        let texts = all.filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self::read(texts.collect())
    }

    /// Replaces each `NAME_FILE` variable by the contents of its file.
    fn read(mut variables: BTreeMap<String, String>) -> anyhow::Result<Self> {
        for name in FILE_VARIABLES {
            let by_file = format!("{name}_FILE");
            let file = variables.remove(&by_file).filter(|file| !file.is_empty());
            let Some(file) = file else { continue };
            if variables.get(name).is_some_and(|value| !value.is_empty()) {
                bail!("error: both {name} and {by_file} are set (but are exclusive)");
            }
            variables.insert(name.to_owned(), read_variable_file(&by_file, &file)?);
        }
        Ok(Self(variables))
    }

    /// Resolves `NAME_FILE` for these legacy variables.
    pub(super) fn read_files(&mut self, names: Vec<&'static str>) -> anyhow::Result<()> {
        for name in names {
            let by_file = format!("{name}_FILE");
            // PostDock has defaults in its image, which the file replaces.
            if let Some(file) = self.0.remove(&by_file).filter(|file| !file.is_empty()) {
                self.0
                    .insert(name.to_owned(), read_variable_file(&by_file, &file)?);
            }
        }
        Ok(())
    }

    /// Sets the variables that the user has not set.
    pub(super) fn set_defaults(
        &mut self,
        defaults: impl IntoIterator<Item = (&'static str, String)>,
    ) {
        for (name, value) in defaults {
            if self.get(name).is_none() {
                self.0.insert(name.to_owned(), value);
            }
        }
    }

    /// Makes a new cluster asynchronous, unless the user has chosen a mode.
    pub(super) fn default_to_async(&mut self) {
        let initial = match self.get("PGHA_INITIAL") {
            Some(given) if given.contains("sync.mode") => return,
            Some(given) => format!("{given}\nsync.mode=async"),
            // The variable would replace the file's initial settings.
            None if self.get("PGHA_CONFIG").is_some() => return,
            None => "sync.mode=async".to_owned(),
        };
        self.0.insert("PGHA_INITIAL".to_owned(), initial);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    /// An empty variable counts as absent.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    fn is_on(&self, name: &str) -> bool {
        self.get(name) == Some("true")
    }

    /// Returns `PGDATA`: the volume, or a directory in it.
    pub(super) fn data(&self) -> PathBuf {
        self.get("PGDATA").unwrap_or(DATA).into()
    }

    pub(super) fn set_data(&mut self, volume: &Path) {
        let volume = volume.display().to_string();
        self.0.insert("PGDATA".to_owned(), volume);
    }

    /// The image's PostgreSQL major versions; empty if it declares none.
    pub(super) fn major(&self) -> String {
        let majors = ["PG_MAJOR", "PG_FORMER"].map(|name| self.get(name).unwrap_or_default());
        let majors: Vec<_> = majors
            .into_iter()
            .filter(|major| !major.is_empty())
            .collect();
        majors.join(" and ")
    }

    /// The superuser.
    pub(super) fn user(&self) -> &str {
        self.get("POSTGRES_USER").unwrap_or("postgres")
    }

    /// The port for applications, unless the arguments give one.
    pub(super) fn port(&self) -> u16 {
        let port = self.get("PGPORT").and_then(|text| text.parse().ok());
        port.unwrap_or(PORT)
    }

    pub(super) fn sockets(&self) -> PathBuf {
        self.get("PGHA_PG_SOCKET_DIR").unwrap_or(SOCKETS).into()
    }

    pub(super) fn wal(&self) -> Option<PathBuf> {
        self.get("POSTGRES_INITDB_WALDIR").map(PathBuf::from)
    }

    pub(super) fn is_standalone(&self) -> bool {
        CLUSTER_VARIABLES
            .iter()
            .all(|name| self.get(name).is_none())
    }

    pub(super) fn is_witness(&self) -> bool {
        self.is_on("PGHA_WITNESS")
    }

    pub(super) fn shares_volume(&self) -> bool {
        self.is_on(SHARED_VOLUME)
    }

    pub(super) fn has_secret(&self) -> bool {
        let given = ["PGHA_SECRET", "PGHA_SECRET_FILE", "PGHA_TLS_CA_FILE"];
        given.iter().any(|name| self.get(name).is_some())
    }

    /// Returns true if the superuser password that initdb would need is missing.
    pub(super) fn needs_password(&self) -> bool {
        let instead = [
            "POSTGRES_PASSWORD",
            "PGHA_PG_SUPERUSER_PASSWORD",
            "PGHA_PG_SUPERUSER_PASSWORD_FILE",
            "PGHA_CONFIG",
            "PGHA_JOIN",
        ];
        let is_given = instead.iter().any(|name| self.get(name).is_some());
        !is_given && !self.is_witness() && self.get("POSTGRES_HOST_AUTH_METHOD") != Some("trust")
    }

    /// Builds the sidecar's environment, keeping any pgha variables that the user set. `shared`
    /// holds the parameters that must be the same on every member.
    pub(super) fn sidecar_env(
        &self,
        member_dir: &MemberDir,
        secret_file: Option<&Path>,
        port: u16,
        shared: &BTreeMap<String, String>,
        addresses: &[IpAddr],
    ) -> BTreeMap<String, String> {
        let mut settings = self.0.clone();
        for name in ["POSTGRES_PASSWORD", SHARED_VOLUME, "PGDATA", "PGPORT"] {
            settings.remove(name);
        }
        let has_ipv4 = addresses.iter().any(|it| it.is_ipv4() && !it.is_loopback());
        let has_ipv6 = addresses.iter().any(
            |it| matches!(it, IpAddr::V6(it) if !it.is_loopback() && !it.is_unicast_link_local()),
        );
        // `[::]` also accepts IPv4.
        let public = if has_ipv6 { "[::]" } else { "0.0.0.0" };
        // The chart cannot know the pod's family, and PgBouncer listens on only one.
        for name in ["PGHA_POOLER_LISTEN", "PGHA_POOLER_RO"] {
            if let Some(address) = settings.get_mut(name).filter(|_| !has_ipv4) {
                *address = address.replace("0.0.0.0", public);
            }
        }
        let ip = match self.is_standalone() {
            // A standalone server is reachable only through its application port.
            true => "127.0.0.1",
            // Members must agree on one family, to have one address each.
            false if has_ipv4 => "0.0.0.0",
            false => public,
        };
        let user = self.user().to_owned();
        let postgres = format!("{ip}:{}", port.wrapping_add(1));
        let shown = |path: &Path| Some(path.display().to_string());
        let password = self.get_owned("POSTGRES_PASSWORD");
        let client_auth = self.get_owned("POSTGRES_HOST_AUTH_METHOD");
        let database = self
            .get_owned("POSTGRES_DB")
            .unwrap_or_else(|| user.clone());
        let scripts = Path::new(SCRIPTS).is_dir().then(|| SCRIPTS.to_owned());
        let resolves = self.get("PGHA_DISCOVER").map(|_| ALL_ADDRESSES.to_owned());
        let defaults = [
            ("PGHA_DATA_DIR", shown(&member_dir.directory)),
            ("PGHA_NAME", member_dir.name.clone()),
            ("PGHA_LISTEN", Some(format!("{ip}:7400"))),
            ("PGHA_PROXY_RW", Some(format!("{public}:{port}"))),
            ("PGHA_HTTP_LISTEN", has_ipv6.then(|| "[::]:8008".to_owned())),
            ("PGHA_PG_LISTEN", Some(postgres)),
            ("PGHA_PG_SOCKET_DIR", shown(&self.sockets())),
            ("PGHA_PG_LOCAL_TRUST", Some("true".to_owned())),
            ("PGHA_PG_SUPERUSER", Some(user)),
            ("PGHA_PG_SUPERUSER_PASSWORD", password),
            ("PGHA_PG_CLIENT_AUTH", client_auth),
            ("PGHA_SECRET_FILE", secret_file.and_then(shown)),
            ("PGHA_INITDB_ARGS", Some(self.initdb_args())),
            ("PGHA_INITDB_DATABASE", Some(database)),
            ("PGHA_INITDB_SCRIPTS", scripts),
            ("RES_OPTIONS", resolves),
            (CONTAINER, Some("pgha".to_owned())),
        ];
        for (name, value) in defaults {
            if let Some(value) = value.filter(|_| self.get(name).is_none()) {
                settings.insert(name.to_owned(), value);
            }
        }
        let initial = self.get_owned("PGHA_INITIAL").into_iter();
        let shared = shared.iter();
        let shared = shared.map(|(name, value)| format!("postgres.parameters.{name}={value}"));
        let initial: Vec<String> = initial.chain(shared).collect();
        settings.insert("PGHA_INITIAL".to_owned(), initial.join("\n"));
        settings
    }

    fn get_owned(&self, name: &str) -> Option<String> {
        self.get(name).map(str::to_owned)
    }

    /// Returns the arguments for initdb. The locale, and so the collation, defaults to the
    /// container's `LANG`.
    fn initdb_args(&self) -> String {
        let option = |name: &str, variable: &str| {
            let value = shlex::try_quote(self.get(variable)?).unwrap_or_default();
            Some(format!("--{name}={value}"))
        };
        let locale = option("locale", "LANG");
        let given = self.get_owned("POSTGRES_INITDB_ARGS");
        let wal = option("waldir", "POSTGRES_INITDB_WALDIR");
        let args: Vec<String> = [locale, given, wal].into_iter().flatten().collect();
        args.join(" ")
    }
}

fn read_variable_file(variable: &str, file: &str) -> anyhow::Result<String> {
    let path = Path::new(file);
    let text = match variable {
        "POSTGRES_PASSWORD_FILE" => read_value(path).map(|value| value.expose().to_owned()),
        // The cluster's secret is derived from these bytes, so they must stay as earlier releases
        // read them.
        "REPLICATION_PASSWORD_FILE" | "PGREPL_TOKEN_FILE" => read_bytes(path, SECRET_BYTES_MAX)
            .and_then(|bytes| std::io::read_to_string(bytes.as_slice())),
        _ => read_text(path, SECRET_BYTES_MAX),
    };
    let text = text.with_context(|| format!("pgha: could not read {variable} = {file}"))?;
    Ok(text.trim_end_matches('\n').to_owned())
}

#[cfg(test)]
mod tests;
