//! Connection strings and password files, as libpq reads them.

use std::fmt;
use std::path::Path;

use pgha_core::Secret;

use super::quote::{QuoteError, reject_control_chars};
use crate::files::{At as _, FileError, write_atomically};

/// For `options`: disables the libraries that users preload into all sessions, as they may be
/// missing on that server.
pub const NO_LIBRARIES: &str = "-c local_preload_libraries=";

/// A path that cannot exist, because it is below a device.
const NO_FILE: &str = "/dev/null/none";

/// The `options` of a replication connection to a server of this major version. Such connections
/// get server-wide settings, but not those of their role.
pub fn replication_options(major: u32, wal_sender_timeout: &str) -> String {
    let limits = [(14, "idle_session_timeout"), (17, "transaction_timeout")];
    let known = limits.into_iter().filter(|(since, _)| major >= *since);
    let known: String = known.map(|(_, name)| format!(" -c {name}=0")).collect();
    let timeout = wal_sender_timeout.replace(' ', "");
    format!("-c wal_sender_timeout={timeout}{known} {NO_LIBRARIES}")
}

/// A connection string, built pair by pair (manual, 34.1.1.1 "Keyword/Value Connection Strings").
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conninfo(String);

impl Conninfo {
    /// Creates an empty connection string.
    pub const fn new() -> Self {
        Self(String::new())
    }

    /// Adds `keyword='value'`.
    pub fn with(mut self, keyword: &str, value: &str) -> Result<Self, QuoteError> {
        let value = reject_control_chars(value)?
            .replace('\\', "\\\\")
            .replace('\'', "\\'");
        if !self.0.is_empty() {
            self.0.push(' ');
        }
        self.0.push_str(&format!("{keyword}='{value}'"));
        Ok(self)
    }

    /// Adds timeouts that detect a dead peer within seconds. The kernel would otherwise keep a
    /// half-open connection for hours.
    pub fn with_short_timeouts(self) -> Result<Self, QuoteError> {
        self.with("connect_timeout", "3")?
            .with("keepalives_idle", "2")?
            .with("keepalives_interval", "1")?
            .with("keepalives_count", "3")?
            .with("tcp_user_timeout", "5000")
    }

    /// Adds timeouts that outlast a network outage of 20 s, for work that would have to start over.
    pub fn with_long_timeouts(self) -> Result<Self, QuoteError> {
        self.with("connect_timeout", "10")?
            .with("keepalives_idle", "2")?
            .with("keepalives_interval", "1")?
            .with("keepalives_count", "40")?
            .with("tcp_user_timeout", "40000")
    }

    /// Requires TLS with channel binding. The server proves on the same connection that it knows
    /// the password, which rules out a man in the middle whatever its certificate.
    pub fn with_tls(self, required: bool) -> Result<Self, QuoteError> {
        if !required {
            // Channel binding proves nothing if any server is accepted, and libpq does not support
            // it for some certificates (Ed25519).
            return self.with("channel_binding", "disable");
        }
        // Keep libpq from using files under `HOME`: a `root.crt` for other servers would reject
        // this one, and a service may not be able to read its home directory.
        self.with("sslmode", "require")?
            .with("channel_binding", "require")?
            .with("sslcert", NO_FILE)?
            .with("sslrootcert", NO_FILE)
    }

