//! Messages on a byte stream: four bytes of length, big endian, then JSON.
//!
//! A guard outlives upgrades of its sidecar, so both ends receive messages from other versions.
//! Ignore unknown fields, and reply to unknown messages. Do not close the connection over one: the
//! guard would take that for its sidecar's death.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Far more than any message takes: a longer one does not come from pgha.
const FRAME_BYTES_MAX: usize = 1 << 20;
const LENGTH_BYTES: usize = 4;

/// The bytes of a message, length first.
pub(crate) fn encode<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let body = serde_json::to_vec(message)?;
    let length = u32::try_from(body.len())
        .ok()
        .filter(|_| body.len() <= FRAME_BYTES_MAX)
        .ok_or_else(|| too_long(body.len()))?;
    let mut frame = Vec::with_capacity(LENGTH_BYTES + body.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&body);
    Ok(frame)
}

/// The name of a message, if it has one. Nothing else is kept, as the message may hold secrets.
fn name_of(message: &Value) -> String {
    /// Real names are short; longer ones are truncated.
    const CHARS_MAX: usize = 40;
    let name = match message {
        Value::String(name) => Some(name),
        Value::Object(fields) => fields.keys().next(),
        _ => None,
    };
    let name = name.map_or("an unnamed message", String::as_str);
    name.chars().take(CHARS_MAX).collect()
}

/// Splits incoming bytes into messages.
#[derive(Default)]
pub(crate) struct FrameReader {
    bytes: Vec<u8>,
}

impl FrameReader {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The next complete message, or only its name if this version cannot decode it. Bytes that
    /// cannot be a message are an error.
    pub(crate) fn next<T: DeserializeOwned>(&mut self) -> io::Result<Option<Result<T, String>>> {
        let Some(head) = self.bytes.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*head) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(too_long(length));
        }
        let end = LENGTH_BYTES + length;
        let Some(body) = self.bytes.get(LENGTH_BYTES..end) else {
            return Ok(None);
        };
        let message = match serde_json::from_slice(body) {
            Ok(message) => Ok(message),
            Err(_) => Err(name_of(&serde_json::from_slice(body)?)),
        };
        self.bytes.drain(..end);
        Ok(Some(message))
    }
}

fn too_long(length: usize) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("message of {length} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_any_split() {
        let mut bytes = encode(&"first").expect("fits");
        bytes.extend(encode(&"second").expect("fits"));
        for cut in 0..=bytes.len() {
            let mut reader = FrameReader::default();
            let mut seen: Vec<String> = Vec::new();
            for part in [&bytes[..cut], &bytes[cut..]] {
                reader.push(part);
                while let Some(message) = reader.next().expect("well formed") {
                    seen.push(message.expect("a text"));
                }
            }
            assert_eq!(seen, ["first", "second"], "cut at {cut}");
        }
    }

    #[test]
    fn unknown_message_is_skipped() {
        let mut reader = FrameReader::default();
        let unknown = serde_json::json!({"stand_guard": {"secret": "hidden"}});
        reader.push(&encode(&unknown).expect("fits"));
        reader.push(&encode(&"x".repeat(100)).expect("fits"));
        reader.push(&encode(&7).expect("fits"));
        let unread = reader.next::<u32>().expect("well formed").expect("whole");
        assert_eq!(unread.expect_err("unknown"), "stand_guard");
        let unread = reader.next::<u32>().expect("well formed").expect("whole");
        assert_eq!(unread.expect_err("unknown"), "x".repeat(40));
        assert_eq!(reader.next().expect("well formed"), Some(Ok(7)));
    }

    #[test]
    fn refuses_oversized_or_non_json_frames() {
        let mut reader = FrameReader::default();
        reader.push(&u32::MAX.to_be_bytes());
        assert!(reader.next::<String>().is_err());
        let mut reader = FrameReader::default();
        reader.push(&[0, 0, 0, 1, b'{']);
        assert!(reader.next::<String>().is_err());
        assert!(encode(&"x".repeat(FRAME_BYTES_MAX)).is_err());
    }
}
