//! Settings that a new cluster starts with.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pgha_core::Settings;
use pgha_core::settings::{PARAMETER_PREFIX, ROLE_PREFIX, waits_for_replicas};
use pgha_data::config::{ParameterTrust, UserParameters};
use pgha_input::pair;

use crate::error::ConfigError;
use crate::ignored::CLUSTER_AUTH_KEYS;
use crate::postgres::PostgresConfig;
use crate::resolver::Resolver;

const KEY: &str = "initial";

pub(crate) fn parse(resolver: &mut Resolver) -> Result<Settings, ConfigError> {
    // Apply them one by one to the same settings, as a cluster does.
    let mut shown = resolver.items(KEY).to_vec();
    shown.sort();
    resolver.record(KEY, shown.join(";"));
    let mut settings = Settings::default();
    let mut given = BTreeMap::new();
    for item in resolver.items(KEY) {
        let refused = |accepted: String| resolver.refusal_of(KEY, item, accepted);
        let example = |why| refused(format!("{why}; example: lease_ms=1500"));
        let (key, value) = pair::parse(item).map_err(example)?;
        pair::check_names(key, &value).map_err(refused)?;
        let value = pair::canonical(key, value);
        let set = settings.set(key, &value);
        set.map_err(|error| refused(error.accepted))?;
        if key == "proxy.client_addresses" && !settings.client_addresses {
            let why = "cannot be turned off; to match every client, use `all` as a rule's address";
            return Err(refused(why.to_owned()));
        }
        // PostgreSQL's parameter names are case-insensitive.
        let shown = format!("{key}={value}");
        if given.insert(key.to_ascii_lowercase(), shown).is_some() {
            return Err(refused(format!("{key} is specified more than once")));
        }
    }
    let size = settings.check_size(&Settings::default());
    size.map_err(|error| ConfigError::refused(KEY, error.to_string()))?;
    if let Some(why) = settings.commit_conflict() {
        return Err(ConfigError::refused(KEY, why));
    }
    let parameters = &settings.postgres_parameters;
    let trust = match CLUSTER_AUTH_KEYS.iter().any(|key| resolver.is_given(key)) {
        true => ParameterTrust::MayRunCode,
        false => ParameterTrust::DataOnly,
    };
    if let Err(error) = UserParameters::parse(parameters, trust) {
        let item = given.get(&format!("{PARAMETER_PREFIX}{}", error.name));
        return Err(match item {
            Some(item) => resolver.refusal_of(KEY, item, error.why.to_string()),
            // Two settings conflict, and the one in the message has its default value.
            None => resolver.refusal(KEY, error.to_string()),
        });
    }
    Ok(settings)
}

/// The keys that are set explicitly. Some have a different default in a new cluster than in an
/// older one.
pub(crate) fn keys(resolver: &Resolver) -> BTreeSet<String> {
    let given = resolver.items(KEY).iter();
    let given = given.filter_map(|item| pair::parse(item).ok());
    given.map(|(key, _)| key.to_owned()).collect()
}

/// Whether a primary would run with a `synchronous_commit` that waits for no standby.
pub(crate) fn implies_async(initial: &Settings, postgres: &PostgresConfig) -> bool {
    const NAME: &str = "synchronous_commit";
    let (suffix, of_replicas) = (format!(".{NAME}"), format!("{ROLE_PREFIX}replica."));
    let scoped = initial.scoped_parameters.iter();
    let scoped = scoped.filter(|(key, _)| key.ends_with(&suffix) && !key.starts_with(&of_replicas));
    let shared = scoped
        .map(|(_, value)| value)
        .chain(initial.postgres_parameters.get(NAME));
    // `initdb --set` writes to `postgresql.conf`.
    let of_initdb = postgres.initdb.args.iter();
    let of_initdb = of_initdb.filter_map(|argument| argument.split_once(NAME)?.1.strip_prefix('='));
    let own = postgres.parameters.get();
    let mut values = shared
        .map(String::as_str)
        .chain(own.get(NAME))
        .chain(of_initdb);
    values.any(|value| !waits_for_replicas(value))
}

/// Tolerates invalid initial settings if the member already has a store: an earlier release may
/// have accepted the file, and an existing cluster ignores them. Returns the error text in that
/// case. No new cluster is formed with them.
pub(crate) fn ignore_error_if_formed(
    checked: Result<Settings, ConfigError>,
    store: &Path,
) -> Result<(Settings, Option<String>), ConfigError> {
    match checked {
        Ok(settings) => Ok((settings, None)),
        Err(error) if store.exists() => Ok((Settings::default(), Some(error.to_string()))),
        Err(error) => Err(error),
    }
}
