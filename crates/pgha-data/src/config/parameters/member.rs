//! Parameters from a member's own configuration. They override the cluster's.

use std::collections::BTreeMap;

use pgha_core::settings::parse_pg_bool;

use super::{ParameterError, ParameterRefusal, ParameterTrust, UserParameters, runs_code};

/// Parameters that must be equal on all members. A replica pauses replay while any of the first
/// five is higher on its primary (manual, 27.4.3 "Administrator's Overview"). PostgreSQL does not
/// start with a slot limit below the number of slots, a different `wal_level` breaks logical
/// consumers at a switchover, and reserved connections must fit into `max_connections`.
const SHARED: [&str; 9] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
    "max_replication_slots",
    "reserved_connections",
    "superuser_reserved_connections",
    "wal_level",
];

/// Either of these archives WAL.
const ARCHIVERS: [&str; 2] = ["archive_command", "archive_library"];

/// Whether every member needs the same value.
pub fn is_shared(name: &str) -> bool {
    SHARED.contains(&name)
}

impl UserParameters {
    /// Validates a member's own parameters. Their author can run commands on the host anyway, so
    /// parameters that run code are accepted.
    pub fn from_member_config(
        parameters: &BTreeMap<String, String>,
    ) -> Result<Self, ParameterError> {
        let own = Self::from_file(parameters)?;
        own.reject_shared()?;
        Ok(own)
    }

    /// Returns an error if `archive_mode` is on without an archive command or library.
    pub(super) fn missing_archiver_error(&self, trust: ParameterTrust) -> Option<ParameterError> {
        let mode = self.archive_mode().filter(|_| !self.has_archiver())?;
        let accepted = match trust {
            ParameterTrust::DataOnly => {
                "off: archive_command is set per member, so set both under postgres.parameters in \
                 each member's configuration"
            }
            ParameterTrust::MayRunCode => {
                "off, unless archive_command is also set: without it, PostgreSQL keeps all WAL until the disk is full"
            }
        };
        Some(ParameterError {
            name: "archive_mode".to_owned(),
            value: mode.to_owned(),
            why: ParameterRefusal::Value(accepted.to_owned()),
        })
    }

    /// The value of `archive_mode`, if WAL is to be archived.
    pub fn archive_mode(&self) -> Option<&str> {
        self.get("archive_mode")
            .filter(|mode| parse_pg_bool(mode) != Some(false))
    }

    /// The `ssl_cert_file`, if no value of `ssl` says whether to use it.
    pub fn certificate_without_ssl(&self) -> Option<&str> {
        let file = self.get("ssl_cert_file").filter(|file| !file.is_empty());
        file.filter(|_| self.get("ssl").is_none())
    }

    /// Adds `ssl = on` to a certificate. For members that have TLS on by default, where the user's
    /// certificate replaces the generated one.
    #[must_use]
    pub fn with_implied_ssl(&self) -> Self {
        match self.certificate_without_ssl() {
            Some(_) => self.with("ssl", "on"),
            None => self.clone(),
        }
    }

    /// Checks a parameter that the cluster gives to one member or to one role.
    pub fn from_override(name: &str, value: &str) -> Result<Self, ParameterError> {
        let given = BTreeMap::from([(name.to_owned(), value.to_owned())]);
        let accepted = Self::parse(&given, ParameterTrust::DataOnly)?;
        accepted.reject_shared()?;
        Ok(accepted)
    }

    fn reject_shared(&self) -> Result<(), ParameterError> {
        let Some((name, value)) = self.iter().find(|(name, _)| is_shared(name)) else {
            return Ok(());
        };
        let (name, value) = (name.to_owned(), value.to_owned());
        let why = ParameterRefusal::Shared {
            name: name.clone(),
            value: value.clone(),
        };
        Err(ParameterError { name, value, why })
    }

    /// Returns true if an archive command or library is set.
    pub fn has_archiver(&self) -> bool {
        let given = |name: &&str| self.get(name).is_some_and(|value| !value.trim().is_empty());
        ARCHIVERS.iter().any(given)
    }

    /// Returns true if an archive command or library is set but `archive_mode` is off.
    pub fn has_unused_archiver(&self) -> bool {
        self.has_archiver() && self.archive_mode().is_none()
    }

    /// Merges in `own`, which takes precedence.
    #[must_use]
    pub fn overridden_by(&self, own: &Self) -> Self {
        let mut both = self.0.clone();
        both.extend(own.0.clone());
        Self(both)
    }

    /// Adds one validated parameter. Limits that conflict with each other are dropped.
    #[must_use]
    pub fn with(&self, name: &str, value: &str) -> Self {
        let mut more = self.0.clone();
        more.insert(name.to_owned(), value.to_owned());
        Self::filter_valid(&more, ParameterTrust::MayRunCode).0
    }

    /// Returns the parameters except those in `names`.
    #[must_use]
    pub fn without<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut fewer = self.0.clone();
        names.into_iter().for_each(|name| drop(fewer.remove(name)));
        Self(fewer)
    }

    /// Splits the parameters into those that run commands or load code, and the rest.
    #[must_use]
    pub fn split_code(&self) -> (Self, Self) {
        let (code, others) = self
            .0
            .clone()
            .into_iter()
            .partition(|(name, _)| runs_code(name));
        (Self(code), Self(others))
    }

    /// The parameters as anyone may see them.
    pub fn redacted(&self) -> BTreeMap<String, String> {
        let mut shown = self.0.clone();
        pgha_core::redact::all(&mut shown);
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::super::to_map;
    use super::*;

    fn own(pairs: &[(&str, &str)]) -> Result<UserParameters, ParameterError> {
        UserParameters::from_member_config(&to_map(pairs))
    }

    #[test]
    fn a_member_may_load_libraries_and_archive() {
        let accepted = own(&[
            ("Shared_Preload_Libraries", "pg_stat_statements"),
            ("archive_mode", "on"),
            ("archive_command", "cp %p /wal/%f"),
            ("work_mem", "8MB"),
        ]);
        let accepted = accepted.unwrap();
        assert!(!accepted.has_unused_archiver());
        let (code, others) = accepted.split_code();
        assert_eq!(code.iter().count(), 2);
        assert_eq!(others.get("work_mem"), Some("8MB"));
        assert_eq!(accepted.redacted()["archive_command"], "<redacted>");
        let uncalled = own(&[("archive_command", "true")]).unwrap();
        assert!(uncalled.has_unused_archiver());
    }

    #[test]
    fn rejects_owned_and_cluster_wide_parameters() {
        for (name, value, word) in [
            ("fsync", "off", "managed by pgha"),
            ("restore_command", "cp", "managed by pgha"),
            ("archive_mode", "on", "archive_command"),
            (
                "Max_Connections",
                "50",
                "settings set postgres.parameters.max_connections=50",
            ),
            ("wal_level", "logical", "pgha-ctl settings set"),
        ] {
            let error = own(&[(name, value)]).unwrap_err().to_string();
            let shown = if name == "restore_command" {
                "<redacted>"
            } else {
                value
            };
            assert!(error.contains(word) && error.contains(shown), "{error}");
        }
    }

    #[test]
    fn member_value_overrides_cluster_value() {
        let cluster = UserParameters::from_pairs(&[("work_mem", "1MB"), ("jit", "off")]);
        let both = cluster.overridden_by(&own(&[("work_mem", "2MB")]).unwrap());
        let both: Vec<_> = both.iter().collect();
        assert_eq!(both, [("jit", "off"), ("work_mem", "2MB")]);
    }
}
