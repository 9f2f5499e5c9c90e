//! A minimal client of the wire protocol.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::with_timeout;

/// A message with its header.
pub(crate) fn message(kind: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.extend_from_slice(&((4 + content.len()) as u32).to_be_bytes());
    bytes.extend_from_slice(content);
    bytes
}

/// A packet without a type byte.
pub(crate) fn packet(code: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = ((8 + content.len()) as u32).to_be_bytes().to_vec();
    bytes.extend_from_slice(&code.to_be_bytes());
    bytes.extend_from_slice(content);
    bytes
}

pub(crate) fn startup() -> Vec<u8> {
    packet(196_608, b"user\0app\0\0")
}

pub(crate) const SSL: u32 = 80_877_103;
pub(crate) const GSSAPI: u32 = 80_877_104;

pub(crate) struct Client {
    pub(crate) stream: TcpStream,
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self {
            stream: with_timeout(TcpStream::connect(address)).await.unwrap(),
        }
    }

    /// Connects and sends the startup message.
    pub(crate) async fn begin_login(address: SocketAddr) -> Self {
        let mut client = Self::connect(address).await;
        client.send(&startup()).await;
        client
    }

    /// Connects from an address of its own and logs in.
    pub(crate) async fn login_from(number: u8, address: SocketAddr) -> Self {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 1, number], 0).into()).unwrap();
        let mut client = Self {
            stream: with_timeout(socket.connect(address)).await.unwrap(),
        };
        client.send(&startup()).await;
        client.expect_login().await;
        client
    }

    /// Connects and logs in.
    pub(crate) async fn login(address: SocketAddr) -> Self {
        let mut client = Self::begin_login(address).await;
        client.expect_login().await;
        client
    }

    pub(crate) async fn expect_login(&mut self) {
        assert_eq!(self.message().await.0, b'R');
        assert_eq!(self.message().await, (b'Z', b"I".to_vec()));
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        with_timeout(self.stream.write_all(bytes)).await.unwrap();
    }

    /// Asks for encryption by TLS or GSSAPI, and returns the answer.
    pub(crate) async fn request_encryption(&mut self, request: u32) -> u8 {
        self.send(&packet(request, &[])).await;
        with_timeout(self.stream.read_u8()).await.unwrap()
    }

    pub(crate) async fn cancel(&mut self, key: &[u8; 8]) {
        self.send(&packet(80_877_102, key)).await;
    }

    pub(crate) async fn message(&mut self) -> (u8, Vec<u8>) {
        with_timeout(self.read_message()).await.unwrap()
    }

    async fn read_message(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let kind = self.stream.read_u8().await?;
        let length = self.stream.read_u32().await? as usize;
        let mut content = vec![0; length - 4];
        self.stream.read_exact(&mut content).await?;
        Ok((kind, content))
    }

    /// Sends a query that the server answers with its text.
    pub(crate) async fn query(&mut self, text: &str) -> String {
        self.send(&message(b'Q', text.as_bytes())).await;
        let (kind, content) = self.message().await;
        assert_eq!(kind, b'D');
        assert_eq!(self.message().await.0, b'Z');
        String::from_utf8(content).unwrap()
    }

    /// The fields of an ErrorResponse, as text.
    pub(crate) async fn error(&mut self) -> String {
        let (kind, content) = self.message().await;
        assert_eq!(kind, b'E', "{}", String::from_utf8_lossy(&content));
        String::from_utf8(content).unwrap()
    }

    /// Asserts that the next message is an ErrorResponse containing all the given strings.
    pub(crate) async fn expect_error(&mut self, words: &[&str]) {
        let error = self.error().await;
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    }

    /// Reads the remaining bytes. The result is `Ok` for a clean close.
    pub(crate) async fn read_to_end(&mut self) -> (Vec<u8>, io::Result<()>) {
        let mut bytes = Vec::new();
        let end = with_timeout(self.stream.read_to_end(&mut bytes)).await;
        (bytes, end.map(|_| ()))
    }

    /// Asserts that the peer closes cleanly without sending anything.
    pub(crate) async fn expect_close(&mut self) {
        let (bytes, end) = self.read_to_end().await;
        assert_eq!(bytes, b"");
        assert!(end.is_ok(), "{end:?}");
    }

    /// Asserts that the peer resets the connection without sending anything.
    pub(crate) async fn expect_reset(&mut self) {
        let (bytes, end) = self.read_to_end().await;
        assert_eq!(String::from_utf8_lossy(&bytes), "");
        assert_eq!(end.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
