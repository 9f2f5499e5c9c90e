//! The store's record format. It has a version and a checksum over key and content, which detects
//! both flipped bits and a record stored under the wrong key.

use serde::Serialize;
use serde::de::DeserializeOwned;

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 5;

/// Far more than any command takes; a larger command is refused where it is proposed.
pub(crate) const RECORD_BYTES_MAX: usize = 64 * 1024;

/// Why a record cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("record `{key}` {fault}")]
pub struct RecordError {
    key: String,
    pub(super) fault: Fault,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    /// Shorter than the header.
    #[error("has only {0} bytes")]
    Short(usize),
    /// The record is intact but was written by a newer version.
    #[error("has format {0}, but this binary supports format {FORMAT}")]
    Format(u8),
    #[error("has a checksum mismatch: stored {found:08x}, computed {computed:08x}")]
    Checksum { found: u32, computed: u32 },
    /// The checksum matches, but the content cannot be parsed.
    #[error("could not be parsed: {0}")]
    Content(String),
    #[error("is too large: {0} bytes, maximum {RECORD_BYTES_MAX}")]
    Large(usize),
}

/// The bytes to store `content` under `key`.
pub(crate) fn encode<T: Serialize>(key: &[u8], content: &T) -> Result<Vec<u8>, RecordError> {
    let refused = |fault| RecordError::new(key, fault);
    let body = serde_json::to_vec(content);
    let body = body.map_err(|error| refused(Fault::Content(error.to_string())))?;
    if body.len() + HEADER_BYTES > RECORD_BYTES_MAX {
        return Err(refused(Fault::Large(body.len())));
    }
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.push(FORMAT);
    bytes.extend(checksum(FORMAT, key, &body).to_le_bytes());
    bytes.extend(body);
    Ok(bytes)
}

/// Verifies and decodes the record stored under `key`.
pub(crate) fn decode<T: DeserializeOwned>(key: &[u8], bytes: &[u8]) -> Result<T, RecordError> {
    let refused = |fault| RecordError::new(key, fault);
    let Some((head, body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Err(refused(Fault::Short(bytes.len())));
    };
    let [format, crc @ ..] = *head;
    let (found, computed) = (u32::from_le_bytes(crc), checksum(format, key, body));
    if found != computed {
        return Err(refused(Fault::Checksum { found, computed }));
    }
    if format != FORMAT {
        return Err(refused(Fault::Format(format)));
    }
    serde_json::from_slice(body).map_err(|error| refused(Fault::Content(error.to_string())))
}

impl RecordError {
    fn new(key: &[u8], fault: Fault) -> Self {
        let key = describe_key(key);
        Self { key, fault }
    }

    /// Returns true if the record is intact but only a newer version can parse it.
    pub(crate) const fn is_newer(&self) -> bool {
        matches!(self.fault, Fault::Format(_) | Fault::Content(_))
    }
}

/// A key in readable form: `head`, `e42`.
pub(crate) fn describe_key(key: &[u8]) -> String {
    match key {
        [b'e', index @ ..] => <[u8; 8]>::try_from(index).map_or_else(
            |_| format!("{key:02x?}"),
            |index| format!("e{}", u64::from_be_bytes(index)),
        ),
        _ => String::from_utf8_lossy(key).into_owned(),
    }
}

fn checksum(format: u8, key: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[format]);
    hasher.update(key);
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
pub(super) mod tests;
