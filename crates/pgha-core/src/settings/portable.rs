//! The settings that outlive a cluster: in a new one that is formed from its data, and in a standby
//! cluster.

use std::collections::BTreeMap;

use super::hba_lines::{SOURCE_SUFFIX, is_line};
use super::{Settings, SyncMode, redact};

impl Settings {
    /// The values that differ from the defaults. Whether a secret is required depends on the members.
    pub fn chosen(&self) -> BTreeMap<String, String> {
        let (mut values, defaults) = (self.values(), Self::default().values());
        if self.returns_to_strict {
            values.insert("sync.mode".to_owned(), SyncMode::Strict.as_str().to_owned());
        }
        values.retain(|key, value| defaults.get(key) != Some(value) && key != "require_secret");
        values
    }

    /// [`Self::chosen`] without parameters and secrets, for where any database user can read it.
    pub fn published(&self) -> BTreeMap<String, String> {
        let mut values = self.chosen();
        values.retain(|key, value| {
            if is_line(key) {
                value.truncate(without_comment(value).len());
            }
            (is_line(key) || !key.starts_with("postgres.")) && redact::is_harmless(key, value)
        });
        values
    }

    /// These settings with the lines among what a source has [`Self::published`], instead of earlier
    /// copies. An own line of the same name takes precedence.
    #[must_use]
    pub fn with_source_lines(&self, published: &BTreeMap<String, String>) -> Self {
        let mut changed = self.clone();
        changed.lines.retain(|key, _| !key.ends_with(SOURCE_SUFFIX));
        for (key, line) in published.iter().filter(|(key, _)| is_line(key)) {
            // After a switch of sites, the source has copies of this cluster's lines.
            let key = key.trim_end_matches(SOURCE_SUFFIX);
            if !changed.lines.contains_key(key) {
                changed
                    .lines
                    .insert(format!("{key}{SOURCE_SUFFIX}"), line.clone());
            }
        }
        changed
    }
}

fn without_comment(line: &str) -> &str {
    let is_unquoted = |(at, _): &(usize, &str)| line[..*at].matches('"').count().is_multiple_of(2);
    let comment = line.match_indices('#').find(is_unquoted);
    comment.map_or(line, |(at, _)| line[..at].trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        let mut settings = Settings::default();
        for (key, value) in pairs {
            settings.set(key, value).unwrap();
        }
        settings
    }

    #[test]
    fn a_standby_cluster_follows_the_lines_of_its_source() {
        let source = settings(&[
            ("postgres.hba.10", "host all intern all reject # ticket 12"),
            ("postgres.hba.10-b", "host all app all md5"),
            ("postgres.hba.20", "host all all all md5"),
            ("postgres.parameters.work_mem", "1GB"),
        ]);
        let own = settings(&[
            ("postgres.hba.05--source", "host all gone all md5"),
            ("postgres.hba.20", "host all all all cert"),
        ]);
        let standby = own.with_source_lines(&source.published());
        assert_eq!(
            Vec::from_iter(standby.chosen().into_values()),
            [
                "host all intern all reject",
                "host all app all md5",
                "host all all all cert"
            ]
        );
        assert_eq!(source.with_source_lines(&standby.published()), source);
    }
}
