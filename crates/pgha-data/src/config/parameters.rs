//! Validates `postgres.parameters.*`, the PostgreSQL settings that users may set. `pgha-core` lists
//! the parameters reserved for pgha.

mod member;
mod safety;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use pgha_core::Settings;
use pgha_core::settings::{ParameterNameError, parameter_name};
use pgha_core::state::REPLICATION_LIMIT_MIN;

use super::conf::parse_integer;
use super::quote::{QuoteError, quote_setting};

pub use member::is_shared;

/// PostgreSQL 18 and later: the time after which an idle slot is invalidated.
pub(super) const IDLE_SLOT_TIMEOUT: &str = "idle_replication_slot_timeout";

/// Settings by which PostgreSQL runs programs or loads code.
const RUNS_CODE: [&str; 10] = [
    "archive_command",
    "archive_library",
    "dynamic_library_path",
    "jit_provider",
    "local_preload_libraries",
    "oauth_validator_libraries",
    "session_preload_libraries",
    "shared_preload_libraries",
    "ssl_passphrase_command",
    "extension_control_path",
];

/// The settings that together decide whether an ordinary user can still connect.
const CONNECTION_LIMITS: [&str; 3] = [
    "max_connections",
    "reserved_connections",
    "superuser_reserved_connections",
];

/// The number of reserved connections that pgha configures unless the user does.
const RESERVED_CONNECTIONS: u64 = 5;

/// A parameter is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot set postgres.parameters.{} = {:?}: {why}",
    .name.escape_debug(),
    pgha_core::redact::value(.name, .value)
)]
pub struct ParameterError {
    /// The name, in lower case if it is valid.
    pub name: String,
    /// The rejected value, or the default if that is what conflicts.
    pub value: String,
    /// The reason, with a hint.
    pub why: ParameterRefusal,
}

/// Why a parameter is rejected. Each message includes a hint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParameterRefusal {
    /// An invalid name, or a parameter that pgha owns.
    #[error(transparent)]
    Name(#[from] ParameterNameError),
    /// The parameter would make PostgreSQL run programs.
    #[error(
        "this parameter runs commands or loads code, and any host could set it in a cluster \
         without a secret; set it under postgres.parameters in each member's configuration, or \
         configure a cluster secret first"
    )]
    RunsCode,
    /// Every member needs the same value.
    #[error(
        "the value must be the same on all members, or replicas stop replaying and slots are \
         lost; set it cluster-wide: pgha-ctl settings set postgres.parameters.{name}={value}"
    )]
    Shared {
        /// Its name.
        name: String,
        /// The value that was given.
        value: String,
    },
    /// The value is invalid.
    #[error("expected {0}")]
    Value(String),
    /// The value cannot be quoted.
    #[error(transparent)]
    Quote(#[from] QuoteError),
}

/// How far the source of the parameters is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterTrust {
    /// Users who may change the parameters may also run programs on every member: settings that
    /// run code are accepted.
    MayRunCode,
    /// Users may not run commands on the members: settings that run code are rejected.
    DataOnly,
}

impl From<&Settings> for ParameterTrust {
    /// Only admins can change the settings of a closed cluster, but any host can in an open one.
    fn from(settings: &Settings) -> Self {
        match settings.require_secret {
            true => Self::MayRunCode,
            false => Self::DataOnly,
        }
    }
}

/// Parameters known to be acceptable, names in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserParameters(BTreeMap<String, String>);

impl UserParameters {
    /// Validates new parameters. Fails if any is rejected.
    pub fn parse(
        parameters: &BTreeMap<String, String>,
        trust: ParameterTrust,
    ) -> Result<Self, ParameterError> {
        let (accepted, refused) = Self::validate_new(parameters, trust);
        refused.into_iter().next().map_or(Ok(accepted), Err)
    }

    /// Validates only what changed in the cluster's parameters. Existing values are not checked
    /// again, because an earlier version may have accepted them.
    pub fn check_change(before: &Settings, after: &Settings) -> Result<Self, ParameterError> {
        let (old, new) = (ParameterTrust::from(before), ParameterTrust::from(after));
        // Opening a cluster would drop what only a closed one may set, such as WAL archiving.
        let previous_trust = match old == new {
            true => new,
            false => ParameterTrust::MayRunCode,
        };
        let (_, known) = Self::validate_new(&before.postgres_parameters, previous_trust);
        let (accepted, refused) = Self::validate_new(&after.postgres_parameters, new);
        let mut new_errors = refused.into_iter().filter(|error| !known.contains(error));
        new_errors.next().map_or(Ok(accepted), Err)
    }

