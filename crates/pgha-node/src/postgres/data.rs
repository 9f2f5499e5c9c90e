//! Inspects the data directory and manages this member's marker files in it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::decide::{Data, DataCluster};
use pgha_core::lineage::{Fork, Position};
use pgha_core::{ClusterState, Epoch, Lsn, Reason, SystemIdentifier, TimelineId};
use pgha_data::control::ClusterState as ControlState;
use pgha_data::shadow_directory::major_version;
use pgha_data::{
    DataDirectory, Marker, WalTail, end_of_wal, end_of_wal_files, modes, restored, rewound_to,
    timeline,
};

use super::LocalPostgres;

/// How many times to try reading the directory when system errors occur.
const MAX_INSPECT_ATTEMPTS: u32 = 5;
const INSPECT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Marks a data directory as a cluster member's, so that a member that lost only its Raft store is
/// not mistaken for a new one.
const MARK_FILE: &str = "pgha.cluster";
/// Marks a newly initialized data directory that has never served clients.
const FRESH_FILE: &str = "pgha.fresh";

/// In the run directory: the epoch, system identifier and shutdown checkpoint of the last planned
/// stop of a primary.
const STOP_FILE: &str = "clean_stop";

/// What is known about a primary that has exited.
#[derive(Clone, Debug)]
pub struct PrimaryRun {
    pub timeline: TimelineId,
    /// Where the timeline began, if the primary was promoted under an earlier sidecar.
    pub fork: Option<Fork>,
    /// The primary had flushed its WAL at least this far. `None` if it ran under an earlier
    /// sidecar.
    pub flush: Option<Lsn>,
    /// The newest WAL of the primary, as long as the sidecar holds it open.
    pub tail: Option<Arc<Mutex<WalTail>>>,
}

impl PrimaryRun {
    /// Whether the primary's last checkpoint can be on this timeline. If it exited soon after
    /// promotion, its last checkpoint is on the parent timeline.
    fn may_have_checkpoint_on(&self, checkpointed: TimelineId) -> bool {
        let parent = self.fork.as_ref().map(|fork| fork.parent);
        checkpointed == self.timeline || Some(checkpointed) == parent
    }
}

/// The result of inspecting a data directory.
#[derive(Debug)]
pub struct Inspection {
    pub data: Data,
    /// Where the WAL of the primary ended.
    pub end: Option<(TimelineId, Lsn)>,
    /// See [`pgha_core::decide::Local::unstarted`].
    pub unstarted: Option<(SystemIdentifier, Position)>,
}

impl LocalPostgres {
    /// Inspects the data directory. If a primary has exited, also reads the end of its WAL, even if
    /// its directory was removed. `ran` means that this process has run PostgreSQL there, so a
    /// partly removed directory is its own. Blocks on subprocesses: do not call it on the runtime's
    /// threads.
    pub fn inspect(&self, primary_run: Option<&PrimaryRun>, ran: bool) -> Inspection {
        modes::repair(&self.layout);
        let mut data = self.inspect_with_retries(ran);
        if let Data::Cluster(cluster) = &mut data {
            cluster.stopped_epoch = self.stopped_epoch(cluster);
        }
        let end = match (&mut data, primary_run) {
            // The data has since been rewound, cloned or attached to another primary, whose WAL
            // does not count as lost.
            (Data::Cluster(cluster), Some(primary_run))
                if primary_run.flush.is_none()
                    && !primary_run.may_have_checkpoint_on(cluster.timeline) =>
            {
                None
            }
            (Data::Cluster(cluster), Some(primary_run)) => {
                if cluster.shutdown_lsn.is_none() {
                    cluster.end_lsn = self.wal_end(cluster, primary_run);
                }
                cluster.shutdown_lsn.or(cluster.end_lsn)
            }
            (Data::Missing | Data::Unfinished | Data::Unusable(_), Some(primary_run)) => {
                self.wal_end_of_removed(primary_run)
            }
            _ => None,
        };
        let end = primary_run
            .zip(end)
            .map(|(primary_run, end)| (primary_run.timeline, end));
        Inspection {
            data,
            end,
            unstarted: None,
        }
    }

    /// Reads the WAL files of data that PostgreSQL has failed to inspect, or cannot start on. A job
    /// that has left data unfinished has saved its WAL before.
    pub fn read_unstarted(&self, found: &mut Inspection, has_failed: bool) {
        let is_corrupt =
            found.data == Data::Unfinished && !Marker::exists(&self.layout.run_dir).unwrap_or(true);
        if is_corrupt || has_failed && matches!(found.data, Data::Cluster(_)) {
            found.unstarted = end_of_wal_files(&self.installation(), &self.layout.data_dir);
        }
    }

