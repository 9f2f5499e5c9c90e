//! Clones another member's data directory with a base backup (manual, "pg_basebackup").

use std::fs;
use std::path::{Path, PathBuf};

use pgha_core::Secret;

use super::process::{Invocation, run};
use super::{Job, JobControl, JobError, JobOptions, JobOutcome, KILL_TIMEOUT};
use crate::remote::{Login, Remote, Tls};
use crate::session::{SessionError, with_timeout};
use pgha_data::config::replication_options;
use pgha_data::files::{At, blocking_io, sync_file_systems};
use pgha_data::marker::{JobKind, Marker, MarkerError, MarkerGuard};
use pgha_data::swap::{check_replaceable, clear_staging, discard_asides, finish_swap, swap_in};
use pgha_data::{Installation, Layout, clear_rewound, prepare_standby, tablespaces, wal_directory};

/// How many of the replaced data directories are kept.
const ASIDES_KEPT: usize = 1;

/// What to clone, and how.
#[derive(Clone, Debug)]
pub struct CloneOptions {
    /// The source, and the other options shared with a rewind.
    pub job: JobOptions,
    /// The password of the replication role: pgha asks the source for its tablespaces.
    pub password: Secret,
    /// Maximum transfer rate in bytes per second.
    pub max_rate: Option<u64>,
    /// The data that is replaced is itself a clone that never streamed.
    pub replaces_unproven: bool,
    /// Put the clone's WAL on the same disk as the WAL of this data directory, rather than that of
    /// the directory being replaced.
    pub wal_location_of: Option<PathBuf>,
    /// Where WAL goes if that data has no WAL directory of its own.
    pub wal_dir: Option<PathBuf>,
}

/// Starts a clone. The job builds it next to the data directory and then swaps it in, ready to
/// start as a standby; until then the old data is untouched. Create this member's slot on the
/// source first, so that the source retains the WAL the standby will need.
pub fn clone(installation: Installation, layout: Layout, options: CloneOptions) -> Job {
    Job::spawn(JobKind::Clone, move |control| async move {
        let data_dir = &layout.data_dir;
        if finish_interrupted_clone(&layout).await? {
            return Ok(JobOutcome::Cloned { aside: None });
        }
        // Fail before writing the marker and copying for hours: after that, the old data would
        // count as unfinished.
        check_replaceable(data_dir)?;
        let mut marker = Marker::begin(&layout.run_dir, JobKind::Clone, options.job.epoch)?;
        let copied =
            take_base_backup(&installation, data_dir, &options, &mut marker, &control).await;
        if let Err(error) = copied {
            // Only the staging directory was touched, so the old data is unchanged.
            blocking_io(|| clear_staging(data_dir))?;
            marker.abandon()?;
            return Err(error);
        }
        let aside = blocking_io(|| install_clone(&layout, marker, options.replaces_unproven))?;
        Ok(JobOutcome::Cloned { aside })
    })
}

/// Stops the job of an earlier sidecar. Returns true if that had a complete clone, which is now
/// in place.
pub async fn finish_interrupted_clone(layout: &Layout) -> Result<bool, JobError> {
    kill_leftover_process(layout).await?;
    let is_finished = blocking_io(|| finish_swap(layout, JobKind::Clone))?;
    if is_finished {
        blocking_io(|| discard_asides(&layout.data_dir, ASIDES_KEPT));
    }
    Ok(is_finished)
}

/// Swaps the complete staging directory in, and returns where the old data is now.
pub fn install_clone(
    layout: &Layout,
    mut marker: MarkerGuard,
    replaces_unproven: bool,
) -> Result<Option<PathBuf>, JobError> {
    marker.mark_staged()?;
    let mut aside = swap_in(&layout.data_dir)?;
    // It must not displace an earlier directory that is worth keeping.
    let overwritten = aside.take_if(|_| marker.is_in_place() || replaces_unproven);
    if let Some(aside) = &aside {
        tracing::info!(path = %aside.display(), "moved the previous data directory aside");
    }
    clear_rewound(&layout.run_dir)?;
    marker.finish()?;
    if let Some(path) = overwritten {
        pgha_data::swap::discard_aside(&path);
    }
    discard_asides(&layout.data_dir, ASIDES_KEPT);
    Ok(aside)
}

