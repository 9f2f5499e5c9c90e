//! What the relay can see of a session: whether it is between transactions.

/// The ReadyForQuery status for "not in a transaction block".
const IDLE: u8 = b'I';

/// Whether the relay can see into a session.
pub(crate) enum Visibility {
    /// Encrypted, or not the protocol.
    Hidden,
    /// Plain.
    Plain(ProtocolState),
}

/// Counts requests against answers.
pub(crate) struct ProtocolState {
    from_client: Frames,
    from_server: Frames,
    /// Messages that ReadyForQuery has still to answer. The startup message is the first.
    ///
    /// The count may stay too high (after a Sync that PostgreSQL ignores during COPY), never too
    /// low. If it is too high, the session counts as busy, and ends when PostgreSQL stops.
    unanswered: u32,
    state: u8,
}

impl Visibility {
    /// An unencrypted session, given the bytes that followed its startup message.
    pub(crate) fn plain(extra: &[u8]) -> Self {
        let mut plain = Self::Plain(ProtocolState {
            from_client: Frames::default(),
            from_server: Frames::default(),
            unanswered: 1,
            state: 0,
        });
        plain.scan_client(extra);
        plain
    }

    pub(super) fn scan_client(&mut self, chunk: &[u8]) {
        let Self::Plain(ProtocolState {
            from_client,
            unanswered,
            state,
            ..
        }) = self
        else {
            return;
        };
        let framed = from_client.scan(chunk, |kind, _| {
            // Whatever the message is, the session is not idle before the next ReadyForQuery.
            *state = 0;
            // Query, Sync, FunctionCall.
            if matches!(kind, b'Q' | b'S' | b'F') {
                *unanswered = unanswered.saturating_add(1);
            }
        });
        if framed.is_err() {
            *self = Self::Hidden;
        }
    }

    pub(super) fn scan_server(&mut self, chunk: &[u8]) {
        let Self::Plain(ProtocolState {
            from_server,
            unanswered,
            state,
            ..
        }) = self
        else {
            return;
        };
        let framed = from_server.scan(chunk, |kind, content| {
            if kind == READY_FOR_QUERY {
                *unanswered = unanswered.saturating_sub(1);
                *state = content;
            }
        });
        if framed.is_err() {
            *self = Self::Hidden;
        }
    }

    /// Whether everything was answered, outside of a transaction, and no message is incomplete.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Self::Hidden => false,
            Self::Plain(view) => {
                view.unanswered == 0
                    && view.state == IDLE
                    && view.from_client.is_at_boundary()
                    && view.from_server.is_at_boundary()
            }
        }
    }
}

/// Type byte and length.
const HEADER_BYTES: usize = 5;
/// The length counts itself.
const LENGTH_BYTES: u32 = 4;
/// ReadyForQuery, the one message whose content matters: a byte with the transaction's state.
pub(super) const READY_FOR_QUERY: u8 = b'Z';

/// Tracks message boundaries in a PostgreSQL protocol stream (manual, 55.1.1) across chunks of any
/// size, without buffering the messages.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// A header, or a header and one byte of ReadyForQuery, that is not complete.
    partial: [u8; HEADER_BYTES + 1],
    partial_bytes: u8,
    /// Bytes that are left of the present message.
    skip: u32,
}

/// A length that no message has: this is not the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NotFramed;

impl Frames {
    /// Calls `found` with type and first content byte (zero but for ReadyForQuery) of each message
    /// that begins in `chunk`.
    pub(super) fn scan(
        &mut self,
        mut chunk: &[u8],
        mut found: impl FnMut(u8, u8),
    ) -> Result<(), NotFramed> {
        loop {
            let skipped = (self.skip as usize).min(chunk.len());
            self.skip -= skipped as u32;
            chunk = &chunk[skipped..];
            let Some((&first, _)) = chunk.split_first() else {
                return Ok(());
            };
            let kind = if self.partial_bytes == 0 {
                first
            } else {
                self.partial[0]
            };
            let needed = HEADER_BYTES + usize::from(kind == READY_FOR_QUERY);
            let have = usize::from(self.partial_bytes);
            let taken = (needed - have).min(chunk.len());
            self.partial[have..have + taken].copy_from_slice(&chunk[..taken]);
            chunk = &chunk[taken..];
            if have + taken < needed {
                self.partial_bytes = (have + taken) as u8;
                return Ok(());
            }
            self.partial_bytes = 0;
            self.skip = self.content_left(needed)?;
            let content = if needed > HEADER_BYTES {
                self.partial[HEADER_BYTES]
            } else {
                0
            };
            found(kind, content);
        }
    }

    /// Whether the stream is between two messages.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.skip == 0 && self.partial_bytes == 0
    }

    fn content_left(&self, read: usize) -> Result<u32, NotFramed> {
        let [_, a, b, c, d, _] = self.partial;
        let content_read = (read - HEADER_BYTES) as u32;
        u32::from_be_bytes([a, b, c, d])
            .checked_sub(LENGTH_BYTES + content_read)
            .ok_or(NotFramed)
    }
}
