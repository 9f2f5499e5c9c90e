//! Turns pgBackRest's exit codes and error output into one line for the operator.

/// pgBackRest's exit code when another pgBackRest process holds the lock.
const BUSY: i32 = 50;
/// pgBackRest's exit code for a directory that should be empty but is not.
const NOT_EMPTY: i32 = 40;
/// pgBackRest's exit codes for a wrong checksum, and for a file that it cannot decompress.
const CORRUPT: [i32; 2] = [26, 29];
/// pgBackRest's exit code for a file that it cannot decrypt.
const CRYPTO: i32 = 95;
/// pgBackRest's exit code for a file that should exist.
const FILE_MISSING: i32 = 55;
/// pgBackRest's exit code for a file that it cannot write.
const FILE_WRITE: i32 = 64;

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// pgBackRest's error code, if any.
    pub code: Option<i32>,
    /// A one-line message.
    pub text: String,
    /// The repository answered, but a file in it is corrupt. Trying again does not help.
    pub is_corruption: bool,
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        failure.text
    }
}

impl Failure {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self {
            code: None,
            text: text.into(),
            is_corruption: false,
        }
    }

    /// A failure because of a corrupt file in the repository.
    pub fn corruption(text: String) -> Self {
        Self {
            is_corruption: true,
            ..Self::new(text)
        }
    }

    /// Whether a file that a backup consists of is missing or corrupt.
    pub fn is_damaged_backup(&self) -> bool {
        self.is_corruption || self.code == Some(FILE_MISSING)
    }

    /// Whether the repository may be full. After a partial write, pgBackRest names a wrong cause.
    pub fn may_lack_space(&self) -> bool {
        self.code == Some(FILE_WRITE) || self.text.contains("No space left on device")
    }

    /// Whether another pgBackRest command is working on the same stanza.
    pub fn is_busy(&self) -> bool {
        self.code == Some(BUSY)
    }
}

/// Extracts the first error and its first hint from pgBackRest's output.
pub(crate) fn parse_failure(log: &str, code: Option<i32>) -> Failure {
    // A wrong key already fails on the info files.
    let is_undecryptable =
        (code == Some(CRYPTO) || log.contains("[CryptoError]")) && !log.contains("info file");
    if is_wrong_cipher_key(log) && !is_undecryptable {
        return Failure {
            code,
            ..Failure::new(WRONG_CIPHER_KEY)
        };
    }
    let mut lines = log.lines().map(str::trim);
    let first = lines.find_map(|line| line.split_once("ERROR: [").map(|(_, rest)| rest));
    let Some(first) = first else {
        let how = match code {
            Some(code) => format!("exited with code {code}"),
            None => "was terminated by a signal".to_owned(),
        };
        return Failure {
            code,
            ..Failure::new(format!("pgbackrest {how} and printed no error message"))
        };
    };
    let (number, text) = first.split_once("]: ").unwrap_or(("", first));
    // The underlying errors are listed between the error and its first hint.
    let hint = lines.find_map(|line| line.strip_prefix("HINT: "));
    let text = reason(text);
    // `archive-push` and `archive-get` list a cause for each repository.
    let is_cause = |line: &&str| line.starts_with("repo") && line.get(5..6) == Some(":");
    let causes = log.lines().map(str::trim).filter(is_cause);
    let text = causes.fold(text.trim_end_matches(':').to_owned(), |text, it| {
        format!("{text}; {it}")
    });
    let code = number.parse().ok().or(code);
    let advice = match code {
        Some(NOT_EMPTY) => Some("move them away"),
        // Drop hints that suggest pgBackRest options or commands, which pgha's users cannot pass.
        _ => hint.filter(|hint| !hint.contains("--") && !hint.contains("stanza-")),
    };
    Failure {
        code,
        text: advice.map_or_else(|| text.clone(), |advice| format!("{text} ({advice})")),
        // `archive-get` has one code for all errors, and lists the cause for each repository.
        is_corruption: code.is_some_and(|it| CORRUPT.contains(&it))
            || is_undecryptable
            || log.contains("[FormatError]"),
    }
}

/// Extracts the reason from a pgBackRest message about a repository or another member, without its
/// prefix.
pub(crate) fn reason(text: &str) -> &str {
    if is_wrong_cipher_key(text) {
        return WRONG_CIPHER_KEY;
    }
    let rest = text.split_once(" terminated unexpectedly [");
    let reason = rest.and_then(|(_, rest)| rest.split_once("]: "));
    reason.map_or(text, |(_, reason)| reason)
}

const WRONG_CIPHER_KEY: &str = "the repository was created with a different encryption key, or \
    without one: set repo1-cipher-type and repo1-cipher-pass to their original values";

/// Detects a wrong encryption key, which shows as unparsable content or an invalid header.
pub(crate) fn is_wrong_cipher_key(log: &str) -> bool {
    [
        "key/value found outside of section",
        "cipher header invalid",
    ]
    .iter()
    .any(|sign| log.contains(sign))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_becomes_one_line() {
        let text = "P00  ERROR: [055]: unable to load info file '/backup/archive.info'\n\
                    \x20                 ERROR: [055]: missing\n                   HINT: has a stanza-create been performed?\n";
        let found = parse_failure(text, Some(55)).to_string();
        assert_eq!(found, "unable to load info file '/backup/archive.info'");
        let text = "ERROR: [102]: remote-0 process on 'n3' terminated unexpectedly [1]: n3: it does not answer";
        assert_eq!(
            parse_failure(text, None).to_string(),
            "n3: it does not answer"
        );
        let text = "WARN: repo1: unable to load info file\n    FormatError: key/value found outside of section at line 1: \u{1}x";
        assert_eq!(parse_failure(text, Some(75)).to_string(), WRONG_CIPHER_KEY);
        let text = "ERROR: [050]: unable to acquire lock\n       HINT: is another pgBackRest process running?";
        let found = parse_failure(text, Some(50));
        assert!(found.is_busy(), "{found}");
        let hint = "(is another pgBackRest process running?)";
        assert!(found.text.ends_with(hint), "{found}");
        assert!(parse_failure("", None).text.contains("by a signal"));
        let text = "ERROR: [040]: unable to restore to path '/srv/space' because it contains files\n\
                    \x20      HINT: try using --delta if this is what you intended.";
        let found = parse_failure(text, None).text;
        assert!(
            found.ends_with("contains files (move them away)"),
            "{found}"
        );
    }

    #[test]
    fn a_corrupt_file_is_told_from_an_unreachable_repository() {
        let get = "ERROR: [042]: unable to get 000000010000000000000001:\n  repo1: 15-1/x.lz4";
        for (cause, expected) in [
            ("[FormatError] unexpected eof", true),
            ("[CryptoError] cipher header invalid", true),
            (
                "[CryptoError] unable to load info file 'archive.info'",
                false,
            ),
            ("[FileReadError] timeout", false),
        ] {
            let found = parse_failure(&format!("{get} {cause}"), Some(42));
            assert_eq!(found.is_corruption, expected, "{cause}");
        }
    }
}
