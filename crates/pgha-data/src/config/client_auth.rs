//! The default method of authentication.

use std::fmt;
use std::str::FromStr;

/// How proxy clients authenticate if no user rule matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientAuth {
    /// With a SCRAM password.
    #[default]
    Scram,
    /// With an MD5 or a SCRAM password.
    Md5,
    /// No authentication: any client may connect as any user.
    Trust,
}

impl ClientAuth {
    /// The method for connections that must always authenticate: replaces trust with SCRAM.
    pub(crate) const fn require_password(self) -> Self {
        match self {
            Self::Trust => Self::Scram,
            other => other,
        }
    }

    const fn method(self) -> &'static str {
        match self {
            Self::Scram => "scram-sha-256",
            Self::Md5 => "md5",
            Self::Trust => "trust",
        }
    }
}

impl fmt::Display for ClientAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.method())
    }
}

impl FromStr for ClientAuth {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Scram, Self::Md5, Self::Trust].into_iter();
        let found = all.find(|known| known.method() == text);
        found.ok_or_else(|| "expected scram-sha-256, md5 or trust".to_owned())
    }
}