    /// Records that the primary of `epoch` left `data`, if its shutdown was clean. The record is
    /// not flushed, as a switchover may be waiting: without it the next start is that of a standby,
    /// which is always safe.
    pub fn record_stop(&self, epoch: Epoch, data: &mut Data) {
        let Data::Cluster(cluster) = data else { return };
        let Some(checkpoint) = shutdown_checkpoint(cluster) else {
            return;
        };
        let path = self.layout.run_dir.join(STOP_FILE);
        if let Err(error) = std::fs::write(&path, format!("{}{checkpoint}", epoch.0)) {
            tracing::warn!(%error, path = %path.display(), "could not record the clean shutdown: \
                unlogged tables will be emptied at the next start");
        }
        cluster.stopped_epoch = self.stopped_epoch(cluster);
    }

    fn stopped_epoch(&self, cluster: &DataCluster) -> Option<Epoch> {
        let checkpoint = shutdown_checkpoint(cluster)?;
        let text = std::fs::read_to_string(self.layout.run_dir.join(STOP_FILE)).ok()?;
        text.strip_suffix(&checkpoint)?.parse().ok().map(Epoch)
    }

    fn wal_end(&self, cluster: &DataCluster, primary_run: &PrimaryRun) -> Option<Lsn> {
        let began = primary_run
            .fork
            .as_ref()
            .map_or(Lsn::ZERO, |fork| fork.fork_lsn);
        let from = primary_run
            .flush
            .unwrap_or_else(|| cluster.redo_lsn.max(began));
        let data_dir = &self.layout.data_dir;
        end_of_wal(&self.installation(), data_dir, primary_run.timeline, from)
            .inspect_err(|error| tracing::warn!(%error, "could not determine the end of WAL"))
            .ok()
            // Crash recovery begins at a record, so if there is none, this was the wrong starting
            // point.
            .filter(|end| primary_run.flush.is_some() || *end > from)
    }

    fn wal_end_of_removed(&self, primary_run: &PrimaryRun) -> Option<Lsn> {
        let tail = primary_run.tail.as_ref()?.lock();
        match tail.end(
            &self.installation(),
            primary_run.timeline,
            primary_run.flush?,
        ) {
            Ok(end) => {
                tracing::warn!(%end, "the data directory is gone or unreadable; read the end of WAL \
                    from files that were still open");
                Some(end)
            }
            Err(error) => {
                tracing::warn!(%error, "the data directory is gone or unreadable; could not determine the end of WAL");
                None
            }
        }
    }

    /// Inspects the data directory, retrying before it counts as unreadable. Running out of
    /// processes or file descriptors does not mean that the data is corrupt.
    fn inspect_with_retries(&self, ran: bool) -> Data {
        for _ in 1..MAX_INSPECT_ATTEMPTS {
            match self.inspect_once(ran) {
                Ok(data) => return data,
                Err(error) => tracing::warn!("could not inspect the data directory: {error:#}"),
            }
            std::thread::sleep(INSPECT_RETRY_DELAY);
        }
        self.inspect_once(ran).unwrap_or_else(|error| {
            tracing::error!("could not inspect the data directory: {error:#}");
            *self.inspection_error.lock() = format!("{error:#}");
            Data::Unusable(Reason::DataUnreadable)
        })
    }

    fn inspect_once(&self, ran: bool) -> anyhow::Result<Data> {
        if Marker::exists(&self.layout.run_dir)? {
            return Ok(Data::Unfinished);
        }
        if let Some(major) = major_version(&self.layout.data_dir) {
            // Without matching binaries, the data is reported as being of another version.
            let _missing = self.use_major(major);
        }
        let found = DataDirectory::inspect(&self.installation(), &self.layout.data_dir)?;
        Ok(match found {
            DataDirectory::Missing | DataDirectory::Empty => Data::Missing,
            DataDirectory::OtherMajor { .. } => Data::Unusable(Reason::MajorVersionDiffers),
            DataDirectory::NotPostgres { example } if ran => {
                tracing::error!(
                    example,
                    "the data directory was partially deleted and will be re-cloned"
                );
                Data::Unfinished
            }
            DataDirectory::NotPostgres { .. } | DataDirectory::ForeignOwner { .. } => {
                Data::Unusable(Reason::DataForeign)
            }
            // Without a credible control file the data can be neither started nor rewound.
            DataDirectory::Corrupt { reason } => {
                tracing::error!(
                    reason,
                    "the data directory is corrupt and will be re-cloned"
                );
                Data::Unfinished
            }
            DataDirectory::Cluster(cluster) => Data::Cluster(self.cluster(&cluster)),
        })
    }

    fn cluster(&self, cluster: &pgha_data::Cluster) -> DataCluster {
        let control = &cluster.control;
        let own = control.newest_timeline();
        let newest = timeline::newest_history(&self.layout.data_dir)
            .ok()
            .flatten();
        DataCluster {
            system_identifier: control.system_identifier,
            timeline: own,
            shutdown_lsn: (control.state == ControlState::ShutDown).then_some(control.checkpoint),
            stopped_epoch: None,
            end_lsn: None,
            redo_lsn: control.redo,
            history_ahead: newest.is_some_and(|newest| newest > own),
            was_primary: matches!(
                control.state,
                ControlState::InProduction | ControlState::ShuttingDown | ControlState::ShutDown
            ),
            never_served: self.is_fresh(),
            never_replayed: cluster.backup_label,
            is_restored: restored::is_installed(&self.layout.data_dir),
            rewound: self.rewound(),
        }
    }

