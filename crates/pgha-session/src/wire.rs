//! Message framing (PostgreSQL manual, "Message Formats"). Text stays in bytes, because sessions
//! may use any client encoding.

use bytes::{Buf as _, BufMut as _, BytesMut};

/// A longer statement is forwarded without being analyzed.
pub(crate) const STATEMENT_BYTES_MAX: usize = 16 << 20;
/// A longer message of another type is forwarded in pieces.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// No more input is read while this much waits in a buffer.
pub(crate) const BUFFER_BYTES: usize = 64 << 10;
/// The size of PostgreSQL's send buffer.
pub(crate) const SERVER_BUFFER_BYTES: usize = 8192;
const HEADER_BYTES: usize = 5;

/// The peer does not speak the protocol.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Malformed;

/// A message, or the beginning of one that is too long to buffer.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    /// Includes the header.
    pub(crate) bytes: &'a [u8],
    /// How many bytes have yet to arrive.
    pub(crate) missing: usize,
}

impl<'a> Message<'a> {
    pub(crate) const fn tag(self) -> u8 {
        self.bytes[0]
    }

    pub(crate) fn body(self) -> Fields<'a> {
        Fields(&self.bytes[HEADER_BYTES..])
    }

    /// A field of an ErrorResponse or NoticeResponse; empty if it is absent.
    pub(crate) fn field(self, kind: u8) -> &'a [u8] {
        let mut fields = self.body().0.split(|byte| *byte == 0);
        fields
            .find_map(|it| it.strip_prefix(&[kind]))
            .unwrap_or_default()
    }

    pub(crate) fn error_text(self) -> String {
        String::from_utf8_lossy(self.field(b'M')).into_owned()
    }
}

/// Reads the fields of a message. Missing fields are empty or zero: the receiver rejects a
/// malformed message itself.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }

    pub(crate) fn string(&mut self) -> &'a [u8] {
        let text = self.take(self.0.iter().position(|it| *it == 0).unwrap_or(usize::MAX));
        self.take(1);
        text
    }

    pub(crate) fn byte(&mut self) -> u8 {
        self.take(1).first().copied().unwrap_or(0)
    }

    pub(crate) fn count(&mut self) -> usize {
        self.take(2).try_into().map_or(0, u16::from_be_bytes).into()
    }

    pub(crate) fn int(&mut self) -> i32 {
        self.take(4).try_into().map_or(0, i32::from_be_bytes)
    }

    /// A length-prefixed value; `None` for NULL.
    pub(crate) fn value(&mut self) -> Option<&'a [u8]> {
        let length = self.int().try_into().ok()?;
        Some(self.take(length))
    }
}

/// Decodes a 64-bit value in binary format.
pub(crate) fn number(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}

/// Splits a byte stream into messages.
#[derive(Default)]
pub(crate) struct Reader {
    buffer: BytesMut,
    /// What is left of a message whose beginning was consumed.
    rest: usize,
    forwards_rest: bool,
}

impl Reader {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Puts whole messages back in front of the unread ones.
    pub(crate) fn unread(&mut self, messages: &[u8]) {
        let later = std::mem::replace(&mut self.buffer, messages.into());
        self.push(&later);
    }

    pub(crate) fn peek(&self) -> Result<Option<Message<'_>>, Malformed> {
        if self.rest > 0 || self.buffer.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = usize::try_from(Fields(&self.buffer[1..]).int()).unwrap_or(0) + 1;
        if length < HEADER_BYTES {
            return Err(Malformed);
        }
        let limit = match self.buffer[0] {
            b'Q' | b'P' => STATEMENT_BYTES_MAX,
            _ => MESSAGE_BYTES_MAX,
        };
        let size = if length > limit { BUFFER_BYTES } else { length };
        let missing = length - size;
        Ok(self
            .buffer
            .get(..size)
            .map(|bytes| Message { bytes, missing }))
    }

    /// Removes the message that [`Self::peek`] returns.
    pub(crate) fn consume(&mut self, was_forwarded: bool) {
        if let Ok(Some(Message { bytes, missing })) = self.peek() {
            let size = bytes.len();
            (self.rest, self.forwards_rest) = (missing, was_forwarded);
            advance(&mut self.buffer, size);
        }
    }

    /// Forwards or discards more of a long message, like its beginning.
    pub(crate) fn continue_message(&mut self, to: &mut Writer) {
        let size = self.rest.min(self.buffer.len());
        if self.forwards_rest {
            to.raw(&self.buffer[..size]);
        }
        self.rest -= size;
        advance(&mut self.buffer, size);
    }

    /// Whether the receiver has only part of a message.
    pub(crate) const fn is_forwarding(&self) -> bool {
        self.rest > 0 && self.forwards_rest
    }

    pub(crate) const fn discard_rest(&mut self) {
        self.forwards_rest = false;
    }

    pub(crate) fn forward_all(&mut self, to: &mut Writer) {
        to.raw(&std::mem::take(&mut self.buffer));
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.buffer
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Whether the unread messages are exactly one request of a client.
    pub(crate) fn has_one_request(&self) -> bool {
        let mut rest = Fields(self.buffer.get(self.rest..).unwrap_or_default());
        while !rest.0.is_empty() {
            let (tag, length) = (rest.byte(), usize::try_from(rest.int()).unwrap_or(0));
            rest.take(length.saturating_sub(4));
            if matches!(tag, b'Q' | b'F' | b'S')
                || (tag == b'H' && rest.0.is_empty() && self.buffer[0] == b'P')
            {
                return rest.0.is_empty();
            }
        }
        false
    }

    pub(crate) fn wants_more(&self) -> bool {
        self.buffer.len() < BUFFER_BYTES || (self.rest == 0 && matches!(self.peek(), Ok(None)))
    }
}

