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
    /// Whether the first ReadyForQuery was seen.
    ready: bool,
    state: u8,
}

impl Visibility {
    /// An unencrypted session, given the bytes that followed its startup message.
    pub(crate) fn plain(extra: &[u8]) -> Self {
        let mut plain = Self::Plain(ProtocolState {
            from_client: Frames::default(),
            from_server: Frames::default(),
            unanswered: 1,
            ready: false,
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

    /// Scans bytes from the server. If PostgreSQL is about to report success for a commit that no
    /// standby confirmed, returns how much of `chunk` the client may receive.
    pub(super) fn scan_server(&mut self, chunk: &[u8]) -> Option<usize> {
        let Self::Plain(ProtocolState {
            from_server,
            unanswered,
            ready,
            state,
            ..
        }) = self
        else {
            return None;
        };
        let framed = from_server.scan(chunk, |kind, content| {
            if kind == READY_FOR_QUERY {
                *unanswered = unanswered.saturating_sub(1);
                *ready = true;
                *state = content;
            }
        });
        match framed {
            Ok(after) => after.map(|after| chunk.len() - after.len()),
            Err(_) => {
                *self = Self::Hidden;
                None
            }
        }
    }

    /// Whether the session is known to be logged in.
    pub(super) fn is_ready(&self) -> bool {
        match self {
            Self::Hidden => false,
            Self::Plain(view) => view.ready,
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

/// NoticeResponse, of which PostgreSQL sends few.
const NOTICE: u8 = b'N';
/// Only this much of a notice is inspected. The source location fields come last, but the relevant
/// notice is short.
const NOTICE_BYTES_MAX: usize = 8 * 1024;
/// The `R` field (manual, 55.8) of the warning that a wait for standbys was cancelled, after which
/// PostgreSQL still reports the commit as successful. Matches the routine's name because the text
/// may be translated.
const CANCELLED_WAIT: &[u8] = b"\0RSyncRepWaitForLSN\0";

/// Tracks message boundaries in a PostgreSQL protocol stream (manual, 55.1.1) across chunks of any
/// size, without buffering the messages.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// The content of the present message, if that is a notice.
    notice: Option<Vec<u8>>,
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
    /// that begins in `chunk`. Stops after a notice that a wait for standbys was cancelled, and
    /// returns what follows it.
    pub(super) fn scan<'a>(
        &mut self,
        mut chunk: &'a [u8],
        mut found: impl FnMut(u8, u8),
    ) -> Result<Option<&'a [u8]>, NotFramed> {
        loop {
            let skipped = (self.skip as usize).min(chunk.len());
            self.skip -= skipped as u32;
            let (content, rest) = chunk.split_at(skipped);
            chunk = rest;
            if self.notice.is_some() && self.was_wait_cancelled(content) {
                return Ok(Some(chunk));
            }
            let Some((&first, _)) = chunk.split_first() else {
                return Ok(None);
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
                return Ok(None);
            }
            self.partial_bytes = 0;
            self.skip = self.content_left(needed)?;
            let content = if needed > HEADER_BYTES {
                self.partial[HEADER_BYTES]
            } else {
                0
            };
            if kind == NOTICE {
                self.notice = Some(Vec::new());
            }
            found(kind, content);
        }
    }

    /// Buffers the next part of a notice, and checks the notice once it is complete.
    fn was_wait_cancelled(&mut self, content: &[u8]) -> bool {
        let is_complete = self.skip == 0;
        let Some(notice) = &mut self.notice else {
            return false;
        };
        let capacity = NOTICE_BYTES_MAX.saturating_sub(notice.len());
        notice.extend_from_slice(&content[..content.len().min(capacity)]);
        if !is_complete {
            return false;
        }
        let notice = self.notice.take().unwrap_or_default();
        let mut windows = notice.windows(CANCELLED_WAIT.len());
        windows.any(|window| window == CANCELLED_WAIT)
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
