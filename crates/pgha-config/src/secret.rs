//! Secrets, given inline (in a variable or the configuration file) or in a separate file.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use pgha_core::Secret;
use pgha_tls::{Secrets, read_private};

use crate::error::ConfigError;
use crate::resolver::Resolver;

const CLUSTER: &str = "secret";
const CLUSTER_FILE: &str = "secret_file";
const PASSWORD: &str = "postgres.superuser_password";
pub(crate) const PASSWORD_FILE: &str = "postgres.superuser_password_file";

/// The cluster's secrets, and the file that they are from.
pub(crate) fn cluster_secrets(
    resolver: &mut Resolver,
) -> Result<(Option<Secrets>, Option<PathBuf>), ConfigError> {
    // Reject it here, as every later message about the file would print the secret.
    if resolver.text(CLUSTER_FILE).is_some_and(is_secret) {
        let what = "expected a file path, not the secret itself; save the secret in a file and specify its path";
        return Err(ConfigError::refused(CLUSTER_FILE, what));
    }
    let parse = |text: &str| {
        let secrets = text.parse();
        secrets.map_err(|error: pgha_tls::SecretError| error.to_string())
    };
    let read = |path: &Path| parse(read_private(path)?.trim_end()).map_err(io::Error::other);
    let (secrets, file) = inline_or_file(resolver, [CLUSTER, CLUSTER_FILE], parse, read)?;
    let is_given = secrets.is_some() && file.is_none();
    resolver.record(CLUSTER, if is_given { "<redacted>" } else { "" });
    Ok((secrets, file))
}

/// The superuser's password.
pub(crate) fn password(resolver: &mut Resolver) -> Result<Option<Secret>, ConfigError> {
    let keys = [PASSWORD, PASSWORD_FILE];
    let (password, file) = inline_or_file(
        resolver,
        keys,
        pgha_input::password,
        pgha_input::read_password,
    )?;
    let shown = match (&password, file) {
        (_, Some(_)) => "<from its file>",
        (Some(_), None) => "<redacted>",
        (None, None) => "<drawn at first start>",
    };
    resolver.record(PASSWORD, shown);
    Ok(password)
}

/// Reads a secret from `key`, or from the file named by `file_key`. Errors never show the secret.
fn inline_or_file<T>(
    resolver: &mut Resolver,
    [key, file_key]: [&'static str; 2],
    parse: impl Fn(&str) -> Result<T, String>,
    read: impl Fn(&Path) -> io::Result<T>,
) -> Result<(Option<T>, Option<PathBuf>), ConfigError> {
    let parse = |text| parse(text).map_err(|what| ConfigError::refused(key, what));
    let given = resolver.text(key).map(parse);
    let file = resolver.optional_path(file_key)?;
    if given.is_some() && file.is_some() {
        let what = format!("{file_key} is also set; specify only one of them");
        return Err(ConfigError::refused(key, what));
    }
    let read = file.as_deref().map(|path| {
        read(path).map_err(|error| ConfigError::Unreadable {
            key: file_key,
            path: path.to_owned(),
            error,
        })
    });
    Ok((given.or(read).transpose()?, file))
}

/// Whether a text resembles a cluster secret, even a truncated one.
fn is_secret(text: &str) -> bool {
    use pgha_tls::SecretError::{Checksum, Length};
    matches!(text.parse::<Secrets>(), Ok(_) | Err(Checksum | Length(_)))
}

/// Whether users beside the owner and group may read the file.
pub(crate) fn readable_by_others(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o004 != 0)
}
