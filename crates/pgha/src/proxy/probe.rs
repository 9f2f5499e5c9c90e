//! Probes a member's health checks, as a load balancer does. If they do not answer, tests whether
//! its application port accepts connections.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::Context as _;
use pgha_http_client::{Connection, StatusCode};
use pgha_session_proxy::MemberAddress;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Timeout for all health checks of a member together, and for connecting to its application port.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Size limit for a health check's response.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// The result of probing a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProbeResult {
    /// The member answers health checks.
    Health(Health),
    /// The health checks do not answer, but the application port accepts connections.
    Open,
    /// The host refuses the connection.
    Refused,
    /// Its host does not answer.
    Silent,
}

/// A member's self-reported state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Health {
    pub(super) name: String,
    /// On a primary, the epoch for which its gate is open.
    pub(super) epoch: u64,
    pub(super) is_primary: bool,
    /// Whether it is a replica that may be read.
    pub(super) is_readable: bool,
}

/// Probes a member, and remembers whether its health checks use TLS.
#[derive(Default)]
pub(super) struct Prober {
    tls: bool,
}

impl Prober {
    pub(super) async fn probe(&mut self, address: &MemberAddress) -> ProbeResult {
        match timeout(PROBE_TIMEOUT, self.fetch_health(address.health)).await {
            Ok(Ok(health)) => return ProbeResult::Health(health),
            Ok(Err(error)) => tracing::debug!("health check of {address} failed: {error:#}"),
            Err(_) => {
                tracing::debug!("health check of {address} timed out after {PROBE_TIMEOUT:?}");
            }
        }
        match timeout(PROBE_TIMEOUT, TcpStream::connect(address.read_write)).await {
            Ok(Ok(_)) => ProbeResult::Open,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                ProbeResult::Refused
            }
            Ok(Err(_)) | Err(_) => ProbeResult::Silent,
        }
    }

    async fn fetch_health(&mut self, port: SocketAddr) -> anyhow::Result<Health> {
        let stream = TcpStream::connect(port).await?;
        let (status, health) = if self.tls {
            // The certificate is not verified: an impostor here could do no more than one on the
            // application port.
            static TLS: LazyLock<TlsConnector> = LazyLock::new(|| {
                TlsConnector::from(Arc::new(pgha_tls::unverified_client_config()))
            });
            let stream = TLS.connect(port.ip().into(), stream).await;
            // The member may have been reconfigured.
            self.tls = stream.is_ok();
            run_checks(stream?, port).await?
        } else {
            run_checks(stream, port).await?
        };
        // A TLS port answers plain HTTP with 400.
        self.tls |= status == StatusCode::BAD_REQUEST;
        health.with_context(|| format!("unexpected response with HTTP status {status}"))
    }
}

#[derive(Deserialize)]
struct CheckResponse {
    name: String,
    epoch: Option<u64>,
}

/// Requests `/primary` and `/replica`. Returns the first status, and the health if the responses
/// are a member's.
async fn run_checks(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    port: SocketAddr,
) -> anyhow::Result<(StatusCode, Option<Health>)> {
    let mut connection = Connection::open(stream, port, BODY_BYTES_MAX).await?;
    let (status, body) = connection.get("/primary").await?;
    let Ok(check) = serde_json::from_str::<CheckResponse>(&body) else {
        return Ok((status, None));
    };
    let is_primary = status == StatusCode::OK;
    let is_readable = !is_primary && {
        let (status, _) = connection.get("/replica").await?;
        status == StatusCode::OK
    };
    let health = Health {
        name: check.name,
        epoch: check.epoch.unwrap_or(0),
        is_primary,
        is_readable,
    };
    Ok((status, Some(health)))
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use hyper::server::conn::http1;
    use hyper_util::rt::TokioIo;
    use hyper_util::service::TowerToHyperService;
    use pgha_tls::{Https, MaybeTls};
    use tokio::net::TcpListener;

    use super::*;

    /// A replica that may be read.
    fn replica() -> Router {
        let body = r#"{"epoch":3,"name":"n2","role":"replica"}"#;
        let primary = async move || (StatusCode::SERVICE_UNAVAILABLE, body);
        Router::new()
            .route("/primary", get(primary))
            .route("/replica", get(async || "{}"))
    }

    async fn answer(stream: TcpStream, https: Option<Https>) {
        let refusal = Router::new().fallback(async || StatusCode::BAD_REQUEST);
        let http = http1::Builder::new();
        let _ = match https {
            None => {
                let service = TowerToHyperService::new(replica());
                http.serve_connection(TokioIo::new(stream), service).await
            }
            Some(https) => match https.accept(stream).await.expect("a client") {
                MaybeTls::Plain(stream) => {
                    let service = TowerToHyperService::new(refusal);
                    http.serve_connection(TokioIo::new(stream), service).await
                }
                MaybeTls::Tls(stream) => {
                    let service = TowerToHyperService::new(replica());
                    http.serve_connection(TokioIo::new(stream), service).await
                }
            },
        };
    }

    #[tokio::test]
    async fn health_checks_are_read_with_tls_and_without() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("bound");
        let address = MemberAddress {
            host: "db2".to_owned(),
            read_write: port,
            read_only: port,
            health: port,
        };
        let healthy = ProbeResult::Health(Health {
            name: "n2".to_owned(),
            epoch: 3,
            is_primary: false,
            is_readable: true,
        });
        let mut prober = Prober::default();
        let https = Https::self_signed("n2").expect("a certificate");
        // The member is reconfigured twice. The probe that notices still reaches its application
        // port.
        for (https, expected) in [
            (None, &healthy),
            (Some(&https), &ProbeResult::Open),
            (Some(&https), &healthy),
            (None, &ProbeResult::Open),
            (None, &healthy),
        ] {
            let https = https.cloned();
            let accept = async {
                let (stream, _) = listener.accept().await.expect("a client");
                answer(stream, https).await;
                std::future::pending::<()>().await;
            };
            let result = tokio::select! {
                result = prober.probe(&address) => result,
                () = accept => unreachable!("it goes on"),
            };
            assert_eq!(result, *expected);
            // The connection to the port for applications.
            if result == ProbeResult::Open {
                listener.accept().await.expect("a client");
            }
        }
    }
}
