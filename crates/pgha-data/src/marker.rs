//! The job marker (P8): a file outside the data directory that exists during a clone, pg_rewind or
//! initdb. PostgreSQL never starts while it exists, because incomplete data may appear complete.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use pgha_core::Epoch;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::files::{At, FileError, blocking_io, read_if_present, remove_durably, write_atomically};

const FILE: &str = "job.marker";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The kind of job that modifies the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    /// A base backup or restore, usually into a staging directory.
    Clone,
    /// `pg_rewind` in place: after an interruption the directory is unusable.
    Rewind,
    /// `initdb` into a staging directory.
    Initdb,
}

impl std::fmt::Display for JobKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Clone => "clone",
            Self::Rewind => "rewind",
            Self::Initdb => "initdb",
        })
    }
}

/// The content of the marker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The kind of job that runs, or that ran when the sidecar died.
    pub kind: JobKind,
    /// The epoch for which the job was started.
    pub epoch: Epoch,
    /// Whether this job or an earlier one left the data directory half changed. Only a complete
    /// clone repairs it.
    pub directory_broken: bool,
    /// The process that does the work, leader of its own process group.
    pub process: Option<JobProcess>,
    /// The new directory is complete, and only has to be put in place.
    #[serde(default)]
    pub staged: bool,
    /// An operator has allowed the data directory to be overwritten, and that has begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
}

/// Identifies a process. The start time guards against PID reuse.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobProcess {
    /// Its id, also that of its process group.
    pub pid: i32,
    /// Clock ticks from boot to its start (proc_pid_stat(5), field 22).
    pub started_ticks: u64,
    /// The boot to which the ticks belong, as they reset at each boot.
    pub boot_id: String,
}

/// The marker could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// A file system operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The marker exists but cannot be parsed. It still prevents a start.
    #[error(
        "job marker {} is corrupt ({source}): a clone, rewind or initdb was interrupted; the data \
         directory must be re-cloned", path.display()
    )]
    Corrupt {
        /// The marker.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: serde_json::Error,
    },
}

/// A process left behind by an earlier sidecar did not exit.
#[derive(Debug, thiserror::Error)]
#[error("process {pid} of an interrupted {kind} did not exit within {waited:?} after SIGKILL")]
pub struct LeftoverError {
    /// The job that the process was running.
    pub kind: JobKind,
    /// The process.
    pub pid: i32,
    /// How long pgha waited for the process to exit.
    pub waited: Duration,
}

impl Marker {
    /// Reads the marker, if there is one.
    pub fn read(run_dir: &Path) -> Result<Option<Self>, MarkerError> {
        let path = run_dir.join(FILE);
        let Some(text) = read_if_present(&path)? else {
            return Ok(None);
        };
        match serde_json::from_str(&text) {
            Ok(marker) => Ok(Some(marker)),
            Err(source) => Err(MarkerError::Corrupt { path, source }),
        }
    }

    /// Returns true if a marker exists, readable or not.
    pub fn exists(run_dir: &Path) -> Result<bool, FileError> {
        let path = run_dir.join(FILE);
        fs::exists(&path).at("inspect", &path)
    }

    /// Prevents PostgreSQL from starting on data that is intact but not the cluster's; only a clone
    /// may replace it. Used before the first epoch.
    pub fn reject_data(run_dir: &Path) -> Result<(), MarkerError> {
        let mut guard = Self::begin(run_dir, JobKind::Clone, Epoch::NONE)?;
        guard.marker.directory_broken = true;
        guard.write()
    }

    /// Undoes [`Self::reject_data`] when the planned cluster was never formed.
    pub fn accept_data(run_dir: &Path) -> Result<(), MarkerError> {
        match Self::read(run_dir)? {
            Some(marker) if marker.epoch == Epoch::NONE => Ok(Self::remove(run_dir)?),
            Some(_) | None => Ok(()),
        }
    }

    /// Removes the marker of a dead sidecar whose job was complete.
    pub fn remove(run_dir: &Path) -> Result<(), FileError> {
        remove_durably(&run_dir.join(FILE)).map(drop)
    }