    /// Validates parameters from a file, which may be from an earlier release. Fails if any is
    /// rejected.
    pub fn from_file(parameters: &BTreeMap<String, String>) -> Result<Self, ParameterError> {
        let (accepted, refused) = Self::filter_valid(parameters, ParameterTrust::MayRunCode);
        let unarchived = || accepted.missing_archiver_error(ParameterTrust::MayRunCode);
        match refused.into_iter().next().or_else(unarchived) {
            Some(refused) => Err(refused),
            None => Ok(accepted),
        }
    }

    /// Applies all checks for new values. Returns the accepted parameters and the errors.
    fn validate_new(
        parameters: &BTreeMap<String, String>,
        trust: ParameterTrust,
    ) -> (Self, Vec<ParameterError>) {
        let (accepted, mut refused) = Self::filter_valid(parameters, trust);
        refused.extend(accepted.missing_archiver_error(trust));
        refused.extend(accepted.safety_errors());
        (accepted, refused)
    }

    /// Returns the usable parameters, and an error for each of the others. Meant for stored
    /// parameters: a value that would be rejected if it were new stays in effect until it is
    /// changed.
    pub fn filter_valid(
        parameters: &BTreeMap<String, String>,
        trust: ParameterTrust,
    ) -> (Self, Vec<ParameterError>) {
        let (mut accepted, mut refused) = (Self::default(), Vec::new());
        for (name, value) in parameters {
            match check(name, value, trust) {
                Ok(name) => drop(accepted.0.insert(name, value.clone())),
                Err(why) => refused.push(ParameterError {
                    name: name.to_ascii_lowercase(),
                    value: value.clone(),
                    why,
                }),
            }
        }
        if let Err(error) = accepted.check_connections() {
            // The limits are wrong only in combination, so none of them can be kept.
            accepted
                .0
                .retain(|name, _| !CONNECTION_LIMITS.contains(&name.as_str()));
            refused.push(error);
        }
        (accepted, refused)
    }

    /// If all connections are reserved, PostgreSQL does not start. It does not report that when
    /// it only checks values (manual, 20.3.1).
    fn check_connections(&self) -> Result<(), ParameterError> {
        let number = |name: &str, default: u64| {
            let given = self.get(name).and_then(|value| value.trim().parse().ok());
            given.unwrap_or(default)
        };
        let reserved = number("superuser_reserved_connections", RESERVED_CONNECTIONS)
            .saturating_add(number("reserved_connections", 0));
        let all = number("max_connections", 100);
        if reserved < all {
            return Ok(());
        }
        Err(ParameterError {
            name: "max_connections".to_owned(),
            value: all.to_string(),
            why: ParameterRefusal::Value(format!("more than the {reserved} reserved connections")),
        })
    }

    /// The value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Iterates over all parameters, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

#[cfg(test)]
impl UserParameters {
    /// Builds valid parameters at the `DataOnly` trust level.
    pub(crate) fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        Self::parse(&to_map(pairs), ParameterTrust::DataOnly).expect("good parameters")
    }
}

/// Converts pairs to the map that files and cluster settings use.
#[cfg(test)]
pub(crate) fn to_map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

/// Validates one parameter and returns its normalised name.
fn check(name: &str, value: &str, trust: ParameterTrust) -> Result<String, ParameterRefusal> {
    let name = parameter_name(name)?;
    if trust == ParameterTrust::DataOnly && runs_code(&name) {
        return Err(ParameterRefusal::RunsCode);
    }
    quote_setting(value)?;
    let accepted = match name.as_str() {
        "wal_level" if !["replica", "logical"].contains(&value.to_ascii_lowercase().as_str()) => {
            "replica or logical: lower levels do not support replication".to_owned()
        }
        "max_wal_senders" | "max_replication_slots"
            if !is_at_least(value, REPLICATION_LIMIT_MIN) =>
        {
            format!("at least {REPLICATION_LIMIT_MIN}")
        }
        _ => return Ok(name),
    };
    Err(ParameterRefusal::Value(accepted))
}

/// Returns true if the parameter is reserved for pgha.
pub(super) fn is_owned(name: &str) -> bool {
    matches!(parameter_name(name), Err(ParameterNameError::Owned { .. }))
}

/// Returns true if the parameter runs code. This includes the hooks of procedural languages, such
/// as `plperl.on_init` and `pltcl.start_proc`.
fn runs_code(name: &str) -> bool {
    let of_language = name
        .strip_prefix("pl")
        .and_then(|rest| Some(rest.split_once('.')?.1));
    RUNS_CODE.contains(&name)
        || of_language.is_some_and(|own| {
            own.starts_with("on_") && own.ends_with("init") || own == "start_proc"
        })
}

fn is_at_least(value: &str, min: u32) -> bool {
    parse_integer(value).is_some_and(|number| number >= min)
}
