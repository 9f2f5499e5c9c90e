//! Runs `pg_upgrade` (manual, "pg_upgrade"): as a check against the live PostgreSQL, and to convert
//! a clone.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pgha_data::config::{INCLUDE_FILE, config_errors, quote_setting};
use pgha_data::files::{At as _, blocking_io, read_if_present};
use pgha_data::{ControlData, Installation, shadow_directory, wal_directory, write_atomically};
use pgha_postgres::session::startup_options;
use pgha_postgres::{Session, SessionError};

use super::ShadowError;
use super::processes::{pg_command, run};
use super::server::RuntimeDir;
use crate::sql;

const AUTO_CONF: &str = "postgresql.auto.conf";
/// What `pg_upgrade` expects in a data directory.
const FOLDERS: [&str; 8] = [
    "base",
    "global",
    "pg_multixact",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_wal",
    "pg_xact",
];

/// How the old cluster was initialised. The new one must match.
#[derive(Clone, Debug)]
pub(crate) struct InitdbParams {
    pub(super) superuser: String,
    arguments: Vec<String>,
    databases: u32,
    /// The `max_locks_per_transaction` that the dump needs.
    locks: u32,
}

/// Reads the parameters with which this cluster was initialised.
pub(crate) async fn initdb_params(session: &Session) -> Result<InitdbParams, SessionError> {
    let sql = "SELECT (SELECT rolname FROM pg_authid WHERE oid = 10) AS superuser, (SELECT count(*) FROM pg_database) AS count, \
               current_setting('max_locks_per_transaction') AS locks, \
               pg_encoding_to_char(encoding) AS encoding, datcollate AS \"lc-collate\", datctype AS \"lc-ctype\" \
               FROM pg_database WHERE datname = 'template0'";
    let rows = session.rows(sql, Duration::from_secs(10)).await?;
    let row = rows.one()?;
    let argument = |name| Ok(format!("--{name}={}", row.required::<String>(name)?));
    Ok(InitdbParams {
        superuser: row.required("superuser")?,
        arguments: ["encoding", "lc-collate", "lc-ctype"]
            .into_iter()
            .map(argument)
            .collect::<Result<_, SessionError>>()?,
        databases: row.required("count")?,
        locks: sql::limits::locks_for_all_tables(session).await? + row.required::<u32>("locks")?,
    })
}

/// A conversion between two major versions, next to a member's data directory.
pub(crate) struct Conversion<'a> {
    /// The binaries of the current version.
    pub from: &'a Installation,
    /// The binaries of the shadow instance.
    pub to: &'a Installation,
    /// The member's data directory. Nothing in it changes.
    pub data_dir: &'a Path,
    /// Where the sockets go.
    pub runtime: &'a RuntimeDir,
    /// How the old cluster was initialised.
    pub initdb_params: &'a InitdbParams,
}

