//! The HTTP/1.1 client for the health checks and metrics of members. The caller opens the stream,
//! and so chooses TLS and timeouts.

use std::io;

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

pub use hyper::{Method, StatusCode};

/// A connection for one request at a time. Dropping it closes the stream.
pub struct Connection {
    sender: SendRequest<Empty<Bytes>>,
    host: String,
    body_bytes_max: usize,
}

impl Connection {
    /// Starts HTTP on `stream`. A response body longer than `body_bytes_max` will be an error.
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        host: impl ToString,
        body_bytes_max: usize,
    ) -> io::Result<Self> {
        let (sender, driver) = handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        tokio::spawn(driver);
        Ok(Self {
            sender,
            host: host.to_string(),
            body_bytes_max,
        })
    }

    /// Sends a GET request, and returns the status and the body.
    pub async fn get(&mut self, path: &str) -> io::Result<(StatusCode, String)> {
        self.request(Method::GET, path).await
    }

    /// Sends a request without a body, and returns the status and the body of the response.
    pub async fn request(
        &mut self,
        method: Method,
        path: &str,
    ) -> io::Result<(StatusCode, String)> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.host)
            .body(Empty::new())
            .map_err(io::Error::other)?;
        self.sender.ready().await.map_err(io::Error::other)?;
        let response = self.sender.send_request(request).await;
        let (head, body) = response.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, self.body_bytes_max).collect().await;
        let body = body.map_err(io::Error::other)?.to_bytes();
        Ok((head.status, String::from_utf8_lossy(&body).into_owned()))
    }
}
