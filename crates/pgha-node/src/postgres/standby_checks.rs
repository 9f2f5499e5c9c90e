//! Refuses to start data as a standby that could never follow a primary. After repeated failures, it is
//! moved aside and re-cloned.

use anyhow::bail;
use pgha_core::{ClusterState, Lsn};
use pgha_data::control::ClusterState as ControlState;
use pgha_data::existing::read_opts;
use pgha_data::files::{blocking_io, read_if_present};
use pgha_data::{ControlData, rewound_to, segment};

use super::{LocalPostgres, Worker};

/// Fails if a standby lacks WAL that it needs to become consistent. It would wait forever, because it gets
/// an upstream only after that.
pub(super) fn require_wal(
    server: &LocalPostgres,
    control: &ControlData,
    reached: Lsn,
) -> anyhow::Result<()> {
    let (data_dir, run_dir) = (&server.layout.data_dir, &server.layout.run_dir);
    if rewound_to(run_dir)?.is_some() {
        return Ok(());
    }
    let label = read_if_present(&data_dir.join("backup_label"))?.unwrap_or_default();
    let start = label.strip_prefix("START WAL LOCATION: ");
    let needed = match start.and_then(|it| it.split(' ').next()?.parse::<Lsn>().ok()) {
        Some(start) => (start, Lsn(start.0 + 1)),
        None => (control.redo, reached),
    };
    let wal = data_dir.join("pg_wal");
    // PostgreSQL reports a directory that it cannot read.
    match segment::first_gap(&wal, needed, control.wal_segment_bytes) {
        Ok(Some(gap)) => bail!(
            "{} lacks the WAL at {gap}, which recovery needs: run `pgha-ctl reinit` if pgha does not re-clone this member",
            wal.display()
        ),
        Ok(None) | Err(_) => Ok(()),
    }
}

impl Worker {
    /// Fails if the data has run outside recovery on another member's timeline (P7). Its WAL would pass for that
    /// member's, and could win an election. A start as a standby erases the evidence.
    pub async fn refuse_foreign_writes(&self, state: &ClusterState) -> anyhow::Result<()> {
        let _directory = self.directory().await?;
        let server = self.server();
        let (data_dir, config) = (&server.layout.data_dir, &server.config);
        blocking_io(|| {
            server.stop_foreign_server()?;
            // The start reports unreadable data.
            let Ok(control) = ControlData::read(&server.installation(), data_dir) else {
                return Ok(());
            };
            let is_own = state.system_identifier == Some(control.system_identifier);
            let writer = state.writer_of(control.timeline).filter(|_| is_own);
            let Some(writer) = writer.filter(|it| **it != config.name) else {
                return Ok(());
            };
            let options = read_opts(data_dir)?;
            let was_started_by = |member| {
                let name = format!("{}/{member}", config.cluster);
                (options.iter()).any(|it| it.name == "cluster_name" && it.value == name)
            };
            let has_written = match control.state {
                // Single-user mode records no options.
                ControlState::ShutDown | ControlState::ShuttingDown => true,
                // Otherwise it was promoted manually, which the fork id shows.
                ControlState::InProduction => !was_started_by(&config.name),
                ControlState::StartingUp
                | ControlState::InCrashRecovery
                | ControlState::InArchiveRecovery
                | ControlState::ShutDownInRecovery => false,
            };
            let is_copy = was_started_by(writer) || data_dir.join("backup_label").exists();
            if has_written && !is_copy {
                bail!(
                    "the data was started manually without standby.signal, and has written to timeline {} of {writer}",
                    control.timeline
                );
            }
            Ok(())
        })
    }
}
