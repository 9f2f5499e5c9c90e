//! PostgreSQL's own parameters: which of them belong to pgha, and which an operator may set.

use super::{Settings, SyncMode};

/// PostgreSQL itself has about 400.
const PARAMETERS_MAX: usize = 5000;

const LEAVE_OUT: &str = "do not set it";
const LISTEN: &str = "set postgres.listen in the member's configuration instead";
const EACH_BY_NAME: &str = "set each parameter individually instead";
const IN_A_SESSION: &str = "a superuser can SET it in a session";

/// The parameters that pgha owns, for safety or to reach PostgreSQL. Each has a hint on what the
/// operator can do instead.
const OWNED: [(&str, &str); 28] = [
    ("allow_system_table_mods", IN_A_SESSION),
    ("archive_cleanup_command", LEAVE_OUT),
    ("config_file", EACH_BY_NAME),
    (
        "data_directory",
        "set postgres.data_dir in the member's configuration instead",
    ),
    ("data_sync_retry", LEAVE_OUT),
    ("event_source", LEAVE_OUT),
    ("external_pid_file", LEAVE_OUT),
    ("fsync", LEAVE_OUT),
    ("full_page_writes", LEAVE_OUT),
    (
        "hba_file",
        "add lines to postgres.hba in the member's configuration instead",
    ),
    ("hot_standby", LEAVE_OUT),
    ("ident_file", LEAVE_OUT),
    ("ignore_invalid_pages", LEAVE_OUT),
    ("include", EACH_BY_NAME),
    ("include_dir", EACH_BY_NAME),
    ("include_if_exists", EACH_BY_NAME),
    ("listen_addresses", LISTEN),
    ("port", LISTEN),
    ("primary_conninfo", LEAVE_OUT),
    ("primary_slot_name", LEAVE_OUT),
    (
        "promote_trigger_file",
        "promote a replica with `pgha-ctl switchover` instead",
    ),
    ("restart_after_crash", "set on_primary_crash instead"),
    (
        "restore_command",
        "set it under postgres.parameters in each member's configuration instead",
    ),
    ("synchronous_standby_names", LEAVE_OUT),
    (
        "unix_socket_directories",
        "set postgres.socket_dir in the member's configuration instead",
    ),
    ("unix_socket_permissions", LEAVE_OUT),
    ("wal_log_hints", LEAVE_OUT),
    ("zero_damaged_pages", IN_A_SESSION),
];

/// Parses a boolean as PostgreSQL does, accepting any unambiguous prefix.
pub fn parse_pg_bool(value: &str) -> Option<bool> {
    let value = value.trim().to_ascii_lowercase();
    let begins = |word: &str| !value.is_empty() && word.starts_with(&value);
    match value.as_str() {
        "1" | "on" => Some(true),
        "0" | "of" | "off" => Some(false),
        _ if begins("true") || begins("yes") => Some(true),
        _ if begins("false") || begins("no") => Some(false),
        _ => None,
    }
}

/// Whether a commit with this value of `synchronous_commit` gets the guarantee of `sync.mode`.
pub fn waits_for_replicas(value: &str) -> bool {
    parse_pg_bool(value) != Some(false) && !value.trim().eq_ignore_ascii_case("local")
}

/// Whole families that pgha owns: the recovery target, and pgha's own entries in PostgreSQL's
/// configuration.
const OWNED_PREFIXES: [&str; 2] = ["recovery_", "pgha."];

/// Exceptions that tune recovery without changing its target.
const NOT_OWNED: [&str; 2] = ["recovery_init_sync_method", "recovery_prefetch"];

/// A parameter is refused by its name, whatever the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParameterNameError {
    /// Not a name.
    #[error(
        "expected a parameter name of up to 63 letters, digits and _, with at most one dot between them"
    )]
    Malformed,
    /// pgha owns the parameter.
    #[error("this parameter is managed by pgha; {hint}")]
    Owned {
        /// What to do instead.
        hint: &'static str,
    },
}

/// Checks that an operator may set the parameter. Returns its name in lower case, as PostgreSQL
/// does not distinguish upper from lower case in it.
pub fn parameter_name(name: &str) -> Result<String, ParameterNameError> {
    let part_is_good = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    if name.len() > 63 || name.split('.').count() > 2 || !name.split('.').all(part_is_good) {
        return Err(ParameterNameError::Malformed);
    }
    let name = name.to_ascii_lowercase();
    match hint(&name) {
        Some(way_out) => Err(ParameterNameError::Owned { hint: way_out }),
        None => Ok(name),
    }
}

/// The hint, if pgha owns the parameter.
fn hint(name: &str) -> Option<&'static str> {
    if let Some((_, hint)) = OWNED.iter().find(|(owned, _)| *owned == name) {
        return Some(hint);
    }
    let of_family = OWNED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    (of_family && !NOT_OWNED.contains(&name)).then_some(LEAVE_OUT)
}

impl Settings {
    /// The error message if `synchronous_commit` defeats `sync.mode`.
    pub fn commit_conflict(&self) -> Option<String> {
        let value = self.postgres_parameters.get("synchronous_commit")?;
        (self.sync_mode != SyncMode::Async && !waits_for_replicas(value)).then(|| {
            format!(
                "sync.mode = {} cannot be used with synchronous_commit = {value}: no commit would \
                 wait for a replica; unset postgres.parameters.synchronous_commit, and set it only \
                 for roles or sessions that can tolerate losing commits",
                self.sync_mode.as_str()
            )
        })
    }

    /// Sets a parameter. Its value is validated by `pgha-postgres` and by PostgreSQL itself.
    pub(super) fn set_parameter(&mut self, name: &str, value: &str) -> Result<(), String> {
        let name = parameter_name(name).map_err(|error| error.to_string())?;
        if value.chars().any(char::is_control) {
            return Err(
                "the value must not contain line breaks or other control characters".to_owned(),
            );
        }
        let parameters = &self.postgres_parameters;
        if !parameters.contains_key(&name) && parameters.len() >= PARAMETERS_MAX {
            return Err(format!(
                "a cluster can have at most {PARAMETERS_MAX} parameters"
            ));
        }
        self.postgres_parameters.insert(name, value.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn recovery_tuning_parameters_are_not_owned() {
        for name in NOT_OWNED {
            assert_eq!(parameter_name(name).as_deref(), Ok(name));
        }
        for name in [
            "recovery_target_lsn",
            "Recovery_Min_Apply_Delay",
            "pgha.revision",
        ] {
            let refused = parameter_name(name).expect_err(name);
            assert_eq!(
                refused.to_string(),
                "this parameter is managed by pgha; do not set it"
            );
        }
    }

    #[test]
    fn rejects_malformed_names() {
        for name in [
            "",
            "a b",
            "a=b",
            "a\nb",
            "1a",
            "a.b.c",
            ".a",
            "a.",
            "a'b",
            "port = 1\nfsync",
        ] {
            assert_eq!(
                parameter_name(name),
                Err(ParameterNameError::Malformed),
                "{name:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn an_owned_name_never_passes(index in 0..OWNED.len(), upper: Vec<bool>) {
            let name: String = OWNED[index].0.chars().enumerate()
                .map(|(at, c)| if upper.get(at).copied().unwrap_or(false) { c.to_ascii_uppercase() } else { c })
                .collect();
            let refused = Err(ParameterNameError::Owned { hint: OWNED[index].1 });
            prop_assert_eq!(parameter_name(&name), refused);
        }
    }
}
