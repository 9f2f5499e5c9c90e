//! PostgreSQL parameters scoped to one member or role, from the cluster settings and from this
//! member's own configuration.

use std::collections::BTreeMap;
use std::path::Path;

use pgha_config::{Config, ConfigError};
use pgha_core::settings::{MEMBER_PREFIX, ROLE_PREFIX, matching_members, parameter_name};
use pgha_core::{ClusterState, MemberName, Settings};
use pgha_data::Installation;
use pgha_data::config::{CheckError, ParameterTrust, UserParameters, check_parameters, is_shared};

use super::{LocalPostgres, STATEMENT_TIMEOUT};

/// Merges the parameters for this member and its role into the cluster's `parameters`.
pub(super) fn with_scoped(
    state: &ClusterState,
    member: &MemberName,
    mut parameters: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let scoped = state.scoped_parameters(member).into_iter();
    // `initial` is checked before the members are known, so a member with dots in its name could
    // get a cluster-wide parameter through it.
    let scoped = scoped.filter(|(name, _)| !is_shared(name));
    parameters.extend(scoped.map(|(name, (_, value))| (name, value.clone())));
    parameters
}

impl LocalPostgres {
    /// The parameters for the local PostgreSQL under `state`, without those that cannot take
    /// effect.
    pub fn parameters(&self, state: &ClusterState) -> UserParameters {
        self.parameters_with(state, self.fitted_sizes(state))
    }

    /// Like [`Self::parameters`], but without the sizes fitted to the host, which take a dozen file
    /// reads.
    pub fn explicit_parameters(&self, state: &ClusterState) -> UserParameters {
        self.parameters_with(state, BTreeMap::new())
    }

    /// Like [`Self::parameters`], with sizes already obtained from [`Self::fitted_sizes`].
    pub fn parameters_with(
        &self,
        state: &ClusterState,
        fitted: BTreeMap<String, String>,
    ) -> UserParameters {
        let mut cluster = state.settings.postgres_parameters.clone();
        cluster.extend(fitted);
        let cluster = with_scoped(state, &self.config.name, cluster);
        let (cluster, _) =
            UserParameters::filter_valid(&cluster, ParameterTrust::from(&state.settings));
        self.without_unusable(&cluster.overridden_by(&self.own_parameters()))
    }
}

/// Checks changed member and role parameters against pgha's rules, and with PostgreSQL if this
/// member has one.
pub async fn check_scoped(
    server: Option<&LocalPostgres>,
    state: &ClusterState,
    changed: &Settings,
) -> Result<(), String> {
    let before = &state.settings.scoped_parameters;
    let is_new = |(key, value): &(&String, &String)| before.get(*key) != Some(*value);
    for (key, value) in changed.scoped_parameters.iter().filter(is_new) {
        let refused = |why: String| format!("cannot set {key} = {value:?}: {why}");
        let name = parameter_name_in_key(state, key).map_err(refused)?;
        UserParameters::from_override(&name, value)
            .map_err(|error| refused(error.why.to_string()))?;
        let Some(server) = server else { continue };
        let (cluster, _) =
            UserParameters::filter_valid(&changed.postgres_parameters, changed.into());
        let cluster = server.without_unusable(&cluster);
        let checked = server.check_parameters(&cluster.with(&name, value)).await;
        checked.map_err(|error| refused(error.to_string()))?;
    }
    Ok(())
}

/// The name of the parameter in a key.
fn parameter_name_in_key(state: &ClusterState, key: &str) -> Result<String, String> {
    if let Some(rest) = key.strip_prefix(ROLE_PREFIX) {
        let name = rest.split_once('.').map_or(rest, |(_, name)| name);
        return parameter_name(name).map_err(|error| error.to_string());
    }
    let known: Vec<&MemberName> = state.members.keys().chain(&state.admitted).collect();
    let mut candidates = matching_members(key, known.iter().copied());
    let listed = |names: &[&MemberName]| {
        let names: Vec<&str> = names.iter().map(|name| name.as_str()).collect();
        names.join(", ")
    };
    match candidates.len() {
        1 => Ok(candidates.remove(0).1),
        0 => Err(format!(
            "expected {MEMBER_PREFIX}MEMBER.NAME, where MEMBER is one of {}",
            listed(&known)
        )),
        _ => {
            let names: Vec<&MemberName> = candidates.iter().map(|(member, _)| *member).collect();
            Err(format!(
                "the key is ambiguous between members {}: set the parameter in \
                 postgres.parameters in the intended member's configuration",
                listed(&names)
            ))
        }
    }
}

/// Refuses names and values that PostgreSQL does not know, which would prevent both starts and
/// reloads. Other obstacles, such as a missing library, show up at the start. The sidecar reports a
/// missing PostgreSQL separately.
pub fn check_own_parameters(config: &Config) -> Result<(), ConfigError> {
    let parameters = &config.postgres.parameters.get();
    if config.witness || *parameters == UserParameters::default() {
        return Ok(());
    }
    let Ok(installation) = Installation::find(config.postgres.bin_dir.as_deref()) else {
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else {
        return Ok(());
    };
    // Any directory that has no configuration files.
    let nowhere = Path::new("/");
    let check = check_parameters(&installation, nowhere, parameters, STATEMENT_TIMEOUT);
    match runtime.block_on(check) {
        Err(CheckError::Refused(what)) => Err(ConfigError::Refused {
            key: "postgres.parameters",
            what: format!("rejected by PostgreSQL {}: {what}", installation.version),
        }),
        Err(CheckError::CannotRun { .. }) | Ok(()) => Ok(()),
    }
}
