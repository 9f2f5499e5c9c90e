//! Starts PostgreSQL through the guard, or takes over a standby that an earlier sidecar left
//! running.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_core::decide::{Data, Upstream};
use pgha_core::{Epoch, TimelineId};
use pgha_data::config::{
    ManagedSettings, PostgresCommand, StartError, StartOptions, UserParameters, changed_argument,
    check_no_unfinished_job, is_started_by_pgha, postgres_command, setting_in_files,
};
use pgha_data::control::{ClusterState as ControlState, StandbyMinimums};
use pgha_data::environment::postgres_environment;
use pgha_data::files::blocking_io;
use pgha_data::postmaster::{
    forget_last_start, is_postmaster, remove_corrupt_lock_files, running_postmaster,
};
use pgha_data::private_postmaster::PrivatePostmaster;
use pgha_data::{
    ControlData, IGNORED_PID, manual_start, own_config, own_logs, prepare_primary, prepare_standby,
    rewound_to, stale_postmaster_pid, tablespaces, timeline,
};
use pgha_guard::{AdoptError, Adopted, Refusal, Start, StartRole, clock};
use pgha_postgres::Session;

use super::slot_copies::install_slot_copies;
use super::standby_checks::require_wal;
use super::{LocalPostgres, STATEMENT_TIMEOUT, Worker};

/// A PostgreSQL that does not answer within this time is not taken over.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a child that the earlier sidecar was spawning may still hold that sidecar's sockets.
const OLD_SIDECAR_TIMEOUT: Duration = Duration::from_millis(300);
/// A postmaster kills the children that ignore its immediate shutdown after 5 seconds.
const FOREIGN_STOP_TIMEOUT: Duration = Duration::from_secs(7);
const RETRY_DELAY: Duration = Duration::from_millis(10);

impl Worker {
    /// Prepares the data directory and the command line, and sends the start command. The directory
    /// stays locked until the command is sent.
    pub async fn start(
        &self,
        role: StartRole,
        recovery: (Option<TimelineId>, Option<Upstream>),
        send_start: impl FnOnce(Start) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let _directory = self.directory().await?;
        let start = self.plan_start(role, recovery).await?;
        self.create_statistics_directory().await;
        send_start(start)
    }

    /// Before version 15, Debian puts it under `/run`, and `pg_ctlcluster` creates it after a boot.
    async fn create_statistics_directory(&self) {
        const NAME: &str = "stats_temp_directory";
        let (installation, data_dir) =
            (self.server().installation(), &self.server().layout.data_dir);
        if installation.version.major < 15
            && let Some(path) =
                setting_in_files(&installation, data_dir, NAME, STATEMENT_TIMEOUT).await
            && let Err(error) = tokio::fs::create_dir_all(data_dir.join(&path)).await
        {
            tracing::warn!(%error, path, "could not create {NAME}");
        }
    }

    /// `pg_resetwal` records `wal_level = minimal`, with which no standby starts. A run in
    /// single-user mode records the real level. Only for the cluster's only data: the new WAL begins
    /// beyond the old, so in an election it would beat a replica that has every commit.
    pub async fn accept_wal_reset(&self) -> anyhow::Result<()> {
        let _directory = self.directory().await?;
        let (installation, layout) = (self.server().installation(), &self.server().layout);
        blocking_io(|| {
            // The start reports unreadable data.
            let is_reset = ControlData::read(&installation, &layout.data_dir)
                .is_ok_and(|it| it.wal_level == "minimal" && it.state == ControlState::ShutDown);
            if !is_reset {
                return Ok(());
            }
            check_no_unfinished_job(layout)?;
            tracing::warn!(
                "raising wal_level from minimal; after pg_resetwal, dump the data and restore it into a new cluster"
            );
            prepare_primary(&layout.data_dir)?;
            // A lower level would be refused if there is a logical slot.
            let output = PrivatePostmaster::default()
                .log_to_stderr()
                .set("wal_level", "logical")
                .recover_single_user(&installation, &layout.data_dir)?;
            let log = String::from_utf8_lossy(output.stderr.trim_ascii());
            ensure!(
                output.status.success(),
                "could not start after pg_resetwal: {log}"
            );
            Ok(())
        })
    }

