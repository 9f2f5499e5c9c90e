//! Sessions with the PostgreSQL of another member, or of another cluster.

mod certificate_check;
mod tls;

use std::time::Duration;

use pgha_core::Secret;
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

pub use certificate_check::certificate_problem;
pub use tls::{LibpqTls, Stream as TlsStream};

use crate::Dsn;
use crate::session::response::{Rows, split_results};
use crate::session::{DEFAULT_DATABASES, Session, SessionError, remote_options, with_timeout};

/// Whether a connection is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tls {
    /// Never.
    Off,
    /// If the server offers it.
    Preferred,
    /// Always, with channel binding: the server must prove that it knows the password.
    Required,
}

impl Tls {
    /// The mode between members, where TLS is either required or off.
    pub(crate) const fn required_if(required: bool) -> Self {
        if required { Self::Required } else { Self::Off }
    }
}

/// Connection parameters for a remote server.
pub(crate) struct Login<'a> {
    pub(crate) host: &'a str,
    pub(crate) port: u16,
    pub(crate) user: &'a str,
    pub(crate) password: &'a Secret,
    pub(crate) application_name: &'a str,
    pub(crate) tls: Tls,
}

impl Login<'_> {
    /// Connects to one of the default databases, falling back to the second in case the first was
    /// dropped.
    pub(crate) async fn connect_to_default(&self) -> Result<Remote, SessionError> {
        let [first, second] = DEFAULT_DATABASES;
        match self.connect_to_database(first).await {
            // A read-only server returns this error for every database.
            Err(error) if !error.is_code(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                self.connect_to_database(second).await
            }
            done => done,
        }
    }

    /// Connects to `database`. A lost connection is detected by the next statement.
    pub(crate) async fn connect_to_database(&self, database: &str) -> Result<Remote, SessionError> {
        let mut config = Config::new();
        config
            .host(self.host)
            .port(self.port)
            .user(self.user)
            .password(self.password.expose())
            .dbname(database)
            .application_name(self.application_name)
            // Override settings meant for applications, which could break this session's queries.
            .options(remote_options());
        let client = connect(config, self.tls).await;
        client.map(Remote).map_err(SessionError::from_connect)
    }
}

async fn connect(mut config: Config, tls: Tls) -> Result<Client, tokio_postgres::Error> {
    match tls {
        Tls::Off => {
            let (client, connection) = config.connect(NoTls).await?;
            tokio::spawn(connection);
            return Ok(client);
        }
        Tls::Preferred => config.ssl_mode(SslMode::Prefer),
        Tls::Required => config
            .ssl_mode(SslMode::Require)
            .channel_binding(ChannelBinding::Require),
    };
    let libpq = LibpqTls::new(tls == Tls::Required);
    let (client, connection) = config.connect(libpq).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl Dsn {
    /// Opens a session.
    pub async fn session(&self, limit: Duration) -> Result<Session, SessionError> {
        let client = with_timeout(limit, connect_to(self)).await?;
        let role = self.config.get_user().unwrap_or_default();
        let database = self.config.get_dbname().unwrap_or(role);
        Session::with_client(client, (role, database), limit).await
    }
}

async fn connect_to(dsn: &Dsn) -> Result<Client, SessionError> {
    let libpq = match &dsn.verification {
        Some((root, checks_name)) => LibpqTls::verifying(root, *checks_name),
        None => Ok(LibpqTls::new(false)),
    };
    let libpq = libpq
        .map_err(|error| SessionError::Refused(format!("could not load sslrootcert: {error}")))?;
    let mut config = dsn.config.clone();
    // Exempts this session from the guard that a logical migration installs.
    config
        .application_name("pgha")
        .options(format!("{} -c pgha.moves=on", remote_options()));
    let (client, connection) =
        config
            .connect(libpq)
            .await
            .map_err(|error| match SessionError::from_connect(error) {
                // TLS has failed, or a password is missing.
                SessionError::Unexpected(why) => SessionError::Login(why),
                error => error,
            })?;
    tokio::spawn(connection);
    Ok(client)
}

/// A session with another server.
pub(crate) struct Remote(Client);

impl Remote {
    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Runs one statement and returns its rows.
    pub(crate) async fn rows(&self, sql: &str) -> Result<Rows, SessionError> {
        let answer = self.0.simple_query(sql).await;
        let answer = answer.map_err(|error| SessionError::from_query(error, self.is_closed()))?;
        let last = split_results(answer).pop();
        last.ok_or_else(|| SessionError::unexpected("no result set"))
    }
}
