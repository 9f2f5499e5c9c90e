//! Probes a member's health checks, as a load balancer does. If they do not answer, tests whether
//! its application port accepts connections.

use std::io;
use std::time::Duration;

use anyhow::Context as _;
use pgha_http_client::StatusCode;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::Client;
use crate::config::MemberAddress;

/// New connections do not wait for the next probe, because members forward them.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for all health checks of a member together, and for connecting to its application port.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of probing a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeResult {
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
pub(crate) struct Health {
    pub(crate) name: String,
    /// On a primary, the epoch for which its gate is open.
    pub(crate) epoch: u64,
    pub(crate) is_primary: bool,
    /// Whether it is a replica that may be read.
    pub(crate) is_readable: bool,
}

pub(crate) async fn probe_regularly(
    address: MemberAddress,
    results: mpsc::Sender<(MemberAddress, ProbeResult)>,
) {
    // The certificate is not verified: an impostor here could do no more than one on the
    // application port.
    let mut client = Client::new(&address, None);
    loop {
        let result = probe(&mut client, &address).await;
        if results.send((address.clone(), result)).await.is_err() {
            return;
        }
        sleep(PROBE_INTERVAL).await;
    }
}

async fn probe(client: &mut Client<'_>, address: &MemberAddress) -> ProbeResult {
    let health = timeout(PROBE_TIMEOUT, fetch_health(client)).await;
    client.close();
    match health {
        Ok(Ok(health)) => return ProbeResult::Health(health),
        Ok(Err(error)) => tracing::debug!("health check of {address} failed: {error:#}"),
        Err(_) => tracing::debug!("health check of {address} timed out after {PROBE_TIMEOUT:?}"),
    }
    match timeout(PROBE_TIMEOUT, TcpStream::connect(address.read_write)).await {
        Ok(Ok(_)) => ProbeResult::Open,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => ProbeResult::Refused,
        Ok(Err(_)) | Err(_) => ProbeResult::Silent,
    }
}

#[derive(Deserialize)]
struct CheckResponse {
    name: String,
    epoch: Option<u64>,
}

async fn fetch_health(client: &mut Client<'_>) -> anyhow::Result<Health> {
    let (status, body) = client.get("/primary").await?;
    let check: CheckResponse = serde_json::from_str(&body)
        .with_context(|| format!("unexpected response with HTTP status {status}"))?;
    let is_primary = status == StatusCode::OK;
    Ok(Health {
        name: check.name,
        epoch: check.epoch.unwrap_or(0),
        is_primary,
        is_readable: !is_primary && client.get("/replica").await?.0 == StatusCode::OK,
    })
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
        let mut client = Client::new(&address, None);
        let https = Https::self_signed("n2").expect("a certificate");
        // The member is reconfigured twice. A probe that fails still reaches its application port.
        for (https, expected) in [
            (None, &healthy),
            (Some(&https), &healthy),
            (Some(&https), &healthy),
            (None, &ProbeResult::Open),
            (None, &healthy),
        ] {
            let accept = async {
                loop {
                    let (stream, _) = listener.accept().await.expect("a client");
                    tokio::spawn(answer(stream, https.cloned()));
                }
            };
            let result = tokio::select! {
                result = probe(&mut client, &address) => result,
                never = accept => never,
            };
            assert_eq!(result, *expected);
        }
    }
}
