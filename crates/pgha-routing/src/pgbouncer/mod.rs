//! PgBouncer: its binary, configuration files and admin console.

mod console;
mod files;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pgha_data::config::ServerCertificate;
use pgha_postgres::pooler_rules::{Rule, Rules};
use pgha_postgres::session::{Session, SessionError};
use tokio::process::Command;

pub(crate) use console::PoolerConsole;
pub(crate) use files::{INI_FILE, PID_FILE, PoolerFiles};

/// Where to find the binary if it is not on `PATH`, as is common for a daemon.
const PLACES: [&str; 2] = ["/usr/sbin/pgbouncer", "/usr/local/sbin/pgbouncer"];

const VERSION_WITHIN: Duration = Duration::from_secs(5);

/// Finds the PgBouncer binary on this host.
pub(crate) fn find_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|directory| directory.join("pgbouncer"));
    let mut places = on_path.chain(PLACES.map(PathBuf::from));
    places.find(|place| place.is_file())
}

/// The first PgBouncer version that supports prepared statements in transaction and statement
/// pooling.
pub(crate) const KEEPS_STATEMENTS: (u32, u32) = (1, 21);

/// Returns the version of a PgBouncer binary.
pub(crate) async fn version_of(program: &Path) -> Option<(u32, u32)> {
    let said = Command::new(program)
        .arg("--version")
        .kill_on_drop(true)
        .output();
    let said = tokio::time::timeout(VERSION_WITHIN, said)
        .await
        .ok()?
        .ok()?;
    version_in(&String::from_utf8_lossy(&said.stdout))
}

fn version_in(said: &str) -> Option<(u32, u32)> {
    let number = said
        .split_whitespace()
        .find(|word| word.starts_with(|c: char| c.is_ascii_digit()))?;
    let mut parts = number.split('.').map(str::parse);
    Some((parts.next()?.ok()?, parts.next()?.ok()?))
}

/// The roles, databases, authentication rules and TLS certificate for the pooler's clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolerClients {
    /// Roles and their password verifiers. The verifier is empty if the role has no password.
    pub logins: Vec<(String, String)>,
    /// Databases that allow connections.
    pub databases: Vec<String>,
    /// Client authentication rules.
    pub rules: Rules,
    /// PostgreSQL's certificate, which clients verify. `None` if PostgreSQL has TLS off.
    pub certificate: Option<ServerCertificate>,
}

/// Reads the pooler's client configuration from PostgreSQL. `rules` match clients by their real
/// addresses. If it is `None`, PostgreSQL's rules for `seen_at` apply, the address shared by all
/// proxied clients.
pub(crate) async fn pooler_clients(
    session: &Session,
    rules: Option<Vec<Rule>>,
    seen_at: IpAddr,
    limit: Duration,
) -> Result<PoolerClients, SessionError> {
    let sql = "SELECT rolname, coalesce(rolpassword, '') AS password FROM pg_catalog.pg_authid \
               WHERE rolcanlogin AND (rolvaliduntil IS NULL OR rolvaliduntil > pg_catalog.now()) ORDER BY rolname";
    let rows = session.rows(sql, limit).await?;
    let logins = rows.iter().map(|row| {
        let text = |name| row.text(name).unwrap_or_default().to_owned();
        (text("rolname"), text("password"))
    });
    let logins = logins.collect();
    let sql = "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname";
    let rows = session.rows(sql, limit).await?;
    let databases = rows.iter().filter_map(|row| row.text("datname"));
    let databases: Vec<String> = databases.map(str::to_owned).collect();
    let rules = session.rules(&databases, rules, seen_at, limit).await?;
    let sql = "SELECT current_setting('ssl') AS ssl, current_setting('data_directory') AS data, \
               current_setting('ssl_cert_file') AS certificate, current_setting('ssl_key_file') AS key";
    let rows = session.rows(sql, limit).await?;
    let row = rows.first().filter(|row| row.text("ssl") == Some("on"));
    let certificate = row.map(|row| {
        // Relative paths are resolved against the data directory.
        let data = PathBuf::from(row.text("data").unwrap_or_default());
        let file = |name| data.join(row.text(name).unwrap_or_default());
        ServerCertificate {
            certificate: file("certificate"),
            key: file("key"),
        }
    });
    Ok(PoolerClients {
        logins,
        databases,
        rules,
        certificate,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found_in_what_the_program_says() {
        for (said, expected) in [
            ("PgBouncer 1.18.0\nlibevent 2.1.12-stable\n", Some((1, 18))),
            ("PgBouncer version 1.7.2 (debian)", Some((1, 7))),
            ("PgBouncer 1.25.0\n", Some((1, 25))),
            ("", None),
        ] {
            assert_eq!(version_in(said), expected, "{said}");
        }
    }
}
