//! Carries the bytes of a program or of a socket in a gRPC stream between members.

use pgha_proto::v1;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::rpc::ReplyStream;

pub const CHUNK_BYTES: usize = 64 << 10;
/// Chunks on their way.
pub const CHUNKS: usize = 16;

/// What the other member hears.
pub type RemoteStream = ReplyStream<v1::RemoteBytes>;

pub fn bytes(data: Vec<u8>) -> v1::RemoteBytes {
    v1::RemoteBytes {
        data,
        ..v1::RemoteBytes::default()
    }
}

/// Ends with what is read, or when the receiver is gone.
pub async fn send<T>(
    mut from: impl AsyncRead + Unpin,
    to: &mpsc::Sender<T>,
    message: impl Fn(Vec<u8>) -> T,
) {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(length) = from.read(&mut chunk).await {
        if length == 0 || to.send(message(chunk[..length].to_vec())).await.is_err() {
            return;
        }
    }
}

pub async fn receive(mut from: Streaming<v1::RemoteBytes>, mut to: impl AsyncWrite + Unpin) {
    while let Ok(Some(message)) = from.message().await {
        if to.write_all(&message.data).await.is_err() {
            return;
        }
    }
    let _ = to.shutdown().await;
}
