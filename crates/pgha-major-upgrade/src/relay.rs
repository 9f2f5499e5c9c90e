//! Relays the messages of a tunnel's connections. For logical replication it records what the
//! subscriber confirms, and can stop the subscriber at an exact position.

use std::collections::BTreeMap;
use std::io;
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::Lsn;
use pgha_node::rpc::tunnel::{CHUNK_BYTES, bytes};
use pgha_proto::v1;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{mpsc, watch};

use crate::sql::GeneratedColumns;
use crate::stream::{self, ColumnFilter};

/// The logical replication streams of one tunnel, by slot. Their state outlives a connection.
#[derive(Default)]
pub(crate) struct Streams(Mutex<BTreeMap<String, Stream>>);

#[derive(Default)]
struct Stream {
    /// The subscriber has flushed every commit before this position.
    confirmed: Lsn,
    /// No commit at or after this position is forwarded.
    limit: watch::Sender<Option<Lsn>>,
    generated: GeneratedColumns,
}

/// Withholds further transactions from a subscriber until this value is dropped.
pub(crate) struct Hold(watch::Sender<Option<Lsn>>);

impl Hold {
    pub(crate) fn forward_commits_before(&self, position: Lsn) {
        self.0.send_replace(Some(position));
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

impl Streams {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Stream>> {
        self.0.lock()
    }

    fn with<T>(&self, slot: &str, use_it: impl FnOnce(&mut Stream) -> T) -> T {
        use_it(self.lock().entry(slot.to_owned()).or_default())
    }

    /// The position before which the subscribers of all these slots have flushed every commit.
    /// Unlike the primary's slots, this is still available after the primary has stopped.
    pub(crate) fn confirmed(&self, slots: &[String]) -> Lsn {
        let each = slots.iter().map(|slot| self.with(slot, |it| it.confirmed));
        each.min().unwrap_or_default()
    }

    pub(crate) fn hold(&self, slot: &str) -> Hold {
        let hold = Hold(self.with(slot, |it| it.limit.clone()));
        hold.forward_commits_before(Lsn::ZERO);
        hold
    }

    /// Removes these generated columns from the slot's stream, on connections that start later.
    pub(crate) fn remove_columns(&self, slot: &str, generated: GeneratedColumns) {
        self.with(slot, |it| it.generated = generated);
    }
}

/// The relay of one connection.
pub(crate) struct Relay<'a> {
    streams: &'a Streams,
    slot: OnceLock<String>,
}

impl<'a> Relay<'a> {
    pub(crate) const fn new(streams: &'a Streams) -> Self {
        Self {
            streams,
            slot: OnceLock::new(),
        }
    }

    /// Forwards the client's messages.
    pub(crate) async fn forward_requests(
        &self,
        from: impl AsyncRead + Unpin,
        to: mpsc::Sender<v1::RemoteBytes>,
    ) -> anyhow::Result<()> {
        let mut from = BufReader::new(from);
        // The first message has no type before its length.
        let mut head = 4;
        loop {
            let mut message = vec![0; head];
            from.read_exact(&mut message).await?;
            let length = u32::from_be_bytes(message[head - 4..].try_into()?);
            let rest = u64::from(length.saturating_sub(4));
            (&mut from).take(rest).read_to_end(&mut message).await?;
            if let Some(slot) = stream::started_slot(&message) {
                self.slot.get_or_init(|| slot);
            }
            if let Some((slot, flushed)) = self.slot.get().zip(stream::flushed_position(&message)) {
                self.streams
                    .with(slot, |it| it.confirmed = it.confirmed.max(flushed));
            }
            head = 5;
            to.send(bytes(message)).await?;
        }
    }

    /// Forwards the server's messages.
    pub(crate) async fn forward_replies(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut input = Vec::with_capacity(CHUNK_BYTES);
        // A client reads each reply to its end before it starts replication, so the next bytes
        // begin a message.
        let (mut limit, mut filter) = loop {
            if from.read_buf(&mut input).await? == 0 {
                return Ok(());
            }
            if let Some(slot) = self.slot.get() {
                break self.streams.with(slot, |it| {
                    (
                        it.limit.subscribe(),
                        ColumnFilter::new(it.generated.clone()),
                    )
                });
            }
            to.write_all(&input).await?;
            input.clear();
        };
        loop {
            let (mut output, mut used) = (Vec::new(), 0);
            while let Some(message) = stream::first_message(&input[used..]) {
                used += message.len();
                let commit = stream::commit_position(message);
                while let Some(position) =
                    commit.and_then(|commit| limit.borrow_and_update().filter(|it| commit >= *it))
                {
                    output.extend(stream::keepalive(position));
                    to.write_all(&std::mem::take(&mut output)).await?;
                    limit.changed().await.map_err(io::Error::other)?;
                }
                output.extend_from_slice(filter.rewrite(message).as_deref().unwrap_or(message));
            }
            to.write_all(&output).await?;
            if used > 0 {
                // Also frees the memory of a large row.
                input = input.split_off(used);
            }
            input.reserve(CHUNK_BYTES);
            if from.read_buf(&mut input).await? == 0 {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::stream::{keepalive, message_of};

    #[test]
    fn a_held_subscriber_gets_exactly_the_commits_before_the_position() {
        let transaction = |commit: u64| {
            [
                message_of(&[&b"B"[..], &commit.to_be_bytes()].concat()),
                message_of(b"C"),
            ]
            .concat()
        };
        let (streams, sent) = (Streams::default(), [19, 20].map(transaction).concat());
        let (relay, hold) = (Relay::new(&streams), streams.hold("s"));
        relay.slot.get_or_init(|| "s".to_owned());
        let (to, mut subscriber) = tokio::io::duplex(CHUNK_BYTES);
        let mut relaying = pin!(relay.forward_replies(sent[..7].chain(&sent[7..]), to));
        let mut received = || {
            let mut all = Vec::new();
            let _pending = (
                relaying.as_mut().now_or_never(),
                subscriber.read_to_end(&mut all).now_or_never(),
            );
            all
        };
        assert_eq!(received(), keepalive(Lsn::ZERO));
        hold.forward_commits_before(Lsn(20));
        assert_eq!(received(), [transaction(19), keepalive(Lsn(20))].concat());
        drop(hold);
        assert_eq!(received(), transaction(20));
    }
}
