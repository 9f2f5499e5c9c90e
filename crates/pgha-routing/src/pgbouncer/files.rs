//! Generates PgBouncer's configuration files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pgha_config::PoolMode;
use pgha_data::config::ClientAuth;
use pgha_data::files::{FileError, write_atomically};

use super::{PREPARED_STATEMENTS_SINCE, PoolerClients};

/// The database name of PgBouncer's admin console.
const CONSOLE: &str = "pgbouncer";

/// The name of a pooler's configuration file.
pub(crate) const INI_FILE: &str = "pgbouncer.ini";
/// The name of the file with a pooler's process id.
pub(crate) const PID_FILE: &str = "pgbouncer.pid";

/// The configuration of one pooler.
#[derive(Clone, Debug)]
pub(crate) struct PoolerFiles {
    /// Where its files are.
    pub directory: PathBuf,
    /// Where it listens.
    pub listen: SocketAddr,
    /// The pgha proxy port that the pooler connects to.
    pub target: SocketAddr,
    /// The pool mode.
    pub mode: PoolMode,
    /// Server connections per user and database.
    pub size: u32,
    /// Maximum number of client connections.
    pub clients: u32,
    /// The authentication method when no rule specifies one.
    pub auth: ClientAuth,
    /// Additional user-supplied settings.
    pub parameters: BTreeMap<String, String>,
    /// How long a port of pgha holds a connection while there is no primary.
    pub hold_timeout: Duration,
    /// The PgBouncer version, if known.
    pub version: Option<(u32, u32)>,
}

impl PoolerFiles {
    /// The configuration file.
    pub(crate) fn ini(&self) -> PathBuf {
        self.directory.join(INI_FILE)
    }

    /// The pid file.
    pub(crate) fn pid(&self) -> PathBuf {
        self.directory.join(PID_FILE)
    }

    /// The log file.
    pub(crate) fn log(&self) -> PathBuf {
        self.directory.join("pgbouncer.log")
    }

    fn users(&self) -> PathBuf {
        self.directory.join("users.txt")
    }

    fn rules(&self) -> PathBuf {
        self.directory.join("rules.conf")
    }

    /// Whether this PgBouncer version supports prepared statements.
    pub(crate) fn supports_prepared_statements(&self) -> bool {
        self.version
            .is_some_and(|version| version >= PREPARED_STATEMENTS_SINCE)
    }

    /// Writes the files that changed. Returns true if any did, in which case a running PgBouncer
    /// must reload.
    pub(crate) fn write(&self, clients: &PoolerClients) -> Result<bool, FileError> {
        let users = self.users_text(clients);
        let settings = self.settings_text(clients);
        let users = write_if_changed(&self.users(), &users)?;
        let rules = clients.rules.text(self.version);
        let rules = write_if_changed(&self.rules(), &rules)?;
        Ok(write_if_changed(&self.ini(), &settings)? || users || rules)
    }

    fn settings_text(&self, clients: &PoolerClients) -> String {
        // The proxy may hold the connection, and applies its own timeout.
        let timeout = self.hold_timeout.as_secs() + 5;
        let mut settings: BTreeMap<&str, String> = [
            ("server_connect_timeout", timeout.to_string()),
            ("server_login_retry", "1".to_owned()),
            ("server_tls_sslmode", "prefer".to_owned()),
            ("ignore_startup_parameters", "extra_float_digits".to_owned()),
            // As on the ports. The kernel would let a vanished client keep its locks for 2 hours.
            ("tcp_keepidle", "5".to_owned()),
            ("tcp_keepintvl", "1".to_owned()),
            ("tcp_keepcnt", "30".to_owned()),
            ("log_connections", "0".to_owned()),
            ("log_disconnections", "0".to_owned()),
            ("log_stats", "0".to_owned()),
        ]
        .into();
        if self.supports_prepared_statements() {
            settings.insert("max_prepared_statements", "200".to_owned());
        }
        let file = |path: &Path| path.display().to_string();
        let mut renewed = String::new();
        if let Some(files) = &clients.certificate {
            settings.insert("client_tls_sslmode", "allow".to_owned());
            settings.insert("client_tls_cert_file", file(&files.certificate));
            settings.insert("client_tls_key_file", file(&files.key));
            renewed = mtime_comment(&files.certificate);
        }
        let given = self.parameters.iter();
        settings.extend(given.map(|(key, value)| (key.as_str(), value.clone())));
        settings.extend([
            ("listen_addr", self.listen.ip().to_string()),
            ("listen_port", self.listen.port().to_string()),
            // PgBouncer runs in its directory, whose full path may exceed the 107 bytes of a socket
            // address.
            ("unix_socket_dir", ".".to_owned()),
            ("auth_type", "hba".to_owned()),
            ("auth_hba_file", file(&self.rules())),
            ("auth_file", file(&self.users())),
            ("pidfile", file(&self.pid())),
            ("pool_mode", self.mode.to_string()),
            ("default_pool_size", self.size.to_string()),
            ("max_client_conn", self.clients.to_string()),
        ]);
        let lines = settings.iter();
        let lines: String = lines
            .map(|(key, value)| format!("{key} = {value}\n"))
            .collect();
        // PgBouncer closes connections to databases matched only by `*` on every reload. Names with
        // other characters cannot be listed here.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        let databases = clients.databases.iter();
        // PgBouncer exits if its console's name is listed here. Clients cannot reach a database of
        // that name.
        let databases = databases.filter(|name| name.chars().all(is_plain) && *name != CONSOLE);
        let target = format!("host={} port={}\n", self.target.ip(), self.target.port());
        let databases: String = databases.map(|name| format!("{name} = {target}")).collect();
        format!(
            "; Written by pgha, which replaces it.{renewed}\n[databases]\n{databases}* = {target}\n[pgbouncer]\n{lines}"
        )
    }

