//! Compatibility check for a PostgreSQL version newer than pgha knows. Format version numbers
//! change with every major version, but the parts that pgha reads rarely do, so pgha tests its
//! parsers on a fresh data directory.

use std::error::Error;
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::control::ClusterState;
use crate::{ControlData, Installation, InstallationError, Version, WalFiles};
use crate::{end_of_wal, segment_name};

/// More than `initdb` takes on a slow disk.
const INITDB_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A timestamp parsed from the wrong bytes is further than this from the current time.
const AGE_MAX: Duration = Duration::from_secs(3600);

/// Fails unless pgha knows the version, or understands its files. Blocks for a second in the latter
/// case.
pub fn check_formats(installation: &Installation) -> Result<(), InstallationError> {
    let version = installation.version;
    if version.is_known() {
        return Ok(());
    }
    let result = tempfile::tempdir().map_err(Box::from);
    let result =
        result.and_then(|scratch| init_and_parse(installation, &scratch.path().join("data")));
    result.map_err(|why| InstallationError::IncompatibleFormat {
        dir: installation.bin_dir.clone(),
        version,
        why: why.to_string(),
    })?;
    tracing::warn!(
        "PostgreSQL {version} is newer than this pgha release supports (up to {}): its file \
         formats are compatible, but the combination is untested; upgrade pgha",
        Version::MAJOR_MAX
    );
    Ok(())
}

fn init_and_parse(installation: &Installation, data: &Path) -> Result<(), Box<dyn Error>> {
    let mut initdb = Command::new(installation.binary("initdb"));
    initdb.args(["--no-sync", "--no-locale", "--username=postgres"]);
    let initdb = initdb.args(["--set=huge_pages=off", "--pgdata"]).arg(data);
    let initdb = initdb.stdin(Stdio::null()).stdout(Stdio::null());
    let mut initdb = initdb.stderr(Stdio::piped()).spawn()?;
    let end = Instant::now() + INITDB_TIMEOUT;
    while initdb.try_wait()?.is_none() {
        if Instant::now() > end {
            initdb.kill().and_then(|()| initdb.wait())?;
            return Err(format!("its initdb timed out after {INITDB_TIMEOUT:?}").into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let output = initdb.wait_with_output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("its initdb failed: {}", stderr.trim()).into());
    }
    let control = ControlData::read(installation, data)?;
    let (at, bytes) = (control.checkpoint, control.wal_segment_bytes);
    let end = end_of_wal(installation, data, control.timeline, at)?;
    let name = segment_name(control.timeline, at, bytes);
    let mut wal = WalFiles::new(bytes);
    wal.add(at.0 / bytes, File::open(data.join("pg_wal").join(name))?);
    let (records, _) = wal.timed_records(at.0 / bytes);
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros();
    let is_recent = |micros: i64| now.abs_diff(micros.unsigned_abs().into()) < AGE_MAX.as_micros();
    let is_understood = control.state == ClusterState::ShutDown
        && end > at
        && records.last().is_some_and(|last| last.at == at)
        && records.iter().all(|record| is_recent(record.micros))
        && records.iter().any(|record| record.ends_transaction);
    match is_understood {
        true => Ok(()),
        false => Err("its WAL format is incompatible".into()),
    }
}
