//! Builds and splits protocol messages, independently of the code under test.

pub(crate) fn message(tag: u8, body: impl AsRef<[u8]>) -> Vec<u8> {
    let length = body.as_ref().len() as u32 + 4;
    [&[tag][..], &length.to_be_bytes(), body.as_ref()].concat()
}

pub(crate) fn startup() -> Vec<u8> {
    let body =
        "\0\x03\0\0user\0app\0database\0postgres\0app.tenant\x000\0application_name\x000\0\0";
    message(0, body).split_off(1)
}

/// Parse, Bind, Describe and Execute of the unnamed statement and portal.
pub(crate) fn extended(sql: &[u8]) -> [Vec<u8>; 4] {
    [
        message(b'P', [b"\0", sql, b"\0\0\0"].concat()),
        message(b'B', [0; 8]),
        message(b'D', "P\0"),
        message(b'E', [0; 5]),
    ]
}

/// A length-prefixed value.
pub(crate) fn value(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// The error that a fast shutdown sends.
pub(crate) fn shutdown_error() -> Vec<u8> {
    message(b'E', "VFATAL\0C57P01\0RProcessInterrupts\0\0")
}

/// The total size of the message that `bytes` start with, if its header is complete.
pub(crate) fn size(bytes: &[u8]) -> Option<usize> {
    // A StartupMessage has no tag.
    let at = usize::from(*bytes.first()? != 0 || !bytes.starts_with(&startup()));
    let length = u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?) as usize;
    assert!(length >= 4, "invalid message length");
    Some(at + length)
}

/// The first message, if it is complete.
pub(crate) fn first(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(..size(bytes)?)
}