    fn rewound(&self) -> Option<Epoch> {
        rewound_to(&self.layout.run_dir).unwrap_or_else(|error| {
            tracing::error!(%error, "could not determine whether the data directory was rewound");
            Some(Epoch::NONE)
        })
    }

    /// The system identifier of the data directory, if there is a usable one.
    pub fn system_identifier(&self) -> Option<SystemIdentifier> {
        match self.inspect_with_retries(false) {
            Data::Cluster(cluster) => Some(cluster.system_identifier),
            Data::Unknown | Data::Missing | Data::Unfinished | Data::Unusable(_) => None,
        }
    }

    fn mark_path(&self) -> PathBuf {
        self.layout.data_dir.join(MARK_FILE)
    }

    /// Whether the data directory is marked as that of a cluster's member.
    pub fn is_marked(&self) -> bool {
        self.mark_path().exists()
    }

    /// When the data directory was adopted or first cloned.
    pub fn marked_at(&self) -> Option<std::time::SystemTime> {
        self.mark_path().metadata().ok()?.modified().ok()
    }

    /// Marks the data directory as that of a member of this cluster.
    pub fn mark(&self, state: &ClusterState) {
        let text = format!("{}\n", state.cluster_id);
        if std::fs::read_to_string(self.mark_path()).is_ok_and(|found| found == text) {
            return;
        }
        if let Err(error) = std::fs::write(self.mark_path(), text) {
            tracing::warn!(%error, path = %self.mark_path().display(), "could not mark the data directory as belonging to this cluster");
        }
    }

    /// Marks a new data directory as one that never served.
    pub fn mark_fresh(&self) -> std::io::Result<()> {
        std::fs::write(self.layout.data_dir.join(FRESH_FILE), "")
    }

    /// Whether the data directory was made here and never served.
    pub(super) fn is_fresh(&self) -> bool {
        self.layout.data_dir.join(FRESH_FILE).exists()
    }

    /// Removes the mark of a new data directory, before PostgreSQL serves it.
    pub(super) fn unmark_fresh(&self) -> std::io::Result<()> {
        match std::fs::remove_file(self.layout.data_dir.join(FRESH_FILE)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            Ok(()) => std::fs::File::open(&self.layout.data_dir)?.sync_all(),
        }
    }
}

/// What follows the epoch in [`STOP_FILE`].
fn shutdown_checkpoint(cluster: &DataCluster) -> Option<String> {
    let lsn = cluster.shutdown_lsn.filter(|_| !cluster.never_replayed)?;
    Some(format!(" {} {lsn}\n", cluster.system_identifier))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use pgha_core::ClusterState;

    use super::*;

    const MARK: &str = include_str!("../../../../fixtures/0.1.0/marks/pgha.cluster");

    /// Without the marker, a member that lost only its Raft store appears new, and helps to form a
    /// second cluster.
    #[test]
    fn recognizes_the_member_marker_of_earlier_releases() {
        let dir = tempfile::tempdir().expect("made");
        let server = LocalPostgres::stub(dir.path());
        let path = server.layout.data_dir.join("pgha.cluster");
        assert!(!server.is_marked());
        fs::write(&path, MARK).expect("written");
        assert!(server.is_marked());

        // Earlier releases rewrite the marker if its contents differ.
        fs::remove_file(&path).expect("removed");
        server.mark(&ClusterState {
            cluster_id: MARK.trim().into(),
            ..ClusterState::default()
        });
        assert_eq!(fs::read_to_string(&path).expect("marked"), MARK);
    }

    #[test]
    fn a_recorded_stop_holds_only_for_that_shutdown_checkpoint() {
        let dir = tempfile::tempdir().expect("made");
        let server = LocalPostgres::stub(dir.path());
        let at = |shutdown_lsn| DataCluster {
            shutdown_lsn,
            ..DataCluster::default()
        };
        server.record_stop(Epoch(7), &mut Data::Cluster(at(Some(Lsn(0x1000)))));
        let stored = fs::read_to_string(server.layout.run_dir.join("clean_stop"));
        assert_eq!(stored.expect("written"), "7 0 0/1000\n");
        assert_eq!(server.stopped_epoch(&at(Some(Lsn(0x1000)))), Some(Epoch(7)));
        for other in [None, Some(Lsn(0x900)), Some(Lsn(0x1100))] {
            assert_eq!(server.stopped_epoch(&at(other)), None);
        }
    }

    /// Version 0.1.0 writes the file empty.
    #[test]
    fn recognizes_the_fresh_marker_of_earlier_releases() {
        let dir = tempfile::tempdir().expect("made");
        let server = LocalPostgres::stub(dir.path());
        assert!(!server.is_fresh());
        fs::write(server.layout.data_dir.join("pgha.fresh"), "").expect("written");
        assert!(server.is_fresh());
    }
}
