//! The one filter for the values of settings. Everyone but an admin who asks for the settings sees
//! only what is known to be harmless.

use std::collections::BTreeMap;

use super::{
    HBA_PREFIX, IDENT_PREFIX, KEYS, MEMBER_PREFIX, PARAMETER_PREFIX, ROLE_PREFIX, SLOT_PREFIX,
};

/// What is shown instead of a value.
pub const REDACTED: &str = "<redacted>";

/// Modules whose parameters hold no credentials. Other extensions and applications can define any.
const HARMLESS_MODULES: [&str; 10] = [
    "auth_delay",
    "auto_explain",
    "cron",
    "passwordcheck",
    "pg_prewarm",
    "pg_stat_statements",
    "pg_trgm",
    "pgaudit",
    "plpgsql",
    "timescaledb",
];
/// The options in `pg_hba.conf` that hold no credentials.
const HARMLESS_OPTIONS: [&str; 7] = [
    "clientcert",
    "clientname",
    "include_realm",
    "krb_realm",
    "map",
    "pam_use_hostname",
    "pamservice",
];
/// A shorter part of a secret would match unrelated words.
const WORD_LEN_MIN: usize = 8;

/// Whether anyone may see this value. `key` is that of a setting, or the name of a parameter.
pub fn is_harmless(key: &str, value: &str) -> bool {
    let is_own = key.starts_with(IDENT_PREFIX)
        || key.starts_with(SLOT_PREFIX)
        || KEYS.iter().any(|known| known.name == key);
    if is_own || ["", "on", "off", "true", "false"].contains(&value) {
        return true;
    }
    if key.starts_with(HBA_PREFIX) {
        let is_known = |before: &str| HARMLESS_OPTIONS.iter().any(|it| before.ends_with(it));
        return !value.contains('#') && value.rsplit('=').skip(1).all(is_known);
    }
    let scoped = [MEMBER_PREFIX, ROLE_PREFIX].into_iter();
    let mut scoped = scoped.filter_map(|prefix| Some(key.strip_prefix(prefix)?.split_once('.')?.1));
    let name = scoped.next().or_else(|| key.strip_prefix(PARAMETER_PREFIX));
    let name = name.unwrap_or(key).to_ascii_lowercase();
    match name.split_once('.') {
        Some((module, _)) => HARMLESS_MODULES.contains(&module),
        // Of PostgreSQL's own parameters, only these are free text for other programs.
        None => !name.ends_with("_command") && !name.ends_with("_conninfo"),
    }
}

/// The value as anyone may see it.
pub fn value<'a>(key: &str, value: &'a str) -> &'a str {
    match is_harmless(key, value) {
        true => value,
        false => REDACTED,
    }
}

/// Replaces the values that not everyone may see.
pub fn all(settings: &mut BTreeMap<String, String>) {
    for (key, value) in settings {
        if !is_harmless(key, value) {
            REDACTED.clone_into(value);
        }
    }
}

/// A message of another program without what it may quote from these settings.
pub fn message<'a>(text: &str, settings: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let hidden = settings.into_iter();
    let hidden = hidden.filter(|(key, value)| !is_harmless(key, value));
    hidden.fold(text.to_owned(), |text, (_, value)| without(&text, value))
}

/// `text` without `secret` in quotes, and without its longer words, which a program may repeat.
pub fn without(text: &str, secret: &str) -> String {
    let text = text.replace(&format!("\"{secret}\""), REDACTED);
    let is_separator = |c: char| c.is_whitespace() || "\"'=:@,;&?/".contains(c);
    let words = [secret].into_iter().chain(secret.split(is_separator));
    let words = words.filter(|word| word.len() >= WORD_LEN_MIN);
    words.fold(text, |text, word| text.replace(word, REDACTED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_known_to_be_harmless_is_shown() {
        for (key, value) in [
            ("sync.mode", "async"),
            ("work_mem", "64MB"),
            ("postgres.parameters.archive_command", ""),
            ("postgres.parameters.password_encryption", "md5"),
            ("postgres.role.replica.pg_stat_statements.track", "all"),
            ("postgres.parameters.app.debug", "on"),
            ("postgres.hba.10", "hostssl all all all cert map=staff"),
        ] {
            assert!(is_harmless(key, value), "{key}");
        }
        for (key, value) in [
            ("Archive_Command", "curl -u a:b"),
            ("postgres.member.n1.archive_command", "curl -u a:b"),
            ("postgres.member.cron.example.com.app.x", "1234"),
            ("postgres.parameters.app.billing", "1234"),
            ("postgres.parameters.primary_conninfo", "host=a"),
            ("postgres.hba.10", "host all all all ldap ldapurl=x map=a"),
            ("postgres.hba.10", "host all all all md5 # it is hunter2"),
        ] {
            assert!(!is_harmless(key, value), "{key}");
        }
    }

    #[test]
    fn a_message_repeats_no_part_of_a_secret() {
        let settings = [
            ("archive_command", "push --id canary42 %p"),
            ("app.pin", "12"),
            ("work_mem", "much-too-much"),
        ];
        assert_eq!(
            message("push --id canary42 x: \"12\", much-too-much", settings),
            "push --id <redacted> x: <redacted>, much-too-much"
        );
    }
}