    /// Plans a start without a WAL receiver, as the data is compared first. Only rewound data
    /// starts with an upstream.
    async fn plan_start(
        &self,
        role: StartRole,
        (pinned, upstream): (Option<TimelineId>, Option<Upstream>),
    ) -> anyhow::Result<Start> {
        let mut exclusive = self.exclusive().await;
        exclusive.session = None;
        exclusive.settings.pinned_timeline = pinned;
        exclusive.settings.supports_syncfs = self.server().supports_syncfs();
        exclusive.settings.upstream = None;
        if let Some(upstream) = upstream {
            exclusive.settings.upstream = Some(exclusive.upstream(&upstream)?);
        }
        let settings = exclusive.settings.clone();
        drop(exclusive);
        let server = Arc::clone(self.server());
        let copies = self.take_loaded();
        let is_logical = settings.parameters.get("wal_level") == Some("logical");
        let plan = move || {
            let planned = plan(&server, &settings, role)?;
            // With a lower `wal_level`, PostgreSQL refuses to start if a logical slot exists.
            if is_logical && matches!(planned.role, StartRole::Standby { .. }) {
                install_slot_copies(&server, &copies);
            }
            Ok(planned)
        };
        tokio::task::spawn_blocking(plan)
            .await
            .context("could not prepare to start PostgreSQL")?
    }
}

fn plan(
    server: &LocalPostgres,
    settings: &ManagedSettings,
    role: StartRole,
) -> anyhow::Result<Start> {
    // Check this first: a file that is changed during a rewind is lost, or ends up in its result.
    check_no_unfinished_job(&server.layout)?;
    server.check_library()?;
    server.stop_foreign_server()?;
    server.restore_logs();
    let data_dir = &server.layout.data_dir;
    tablespaces::require_all(data_dir, server.installation().version.major)
        .map_err(anyhow::Error::msg)?;
    let minimums = match role {
        StartRole::Primary { .. } => {
            prepare_primary(data_dir)?;
            server
                .unmark_fresh()
                .context("could not remove the marker of a newly initialized data directory")?;
            None
        }
        StartRole::Standby { .. } => {
            prepare_standby(data_dir)?;
            let control = ControlData::read(&server.installation(), data_dir)?;
            // The sidecar may have exited just after a rewind or re-clone.
            own_config::restore(&server.layout, control.system_identifier)?;
            let reached = control.checkpoint.max(control.min_recovery_end);
            require_wal(server, &control, reached)?;
            timeline::remove_foreign_histories(data_dir, control.newest_timeline(), reached)?;
            // Timeline numbers that were blocked for a promotion that never happened would be taken
            // for the recovery target.
            timeline::unblock_timelines(data_dir, control.newest_timeline())?;
            let (own, segment_bytes) = (control.newest_timeline(), control.wal_segment_bytes);
            timeline::remove_partial_segments(data_dir, own, segment_bytes)?;
            // On a full disk, the standby still has to start.
            if settings.pinned_timeline.is_none()
                && let Err(error) = timeline::skip_abandoned_record(data_dir, own, segment_bytes)
            {
                tracing::warn!(%error, "could not skip an incomplete WAL record");
            }
            Some(control.standby_minimums)
        }
    };
    fs::create_dir_all(&server.layout.socket_dir)?;
    settings.write(data_dir)?;
    manual_start::prevent_start(data_dir)?;
    let mut command = server.command(minimums, settings.parameters.clone())?;
    let more = server.prepare_host_files().into_iter();
    for setting in more.chain(server.sanitize_config_files()) {
        command.args.extend(["-c".to_owned(), setting]);
    }
    let mut env = postgres_environment(&server.layout.data_dir);
    let socket_lock = format!(".s.PGSQL.{}.lock", server.config.postgres.listen.port());
    let socket_lock = server.layout.socket_dir.join(socket_lock);
    remove_corrupt_lock_files(data_dir, &socket_lock)?;
    forget_last_start(data_dir)?;
    if let Some(pid) = stale_postmaster_pid(data_dir, Some(&socket_lock)) {
        env.insert(IGNORED_PID.to_owned(), pid.to_string());
    }
    let log_start = fs::metadata(server.log_path()).map_or(0, |log| log.len());
    server.run.lock().log_start = log_start;
    Ok(Start {
        program: command.program,
        args: command.args,
        env,
        cwd: data_dir.clone(),
        log_path: server.log_path(),
        role,
    })
}

impl LocalPostgres {
    /// Puts back the logs that were moved out of the way of a rewind or re-clone.
    pub(super) fn restore_logs(&self) {
        if let Err(error) = own_logs::restore(&self.layout) {
            tracing::warn!(%error, "could not move the logs back into the data directory yet");
        }
    }

