//! Sessions of tokio-postgres, in plain or with TLS, from any network namespace, with deadlines.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use pgha_core::Lsn;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::net::TcpStream;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::types::FromSqlOwned;
use tokio_postgres::{AsyncMessage, Client, NoTls, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::netns::{self, Namespace};

/// Time limit for any single query of a test.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The end of a primary's WAL and its timeline, two columns for [`end_of_wal`].
pub(crate) const END_OF_WAL: &str = "pg_current_wal_insert_lsn()::text, \
     substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8)";

/// Where and as whom to connect.
#[derive(Clone)]
pub struct Target {
    /// A port of a member or its PostgreSQL.
    pub address: SocketAddr,
    /// The client's network namespace.
    pub namespace: Option<Namespace>,
    /// The superuser's password.
    pub password: String,
    /// Present where TLS is demanded.
    pub tls: Option<Tls>,
}

type TlsConnector = <MakeRustlsConnect as MakeTlsConnect<TcpStream>>::TlsConnect;

/// TLS that verifies the server against one certificate.
#[derive(Clone)]
pub struct Tls(MakeRustlsConnect);

/// Why a connection attempt failed. The load counts the three cases separately.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No connection at all.
    #[error("cannot connect to {0}: {1}")]
    Socket(SocketAddr, std::io::Error),
    /// The server refused, or broke off.
    #[error("{0} refused the session: {1}")]
    Refused(SocketAddr, tokio_postgres::Error),
    /// The connection was held, or the server did not respond.
    #[error("{0} did not answer within {1:?}")]
    TimedOut(SocketAddr, Duration),
}

impl ConnectError {
    /// The SQLSTATE of a refusal by PostgreSQL or by the port.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused(_, error) => error.code().map(|state| state.code()),
            Self::Socket(..) | Self::TimedOut(..) => None,
        }
    }
}

/// A session, closed when dropped.
pub struct Session {
    client: Client,
    notices: Arc<Mutex<Vec<(Instant, String)>>>,
    driver: tokio::task::JoinHandle<Option<tokio_postgres::Error>>,
}

impl Tls {
    /// Trusts exactly the certificate in that file.
    pub fn trusting(certificate: &Path) -> anyhow::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certificate).context("no PEM certificate")?)?;
        let provider = Arc::new(pgha_tls::crypto_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self(MakeRustlsConnect::new(config)))
    }

    /// Returns a TLS connector for one connection to `address`.
    fn connector(&self, address: SocketAddr) -> std::io::Result<TlsConnector> {
        let host = address.ip().to_string();
        MakeTlsConnect::<TcpStream>::make_tls_connect(&mut self.0.clone(), &host)
            .map_err(std::io::Error::other)
    }
}

impl Target {
    /// Opens a session, with a timeout.
    pub async fn connect(&self, within: Duration) -> Result<Session, ConnectError> {
        tokio::time::timeout(within, self.open(within))
            .await
            .unwrap_or(Err(ConnectError::TimedOut(self.address, within)))
    }

    async fn open(&self, within: Duration) -> Result<Session, ConnectError> {
        let stream = self
            .stream(within)
            .await
            .map_err(|e| ConnectError::Socket(self.address, e))?;
        self.handshake(stream).await
    }

    /// Opens a session as another client would, from that address of this host.
    pub async fn connect_from(&self, source: IpAddr) -> Result<Session, ConnectError> {
        let stream = async {
            let socket = tokio::net::TcpSocket::new_v4()?;
            socket.bind((source, 0).into())?;
            socket.connect(self.address).await
        };
        let stream = stream.await;
        let stream = stream.map_err(|e| ConnectError::Socket(self.address, e))?;
        self.handshake(stream).await
    }

    async fn handshake(&self, stream: TcpStream) -> Result<Session, ConnectError> {
        let mut config = tokio_postgres::Config::new();
        config
            .user("postgres")
            .dbname("postgres")
            .password(&self.password);
        config.application_name("pgha-chaos");
        let opened = match &self.tls {
            None => {
                config.ssl_mode(tokio_postgres::config::SslMode::Disable);
                Session::start(&config, stream, NoTls).await
            }
            Some(tls) => {
                config.ssl_mode(tokio_postgres::config::SslMode::Require);
                let tls = tls.connector(self.address);
                let tls = tls.map_err(|error| ConnectError::Socket(self.address, error))?;
                Session::start(&config, stream, tls).await
            }
        };
        opened.map_err(|error| ConnectError::Refused(self.address, error))
    }

