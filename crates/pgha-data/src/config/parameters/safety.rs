//! Rejects values that PostgreSQL accepts but that break something pgha relies on: slots, replica
//! feedback, or reserved connections. Only new values are rejected, so files from earlier releases
//! keep working.

use super::{IDLE_SLOT_TIMEOUT, ParameterError, ParameterRefusal, UserParameters};
use crate::config::conf::{is_zero, parse_integer, parse_megabytes};

/// The fewest connections that stay free for the sidecar.
const RESERVED_MIN: u32 = 3;
/// As for `max_slot_wal`: a slot that keeps less is lost at the first checkpoint.
const SLOT_WAL_MIN_MB: f64 = 64.0;

struct Rule {
    name: &'static str,
    accepts: fn(&str) -> bool,
    accepted: &'static str,
}

const RULES: [Rule; 5] = [
    // The command line overrides it.
    Rule {
        name: IDLE_SLOT_TIMEOUT,
        accepts: is_zero,
        accepted: "0: offline members and logical replication consumers would lose their slots; \
                   use slot_ttl to limit how long a member's slot is kept",
    },
    Rule {
        name: "max_slot_wal_keep_size",
        accepts: |value| parse_megabytes(value).is_none_or(|size| size >= SLOT_WAL_MIN_MB),
        accepted: "-1, or at least 64MB: with less, members and logical replication consumers \
                   lose their slots; max_slot_wal sets the same limit",
    },
    Rule {
        name: "superuser_reserved_connections",
        accepts: |value| parse_integer(value).is_none_or(|number| number >= RESERVED_MIN),
        accepted: "at least 3: otherwise pgha is locked out when all connections are in use, and PostgreSQL appears hung",
    },
    // Member slots get new names after each change of primary, so consumers would wait forever.
    Rule {
        name: "synchronized_standby_slots",
        accepts: |value| !value.contains("pgha_t"),
        accepted: "no member slots, because their names change with the primary; with sync.mode, \
                   pgha adds the synchronous standbys automatically",
    },
    Rule {
        name: "wal_receiver_status_interval",
        accepts: |value| !is_zero(value),
        accepted: "an interval greater than 0: without status updates from replicas, every commit \
                   would hang waiting for confirmation",
    },
];

impl UserParameters {
    /// Returns an error for a valid value that has no effect because pgha overrides it.
    pub fn overridden_error(&self) -> Option<ParameterError> {
        let mut refused = self.safety_errors().into_iter();
        refused.find(|error| error.name == IDLE_SLOT_TIMEOUT)
    }

    /// Returns an error for each value that breaks something pgha relies on.
    pub(super) fn safety_errors(&self) -> Vec<ParameterError> {
        let refused = RULES.iter().filter_map(|rule| {
            let value = self.get(rule.name).filter(|value| !(rule.accepts)(value))?;
            Some(ParameterError {
                name: rule.name.to_owned(),
                value: value.to_owned(),
                why: ParameterRefusal::Value(rule.accepted.to_owned()),
            })
        });
        refused.collect()
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Settings;

    use super::super::{ParameterTrust, to_map};
    use super::*;

    #[test]
    fn rejects_unsafe_values() {
        let is_accepted = |name: &str, value: &str| {
            let given = to_map(&[(name, value)]);
            UserParameters::parse(&given, ParameterTrust::DataOnly).is_ok()
        };
        for (name, good, bad) in [
            (IDLE_SLOT_TIMEOUT, &["0", "0min"][..], &["1min", "1d"][..]),
            (
                "max_slot_wal_keep_size",
                &["-1", "64", "65536kB", "1TB"],
                &["0", "63MB", "1024kB"],
            ),
            ("superuser_reserved_connections", &["3", "10"], &["0", "2"]),
            (
                "synchronized_standby_slots",
                &["", "barman"],
                &["pgha_t1_n2"],
            ),
            (
                "wal_receiver_status_interval",
                &["1", "500ms", "10s"],
                &["0", "0s"],
            ),
        ] {
            assert!(good.iter().all(|value| is_accepted(name, value)), "{name}");
            assert!(!bad.iter().any(|value| is_accepted(name, value)), "{name}");
        }
    }

    /// A stored value stays, and does not block other changes.
    #[test]
    fn only_changed_values_are_checked() {
        let with = |given: &[(&str, &str)]| Settings {
            postgres_parameters: to_map(given),
            ..Settings::default()
        };
        let stored = [
            ("archive_mode", "on"),
            ("max_slot_wal_keep_size", "1MB"),
            ("max_connections", "5"),
        ];
        let before = with(&stored);
        let more = with(&[&stored[..], &[("work_mem", "8MB")]].concat());
        let taken = UserParameters::check_change(&before, &more).expect("another parameter");
        assert_eq!(taken.get("archive_mode"), Some("on"));
        assert_eq!(taken.get("max_slot_wal_keep_size"), Some("1MB"));
        assert_eq!(
            taken.get("max_connections"),
            None,
            "PostgreSQL would not start"
        );
        let closed = Settings {
            require_secret: true,
            ..before.clone()
        };
        UserParameters::check_change(&before, &closed).expect("the cluster is closed");
        let worse = with(&[
            ("archive_mode", "always"),
            ("max_slot_wal_keep_size", "1MB"),
        ]);
        UserParameters::check_change(&before, &worse).expect_err("another value");
        UserParameters::check_change(&with(&[]), &before).expect_err("new values");
    }

    /// An open cluster would leave the command out.
    #[test]
    fn a_cluster_is_not_opened_with_a_command_in_its_settings() {
        let closed = Settings {
            postgres_parameters: to_map(&[("archive_mode", "on"), ("archive_command", "cp %p /x")]),
            require_secret: true,
            ..Settings::default()
        };
        let open = Settings {
            require_secret: false,
            ..closed.clone()
        };
        UserParameters::check_change(&closed, &open).expect_err("the command");
        UserParameters::check_change(&closed, &closed).expect("nothing changes");
    }
}