    /// Creates the marker durably. Replaces an existing marker, because the job is being retried.
    pub fn begin(run_dir: &Path, kind: JobKind, epoch: Epoch) -> Result<MarkerGuard, MarkerError> {
        blocking_io(|| fs::create_dir_all(run_dir)).at("create", run_dir)?;
        let (directory_broken, in_place) = match Self::read(run_dir) {
            Ok(None) => (false, false),
            Ok(Some(before)) => (
                before.directory_broken || before.kind == JobKind::Rewind,
                before.in_place,
            ),
            Err(MarkerError::Corrupt { .. }) => (true, false),
            Err(error @ MarkerError::File(_)) => return Err(error),
        };
        let marker = Self {
            kind,
            epoch,
            directory_broken,
            process: None,
            staged: false,
            in_place,
        };
        let guard = MarkerGuard {
            path: run_dir.join(FILE),
            marker,
        };
        guard.write()?;
        Ok(guard)
    }

    /// Kills the process group that a dead sidecar's job left behind, and waits for it to exit.
    /// Does nothing if the PID has been reused.
    pub async fn kill_leftover(&self, limit: Duration) -> Result<(), LeftoverError> {
        let Some(process) = &self.process else {
            return Ok(());
        };
        let deadline = Instant::now() + limit;
        while process.has_live_group() {
            if killpg(Pid::from_raw(process.pid), Signal::SIGKILL) == Err(Errno::ESRCH) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(LeftoverError {
                    kind: self.kind,
                    pid: process.pid,
                    waited: limit,
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// A marker created by this process. Dropping the guard leaves the marker in place: only a
/// completed job removes it.
#[derive(Debug)]
pub struct MarkerGuard {
    path: PathBuf,
    marker: Marker,
}

impl MarkerGuard {
    /// The kind of the job.
    pub const fn kind(&self) -> JobKind {
        self.marker.kind
    }

    /// See [`Marker::in_place`].
    pub const fn is_in_place(&self) -> bool {
        self.marker.in_place
    }

    /// Adds the process to the marker, so that a new sidecar can kill it.
    pub fn record_process(&mut self, pid: i32) -> Result<(), MarkerError> {
        self.marker.process = JobProcess::from_pid(pid);
        self.write()
    }

    /// Records that the data directory is about to be overwritten. Only a complete clone removes the
    /// marker then.
    pub fn mark_in_place(&mut self) -> Result<(), MarkerError> {
        (self.marker.in_place, self.marker.directory_broken) = (true, true);
        self.write()
    }

    /// Records that staging is complete. From now on a sidecar that finds the marker moves the
    /// staged directory into place ([`finish_swap`](crate::swap::finish_swap)).
    pub fn mark_staged(&mut self) -> Result<(), MarkerError> {
        self.marker.process = None;
        self.marker.staged = true;
        self.write()
    }

    /// Removes the marker after a job that failed without touching the data directory. If the
    /// directory was broken before, the marker stays.
    pub fn abandon(mut self) -> Result<(), MarkerError> {
        if self.marker.directory_broken {
            self.marker.process = None;
            return self.write();
        }
        self.finish()
    }

    /// Removes the marker durably. PostgreSQL may start on the data directory.
    pub fn finish(self) -> Result<(), MarkerError> {
        remove_durably(&self.path)?;
        Ok(())
    }

    fn write(&self) -> Result<(), MarkerError> {
        let text = serde_json::to_vec(&self.marker).map_err(|source| MarkerError::Corrupt {
            path: self.path.clone(),
            source,
        })?;
        Ok(write_atomically(&self.path, &text)?)
    }
}

impl JobProcess {
    fn from_pid(pid: i32) -> Option<Self> {
        Some(Self {
            pid,
            started_ticks: live_process(pid)?.started_ticks,
            boot_id: boot_id()?,
        })
    }

    /// Whether a process of the group is alive. A child can outlive the leader, as the WAL streamer
    /// of `pg_basebackup` does.
    fn has_live_group(&self) -> bool {
        let is_reused = Self::from_pid(self.pid).is_some_and(|now| now != *self);
        if is_reused || boot_id().as_ref() != Some(&self.boot_id) {
            return false;
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries
            .filter_map(|entry| live_process(entry.file_name().to_str()?.parse().ok()?))
            .any(|process| process.group == self.pid)
    }
}

fn boot_id() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .ok()
        .map(|id| id.trim().to_owned())
}

struct LiveProcess {
    group: i32,
    started_ticks: u64,
}

/// Returns `None` if the process does not exist, or is a zombie that only waits for its parent.
fn live_process(pid: i32) -> Option<LiveProcess> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name is in parentheses and may contain anything, including parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?;
    if matches!(state, "Z" | "X") {
        return None;
    }
    // The state was field 3. These are fields 5 and 22.
    Some(LiveProcess {
        group: fields.nth(1)?.parse().ok()?,
        started_ticks: fields.nth(16)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    #[test]
    fn marker_exists_until_job_finishes() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Marker::read(dir.path()).unwrap(), None);
        let guard = Marker::begin(dir.path(), JobKind::Rewind, Epoch(7)).unwrap();
        drop(guard);
        let existing = Marker::read(dir.path()).unwrap().unwrap();
        assert_eq!(
            (existing.kind, existing.epoch, existing.process),
            (JobKind::Rewind, Epoch(7), None)
        );
        let guard = Marker::begin(dir.path(), JobKind::Clone, Epoch(8)).unwrap();
        guard.finish().unwrap();
        assert!(!Marker::exists(dir.path()).unwrap());
    }

    #[test]
    fn failed_clone_keeps_marker_of_interrupted_rewind() {
        let dir = tempfile::tempdir().unwrap();
        drop(Marker::begin(dir.path(), JobKind::Rewind, Epoch(1)).unwrap());
        for _ in 0..2 {
            Marker::begin(dir.path(), JobKind::Clone, Epoch(2))
                .unwrap()
                .abandon()
                .unwrap();
            assert!(Marker::exists(dir.path()).unwrap());
        }
        Marker::begin(dir.path(), JobKind::Clone, Epoch(3))
            .unwrap()
            .finish()
            .unwrap();
        Marker::begin(dir.path(), JobKind::Clone, Epoch(4))
            .unwrap()
            .abandon()
            .unwrap();
        assert!(!Marker::exists(dir.path()).unwrap());
    }

    #[test]
    fn rejected_data_stays_blocked_until_cloned_or_accepted() {
        let dir = tempfile::tempdir().unwrap();
        Marker::accept_data(dir.path()).unwrap();
        Marker::reject_data(dir.path()).unwrap();
        let begun = Marker::begin(dir.path(), JobKind::Clone, Epoch(1)).unwrap();
        begun.abandon().unwrap();
        Marker::accept_data(dir.path()).unwrap();
        assert!(Marker::exists(dir.path()).unwrap(), "a clone was begun");
        Marker::begin(dir.path(), JobKind::Clone, Epoch(1))
            .unwrap()
            .finish()
            .unwrap();
        Marker::reject_data(dir.path()).unwrap();
        Marker::accept_data(dir.path()).unwrap();
        assert!(!Marker::exists(dir.path()).unwrap());
    }

    #[test]
    fn corrupt_marker_still_counts() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(Marker::exists(dir.path()).unwrap());
        assert!(matches!(
            Marker::read(dir.path()),
            Err(MarkerError::Corrupt { .. })
        ));
    }

    #[tokio::test]
    async fn kills_only_the_leftover_job_process() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep")
            .arg("600")
            .process_group(0)
            .spawn()
            .unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let mut guard = Marker::begin(dir.path(), JobKind::Clone, Epoch(1)).unwrap();
        guard.record_process(pid).unwrap();
        let mut marker = Marker::read(dir.path()).unwrap().unwrap();
        let limit = Duration::from_secs(5);

        let process = marker.process.as_mut().unwrap();
        process.started_ticks += 1;
        marker.kill_leftover(limit).await.unwrap();
        assert!(
            child.try_wait().unwrap().is_none(),
            "a process of the same number was killed"
        );

        marker.process.as_mut().unwrap().started_ticks -= 1;
        marker.kill_leftover(limit).await.unwrap();
        assert!(!child.wait().unwrap().success());
    }

    #[tokio::test]
    async fn kills_a_child_that_outlives_the_job_process() {
        let dir = tempfile::tempdir().unwrap();
        let sleep = |group| {
            Command::new("sleep")
                .arg("600")
                .process_group(group)
                .spawn()
        };
        let mut leader = sleep(0).unwrap();
        let pid = i32::try_from(leader.id()).unwrap();
        let mut child = sleep(pid).unwrap();
        let mut guard = Marker::begin(dir.path(), JobKind::Clone, Epoch(1)).unwrap();
        guard.record_process(pid).unwrap();
        leader.kill().unwrap();
        leader.wait().unwrap();

        let marker = Marker::read(dir.path()).unwrap().unwrap();
        marker.kill_leftover(Duration::from_secs(5)).await.unwrap();
        assert!(child.try_wait().unwrap().is_some());
    }
}