/// Frees an emptied buffer, so that idle sessions hold none.
fn advance(buffer: &mut BytesMut, count: usize) {
    match count < buffer.len() {
        true => buffer.advance(count),
        false => *buffer = BytesMut::new(),
    }
}

/// The bytes that wait to be sent.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) client: Writer,
    pub(crate) server: Writer,
}

/// The name of the proxy's own statement and portal. The unnamed ones belong to the client.
pub(crate) const OWN_NAME: &[u8] = b"pgha proxy";

/// Builds messages.
#[derive(Default)]
pub(crate) struct Writer(BytesMut);

impl Writer {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn advance(&mut self, count: usize) {
        advance(&mut self.0, count);
    }

    pub(crate) fn split_off(&mut self, start: usize) -> Vec<u8> {
        let rest = self.0[start..].to_vec();
        self.0.truncate(start);
        rest
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= BUFFER_BYTES
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        if self.0.capacity() == 0 && !bytes.is_empty() {
            // Enough for a typical response without growing.
            self.0.reserve(512);
        }
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn message(&mut self, tag: u8, parts: &[&[u8]]) {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        self.raw(&[tag]);
        self.0.put_u32(length as u32 + 4);
        for part in parts {
            self.raw(part);
        }
    }

    pub(crate) fn error(&mut self, severity: &str, code: &str, text: &str, detail: &str) {
        let fields = [
            (b'S', severity),
            (b'V', severity),
            (b'C', code),
            (b'M', text),
            (b'D', detail),
        ];
        let mut body = Vec::new();
        for (kind, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
            body.push(kind);
            body.extend(value.bytes().filter(|byte| *byte != 0));
            body.push(0);
        }
        self.message(b'E', &[&body, b"\0"]);
    }

    pub(crate) fn close_statement(&mut self, name: &[u8]) {
        self.message(b'C', &[b"S", name, b"\0"]);
    }

    /// Runs a statement with text parameters and binary results. The responses are those in
    /// [`EXECUTE_RESPONSES`].
    pub(crate) fn execute(&mut self, sql: &[u8], parameters: &[&[u8]]) {
        // An error may have skipped the last Close.
        self.close_statement(OWN_NAME);
        self.message(b'P', &[OWN_NAME, b"\0", sql, b"\0\0\0"]);
        let values = text_values(parameters);
        self.message(
            b'B',
            &[OWN_NAME, b"\0", OWN_NAME, b"\0", &values, &[0, 1, 0, 1]],
        );
        self.message(b'E', &[OWN_NAME, &[0; 5]]);
        self.message(b'C', &[b"P", OWN_NAME, b"\0"]);
        self.close_statement(OWN_NAME);
    }

    /// Calls a function through the fast-path interface, which needs no planning and leaves the
    /// query in `pg_stat_activity` unchanged. Like Sync, it ends an implicit transaction.
    pub(crate) fn call(&mut self, function: Builtin, arguments: &[&[u8]]) {
        let oid = (function as u32).to_be_bytes();
        self.message(b'F', &[&oid, &text_values(arguments), &[0, 1]]);
    }
}

/// The message that completes each step of [`Writer::execute`].
pub(crate) const EXECUTE_RESPONSES: [u8; 6] = *b"312C33";

fn text_values(values: &[&[u8]]) -> Vec<u8> {
    let mut bytes = vec![0, 0];
    bytes.put_u16(values.len() as u16);
    for value in values {
        bytes.put_u32(value.len() as u32);
        bytes.put_slice(value);
    }
    bytes
}

/// Built-in functions by OID. These OIDs are assigned by hand and never change.
#[derive(Clone, Copy)]
pub(crate) enum Builtin {
    CurrentSetting = 2077,
    PostmasterStartTime = 2560,
    IsInRecovery = 3810,
    LastWalReplayLsn = 3821,
    CurrentXactIdIfAssigned = 5060,
    XactStatus = 5066,
}