    /// Stops a server that an operator has started on this member's data. Its shutdown is immediate,
    /// because a fast one would make the commits that wait for a standby visible.
    pub fn stop_foreign_server(&self) -> anyhow::Result<()> {
        let data_dir = &self.layout.data_dir;
        let is_foreign = |pid: &u32| {
            // Single-user mode has no clients, and may be a repair that takes hours.
            arguments_of(*pid).is_ok_and(|args| {
                !is_started_by_pgha(&args) && args.first().is_none_or(|it| it != "--single")
            })
        };
        let Some(pid) = running_postmaster(data_dir).filter(is_foreign) else {
            return Ok(());
        };
        tracing::error!(pid, "stopping a PostgreSQL server that pgha did not start");
        kill(Pid::from_raw(pid.cast_signed()), Signal::SIGQUIT)?;
        let until = clock::now() + FOREIGN_STOP_TIMEOUT;
        // It removes `postmaster.pid` before it exits.
        while is_postmaster(pid, data_dir) {
            ensure!(
                clock::now() < until,
                "a PostgreSQL server that pgha did not start (PID {pid}) does not stop: kill it"
            );
            std::thread::sleep(RETRY_DELAY);
        }
        Ok(())
    }

    /// PostgreSQL's command line.
    pub(crate) fn command(
        &self,
        minimums: Option<StandbyMinimums>,
        parameters: UserParameters,
    ) -> Result<PostgresCommand, StartError> {
        let options = self.start_options(minimums, parameters);
        postgres_command(&self.installation(), &self.layout, &options)
    }

    pub(super) fn start_options(
        &self,
        minimums: Option<StandbyMinimums>,
        parameters: UserParameters,
    ) -> StartOptions {
        StartOptions {
            listen_addresses: listen_addresses(self.config.postgres.listen.ip()),
            port: self.config.postgres.listen.port(),
            cluster_name: format!("{}/{}", self.config.cluster, self.config.name),
            standby_minimums: minimums,
            parameters,
        }
    }

    /// Takes over the guard of a running standby; `None` if there is no guard. An error gives the
    /// reason to restart PostgreSQL instead: this sidecar only adopts a standby whose state it can
    /// verify.
    pub async fn adopt(&self, epoch: Epoch) -> anyhow::Result<Option<AdoptedStandby>> {
        let layout = &self.layout;
        let options = self.guard_options()?;
        if !options.run_dir.join(pgha_guard::SOCKET).exists() {
            return Ok(None);
        }
        check_no_unfinished_job(layout)?;
        // The standby may wait for WAL of a primary that no member knows any more.
        ensure!(
            rewound_to(&layout.run_dir)?.is_none(),
            "the standby has not reached a consistent state since it was rewound"
        );
        let until = clock::now() + OLD_SIDECAR_TIMEOUT;
        let adopted = loop {
            match pgha_guard::adopt(&options, epoch) {
                Err(AdoptError::NoGuard) => return Ok(None),
                Err(AdoptError::Refused(Refusal::SidecarLives)) if clock::now() < until => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                outcome => break outcome?,
            }
        };
        self.check_adoptable(adopted.standby.pid).await?;
        let data = self.inspect(None, true).data;
        ensure!(
            matches!(data, Data::Cluster(_)),
            "could not verify the state of the data directory"
        );
        Ok(Some(AdoptedStandby { adopted, data }))
    }

    async fn check_adoptable(&self, postmaster: u32) -> anyhow::Result<()> {
        let data_dir = &self.layout.data_dir;
        let postmaster_cwd = fs::metadata(format!("/proc/{postmaster}/cwd"))?;
        let configured = fs::metadata(data_dir)?;
        ensure!(
            (postmaster_cwd.dev(), postmaster_cwd.ino()) == (configured.dev(), configured.ino()),
            "data directory {} has been replaced since PostgreSQL started",
            data_dir.display()
        );
        let running = arguments_of(postmaster)?;
        let minimums = ControlData::read(&self.installation(), data_dir)?.standby_minimums;
        let command = self.command(Some(minimums), UserParameters::default())?;
        if let Some(name) = changed_argument(&running, &command) {
            bail!("{name} has changed since PostgreSQL started");
        }
        let options = self.session_options();
        let mut session = Session::connect(&options, RESPONSE_TIMEOUT).await;
        let session = session.as_mut().map_err(|error| anyhow::anyhow!("{error}"));
        let session = session.context("PostgreSQL is not responding")?;
        let probe = session.probe(RESPONSE_TIMEOUT).await?;
        ensure!(probe.in_recovery, "PostgreSQL is no longer a standby");
        ensure!(
            !session.is_pinned(RESPONSE_TIMEOUT).await?,
            "recovery_target_timeline is not set to latest"
        );
        Ok(())
    }
}

