//! Chooses the environment variables of the three flags that `pgha run` has too.
//!
//! Release 0.2.0 read no variables, and 0.3.0 read those of the sidecar. So the sidecar's names
//! still count, unless the environment is shared with a sidecar, for example through one `env_file`
//! or `ConfigMap`.

use std::collections::BTreeMap;

use clap::{Args as _, Command};
use pgha_config::ConfigArgs;

/// The proxy's own name of a variable, and the name that it shares with the sidecar.
type Names = (&'static str, &'static str);

pub(super) const LISTEN: Names = ("PGHA_PROXY_LISTEN", "PGHA_LISTEN");
pub(super) const HTTP_LISTEN: Names = ("PGHA_PROXY_HTTP_LISTEN", "PGHA_HTTP_LISTEN");
pub(super) const LOG_LEVEL: Names = ("PGHA_PROXY_LOG_LEVEL", "PGHA_LOG_LEVEL");
pub(super) const LOG_LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// Returns the name that is read in this process.
pub(super) fn name(names: Names) -> &'static str {
    Environment::current().name(names)
}

/// Logs the shared variables that are set and have no effect.
pub(super) fn log_ignored() {
    let environment = Environment::current();
    for names @ (own, shared) in [LISTEN, HTTP_LISTEN, LOG_LEVEL] {
        if environment.variables.contains_key(shared) && environment.name(names) == own {
            tracing::info!("ignoring {shared}, which applies to `pgha run`; the proxy uses {own}");
        }
    }
}

struct Environment {
    variables: BTreeMap<String, String>,
    /// Whether the command line has `--endpoints`, as each one for 0.2.0 does.
    has_endpoints: bool,
}

impl Environment {
    fn current() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self {
            variables: variables.collect(),
            has_endpoints: std::env::args_os()
                .any(|word| word.to_string_lossy().starts_with("--endpoints")),
        }
    }

    fn name(&self, (own, shared): Names) -> &'static str {
        let is_set = |name| self.variables.contains_key(name);
        match !is_set(own) && is_set(shared) && !self.configures_sidecar() {
            true => shared,
            false => own,
        }
    }

    fn configures_sidecar(&self) -> bool {
        let sidecar = ConfigArgs::augment_args(Command::new("run"));
        self.variables
            .iter()
            .any(|(name, value)| match name.strip_prefix("PGHA_") {
                Some("LISTEN") => value.ends_with(":7400"),
                // A proxy of 0.3.0 on its own host may use this port too.
                Some("HTTP_LISTEN") => value.ends_with(":8008") && self.has_endpoints,
                Some("LOG_LEVEL") => !LOG_LEVELS.contains(&value.as_str()),
                // `pgha-ctl` reads this one too.
                Some("SECRET_FILE") | None => false,
                Some(name) => {
                    let flag = name.to_lowercase().replace('_', "-");
                    sidecar
                        .get_arguments()
                        .any(|argument| argument.get_long() == Some(&flag))
                }
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_names_count_only_outside_a_sidecars_environment() {
        for (names, given, reads_shared) in [
            (LISTEN, "PGHA_LISTEN=0.0.0.0:7400", false),
            (
                LISTEN,
                "PGHA_LISTEN=[::]:7500 PGHA_PEERS=n1=db1:7500",
                false,
            ),
            (LISTEN, "PGHA_LISTEN=[::]:1 PGHA_PROXY_LISTEN=[::]:2", false),
            (LISTEN, "PGHA_LISTEN=[::]:1 PGHA_SECRET_FILE=secret", true),
            (
                LISTEN,
                "PGHA_LISTEN=[::]:1 PGHA_SOCKET_DIR=/run PGHA_HOLD_MS=1",
                true,
            ),
            (HTTP_LISTEN, "PGHA_HTTP_LISTEN=[::]:8008 --endpoints", false),
            (
                HTTP_LISTEN,
                "PGHA_HTTP_LISTEN=[::]:9 PGHA_LISTEN=[::]:7400",
                false,
            ),
            (
                HTTP_LISTEN,
                "PGHA_HTTP_LISTEN=[::]:8008 PGHA_SERVERS=db",
                true,
            ),
            (LOG_LEVEL, "PGHA_LOG_LEVEL=info,pgha_raft=debug", false),
            (LOG_LEVEL, "PGHA_LOG_LEVEL=debug", true),
        ] {
            let pairs = given.split(' ').filter_map(|pair| pair.split_once('='));
            let environment = Environment {
                variables: pairs
                    .map(|(name, value)| (name.into(), value.into()))
                    .collect(),
                has_endpoints: given.contains("--endpoints"),
            };
            assert_eq!(environment.name(names) == names.1, reads_shared, "{given}");
        }
    }
}
