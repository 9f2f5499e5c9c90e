//! The local PostgreSQL: its fixed configuration, and cached state that operators may change.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};

use anyhow::Context as _;
use parking_lot::Mutex;
use pgha_config::{Config, PostgresConfig};
use pgha_core::Mono;
use pgha_core::discarded::DiscardedWal;
use pgha_data::config::{
    CheckError, LocalNetworks, UserParameters, WalBounds, check_parameters, has_archiver_in_files,
};
use pgha_data::shadow_directory::major_version;
use pgha_data::{Installation, InstallationError, Layout, compatibility};
use pgha_guard::GuardOptions;
use pgha_postgres::session::collation::CollationComparison;
use pgha_postgres::session::{IdentifyCache, SessionOptions};
use pgha_runtime::scripts::ScriptHook;
use tokio::sync::watch;

use super::{CurrentRun, STATEMENT_TIMEOUT};

/// The PostgreSQL of this member.
#[derive(Debug)]
pub struct LocalPostgres {
    pub config: Config,
    /// The binaries for the data's version, followed by those found for other versions.
    installations: Mutex<Vec<Installation>>,
    /// Locks the shadow instance's directories.
    pub shadow_lock: tokio::sync::Mutex<()>,
    pub layout: Layout,
    /// Parameters with which PostgreSQL here does not start, with their values.
    pub(super) unusable: Mutex<BTreeMap<String, String>>,
    /// Why the data last counted as unreadable.
    pub inspection_error: Mutex<String>,
    pub(super) cache: CachedState,
    pub run: Mutex<CurrentRun>,
    /// Discarded WAL that the cluster has yet to hear of.
    pub(crate) discarded: watch::Sender<Vec<DiscardedWal>>,
    /// WAL files that were removed before the user's `archive_command` stored them, until reported.
    pub missing_in_archive: Mutex<BTreeSet<String>>,
}

/// Finds the binaries for the data's major version, or else the configured or newest ones. A major
/// upgrade changes the data's version without changing the configuration.
pub fn find_binaries(config: &PostgresConfig) -> Result<Installation, InstallationError> {
    let newest = Installation::find(config.bin_dir.as_deref())?;
    let other = major_version(&config.data_dir).filter(|major| *major != newest.version.major);
    let found = other.and_then(|major| newest.find_major(major));
    let found = found.unwrap_or(newest);
    compatibility::check_formats(&found)?;
    Ok(found)
}

impl LocalPostgres {
    pub fn new(config: &Config, installation: Installation) -> Self {
        let postgres = &config.postgres;
        Self {
            config: config.clone(),
            installations: Mutex::new(vec![installation]),
            shadow_lock: tokio::sync::Mutex::default(),
            layout: Layout {
                data_dir: postgres.real_data_dir(),
                run_dir: config.run_dir(),
                conf_dir: config.data_dir.join("conf"),
                socket_dir: postgres.socket_dir.clone(),
            },
            unusable: Mutex::default(),
            inspection_error: Mutex::default(),
            cache: CachedState::default(),
            run: Mutex::default(),
            discarded: watch::Sender::default(),
            missing_in_archive: Mutex::default(),
        }
    }

    /// This member's own parameters, which override the cluster's.
    pub fn own_parameters(&self) -> UserParameters {
        let own = self.config.postgres.parameters.get();
        match &self.config.backup {
            Some(backup) => own.overridden_by(&backup.parameters),
            None => own,
        }
    }

    /// The binaries for the data's major version.
    pub fn installation(&self) -> Installation {
        self.installations.lock()[0].clone()
    }

    /// The start time of PostgreSQL, unless it is shutting down or has shut down.
    pub async fn running_since(&self) -> Option<i64> {
        // Keeps requests from piling up threads on a hung disk.
        static READER: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let (reader, data_dir) = (READER.lock().await, self.layout.data_dir.clone());
        let is_stopping = tokio::task::spawn_blocking(move || {
            let _reader = reader;
            pgha_data::postmaster::is_shutting_down(&data_dir)
        });
        let is_stopping = is_stopping.await.unwrap_or(false);
        self.run.lock().started_at.filter(|_| !is_stopping)
    }

    pub(crate) fn supports_syncfs(&self) -> bool {
        // Before Linux 5.8, `syncfs` reports no errors.
        let kernel = nix::sys::utsname::uname().ok();
        let release = kernel.as_ref().and_then(|it| it.release().to_str());
        let numbers = release
            .unwrap_or_default()
            .split('.')
            .map_while(|it| it.parse::<u32>().ok());
        self.installation().version.major >= 14 && numbers.ge([5, 8])
    }

    /// The binaries of a major version. Cached, because a search is too slow during a cutover.
    pub fn binaries(&self, major: u32) -> anyhow::Result<Installation> {
        let known = self.installations.lock().clone();
        let is_match = |it: &&Installation| it.version.major == major && it.bin_dir.exists();
        if let Some(found) = known.iter().find(is_match) {
            return Ok(found.clone());
        }
        let named = Installation::find(self.config.postgres.bin_dir.as_deref()).ok();
        let found = known
            .iter()
            .chain(&named)
            .find_map(|near| near.find_major(major));
        let found = found.with_context(|| {
            format!(
                "PostgreSQL {major} is not installed: install its server package (Debian: \
                 postgresql-{major}, Red Hat: postgresql{major}-server), or add its binaries to \
                 pgha's PATH"
            )
        })?;
        compatibility::check_formats(&found)?;
        self.installations.lock().push(found.clone());
        Ok(found)
    }

