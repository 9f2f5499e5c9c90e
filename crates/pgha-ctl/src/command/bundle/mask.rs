//! Redacts passwords, tokens and keys from the bundle.

use std::sync::LazyLock;

use pgha_proto::v1;
use regex_lite::Regex;
use serde_json::Value;

const MASKED: &str = "<masked>";
/// Shorter secrets would match unrelated words.
const SECRET_LEN_MIN: usize = 8;

/// Names of settings and fields whose values are masked as a whole. Commands and connection strings
/// may hold credentials in any form.
static SECRET_NAME: LazyLock<Regex> = LazyLock::new(|| {
    regex(
        r"(?i)command$|conninfo|passw|passphrase|secret|token|credential|(^|[._-])(api)?key|^scripts\b",
    )
});
/// Patterns for credentials within text. The secret lies between the two capture groups.
static CREDENTIAL_PATTERNS: LazyLock<[Regex; 4]> = LazyLock::new(|| {
    [
        // A URL with a password.
        regex(r#"(://[^\s/:@"']*:)[^\s"']+(@)"#),
        // password=..., AWS_SECRET_ACCESS_KEY='...'
        regex(
            r#"(?i)([\w-]*(?:passw|pwd|secret|token|credential|passphrase|api_?key|access_?key)[\w-]*["']?\s*[=:]\s*)(?:'[^']*'|"[^"]*"|[^\s,;&"']+)"#,
        ),
        // --password ..., and the header of an HTTP request
        regex(
            r#"(?i)(--[\w-]*(?:passw|secret|token|key)[\w-]*\s+|authorization\s*:\s*(?:basic|bearer)?\s*)[^\s"']+"#,
        ),
        regex(r"(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----).*?-----END [A-Z ]*PRIVATE KEY-----"),
    ]
});

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a test runs every pattern")
}

/// Redacts known secrets wherever they appear.
#[derive(Debug, Default)]
pub(super) struct Mask {
    /// Secret setting values and their words, longest first. PostgreSQL quotes parts of them in its
    /// messages.
    known: Vec<String>,
}

impl Mask {
    pub(super) fn of(settings: Option<&v1::SettingsReply>, events: &[v1::Event]) -> Self {
        let values = settings.into_iter().flat_map(|settings| {
            let own = settings.own_parameters.iter().flat_map(|own| &own.values);
            settings.values.iter().chain(own)
        });
        let changes = events.iter().filter_map(|event| event.settings.as_ref());
        let changed = changes.flat_map(|settings| &settings.changes);
        let changed = changed.flat_map(|change| {
            let values = change.from.iter().chain(&change.to);
            values.map(|value| (&change.key, value))
        });
        let secret = values.chain(changed);
        let secret = secret.filter(|(name, _)| is_secret(name));
        let known = secret.flat_map(|(_, value)| {
            let is_separator = |c: char| c.is_whitespace() || "'\"=:@,;&".contains(c);
            let words = value.split(is_separator);
            let words = words.filter(|word| word.contains(|c: char| c.is_ascii_digit()));
            words.chain([value.as_str()])
        });
        let known = known.filter(|text| text.len() >= SECRET_LEN_MIN);
        let mut known: Vec<String> = known.map(str::to_owned).collect();
        known.sort_by_key(|text| std::cmp::Reverse(text.len()));
        known.dedup();
        Self { known }
    }

    pub(super) fn text(&self, text: &str) -> String {
        let known = self.known.iter();
        let text = known.fold(text.to_owned(), |text, known| text.replace(known, MASKED));
        let patterns = CREDENTIAL_PATTERNS.iter();
        patterns.fold(text, |text, pattern| {
            pattern
                .replace_all(&text, format!("${{1}}{MASKED}${{2}}"))
                .into_owned()
        })
    }

    pub(super) fn json(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(values) => values.iter_mut().for_each(|value| self.json(value)),
            Value::Object(fields) => {
                for (name, value) in fields {
                    if is_secret(name) {
                        hide(value);
                    } else {
                        self.json(value);
                    }
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

/// Returns true if a value with this name is masked. `password_encryption` is not a secret.
fn is_secret(name: &str) -> bool {
    SECRET_NAME.is_match(name) && !name.ends_with("password_encryption")
}

/// Masks a whole value, except what cannot be a secret, as in `require_secret: true`.
fn hide(value: &mut Value) {
    match value {
        Value::String(text) if matches!(text.as_str(), "" | "true" | "false" | "on" | "off") => {}
        Value::String(text) => MASKED.clone_into(text),
        Value::Array(values) => values.iter_mut().for_each(hide),
        Value::Object(fields) => fields.values_mut().for_each(hide),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_masked_and_their_surroundings_stay() {
        for (text, wanted) in [
            (
                "see postgres://ann:pa/ss@db1:5432/app now",
                "see postgres://ann:<masked>@db1:5432/app now",
            ),
            (
                "host=db1 password='a b' user=ann",
                "host=db1 password=<masked> user=ann",
            ),
            (
                "AWS_SECRET_ACCESS_KEY=abc aws s3 cp",
                "AWS_SECRET_ACCESS_KEY=<masked> aws s3 cp",
            ),
            (
                "wal-push --api-token abc %p",
                "wal-push --api-token <masked> %p",
            ),
            (
                "curl -H 'Authorization: Bearer abc' x",
                "curl -H 'Authorization: Bearer <masked>' x",
            ),
            (
                "ldapbindpasswd=\"abc\" ldapport=389",
                "ldapbindpasswd=<masked> ldapport=389",
            ),
            (
                "-----BEGIN PRIVATE KEY-----\nabc\n-----END PRIVATE KEY-----",
                "-----BEGIN PRIVATE KEY-----<masked>",
            ),
            (
                "members have the secret, and answer at 10.0.0.1:7400",
                "members have the secret, and answer at 10.0.0.1:7400",
            ),
        ] {
            assert_eq!(Mask::default().text(text), wanted);
        }
    }

    #[test]
    fn part_of_a_secret_command_is_masked_in_other_text() {
        let change = v1::ChangedSetting {
            key: "postgres.parameters.archive_command".to_owned(),
            from: Some("push --id canary42 %p".to_owned()),
            ..v1::ChangedSetting::default()
        };
        let event = v1::Event {
            settings: Some(v1::ChangedSettings {
                version: 2,
                changes: vec![change],
            }),
            ..v1::Event::default()
        };
        let mask = Mask::of(None, &[event]);
        let message = "it failed: push --id canary42 pg_wal/0001";
        assert_eq!(
            mask.text(message),
            "it failed: push --id <masked> pg_wal/0001"
        );
    }

    #[test]
    fn the_name_of_a_field_decides_before_its_value() {
        let mut value = serde_json::json!({
            "values": {"postgres.parameters.app.api_key": "abc", "lease_ms": "1500", "require_secret": "true"},
            "own_parameters": {"n1": {"primary_conninfo": "host=db1"}},
            "keeps_commits": true,
        });
        Mask::default().json(&mut value);
        let wanted = serde_json::json!({
            "values": {"postgres.parameters.app.api_key": MASKED, "lease_ms": "1500", "require_secret": "true"},
            "own_parameters": {"n1": {"primary_conninfo": MASKED}},
            "keeps_commits": true,
        });
        assert_eq!(value, wanted);
    }
}