impl Conversion<'_> {
    /// Returns what the new version rejects in the data and its settings. The member's PostgreSQL
    /// listens on `port`.
    pub(crate) async fn check(&self, port: u16) -> Result<Vec<String>, ShadowError> {
        let new = self.init_new_cluster(self.data_dir).await?;
        let postgres = self.to.binary("postgres");
        let refused = blocking_io(|| config_errors(&postgres, &new)).at("run", &postgres)?;
        if !refused.is_empty() {
            let major = self.to.version.major;
            let own = format!(" in file \"{}\"", new.join(INCLUDE_FILE).display());
            let text = |line: String| match line.split_once(&own) {
                Some((why, _)) => format!(
                    "PostgreSQL {major} rejects a setting: {why}; remove it from `pgha-ctl settings` or postgres.parameters"
                ),
                None => {
                    let line =
                        line.replace(&*new.to_string_lossy(), &self.data_dir.to_string_lossy());
                    format!("PostgreSQL {major} rejects a setting: {line}; change or remove it")
                }
            };
            return Ok(refused.into_iter().map(text).collect());
        }
        // `pg_upgrade` tries to start the old cluster before it believes that a server is running,
        // so give it a dummy data directory.
        let old = shadow_directory::scratch(self.data_dir, "stand-in");
        for folder in FOLDERS.map(|folder| old.join(folder)) {
            fs::create_dir_all(&folder).at("create", &folder)?;
        }
        for file in ["PG_VERSION", "global/pg_control", "postmaster.pid"] {
            fs::copy(self.data_dir.join(file), old.join(file))
                .at("copy", &self.data_dir.join(file))?;
        }
        self.override_settings(&new)?;
        match self
            .pg_upgrade(&old, &new, &["--check", &format!("--old-port={port}")])
            .await
        {
            // Short-lived prepared transactions are rolled back in the clone.
            Err(ShadowError::Failed(why)) if why.contains("contains prepared transactions") => {
                Ok(Vec::new())
            }
            Err(ShadowError::Failed(why)) => Ok(vec![why]),
            done => done.map(|()| Vec::new()),
        }
    }

    /// Converts a cleanly stopped clone into the shadow instance. This consumes the clone, whose
    /// files are hard-linked.
    pub(crate) async fn convert(&self, copy: &Path) -> Result<(), ShadowError> {
        let new = self.init_new_cluster(copy).await?;
        let own = read_if_present(&new.join(AUTO_CONF))?.unwrap_or_default();
        self.override_settings(copy)?;
        append(
            &copy.join(AUTO_CONF),
            &format!("max_locks_per_transaction = {}\n", self.initdb_params.locks),
        )?;
        self.override_settings(&new)?;
        let jobs = std::thread::available_parallelism().map_or(1, usize::from);
        self.pg_upgrade(copy, &new, &[&format!("--jobs={jobs}")])
            .await?;
        write_atomically(&new.join(AUTO_CONF), own.as_bytes())?;
        // Each subscription needs a replication origin, and PostgreSQL does not start with fewer
        // than it has used.
        if self.to.version.major >= 18 && self.initdb_params.databases > 10 {
            append(
                &new.join("postgresql.conf"),
                &format!(
                    "max_active_replication_origins = {}\n",
                    self.initdb_params.databases
                ),
            )?;
        }
        Ok(shadow_directory::move_into_place(&new, self.data_dir)?)
    }

    /// Creates an empty cluster of the new version, with the configuration files of `like`.
    async fn init_new_cluster(&self, like: &Path) -> Result<PathBuf, ShadowError> {
        let new = shadow_directory::scratch(self.data_dir, "new");
        let control = ControlData::read(self.from, like)?;
        let mut initdb = pg_command(self.to, "initdb", &self.ensure_work_dir()?);
        initdb
            .arg("--pgdata")
            .arg(&new)
            .args(&self.initdb_params.arguments);
        initdb.args([
            "--no-sync",
            "--auth=peer",
            "--username",
            &self.initdb_params.superuser,
        ]);
        initdb.arg(format!("--wal-segsize={}", control.wal_segment_bytes >> 20));
        match (control.checksums, self.to.version.major) {
            (true, _) => drop(initdb.arg("--data-checksums")),
            (false, 18..) => drop(initdb.arg("--no-data-checksums")),
            (false, _) => {}
        }
        if self.to.version.major >= 16 {
            // In a container that may not use huge pages, PostgreSQL dies with SIGBUS when it tries
            // them.
            initdb.args(["--set", "huge_pages=off"]);
        }
        if let Some(wal) = wal_directory::create_for_clone(self.data_dir)? {
            initdb.arg("--waldir").arg(wal);
        }
        run("initdb", initdb, None).await?;
        blocking_io(|| shadow_directory::copy_config_files(like, &new))?;
        Ok(new)
    }

    /// `pg_upgrade` passes options through a shell, so these go into the file that PostgreSQL reads
    /// last.
    fn override_settings(&self, directory: &Path) -> Result<(), ShadowError> {
        let mut postmaster = self.runtime.prepare()?;
        postmaster.set("max_logical_replication_workers", 0);
        let mut text = String::new();
        for (name, value) in postmaster.parameters() {
            text.push_str(&format!("{name} = {}\n", quote_setting(value)?));
        }
        append(&directory.join(AUTO_CONF), &text)
    }

    pub(super) fn ensure_work_dir(&self) -> Result<PathBuf, ShadowError> {
        let work = shadow_directory::scratch(self.data_dir, "work");
        fs::create_dir_all(&work).at("create", &work)?;
        Ok(work)
    }

    /// Users' session defaults must not stop `pg_upgrade`. Their preloaded libraries stay: security
    /// labels need them.
    pub(super) fn session_options(&self) -> String {
        let options = startup_options(self.from.version.major, false);
        format!("{options} -c lock_timeout=0 -c session_replication_role=replica")
    }

    async fn pg_upgrade(&self, old: &Path, new: &Path, more: &[&str]) -> Result<(), ShadowError> {
        let work = self.ensure_work_dir()?;
        let mut command = pg_command(self.to, "pg_upgrade", &work);
        command
            .args([
                "--link",
                "--new-port=2",
                "--username",
                &self.initdb_params.superuser,
            ])
            .args(more);
        command
            .arg("--old-bindir")
            .arg(&self.from.bin_dir)
            .arg("--old-datadir")
            .arg(old);
        command
            .arg("--new-bindir")
            .arg(&self.to.bin_dir)
            .arg("--new-datadir")
            .arg(new);
        command.arg("--socketdir").arg(&self.runtime.run_dir);
        command.env("PGOPTIONS", self.session_options());
        run(
            "pg_upgrade",
            command,
            Some([&work, &new.join("pg_upgrade_output.d")]),
        )
        .await
    }
}

fn append(path: &Path, text: &str) -> Result<(), ShadowError> {
    let before = read_if_present(path)?.unwrap_or_default();
    Ok(write_atomically(
        path,
        format!("{before}\n{text}").as_bytes(),
    )?)
}
