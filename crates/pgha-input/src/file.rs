//! Size-limited file reads. Errors include neither the path nor the content.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use pgha_core::Secret;
use pgha_core::settings::format_size;
use zeroize::Zeroizing;

/// The limit for configuration files and CA bundles.
pub const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// The limit for passwords, keys and tokens.
pub const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Reads a file of at most `max` bytes.
pub fn read_bytes(path: &Path, max: u64) -> io::Result<Vec<u8>> {
    read_limited(File::open(path)?, max)
}

/// Reads a text file of at most `max` bytes, like [`read_text_from`].
pub fn read_text(path: &Path, max: u64) -> io::Result<String> {
    read_text_from(File::open(path)?, max)
}

/// Reads UTF-8 or UTF-16, removes a byte order mark, and converts line endings to LF.
pub fn read_text_from(input: impl Read, max: u64) -> io::Result<String> {
    let bytes = Zeroizing::new(read_limited(input, max)?);
    // UTF-16 without a byte order mark can pass as UTF-8 with NULs.
    let text = pgha_core::text::decode(&bytes).map(Zeroizing::new);
    let text = text.filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| invalid("invalid encoding: save the file as UTF-8"))?;
    Ok(Zeroizing::new(text.replace("\r\n", "\n")).replace('\r', "\n"))
}

/// Reads a file with one line, which may be empty. Ignores blank lines and trailing white space,
/// which editors do not show.
pub fn read_value(path: &Path) -> io::Result<Secret> {
    let text = Zeroizing::new(read_text(path, SECRET_BYTES_MAX)?);
    let mut lines = text.lines().map(str::trim_end).filter(|it| !it.is_empty());
    let value = Secret::new(lines.next().unwrap_or_default().to_owned());
    match lines.next() {
        Some(_) => Err(invalid("file has more than one line")),
        None => Ok(value),
    }
}

/// Reads a password file.
pub fn read_password(path: &Path) -> io::Result<Secret> {
    password(read_value(path)?.expose()).map_err(invalid)
}

/// Validates a password. Ignores a final line ending, which variables filled from files often have.
pub fn password(text: &str) -> Result<Secret, String> {
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err("the password is empty".to_owned()),
        text if text.contains(|c: char| c.is_control() && c != '\t') => {
            Err("the password contains control characters; expected one line of text".to_owned())
        }
        text => Ok(Secret::new(text.to_owned())),
    }
}

fn read_limited(input: impl Read, max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max {
        let max = format_size(max);
        let message = format!("file exceeds the size limit of {max}");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Secret> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        read_password(file.path())
    }

    #[test]
    fn a_password_is_the_same_from_every_editor() {
        for bytes in [
            &b"n \xc3\xbc"[..],
            b"\nn \xc3\xbc \t\r\n\r\n",
            b"\xef\xbb\xbfn \xc3\xbc\r",
            b"\xff\xfen\0 \0\xfc\0",
            b"\xfe\xff\0n\0 \0\xfc",
        ] {
            assert_eq!(read(bytes).unwrap().expose(), "n ü", "{bytes:?}");
        }
    }

    #[test]
    fn an_ambiguous_password_file_is_rejected() {
        for (bytes, expected) in [
            (&b"n\xfc"[..], "save the file as UTF-8"),
            (b"\xff\xfen", "save the file as UTF-8"),
            (b"a\0b\0", "save the file as UTF-8"),
            (b"new\nold\n", "more than one line"),
            (b" \n", "empty"),
            (b"a\x1a", "control characters"),
        ] {
            let error = read(bytes).unwrap_err().to_string();
            assert!(error.contains(expected), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn reading_stops_at_the_limit() {
        assert!(read(&vec![b'x'; 64 << 10]).is_ok());
        let error = read_password(Path::new("/dev/zero")).unwrap_err();
        assert!(error.to_string().contains("limit of 64KiB"), "{error}");
    }
}
