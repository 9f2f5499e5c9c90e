//! Forwards the byte stream of a process or socket between members over gRPC.

use pgha_proto::v1;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::rpc::ReplyStream;

pub const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of queued chunks.
pub const CHUNKS_IN_FLIGHT: usize = 16;

/// The stream sent to the other member.
pub type RemoteStream = ReplyStream<v1::RemoteBytes>;

pub fn bytes(data: Vec<u8>) -> v1::RemoteBytes {
    v1::RemoteBytes {
        data,
        ..v1::RemoteBytes::default()
    }
}

/// Sends chunks until the input ends or the receiver is dropped.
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