    fn users_text(&self, clients: &PoolerClients) -> String {
        // PgBouncer would accept an empty password for a role that has none.
        let can_log_in = |name: &str, password: &str| {
            !name.contains(char::is_control)
                && (!password.is_empty() || self.auth == ClientAuth::Trust)
        };
        let logins = clients.logins.iter();
        logins
            .filter(|(name, password)| can_log_in(name, password))
            .map(|(name, password)| format!("{} {}\n", quoted(name), quoted(password)))
            .collect()
    }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

/// Returns a note with the certificate's mtime, so that renewing it in place changes the
/// configuration text.
fn mtime_comment(file: &Path) -> String {
    let changed = std::fs::metadata(file).and_then(|file| file.modified());
    let since = changed.map(|at| {
        at.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
    });
    since.map_or_else(
        |_| String::new(),
        |since| format!(" The certificate is of {}.", since.as_millis()),
    )
}

fn write_if_changed(path: &Path, text: &str) -> Result<bool, FileError> {
    if std::fs::read_to_string(path).is_ok_and(|before| before == text) {
        return Ok(false);
    }
    write_atomically(path, text.as_bytes()).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgha_data::config::ServerCertificate;

    fn files(directory: &Path) -> PoolerFiles {
        PoolerFiles {
            directory: directory.to_owned(),
            listen: "0.0.0.0:6432".parse().expect("an address"),
            target: "127.0.0.1:5432".parse().expect("an address"),
            mode: PoolMode::Transaction,
            size: 20,
            clients: 1000,
            auth: ClientAuth::Scram,
            parameters: [("server_login_retry".to_owned(), "3".to_owned())].into(),
            hold_timeout: Duration::from_secs(10),
            version: None,
        }
    }

    fn login(name: &str, password: &str) -> (String, String) {
        (name.to_owned(), password.to_owned())
    }

    #[test]
    fn user_supplied_names_and_settings_are_preserved() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = files(directory.path());
        let clients = PoolerClients {
            logins: vec![
                login("a \"b\"", "SCRAM-SHA-256$x"),
                login("nologin\n", "x"),
                login("without a password", ""),
            ],
            databases: ["my db", "pgbouncer", "shop-1"].map(str::to_owned).to_vec(),
            ..PoolerClients::default()
        };
        assert!(files.write(&clients).expect("written"));
        assert!(!files.write(&clients).expect("read"));
        let text = std::fs::read_to_string(files.users()).expect("there");
        assert_eq!(text, "\"a \"\"b\"\"\" \"SCRAM-SHA-256$x\"\n");
        let text = std::fs::read_to_string(files.ini()).expect("there");
        assert!(text.contains("\nserver_login_retry = 3\n"), "{text}");
        assert!(text.contains("\ntcp_keepidle = 5\n"), "{text}");
        assert!(text.contains("\nserver_connect_timeout = 15\n"), "{text}");
        assert!(!text.contains("client_tls"), "{text}");
        let databases =
            "[databases]\nshop-1 = host=127.0.0.1 port=5432\n* = host=127.0.0.1 port=5432\n\n";
        assert!(text.contains(databases), "{text}");
    }

    #[test]
    fn renewed_certificate_counts_as_change() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = files(directory.path());
        let certificate = directory.path().join("server.crt");
        std::fs::write(&certificate, "old").expect("written");
        let clients = PoolerClients {
            certificate: Some(ServerCertificate {
                certificate: certificate.clone(),
                key: directory.path().join("server.key"),
            }),
            ..PoolerClients::default()
        };
        assert!(files.write(&clients).expect("written"));
        assert!(!files.write(&clients).expect("read"));
        let file = std::fs::File::options().write(true).open(&certificate);
        let later = SystemTime::now() + Duration::from_secs(60);
        let set = file.and_then(|file| file.set_modified(later));
        set.expect("a time");
        assert!(files.write(&clients).expect("written"));
    }
}