    /// Switches to the binaries of this major version. PostgreSQL must not be running.
    pub(super) fn use_major(&self, major: u32) -> anyhow::Result<()> {
        let binaries = self.binaries(major)?;
        let mut known = self.installations.lock();
        known.retain(|other| *other != binaries);
        known.insert(0, binaries);
        Ok(())
    }

    /// How the guard of this PostgreSQL is started, and found again.
    pub fn guard_options(&self) -> io::Result<GuardOptions> {
        let options = GuardOptions::new(&self.layout.run_dir, &self.layout.data_dir)?;
        Ok(GuardOptions {
            watchdog: self.config.watchdog.clone(),
            ..options
        })
    }

    /// Runs the user's script for the occasion, if there is one.
    pub async fn run_script(&self, occasion: ScriptHook) -> anyhow::Result<()> {
        let Config {
            scripts,
            name,
            cluster,
            ..
        } = &self.config;
        scripts.get().run(occasion, name.as_str(), cluster).await
    }

    pub fn session_options(&self) -> SessionOptions {
        SessionOptions {
            socket_dir: self.layout.socket_dir.clone(),
            port: self.config.postgres.listen.port(),
            superuser: self.current_superuser(),
            major: self.installation().version.major,
            postgres: self.installation().binary("postgres"),
            identify_cache: self.cache.identified.clone(),
        }
    }

    /// Removes values with which the local PostgreSQL does not start anyway, as they are irrelevant
    /// when checking a change to other parameters.
    pub fn without_unusable(&self, parameters: &UserParameters) -> UserParameters {
        let unusable = self.unusable.lock();
        let left_out = unusable
            .iter()
            .filter(|(name, value)| parameters.get(name) == Some(value));
        parameters.without(left_out.map(|(name, _)| name.as_str()))
    }

    /// Sets the WAL limits for the next time that parameters are applied. Returns whether they
    /// changed.
    pub fn set_wal_bounds(&self, bounds: WalBounds) -> bool {
        std::mem::replace(&mut *self.cache.wal_bounds.lock(), bounds) != bounds
    }

    /// Whether PostgreSQL's own configuration files set an archive command.
    pub(super) async fn archives_by_file(&self) -> Option<bool> {
        has_archiver_in_files(
            &self.installation(),
            &self.layout.data_dir,
            STATEMENT_TIMEOUT,
        )
        .await
    }

    /// Has PostgreSQL check the parameters, since one that it refuses would prevent its next start.
    pub async fn check_parameters(&self, parameters: &UserParameters) -> Result<(), CheckError> {
        let data_dir = &self.layout.data_dir;
        check_parameters(
            &self.installation(),
            data_dir,
            parameters,
            STATEMENT_TIMEOUT,
        )
        .await
    }
}

#[cfg(test)]
impl LocalPostgres {
    /// A test stub in an empty directory, with a nonexistent installation.
    pub fn stub(dir: &std::path::Path) -> Self {
        let layout = Layout {
            data_dir: dir.join("postgres"),
            run_dir: dir.join("run"),
            conf_dir: dir.join("conf"),
            socket_dir: dir.join("run"),
        };
        std::fs::create_dir(&layout.data_dir).expect("a directory");
        std::fs::create_dir(&layout.run_dir).expect("a directory");
        let installation = Installation {
            bin_dir: "/nonexistent".into(),
            version: pgha_data::Version {
                major: 15,
                minor: 0,
            },
        };
        let stub = Self {
            layout,
            ..Self::new(&crate::fixtures::config(), installation)
        };
        *stub.cache.library.lock() = Some((None, Ok(())));
        stub
    }
}

/// What is known of one `postgres` binary, identified by its inode and its last change.
type LibraryVerdict = (Option<(u64, i64)>, Result<(), String>);

/// Cached state of one PostgreSQL instance.
#[derive(Debug, Default)]
pub(crate) struct CachedState {
    /// Fingerprint of the configuration files when PostgreSQL last accepted them.
    pub(super) accepted_fingerprint: AtomicU64,
    /// Hash of the generated files as pgha wrote them.
    pub(super) generated_hash: AtomicU64,
    /// A superuser who can log in.
    pub(super) superuser: Mutex<Option<String>>,
    /// Whether pgha's own role can log in. None: not checked since PostgreSQL started.
    pub(super) has_own_role: Mutex<Option<bool>>,
    /// The last fully valid `pg_hba.conf` lines taken over from a former server.
    pub(super) last_valid_hba: Mutex<Vec<String>>,
    /// The WAL limits that the free disk space allows.
    pub(super) wal_bounds: Mutex<WalBounds>,
    /// Whether PostgreSQL works with pgha's library. `None` before the first start.
    pub(super) library: Mutex<Option<LibraryVerdict>>,
    /// The result of this host's last collation comparison.
    pub(super) collations: Mutex<CollationComparison>,
    /// Until when this member may become primary despite a collation mismatch.
    pub(super) collation_accepted_until: Mutex<Mono>,
    /// The host addresses that the rules were written for.
    pub(super) local_networks: Mutex<Option<LocalNetworks>>,
    /// See [`LocalPostgres::client_address_finding`].
    pub(super) has_ambiguous_rules: AtomicBool,
    identified: IdentifyCache,
}
