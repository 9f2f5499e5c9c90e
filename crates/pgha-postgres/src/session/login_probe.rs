//! Probes how PostgreSQL responds to new clients. An open session cannot show that: it keeps
//! working while the postmaster hangs.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::BytesMut;
use pgha_data::postmaster::is_stuck;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio_postgres::NoTls;

use super::connect::{DEFAULT_DATABASES, config, is_database_unavailable, is_role_unusable};
use super::{SIDECAR_ROLE, SessionError, SessionOptions};

/// The result of a connection attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginOutcome {
    /// A backend answered. It may have rejected the client by a rule or a limit.
    Answered,
    /// The postmaster runs, and a system error keeps clients out.
    Failed(String),
    /// The postmaster is stuck.
    Unanswered(String),
    /// The attempt could not be made, because the socket was removed or this process is out of file
    /// descriptors. Clients that connect another way may be unaffected.
    Inconclusive(String),
}

/// Asks for encryption on a new connection, and disconnects after the answer. A new backend answers
/// before it checks the user and the number of connections (manual, "SSL Session Encryption" in
/// "Message Flow"), so neither a full connection table nor a locked catalog delays it. PostgreSQL
/// does not log such a disconnect.
pub async fn try_login(options: &SessionOptions, limit: Duration) -> LoginOutcome {
    let mut stream = match UnixStream::connect(options.socket()).await {
        Ok(stream) => stream,
        // The kernel's queue is full of connections that the postmaster has not accepted
        // (`unix(7)`).
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            return LoginOutcome::Unanswered("the listen queue is full".to_owned());
        }
        Err(error) => return LoginOutcome::Inconclusive(error.to_string()),
    };
    let postmaster = stream.peer_cred().ok().and_then(|peer| peer.pid());
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    let asked = async {
        // A postmaster that cannot fork may have answered and closed already.
        let _closed = stream.write_all(&request).await;
        stream.read_u8().await
    };
    let error = match tokio::time::timeout(limit, asked).await {
        Ok(Ok(b'E')) => "PostgreSQL cannot start a new process".to_owned(),
        Ok(Ok(_)) => return LoginOutcome::Answered,
        Ok(Err(error)) => format!("the connection was closed without a response: {error}"),
        Err(_) => format!("no response within {limit:?}"),
    };
    match postmaster.is_some_and(is_stuck) {
        true => LoginOutcome::Unanswered(error),
        false => LoginOutcome::Failed(error),
    }
}

/// Logs in and out: most system errors show only when a backend attaches shared memory and reads
/// the catalogs. This has no time limit, as a backend that waits for a catalog lock would keep its
/// connection slot after a disconnect.
pub async fn log_in(options: &SessionOptions) -> LoginOutcome {
    let mut outcome = log_in_as(SIDECAR_ROLE, options).await;
    if outcome.as_ref().is_err_and(is_role_unusable) {
        outcome = log_in_as(&options.superuser, options).await;
    }
    match outcome {
        Err(SessionError::Refused(error)) => LoginOutcome::Inconclusive(error),
        Err(error) if error.is_system_error() => LoginOutcome::Failed(error.to_string()),
        Ok(()) | Err(_) => LoginOutcome::Answered,
    }
}

async fn log_in_as(role: &str, options: &SessionOptions) -> Result<(), SessionError> {
    let log_in_to = async |database| {
        let connected = config(database, role, options).connect(NoTls).await;
        let (client, connection) = connected.map_err(SessionError::from_connect)?;
        drop(client);
        // This sends the Terminate message.
        let _closed = connection.await;
        Ok(())
    };
    let [first, second] = DEFAULT_DATABASES;
    match log_in_to(first).await {
        Err(error) if is_database_unavailable(&error) => log_in_to(second).await,
        outcome => outcome,
    }
}

impl SessionOptions {
    pub(super) fn socket(&self) -> PathBuf {
        self.socket_dir.join(format!(".s.PGSQL.{}", self.port))
    }
}
