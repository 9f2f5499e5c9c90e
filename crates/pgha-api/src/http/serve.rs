//! The HTTP server. Idle clients are disconnected and connections are limited, so that they cannot
//! exhaust resources that members need to reach each other.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::Response;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use pgha_config::HttpConfig;
use pgha_node::context::Context;
use pgha_runtime::watched_files::WatchedFiles;
use pgha_tls::{Https, MaybeTls, ServerCertificate};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::slot::ConnectionSlot;
use super::{HttpState, Tokens, router, ui, with_patroni_paths};
use crate::Features;
use crate::dispatch::run_on;

/// Maximum concurrent clients. Further ones wait to be accepted.
const CLIENTS_MAX: usize = 128;
/// Limit for the handshake, and for the next request of a connection, the first one included.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const TLS_ONLY: &str = "this port requires TLS: use https://\n";
/// Delay after a failed accept: without free file descriptors, the next one would fail too.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Port {
    router: Router,
    https: Option<Https>,
    request_timeout: Duration,
}

impl Port {
    async fn accept(self, listener: tokio::net::TcpListener, clients_max: usize) {
        let permits = Arc::new(Semaphore::new(clients_max));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "could not accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let port = self.clone();
            tokio::spawn(async move {
                if let Err(error) = port.handshake(stream, ConnectionSlot::new(permit)).await {
                    tracing::debug!("HTTP connection failed: {error:#}");
                }
            });
        }
    }

    async fn handshake(self, stream: TcpStream, slot: ConnectionSlot) -> anyhow::Result<()> {
        let Some(https) = &self.https else {
            return self.serve_connection(stream, slot).await;
        };
        match timeout(self.request_timeout, https.accept(stream)).await?? {
            MaybeTls::Tls(stream) => self.serve_connection(stream, slot).await,
            MaybeTls::Plain(stream) => {
                let refuse = async || (StatusCode::BAD_REQUEST, TLS_ONLY);
                let router = Router::new().fallback(refuse);
                Self { router, ..self }.serve_connection(stream, slot).await
            }
        }
    }

    async fn serve_connection(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
        slot: ConnectionSlot,
    ) -> anyhow::Result<()> {
        let router = TowerToHyperService::new(self.router);
        let service = service_fn(move |mut request| {
            request.extensions_mut().insert(slot.clone());
            router.call(request)
        });
        let answers = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.request_timeout)
            .serve_connection(TokioIo::new(stream), service);
        Ok(answers.await?)
    }
}

/// Starts the HTTP server, which runs until the process exits.
pub fn start(
    listener: TcpListener,
    context: &Arc<Context>,
    features: &Arc<Features>,
) -> anyhow::Result<()> {
    let tokens = tokens(&context.node.config.http)?;
    let web_ui = ui::open(context, features, tokens.clone());
    // Merged the other way round, unknown paths would be answered without a token.
    let router = web_ui.merge(router(HttpState::new(context, features), tokens));
    let router = router.layer(middleware::from_fn_with_state(
        features.runtime.clone(),
        dispatch,
    ));
    let port = Port {
        router: with_patroni_paths(router),
        https: https(context)?,
        request_timeout: REQUEST_TIMEOUT,
    };
    let accept = port.accept(tokio::net::TcpListener::from_std(listener)?, CLIENTS_MAX);
    context.node.supervise("HTTP server", accept);
    Ok(())
}

/// Metrics and the web UI's data come from features. Health checks and the status stay on the core
/// runtime.
async fn dispatch(State(features): State<Handle>, mut request: Request, next: Next) -> Response {
    if !["/metrics", "/ui/data"].contains(&request.uri().path()) {
        return next.run(request).await;
    }
    // A stalled handler must not keep the permit after its client has left.
    request.extensions_mut().remove::<ConnectionSlot>();
    run_on(&features, request, next).await
}

fn tokens(config: &HttpConfig) -> anyhow::Result<Option<Arc<Tokens>>> {
    let Some(path) = config.token_file.clone() else {
        return Ok(None);
    };
    let watched = WatchedFiles::new(vec![path.clone()]);
    let tokens =
        Tokens::read(&path).with_context(|| format!("could not load http.token_file {path:?}"))?;
    let tokens = Arc::new(tokens);
    let changed = Arc::clone(&tokens);
    watched.watch(move || {
        let read = changed.reload(&path);
        read.map_err(|error| format!("could not reload http.token_file {path:?}: {error}"))
    })?;
    Ok(Some(tokens))
}

fn https(context: &Context) -> anyhow::Result<Option<Https>> {
    let config = &context.node.config;
    if !config.http.tls {
        return Ok(None);
    }
    let Some(files) = config.http.certificate.clone() else {
        return Ok(Some(match context.node.access.certificate() {
            Some(certificate) => Https::with_certificate(Arc::clone(certificate)),
            None => Https::self_signed(config.advertised.http.host())?,
        }));
    };
    let watched = WatchedFiles::new(vec![files.certificate.clone(), files.key.clone()]);
    let certificate = Arc::new(ServerCertificate::read(files)?);
    let changed = Arc::clone(&certificate);
    watched.watch(move || changed.reload().map_err(|error| error.to_string()))?;
    Ok(Some(Https::with_certificate(certificate)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn idle_clients_are_disconnected() {
        let https = Https::self_signed("n1").expect("made");
        for (https, code) in [(None, "404"), (Some(https), "400")] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
            let listener = listener.expect("a free port");
            let at = listener.local_addr().expect("bound");
            let request_timeout = Duration::from_millis(200);
            let port = Port {
                router: Router::new(),
                https,
                request_timeout,
            };
            tokio::spawn(port.accept(listener, 2));
            let mut silent = Vec::new();
            for _ in 0..2 {
                silent.push(TcpStream::connect(at).await.expect("room"));
            }
            let mut client = TcpStream::connect(at).await.expect("the backlog");
            let request = b"GET / HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n";
            client.write_all(request).await.expect("sent");
            let mut answer = String::new();
            let answered = client.read_to_string(&mut answer);
            let answered = timeout(request_timeout * 20, answered).await;
            answered.expect("in time").expect("an answer");
            assert!(answer.starts_with(&format!("HTTP/1.1 {code}")), "{answer}");
        }
    }
}
