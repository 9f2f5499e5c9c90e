//! Lines for `pg_hba.conf` and `pg_ident.conf`. Each has a name, so that it can be changed alone,
//! and operators who edit different lines do not undo each other's work.

use super::Settings;

/// Prefix of the keys that are lines for `pg_hba.conf`.
pub const HBA_PREFIX: &str = "postgres.hba.";
/// Prefix of the keys that are lines for `pg_ident.conf`.
pub const IDENT_PREFIX: &str = "postgres.ident.";

/// Ends the key of a line that a standby cluster has from its source. It sorts before any other way
/// to continue a name, so the lines keep their order.
pub(super) const SOURCE_SUFFIX: &str = "--source";

const NAME_CHARS_MAX: usize = 63;
const LINE_BYTES_MAX: usize = 2000;
const LINES_MAX: usize = 500;

/// Whether the key names a line.
pub(super) fn is_line(key: &str) -> bool {
    key.starts_with(HBA_PREFIX) || key.starts_with(IDENT_PREFIX)
}

impl Settings {
    /// Sets a line. Its syntax is checked by `pgha-postgres` and by PostgreSQL itself.
    pub(super) fn set_line(&mut self, key: &str, line: &str) -> Result<(), String> {
        let name = key.strip_prefix(HBA_PREFIX);
        let name = name.or_else(|| key.strip_prefix(IDENT_PREFIX));
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        let is_name = |name: &str| {
            (1..=NAME_CHARS_MAX).contains(&name.trim_end_matches(SOURCE_SUFFIX).len())
                && name.chars().all(good)
        };
        if !name.is_some_and(is_name) {
            return Err(format!(
                "the line's name must be 1 to {NAME_CHARS_MAX} characters: letters, digits, _ or -"
            ));
        }
        if line.trim().is_empty() || line.len() > LINE_BYTES_MAX {
            return Err(format!("the line must be 1 to {LINE_BYTES_MAX} bytes long"));
        }
        if line.chars().any(|c| c.is_control() && c != '\t') {
            return Err(
                "the line must not contain line breaks or other control characters".to_owned(),
            );
        }
        // PostgreSQL would treat other whitespace as part of a name.
        let odd = |c: &char| c.is_whitespace() && !matches!(c, ' ' | '\t');
        if let Some(odd) = line.chars().find(odd) {
            let number = u32::from(odd);
            return Err(format!(
                "the line contains a space character (U+{number:04X}) that PostgreSQL would treat \
                 as part of a name: replace it with a plain space"
            ));
        }
        if !self.lines.contains_key(key) && self.lines.len() >= LINES_MAX {
            return Err(format!("a cluster can have at most {LINES_MAX} lines"));
        }
        self.lines.insert(key.to_owned(), line.trim().to_owned());
        Ok(())
    }

    /// The lines whose keys have this prefix, with their keys, in the order of their names.
    pub fn lines_of(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        let lines = self.lines.iter();
        let lines = lines.filter(move |(key, _)| key.starts_with(prefix));
        lines.map(|(key, line)| (key.as_str(), line.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_set_and_unset_by_name_and_keep_their_order() {
        let mut settings = Settings::default();
        for (key, line) in [
            ("postgres.hba.20-all", "host all all samenet scram-sha-256"),
            ("postgres.ident.dba", "dba ann postgres"),
            ("postgres.hba.10-app", " hostssl app app 10.0.0.0/8 cert "),
        ] {
            settings.set(key, line).expect("valid");
        }
        let hba: Vec<_> = settings.lines_of(HBA_PREFIX).collect();
        assert_eq!(
            hba,
            [
                ("postgres.hba.10-app", "hostssl app app 10.0.0.0/8 cert"),
                ("postgres.hba.20-all", "host all all samenet scram-sha-256"),
            ]
        );
        settings.unset("postgres.hba.20-all").expect("valid");
        settings.unset("postgres.hba.10-app").expect("valid");
        settings.unset("postgres.ident.dba").expect("valid");
        assert_eq!(settings, Settings::default());
    }

    #[test]
    fn rejects_invalid_names_and_lines() {
        let long = "x".repeat(LINE_BYTES_MAX + 1);
        for (key, line, word) in [
            ("postgres.hba.", "host", "line's name"),
            ("postgres.hba.a b", "host", "line's name"),
            ("postgres.hba.a.b", "host", "line's name"),
            ("postgres.hba.a", " ", "1 to 2000 bytes"),
            ("postgres.hba.a", &long, "1 to 2000 bytes"),
            ("postgres.ident.a", "a b c\nx y z", "line breaks"),
            ("postgres.hba.a", "host\u{a0}all all all cert", "U+00A0"),
        ] {
            let error = Settings::default().set(key, line).expect_err(key);
            assert!(error.accepted.contains(word), "{error}");
        }
        let mut settings = Settings::default();
        for number in 0..LINES_MAX {
            let key = format!("{HBA_PREFIX}{number}");
            settings.set(&key, "local").expect("valid");
        }
        settings
            .set("postgres.hba.0", "host")
            .expect("there already");
        settings
            .set("postgres.hba.x", "host")
            .expect_err("too many");
    }
}
