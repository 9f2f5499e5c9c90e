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
const FALLBACK_PATHS: [&str; 2] = ["/usr/sbin/pgbouncer", "/usr/local/sbin/pgbouncer"];

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Finds the PgBouncer binary on this host.
pub(crate) fn find_binary() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|directory| directory.join("pgbouncer"));
    let mut candidates = on_path.chain(FALLBACK_PATHS.map(PathBuf::from));
    candidates.find(|candidate| candidate.is_file())
}

/// The first PgBouncer version that supports prepared statements in transaction and statement
/// pooling.
pub(crate) const PREPARED_STATEMENTS_SINCE: (u32, u32) = (1, 21);

/// Returns the version of a PgBouncer binary.
pub(crate) async fn version_of(binary: &Path) -> Option<(u32, u32)> {
    let output = Command::new(binary)
        .arg("--version")
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(VERSION_TIMEOUT, output)
        .await
        .ok()?
        .ok()?;
    parse_version(&String::from_utf8_lossy(&output.stdout))
}

fn parse_version(output: &str) -> Option<(u32, u32)> {
    let number = output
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
    fn parses_version_output() {
        for (output, expected) in [
            ("PgBouncer 1.18.0\nlibevent 2.1.12-stable\n", Some((1, 18))),
            ("PgBouncer version 1.7.2 (debian)", Some((1, 7))),
            ("PgBouncer 1.25.0\n", Some((1, 25))),
            ("", None),
        ] {
            assert_eq!(parse_version(output), expected, "{output}");
        }
    }
}