    /// The string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Conninfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Writes a file with the password of one role, for any host that the role connects to. Its mode is
/// 0600: libpq ignores it otherwise. The password is in no argument list, no environment and no
/// PostgreSQL setting, and so in no log either.
pub fn write_passfile(path: &Path, user: &str, password: &Secret) -> Result<(), FileError> {
    let line = passfile_line(user, password.expose()).at("write", path)?;
    write_atomically(path, line.as_bytes())
}

fn passfile_line(user: &str, password: &str) -> Result<String, QuoteError> {
    let password = escape(password).map_err(|error| QuoteError {
        text: "(a password)".to_owned(),
        ..error
    })?;
    Ok(format!("*:*:*:{}:{password}\n", escape(user)?))
}

/// Escapes a field. A field that is only a star would match every value.
fn escape(text: &str) -> Result<String, QuoteError> {
    Ok(reject_control_chars(text)?
        .replace('\\', "\\\\")
        .replace(':', "\\:")
        .replace('*', "\\*"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn nasty() -> impl Strategy<Value = String> {
        "([*:'\"\\\\= #\t-]|\\\\[n:']|[^\\p{Cc}]){0,12}"
    }

    /// All pairs of a connection string whose values are quoted.
    fn pairs(text: &str) -> Option<Vec<(String, String)>> {
        let mut chars = text.chars();
        let mut pairs = Vec::new();
        loop {
            let keyword: String = chars.by_ref().take_while(|c| *c != '=').collect();
            let keyword = keyword.trim().to_owned();
            let Some(quote) = chars.next() else {
                return keyword.is_empty().then_some(pairs);
            };
            let mut value = String::new();
            loop {
                match chars.next().filter(|_| quote == '\'')? {
                    '\'' => break,
                    '\\' => value.push(chars.next()?),
                    other => value.push(other),
                }
            }
            pairs.push((keyword, value));
        }
    }

    /// The fifth field of a line whose other fields match.
    fn find_password(line: &str, user: &str) -> Option<String> {
        let mut fields = vec![(String::new(), true)];
        let mut chars = line.strip_suffix('\n')?.chars();
        while let Some(c) = chars.next() {
            let (field, is_plain) = fields.last_mut()?;
            match c {
                ':' => fields.push((String::new(), true)),
                '\\' => {
                    field.push(chars.next()?);
                    *is_plain = false;
                }
                other => field.push(other),
            }
        }
        let [host, port, database, user_field, (password, _)] = &fields[..] else {
            return None;
        };
        let any = ("*".to_owned(), true);
        let is_for_all = [host, port, database]
            .into_iter()
            .all(|field| *field == any);
        let fits = user_field.0 == user || *user_field == any;
        (is_for_all && fits).then(|| password.clone())
    }

    proptest! {
        /// Another implementation of the same grammar reads the strings back.
        #[test]
        fn connection_strings_round_trip(
            user in "[^\\p{Cc}]{1,30}",
            application in "[^\\p{Cc}]{1,30}",
        ) {
            let text = Conninfo::new()
                .with("host", "10.0.0.1").unwrap()
                .with("user", &user).unwrap()
                .with("application_name", &application).unwrap();
            let parsed: tokio_postgres::Config = text.as_str().parse().unwrap();
            prop_assert_eq!(parsed.get_user(), Some(user.as_str()));
            prop_assert_eq!(parsed.get_application_name(), Some(application.as_str()));
        }

        /// Follows the manual, 34.1.1.1 "Keyword/Value Connection Strings".
        #[test]
        fn each_pair_is_read_back(values in prop::collection::vec(nasty(), 0..5)) {
            let built = values
                .iter()
                .try_fold(Conninfo::new(), |text, value| text.with("user", value))
                .unwrap();
            let read = pairs(built.as_str());
            let wanted = values.into_iter().map(|value| ("user".to_owned(), value));
            prop_assert_eq!(read, Some(wanted.collect()));
        }

        /// Follows the manual, 34.16 "The Password File".
        #[test]
        fn passfile_line_matches_only_its_user(
            user in prop_oneof![nasty(), Just("*".to_owned())],
            other in prop_oneof![nasty(), "[a*]"],
            password in nasty(),
        ) {
            let line = passfile_line(&user, &password).unwrap();
            prop_assert_eq!(line.matches('\n').count(), 1);
            prop_assert_eq!(find_password(&line, &user), Some(password));
            prop_assert_eq!(find_password(&line, &other).is_some(), user == other);
        }

        #[test]
        fn rejects_line_breaks_and_nul(
            start in nasty(),
            end in prop_oneof![Just('\0'), Just('\n'), Just('\r')],
            rest in nasty(),
        ) {
            let text = format!("{start}{end}{rest}");
            prop_assert!(Conninfo::new().with("user", &text).is_err());
            for (user, password) in [(text.as_str(), "good"), ("good", &text)] {
                prop_assert!(passfile_line(user, password).is_err(), "{user:?}");
            }
        }
    }

    #[test]
    fn passwords_keep_their_colons_and_backslashes() {
        let line = passfile_line("re:pl", r"a:b\c").unwrap();
        assert_eq!(line, "*:*:*:re\\:pl:a\\:b\\\\c\n");
    }

    #[test]
    fn a_refused_password_is_not_shown() {
        let error = passfile_line("r", "hidden\n").unwrap_err();
        assert!(!error.to_string().contains("hidden"));
    }
}
