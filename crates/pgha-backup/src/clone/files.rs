//! Restores the files of a backup over whatever a directory has, and keeps its tablespaces and WAL
//! on their disks.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use pgha_core::backlog::Backlog;
use pgha_core::text::human_bytes;
use pgha_data::files::{At, remove_durably};
use pgha_data::swap::COPIED_FILE;
use pgha_data::{FileError, tablespaces, wal_directory, write_atomically};
use pgha_guard::clock;
use pgha_node::postgres::JobContext;
use pgha_pgbackrest::ToolOutput;

use crate::recovery::start::RestoreStart;
use crate::recovery::tablespaces::TABLESPACES;
use crate::recovery::{Purpose, Recovery};

/// pgBackRest keeps this file in a directory while it restores there, and accepts `--delta` then.
const MANIFEST_FILE: &str = "backup.manifest";
/// Options for the user's own restores, which would make a clone partial or point it at live files.
const RESET: [&str; 6] = [
    "db-exclude",
    "db-include",
    "link-all",
    "link-map",
    "tablespace-map",
    "tablespace-map-all",
];

/// Whether the directory has an unfinished clone from the repository.
pub(super) fn has_begun(directory: &Path) -> bool {
    [MANIFEST_FILE, COPIED_FILE]
        .iter()
        .any(|name| directory.join(name).exists())
}

/// Copies the files whose checksums differ from those of the backup, and deletes any others.
pub(super) async fn restore(
    job: &JobContext,
    recovery: &Recovery,
    start: &RestoreStart,
    tablespaces: &BTreeMap<u32, PathBuf>,
) -> Result<()> {
    let backup = &start.backup;
    let (directory, label) = (&recovery.data_dir, &backup.label);
    let server = job.worker.server();
    let wal_dir = server.config.postgres.initdb.wal_dir();
    let mut arguments = prepare(
        directory,
        &server.layout.data_dir,
        wal_dir.as_deref(),
        tablespaces,
    )?;
    for option in RESET {
        if !arguments
            .iter()
            .any(|it| it.starts_with(&format!("--{option}=")))
        {
            arguments.push(format!("--reset-{option}"));
        }
    }
    arguments.extend([
        "--delta".to_owned(),
        "--type=none".to_owned(),
        format!("--set={label}"),
        format!("--pg1-path={}", directory.display()),
    ]);
    arguments.extend(recovery.process_max.clone());
    let doing = format!(
        "restoring backup {label} ({}) from the repository",
        human_bytes(backup.bytes)
    );
    tracing::info!("{doing}");
    (job.progress)(doing.clone());
    let mut backlog = Backlog::default();
    backlog.record(clock::now(), backup.bytes);
    let on_output = |output| match output {
        ToolOutput::Copied(percent) => {
            if backlog.record(
                clock::now(),
                (backup.bytes as f64 * (1.0 - percent / 100.0)) as u64,
            ) {
                (job.progress)(format!("{doing}; {backlog}"));
            }
        }
        ToolOutput::Line(line) => tracing::debug!(line, "pgbackrest"),
    };
    let restored = recovery.tool.run("restore", &arguments, on_output).await;
    recovery.record_outcome(start, &restored).await;
    restored.map_err(|failure| match failure.is_damaged_backup() {
        true => anyhow!("backup {label} is damaged: {failure}"),
        false => failure.into(),
    })?;
    Ok(write_atomically(&directory.join(COPIED_FILE), b"")?)
}

/// Prepares archive recovery, which unlike a standby fails at a missing file. No process may be
/// running on the data.
pub(super) fn prepare_recovery(recovery: &Recovery) -> Result<(), FileError> {
    // After a reboot, the lock files of an earlier attempt may name some other process.
    remove_durably(
        &recovery
            .socket_dir
            .join(format!(".s.PGSQL.{}.lock", Purpose::Clone.port())),
    )?;
    remove_durably(&recovery.data_dir.join("postmaster.pid"))?;
    remove_durably(&recovery.data_dir.join("standby.signal"))?;
    write_atomically(&recovery.data_dir.join("recovery.signal"), b"")
}

/// Creates the directory and its links, and returns the options that preserve them. The links tell
/// a later attempt, or a cleanup, where the files are.
fn prepare(
    directory: &Path,
    live: &Path,
    wal_dir: Option<&Path>,
    locations: &BTreeMap<u32, PathBuf>,
) -> Result<Vec<String>, FileError> {
    let links = directory.join("pg_tblspc");
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&links)
        .at("create", &links)?;
    write_atomically(&directory.join(MANIFEST_FILE), b"")?;
    for name in [COPIED_FILE, "postmaster.pid"] {
        remove_durably(&directory.join(name))?;
    }
    let mut options = Vec::new();
    for (oid, location) in locations {
        let name = format!("pg_tblspc/{oid}");
        // Release 0.5.0 restored tablespaces to the data disk without noting where they belong.
        let is_own_disk = |it: &PathBuf| !it.to_string_lossy().contains(TABLESPACES);
        let own = fs::read_link(live.join(&name)).ok().filter(is_own_disk);
        let location = own.unwrap_or_else(|| location.clone());
        let target = link(&directory.join(name), || {
            tablespaces::create_for_clone(&location).map(Some)
        })?;
        options.extend(target.map(|it| format!("--tablespace-map={oid}={}", it.display())));
    }
    let wal = directory.join("pg_wal");
    let target = link(&wal, || wal_directory::create_or_use(live, wal_dir))?;
    options.extend(target.map(|it| format!("--link-map=pg_wal={}", it.display())));
    for mount_point in [directory, &wal] {
        // pgBackRest deletes it too, but fails because only root can list it. `fsck` recreates it.
        let _ = fs::remove_dir(mount_point.join("lost+found"));
    }
    Ok(options)
}

/// The target of the link at `path`. If nothing is there, links to the directory that `create` returns.
fn link(
    path: &Path,
    create: impl FnOnce() -> Result<Option<PathBuf>, FileError>,
) -> Result<Option<PathBuf>, FileError> {
    if path.symlink_metadata().is_err()
        && let Some(target) = create()?
    {
        symlink(target, path).at("create", path)?;
    }
    Ok(fs::read_link(path).ok())
}