fn arguments_of(pid: u32) -> std::io::Result<Vec<String>> {
    let line = fs::read(format!("/proc/{pid}/cmdline"))?;
    let args = line.split(|byte| *byte == 0).skip(1);
    Ok(args
        .map(|arg| String::from_utf8_lossy(arg).into_owned())
        .collect())
}

fn listen_addresses(ip: IpAddr) -> String {
    match ip {
        _ if ip.is_unspecified() => "*".to_owned(),
        _ => ip.to_string(),
    }
}

/// A running standby taken over from an earlier sidecar, and the state of its data.
pub struct AdoptedStandby {
    pub adopted: Adopted,
    pub data: Data,
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;
    use pgha_core::Generation;
    use pgha_data::config::INCLUDE_FILE;
    use pgha_data::{JobKind, Marker};
    use pgha_guard::{PrimaryEpoch, ReleaseRoute, Secret};
    use tempfile::TempDir;

    use super::*;

    const STANDBY: StartRole = StartRole::Standby { epoch: Epoch(1) };
    /// Nothing in these tests takes longer than this unless it is broken.
    const TEST_TIMEOUT: Duration = Duration::from_secs(15);

    fn primary() -> StartRole {
        StartRole::Primary(PrimaryEpoch {
            epoch: Epoch(1),
            secret: Secret::new([1; 32]),
            route: ReleaseRoute {
                cluster_id: "c".into(),
                generation: Generation(1),
                holder: "n1".into(),
                peers: Vec::new(),
            },
        })
    }

    /// A worker over an empty data directory.
    fn worker() -> (TempDir, Worker) {
        let dir = tempfile::tempdir().expect("a directory");
        let server = LocalPostgres::stub(dir.path());
        (dir, Worker::new(Arc::new(server)))
    }

    #[tokio::test]
    async fn a_start_waits_for_a_cancelled_job() {
        let (_dir, worker) = worker();
        let job = worker.directory().await.expect("nobody else");
        let sent = Cell::new(false);
        let send_start = |_| {
            sent.set(true);
            Ok(())
        };
        let mut start = Box::pin(worker.start(primary(), (None, None), send_start));
        assert!(start.as_mut().now_or_never().is_none());
        assert!(!sent.get());
        // The start could also be pending because it is still preparing. But the directory lock is
        // fair, so it is taken now only if the start was waiting for it.
        drop(job);
        let turn = worker.directory().now_or_never();
        assert!(turn.is_none(), "the start did not wait for the job");
        start.await.expect("the directory is free");
        assert!(sent.get());
    }

    #[tokio::test]
    async fn start_times_out_waiting_for_the_directory() {
        let (_dir, mut worker) = worker();
        worker.directory_timeout = Duration::from_millis(1);
        let _job = worker.directory().await.expect("nobody else");
        let send_start = |_| anyhow::bail!("ordered, with a job on the data");
        let start = worker.start(primary(), (None, None), send_start);
        let start = tokio::time::timeout(TEST_TIMEOUT, start).await;
        let refused = start.expect("it waits for ever");
        let why = refused.expect_err("it is not free").to_string();
        assert!(why.contains("has not finished"), "{why}");
    }

    #[tokio::test]
    async fn no_job_starts_between_marker_check_and_start_command() {
        let (_dir, worker) = worker();
        let other = worker.clone();
        let send_start = |_| {
            let turn = other.directory().now_or_never();
            anyhow::ensure!(turn.is_none(), "a job could begin here");
            Ok(())
        };
        let started = worker.start(primary(), (None, None), send_start).await;
        started.expect("held until the order is given");
        worker.directory().await.expect("and free afterwards");
    }

    #[tokio::test]
    async fn start_refused_by_the_marker_writes_nothing() {
        let (_dir, worker) = worker();
        let layout = &worker.server().layout;
        drop(Marker::begin(&layout.run_dir, JobKind::Rewind, Epoch(1)).expect("a marker"));
        for role in [STANDBY, primary()] {
            let refused = worker.start(role, (None, None), |_| Ok(())).await;
            let why = refused.expect_err("the marker stands").to_string();
            assert!(why.contains("did not finish"), "{why}");
            let found = fs::read_dir(&layout.data_dir).expect("a directory");
            assert_eq!(found.count(), 0, "no signal file, no {INCLUDE_FILE}");
        }
    }
}
