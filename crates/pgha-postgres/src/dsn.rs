//! libpq connection strings for servers outside the cluster, as a URI or as `key=value` pairs.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use pgha_data::config::{Conninfo, QuoteError};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode};

use crate::SessionOptions;
use crate::session::SIDECAR_ROLE;

/// Maximum length of a DSN; longer than any that a hosting provider issues.
const CHARS_MAX: usize = 4096;

/// A parsed connection string.
#[derive(Clone)]
pub struct Dsn {
    pub(crate) config: Config,
    /// The CA that must have signed the server certificate, and whether to verify the host name.
    pub(crate) verification: Option<(PathBuf, bool)>,
}

impl FromStr for Dsn {
    type Err = String;

    /// `tokio_postgres` supports neither `sslrootcert` nor the modes that use it, so they are
    /// extracted first.
    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > CHARS_MAX {
            return Err(format!(
                "the connection string is longer than {CHARS_MAX} characters"
            ));
        }
        let (head, pairs, separator) = match text.starts_with("postgres") && text.contains("://") {
            true => text
                .split_once('?')
                .map_or((text, "", "&"), |(head, pairs)| (head, pairs, "&")),
            false => ("", text, " "),
        };
        let (mut root, mut checks_name, mut rest) = (None, None, Vec::new());
        for pair in pairs.split(separator) {
            match pair
                .split_once('=')
                .map(|(key, value)| (key, value.trim_matches('\'')))
            {
                Some(("sslrootcert", path)) => root = Some(PathBuf::from(path)),
                Some(("sslmode", mode @ ("verify-ca" | "verify-full"))) => {
                    checks_name = Some(mode == "verify-full");
                }
                _ => rest.push(pair),
            }
        }
        let text = format!(
            "{head}{}{}",
            if head.is_empty() { "" } else { "?" },
            rest.join(separator)
        );
        let parse_error = |error: tokio_postgres::Error| {
            std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
        };
        let mut config: Config = text.parse().map_err(parse_error)?;
        if config.get_hosts().is_empty() || config.get_user().is_none() {
            return Err(
                "missing host or user: expected postgresql://USER@HOST:PORT/DATABASE".to_owned(),
            );
        }
        let verification = match (root, checks_name) {
            (None, Some(_)) => {
                return Err(
                    "this sslmode requires sslrootcert, the path of the server's CA certificate"
                        .to_owned(),
                );
            }
            (None, None) => None,
            (Some(root), checks_name) => Some((root, checks_name == Some(true))),
        };
        if verification.is_some() {
            config.ssl_mode(SslMode::Require);
        }
        Ok(Self {
            config,
            verification,
        })
    }
}

impl Dsn {
    /// The DSN for pgha's own role on the Unix socket of this member's PostgreSQL.
    pub fn local(options: &SessionOptions, database: &str) -> Self {
        let mut config = Config::new();
        config
            .host_path(&options.socket_dir)
            .port(options.port)
            .user(SIDECAR_ROLE)
            .dbname(database);
        Self {
            config,
            verification: None,
        }
    }

    /// Sets the password unless the DSN already has one.
    #[must_use]
    pub fn or_password(mut self, password: Option<String>) -> Self {
        if let (None, Some(password)) = (self.config.get_password(), password) {
            self.config.password(password);
        }
        self
    }

    /// Returns a DSN for another database on the same server.
    #[must_use]
    pub fn in_database(&self, name: &str) -> Self {
        let mut other = self.clone();
        other.config.dbname(name);
        other
    }

    /// The password, for passing to libpq tools in an environment variable.
    pub fn password(&self) -> Option<String> {
        self.config
            .get_password()
            .map(|password| String::from_utf8_lossy(password).into_owned())
    }

    fn hosts(&self) -> String {
        let name = |host: &Host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(path) => path.display().to_string(),
        };
        self.config
            .get_hosts()
            .iter()
            .map(name)
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Converts the DSN to a libpq conninfo string without the password.
    pub fn conninfo(&self) -> Result<Conninfo, QuoteError> {
        let config = &self.config;
        let ports: Vec<_> = config.get_ports().iter().map(ToString::to_string).collect();
        let user = config.get_user().unwrap_or_default();
        let conninfo = Conninfo::new()
            .with("host", &self.hosts())?
            .with("port", &ports.join(","))?
            .with("user", user)?
            .with("dbname", config.get_dbname().unwrap_or(user))?;
        match (&self.verification, config.get_ssl_mode()) {
            (Some((root, checks_name)), _) => conninfo
                .with(
                    "sslmode",
                    if *checks_name {
                        "verify-full"
                    } else {
                        "verify-ca"
                    },
                )?
                .with("sslrootcert", &root.to_string_lossy()),
            (None, SslMode::Disable) => conninfo.with("sslmode", "disable"),
            (None, SslMode::Prefer) => Ok(conninfo),
            (None, _) => conninfo.with("sslmode", "require"),
        }
    }
}

/// Prints only the hosts, never the password.
impl fmt::Display for Dsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.hosts())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_and_key_value_forms_yield_conninfo_without_password() {
        let forms = [
            "postgresql://me:p%40ss@db.example:6000/shop?sslmode=verify-full&sslrootcert=/etc/ca.pem",
            "host=db.example port=6000 sslrootcert=/etc/ca.pem user=me password='p@ss' dbname=shop sslmode=verify-full",
        ];
        for form in forms {
            let dsn: Dsn = form.parse().expect("a DSN");
            assert_eq!(dsn.password().as_deref(), Some("p@ss"));
            assert_eq!(
                dsn.conninfo().expect("text").as_str(),
                "host='db.example' port='6000' user='me' dbname='shop' sslmode='verify-full' sslrootcert='/etc/ca.pem'"
            );
        }
        let unproven = "postgres://me@db.example/shop?sslmode=verify-ca".parse::<Dsn>();
        assert!(unproven.is_err_and(|why| why.contains("sslrootcert")));
    }
}