async fn take_base_backup(
    installation: &Installation,
    data_dir: &Path,
    options: &CloneOptions,
    marker: &mut MarkerGuard,
    control: &JobControl,
) -> Result<(), JobError> {
    let staging = blocking_io(|| clear_staging(data_dir))?;

    // Tolerate longer local disk stalls than for a streaming member.
    let conninfo = options.job.conninfo(JobKind::Clone)?;
    let limits = replication_options(installation.version.major, "5min");
    let conninfo = conninfo.with("options", &limits)?;
    let mut args = vec![
        format!("--pgdata={}", staging.display()),
        format!("--dbname={}", conninfo),
        "--wal-method=stream".to_owned(),
        "--checkpoint=fast".to_owned(),
        // The source would write it to a temporary file, which `temp_file_limit` may forbid.
        "--no-manifest".to_owned(),
        "--no-sync".to_owned(),
        "--progress".to_owned(),
        "--verbose".to_owned(),
        "--no-password".to_owned(),
    ];
    // PostgreSQL counts in units of 1024 bytes.
    let rate = options.max_rate.map(|bytes| bytes / 1024);
    args.extend(rate.map(|kilobytes| format!("--max-rate={kilobytes}k")));
    let like = options.wal_location_of.as_deref().unwrap_or(data_dir);
    let wal = blocking_io(|| wal_directory::create_or_use(like, options.wal_dir.as_deref()))?;
    args.extend(wal.map(|directory| format!("--waldir={}", directory.display())));
    let of_source = tablespaces_of(options, control).await?;
    let own = blocking_io(|| tablespaces::TablespaceMapping::create(of_source))?;
    args.extend(own.args());
    let limit = options.job.stall_timeout;
    let step = Invocation::new(installation, "pg_basebackup", args, limit, control);
    if let Err(error) = run(step, marker, |_| ()).await {
        blocking_io(|| own.discard());
        return Err(error);
    }
    // Do this before the clone is swapped in: it must never start as a primary.
    fs::metadata(staging.join("PG_VERSION")).at("inspect", &staging)?;
    sync_file_systems(&staging)?;
    Ok(prepare_standby(&staging)?)
}

async fn tablespaces_of(
    options: &CloneOptions,
    control: &JobControl,
) -> Result<Vec<PathBuf>, JobError> {
    let kind = JobKind::Clone;
    let query = query_tablespaces(&options.job, &options.password);
    let result = tokio::select! {
        result = with_timeout(options.job.stall_timeout, query) => result,
        () = control.cancel.cancelled() => return Err(JobError::Cancelled { kind }),
    };
    result.map_err(|error| match error {
        SessionError::Timeout { waited: limit } => JobError::Stalled {
            kind,
            limit,
            tail: "the source did not report its tablespace locations".to_owned(),
        },
        error => JobError::Source {
            kind,
            tail: error.to_string(),
        },
    })
}

/// Checks that the source can be cloned by running the first query of a clone.
pub async fn check_clone_source(
    source: &JobOptions,
    password: &Secret,
) -> Result<(), SessionError> {
    query_tablespaces(source, password).await.map(drop)
}

/// Returns the source's PostgreSQL major version.
pub async fn query_major_version(
    source: &JobOptions,
    password: &Secret,
) -> Result<u32, SessionError> {
    let sql = "SELECT pg_catalog.current_setting('server_version_num')::int / 10000 AS major";
    log_in(source, password)
        .await?
        .rows(sql)
        .await?
        .one()?
        .required("major")
}

/// Runs a query on the source as the replication role, and returns its first column.
pub async fn query_source(
    source: &JobOptions,
    password: &Secret,
    sql: &str,
) -> Result<Vec<String>, SessionError> {
    Ok(log_in(source, password)
        .await?
        .rows(sql)
        .await?
        .first_column())
}

async fn log_in(source: &JobOptions, password: &Secret) -> Result<Remote, SessionError> {
    let login = Login {
        host: &source.host,
        port: source.port,
        user: &source.user,
        password,
        application_name: "pgha",
        tls: Tls::required_if(source.require_tls),
    };
    login.connect_to_default().await
}

/// Returns the source's tablespace locations.
async fn query_tablespaces(
    source: &JobOptions,
    password: &Secret,
) -> Result<Vec<PathBuf>, SessionError> {
    let sql = "SELECT pg_catalog.pg_tablespace_location(oid) FROM pg_catalog.pg_tablespace";
    let locations = query_source(source, password, sql).await?;
    let locations = locations.into_iter().map(PathBuf::from);
    // Tablespaces inside the data directory are copied with it.
    Ok(locations.filter(|path| path.is_absolute()).collect())
}

/// Kills a job process left running by an earlier sidecar. Call this before writing anything.
pub(super) async fn kill_leftover_process(layout: &Layout) -> Result<(), JobError> {
    match Marker::read(&layout.run_dir) {
        Ok(Some(marker)) => Ok(marker.kill_leftover(KILL_TIMEOUT).await?),
        // The marker is written atomically, so a corrupt one was never complete and named no
        // process.
        Ok(None) | Err(MarkerError::Corrupt { .. }) => Ok(()),
        Err(error @ MarkerError::File(_)) => Err(error.into()),
    }
}
