//! Settings that a new cluster starts with.

use std::collections::BTreeMap;
use std::path::Path;

use pgha_core::Settings;
use pgha_core::settings::PARAMETER_PREFIX;
use pgha_data::config::{ParameterTrust, UserParameters};
use pgha_input::pair;

use crate::error::ConfigError;
use crate::resolver::Resolver;

const KEY: &str = "initial";

pub(crate) fn parse(resolver: &mut Resolver) -> Result<Settings, ConfigError> {
    // One after the other on the same settings, as a cluster applies them.
    let mut shown = resolver.items(KEY).to_vec();
    shown.sort();
    resolver.note(KEY, shown.join(";"));
    let mut settings = Settings::default();
    let mut given = BTreeMap::new();
    for item in resolver.items(KEY) {
        let refused = |accepted: String| resolver.refusal_of(KEY, item, accepted);
        let example = |why| refused(format!("{why}; an example is lease_ms=1500"));
        let (key, value) = pair::parse(item).map_err(example)?;
        pair::check_names(key, &value).map_err(refused)?;
        let value = pair::canonical(key, value);
        let set = settings.set(key, &value);
        set.map_err(|error| refused(error.accepted))?;
        // PostgreSQL does not tell upper from lower case in a name.
        let shown = format!("{key}={value}");
        if given.insert(key.to_ascii_lowercase(), shown).is_some() {
            return Err(refused(format!("{key} is given twice; give it once")));
        }
    }
    let parameters = &settings.postgres_parameters;
    if let Err(error) = UserParameters::parse(parameters, ParameterTrust::DataOnly) {
        let item = given.get(&format!("{PARAMETER_PREFIX}{}", error.name));
        return Err(match item {
            Some(item) => resolver.refusal_of(KEY, item, error.why.to_string()),
            // Two settings do not go together, and the one in the message has its default value.
            None => resolver.refusal(KEY, error.to_string()),
        });
    }
    Ok(settings)
}

/// The settings, if they give this key. Where they do not, a new cluster has another value for some keys than an older one.
pub(crate) fn giving<'a>(
    resolver: &Resolver,
    initial: &'a Result<Settings, ConfigError>,
    key: &str,
) -> Option<&'a Settings> {
    let mut given = resolver.items(KEY).iter();
    let is_given = given.any(|item| item.trim_start().starts_with(key));
    initial.as_ref().ok().filter(|_| is_given)
}

/// A member that has a store goes on with a file that an earlier release took: a cluster that exists ignores these settings. Returns
/// why they are refused. A new cluster is not formed with them.
pub(crate) fn unless_formed(
    checked: Result<Settings, ConfigError>,
    store: &Path,
) -> Result<(Settings, Option<String>), ConfigError> {
    match checked {
        Ok(settings) => Ok((settings, None)),
        Err(error) if store.exists() => Ok((Settings::default(), Some(error.to_string()))),
        Err(error) => Err(error),
    }
}
