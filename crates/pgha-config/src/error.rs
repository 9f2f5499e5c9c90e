//! Why a configuration is refused. Each message is one line that names key, value and what is
//! accepted.

use std::path::PathBuf;
use std::{fmt, io};

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Default,
    File,
    Environment,
    Flag,
}

impl Source {
    /// The name used in reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::File => "file",
            Self::Environment => "env",
            Self::Flag => "flag",
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The configuration is refused; nothing was touched and no port was bound.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("could not read {key} = {path:?}: {error}")]
    Unreadable {
        key: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    /// The file has content that is invalid or unsupported.
    #[error("configuration file {path:?}: {what}")]
    File { path: PathBuf, what: String },
    /// A value that is not accepted.
    #[error("invalid {key} = {:?} (from {origin}): {accepted}", shown(.key, .value))]
    Value {
        key: &'static str,
        value: String,
        origin: Source,
        /// What is accepted, or a hint.
        accepted: String,
    },
    /// The value's type does not fit, or values contradict each other.
    #[error("{key}: {what}")]
    Refused { key: &'static str, what: String },
    #[error(
        "secret_file is not set, but {peer} is not on this host: create a cluster secret with \
         `(umask 077; pgha secret new > {file:?})`, copy that file to every member, and add \
         `--secret-file {file:?}`; or set `insecure: true` to let any host control the cluster and \
         read its data"
    )]
    NoSecret { peer: String, file: PathBuf },
    #[error("environment variable {0} is not valid UTF-8; set it to plain text")]
    NotText(String),
    #[error(
        "unknown environment variable {variable} may be intended to restrict access: correct or unset it{hint}"
    )]
    UnknownVariable { variable: String, hint: String },
    /// The process runs as a user that the system has no name for, as a container may.
    #[error(
        "user ID {0} has no user name, which PostgreSQL requires: add an entry to /etc/passwd (in \
         an image: `useradd --uid {0} pgha`), or run pgha as an existing user such as postgres"
    )]
    Nameless(u32),
    #[error(
        "cannot run as root, because PostgreSQL does not allow it: run pgha as the user that owns \
         the data, for example with `setpriv --reuid postgres --regid postgres --init-groups pgha \
         run`, or `User=postgres` in systemd"
    )]
    Root,
    /// Several errors, each on a line of its own.
    #[error("the configuration has {} errors:{}", .0.len(), lines(.0))]
    Several(Vec<Self>),
}

/// The value without the secret of a setting, because these errors reach `status` and the logs.
fn shown(key: &str, value: &str) -> String {
    let pair = value.split_once('=');
    match pair.filter(|_| ["initial", "postgres.parameters"].contains(&key)) {
        Some((name, value)) => format!("{name}={}", pgha_core::redact::value(name.trim(), value)),
        None => value.to_owned(),
    }
}

fn lines(errors: &[ConfigError]) -> String {
    let lines = errors.iter().map(|error| format!("\n  {error}"));
    lines.collect()
}

impl ConfigError {
    /// Combines one or more errors.
    pub fn all_of(errors: Vec<Self>) -> Self {
        <[Self; 1]>::try_from(errors).map_or_else(Self::Several, |[only]| only)
    }

    pub(crate) fn refused(key: &'static str, what: impl Into<String>) -> Self {
        let what = what.into();
        Self::Refused { key, what }
    }
}
