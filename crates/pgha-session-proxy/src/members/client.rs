//! The connection to a member's HTTP port.

use std::io;

use pgha_http_client::{Connection, StatusCode};
use pgha_postgres::LibpqTls;
use tokio::net::TcpStream;

use crate::config::MemberAddress;

const BODY_BYTES_MAX: usize = 64 << 10;

/// Connects on demand, and finds out whether the port uses TLS.
pub(crate) struct Client<'a> {
    address: &'a MemberAddress,
    /// Requires TLS with a verified certificate.
    verifier: Option<&'a LibpqTls>,
    /// Set once the port has asked for TLS.
    unverified: Option<LibpqTls>,
    connection: Option<Connection>,
}

impl<'a> Client<'a> {
    pub(crate) const fn new(address: &'a MemberAddress, verifier: Option<&'a LibpqTls>) -> Self {
        Self {
            address,
            verifier,
            unverified: None,
            connection: None,
        }
    }

    /// A request that fails or is dropped closes the connection.
    pub(crate) async fn get(&mut self, path: &str) -> anyhow::Result<(StatusCode, String)> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open().await?,
        };
        let mut response = connection.get(path).await?;
        // A TLS port answers plain HTTP with 400.
        let is_plain = self.verifier.is_none() && self.unverified.is_none();
        if response.0 == StatusCode::BAD_REQUEST && is_plain {
            self.unverified = Some(LibpqTls::unverified()?);
            connection = self.open().await?;
            response = connection.get(path).await?;
        }
        self.connection = Some(connection);
        Ok(response)
    }

    pub(crate) fn close(&mut self) {
        self.connection = None;
    }

    async fn open(&mut self) -> io::Result<Connection> {
        let MemberAddress { host, health, .. } = self.address;
        let stream = TcpStream::connect(health).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = self.verifier.or(self.unverified.as_ref()) else {
            return Connection::open(stream, health, BODY_BYTES_MAX).await;
        };
        let stream = tls.connect(host, stream).await.map_err(|error| {
            // The member may have been reconfigured.
            self.unverified = None;
            io::Error::other(format!(
                "HTTPS failed (check http.tls on the member, and --health-rootcert): {error}"
            ))
        })?;
        Connection::open(stream, health, BODY_BYTES_MAX).await
    }
}
