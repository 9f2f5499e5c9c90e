//! Applies a changed configuration file to a running sidecar.

use pgha_runtime::logging;

use crate::{Config, ConfigError, Effective, ProcessEnv, Warning};

/// The keys, or their prefixes, that a reload applies.
const RELOADED_KEYS: [&str; 10] = [
    "backup.differential",
    "backup.full",
    "backup.incremental",
    "backup.keep",
    "backup.proof",
    "log_level",
    "postgres.hba",
    "postgres.parameters",
    "postgres.server_hba",
    "scripts.",
];
/// A restart would not apply these to an existing member either.
const INITIAL_KEYS: [&str; 5] = ["initdb.", "initial", "site", "standby.", "tags"];

impl Config {
    /// Reads the configuration again. This may block.
    pub fn read_again(&self) -> Result<Self, ConfigError> {
        Self::load(&self.args, &ProcessEnv::current()?)
    }

    /// Takes over the values that need no restart. Returns the warning about the others.
    pub fn apply(&self, new: &Self) -> Option<Warning> {
        logging::set_level(&new.log);
        self.scripts.set(new.scripts.get());
        let (own, postgres) = (&self.postgres, &new.postgres);
        own.hba.set(postgres.hba.get());
        own.server_hba.set(postgres.server_hba.get());
        own.parameters.set(postgres.parameters.get());
        own.restore_command.set(postgres.restore_command.get());
        if let Some((own, backup)) = self.backup.as_ref().zip(new.backup.as_ref()) {
            own.schedule.set(backup.schedule.get());
            own.retention.set(backup.retention.get());
            own.is_retention_given.set(backup.is_retention_given.get());
            own.restore_test.set(backup.restore_test.get());
        }
        let is_in = |keys: &[&str], it: &Effective| keys.iter().any(|key| it.key.starts_with(key));
        let (mut effective, mut pending) = (self.effective.get(), Vec::new());
        for wanted in new.effective.get() {
            match effective.iter_mut().find(|it| it.key == wanted.key) {
                Some(known) if is_in(&RELOADED_KEYS, known) => *known = wanted,
                Some(known) if known.value == wanted.value => {}
                _ if is_in(&INITIAL_KEYS, &wanted) => {}
                _ => pending.push(wanted.key),
            }
        }
        self.effective.set(effective);
        let pending = (!pending.is_empty()).then(|| Warning::NeedsRestart(pending.join(", ")));
        // This one is about the process.
        let mut warnings = self.warnings.get();
        warnings.retain(|it| *it == Warning::MissingCapabilities);
        warnings.extend(new.warnings.get().into_iter().chain(pending.clone()));
        self.warnings.set(warnings);
        pending
    }
}