    /// A bare connection, for tests that speak the protocol themselves.
    pub async fn stream(&self, within: Duration) -> std::io::Result<TcpStream> {
        netns::stream(self.namespace.as_ref(), self.address, within).await
    }

    /// Sends a cancel request by the same route as a session. Its effect shows on that session.
    pub async fn cancel(&self, token: &tokio_postgres::CancelToken) {
        let within = Duration::from_secs(2);
        let request = async {
            let stream = self.stream(within).await.ok()?;
            match &self.tls {
                None => token.cancel_query_raw(stream, NoTls).await.ok(),
                Some(tls) => token
                    .cancel_query_raw(stream, tls.connector(self.address).ok()?)
                    .await
                    .ok(),
            }
        };
        let _outcome = tokio::time::timeout(within, request).await;
    }

    /// One value of one row over a session of its own.
    pub async fn value<T: FromSqlOwned>(&self, sql: &str) -> anyhow::Result<T> {
        self.connect(Duration::from_secs(2)).await?.value(sql).await
    }

    /// Runs statements over a session of their own.
    pub async fn run(&self, sql: &str) -> anyhow::Result<()> {
        self.connect(Duration::from_secs(2)).await?.run(sql).await
    }
}

impl Session {
    async fn start<T>(
        config: &tokio_postgres::Config,
        stream: TcpStream,
        tls: T,
    ) -> Result<Self, tokio_postgres::Error>
    where
        T: TlsConnect<TcpStream>,
        T::Stream: Send + 'static,
    {
        let (client, mut connection) = config.connect_raw(stream, tls).await?;
        let notices = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&notices);
        let driver = tokio::spawn(async move {
            loop {
                match std::future::poll_fn(|cx| connection.poll_message(cx)).await? {
                    Ok(AsyncMessage::Notice(notice)) => {
                        let entry = (Instant::now(), notice.message().to_owned());
                        received.lock().push(entry);
                    }
                    Ok(_) => {}
                    Err(error) => return Some(error),
                }
            }
        });
        Ok(Self {
            client,
            notices,
            driver,
        })
    }

    /// The notices so far, with the time of their arrival.
    pub fn notices(&self) -> Vec<(Instant, String)> {
        self.notices.lock().clone()
    }

    /// The client of tokio-postgres.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Runs statements as one simple query.
    pub async fn run(&self, sql: &str) -> anyhow::Result<()> {
        with_query_timeout(sql, self.client.batch_execute(sql)).await
    }

    /// Rows of a statement.
    pub async fn rows(&self, sql: &str) -> anyhow::Result<Vec<Row>> {
        with_query_timeout(sql, self.client.query(sql, &[])).await
    }

    /// One value of one row.
    pub async fn value<T: FromSqlOwned>(&self, sql: &str) -> anyhow::Result<T> {
        let row = with_query_timeout(sql, self.client.query_one(sql, &[])).await?;
        row.try_get(0).with_context(|| sql.to_owned())
    }

    /// Waits until the server or the port closes the session, and returns the error, if any.
    pub async fn wait_closed(
        &mut self,
        within: Duration,
    ) -> anyhow::Result<Option<tokio_postgres::Error>> {
        let end = tokio::time::timeout(within, &mut self.driver).await;
        Ok(end.with_context(|| format!("the session still lives after {within:?}"))??)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Reads the two columns of [`END_OF_WAL`], starting at column `first`.
pub(crate) fn end_of_wal(row: &Row, first: usize) -> (Option<Lsn>, Option<u32>) {
    let text = |column| row.try_get::<_, &str>(column).ok();
    let position = text(first).and_then(|text| text.parse().ok());
    let timeline = text(first + 1).and_then(|text| u32::from_str_radix(text, 16).ok());
    (position, timeline)
}

async fn with_query_timeout<T>(
    sql: &str,
    answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> anyhow::Result<T> {
    tokio::time::timeout(QUERY_TIMEOUT, answer)
        .await
        .with_context(|| format!("no answer within {QUERY_TIMEOUT:?} to: {sql}"))?
        .with_context(|| sql.to_owned())
}
