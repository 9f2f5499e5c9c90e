//! A standby's jobs in a failover or switchover: stop the WAL receiver, read the end of the WAL,
//! and promote to the assigned timeline.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use parking_lot::Mutex;
use pgha_core::command::Opened;
use pgha_core::decide::JobDone;
use pgha_core::lineage::Position;
use pgha_core::{Epoch, Mono, StartKind};
use pgha_data::files::blocking_io;
use pgha_data::{replayed_segment, restored, timeline};
use pgha_guard::clock;
use pgha_postgres::session::{EndOfWal, forks_in_history, store_fork_in_history};
use pgha_postgres::{Session, SessionError};
use pgha_runtime::scripts::ScriptHook;

use super::{JobContext, PROMOTE_TIMEOUT, member_slots};
use crate::postgres::probe_results::APPLY_DELAY_WAIT;
use crate::postgres::worker::slot_specs;
use crate::postgres::{ExclusiveSession, STATEMENT_TIMEOUT, declared_slots};

const STOP_RECEIVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long replay of `pg_wal` may stall before the job is abandoned and restarted.
const REPLAY_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for received WAL to be replayed. This is enough unless a reader blocks replay.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(150);
/// Timeout for replaying one WAL segment while PostgreSQL accepts no sessions.
const SEGMENT_TIMEOUT: Duration = Duration::from_secs(5);
const STARTING_POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Ensures that the WAL receiver has stopped, then reads the data's position.
pub(super) async fn detach_and_read_end(context: &JobContext) -> anyhow::Result<JobDone> {
    let worker = &context.worker;
    let mut exclusive = worker.exclusive().await;
    if exclusive.checked_parameters.is_none() {
        // This sidecar has not set the parameters through a start. Stopping the receiver writes all
        // settings, and would remove the users' parameters.
        exclusive.set_parameters(&context.state).await;
    }
    let data_dir = worker.server().layout.data_dir.clone();
    let mut settings = exclusive.settings.clone();
    wait_for_session(&mut exclusive, &data_dir).await?;
    let session = exclusive.session().await?;
    session
        .stop_receiver(&data_dir, &mut settings, STOP_RECEIVER_TIMEOUT)
        .await?;
    let (mut position, unreplayed) = read_position(session, &data_dir).await?;
    position.fork_ids.extend(blocking_io(|| {
        forks_in_history(&data_dir, position.timeline, &context.state.lineage)
    }));
    worker.server().refresh_collations(session, false).await;
    exclusive.settings = settings;
    Ok(JobDone::Settled {
        position,
        newest_history: blocking_io(|| timeline::newest_history(&data_dir))?,
        unreplayed,
        is_standby: blocking_io(|| data_dir.join("standby.signal").exists()),
    })
}

/// Waits until PostgreSQL accepts a session. That requires consistent data, and rewound data has a
/// lot to replay first. Gives up only if replay stalls, as the WAL that it waits for may no longer
/// exist.
async fn wait_for_session(exclusive: &mut ExclusiveSession, data_dir: &Path) -> anyhow::Result<()> {
    let (mut furthest, mut since) = (None, clock::now());
    while let Err(error) = exclusive.session().await.map(drop) {
        let segment = blocking_io(|| replayed_segment(data_dir));
        if segment > furthest {
            (furthest, since) = (segment, clock::now());
        }
        let is_progressing = segment.is_some() && clock::now().since(since) < SEGMENT_TIMEOUT;
        if !is_progressing || !matches!(error, SessionError::Starting(_)) {
            return Err(error.into());
        }
        tokio::time::sleep(STARTING_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the data's position and, if there is more to replay, the time when it was read.
async fn read_position(
    session: &mut Session,
    data_dir: &Path,
) -> anyhow::Result<(Position, Option<Mono>)> {
    let (mut furthest, mut deadline) = (None, Mono::NEVER);
    let received = loop {
        match session.end_of_wal(STATEMENT_TIMEOUT).await? {
            EndOfWal::Known(end) => break end,
            EndOfWal::Replaying {
                waits_for: Some(event),
                ..
            } if event == APPLY_DELAY_WAIT => {
                bail!("WAL replay is waiting for apply_delay")
            }
            EndOfWal::Replaying { at, .. } if Some(at) > furthest => {
                (furthest, deadline) = (Some(at), clock::now() + REPLAY_STALL_TIMEOUT);
                tokio::time::sleep(POLL_INTERVAL * 5).await;
            }
            EndOfWal::Replaying { at, waits_for } if clock::now() >= deadline => {
                bail!(
                    "WAL replay has been stuck at {at} for {REPLAY_STALL_TIMEOUT:?}, waiting for {waits_for:?}"
                )
            }
            EndOfWal::Replaying { .. } => tokio::time::sleep(POLL_INTERVAL * 5).await,
        }
    };
    // Wait for replay: fork ids are visible only once replayed, and a promotion forks at the end of
    // the last complete record. But a reader that blocks replay must not delay the report.
    let catch_up = clock::now() + CATCH_UP_TIMEOUT;
    let (timeline, end, unreplayed) = loop {
        let probe = session.probe(STATEMENT_TIMEOUT).await?;
        // With an earlier timeline than its own, the WAL would count as diverged, and an election
        // would pass over the commits in it (P2).
        if let Some(error) = &probe.timeline_error
            && blocking_io(|| timeline::newest_history(data_dir))? > Some(probe.timeline)
        {
            bail!("could not read the timeline of the WAL: {error}");
        }
        let replayed = probe.replay.unwrap_or_default();
        let all_read = probe.startup_wait.as_deref() == Some("RecoveryRetrieveRetryInterval");
        let now = clock::now();
        if all_read || replayed >= received {
            break (probe.timeline, replayed, None);
        }
        if now >= catch_up {
            break (probe.timeline, received, Some(now));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let fork_ids: BTreeMap<_, _> = session
        .fork_rows(STATEMENT_TIMEOUT)
        .await?
        .into_iter()
        .collect();
    let position = Position {
        timeline,
        end,
        fork_ids,
        left: blocking_io(|| timeline::switch_points(data_dir, timeline)),
    };
    Ok((position, unreplayed))
}

pub(super) async fn promote(context: &JobContext, epoch: Epoch) -> anyhow::Result<JobDone> {
    let record = context.state.primary();
    let record = record
        .filter(|record| record.epoch == epoch && record.kind == StartKind::Promotion)
        .with_context(|| format!("the promotion for epoch {epoch} is no longer pending"))?;
    let fork = context
        .state
        .lineage
        .forks
        .get(&record.timeline)
        .filter(|fork| fork.epoch == epoch)
        .with_context(|| {
            format!(
                "timeline {} was not assigned to epoch {epoch}",
                record.timeline
            )
        })?
        .clone();
    let server = context.worker.server();
    // Run the script before locking the session: it may be slow, and other tasks need the session.
    server.run_script(ScriptHook::PrePromote).await?;
    let mut exclusive = context.worker.exclusive().await;
    let dropped = exclusive.drop_unsafe_copies(&context.state, &context.copies);
    dropped.await?;
    let own = context
        .settled
        .as_ref()
        .map_or(record.parent, |position| position.timeline);
    let session = exclusive.session().await?;
    let slots = member_slots::names(&context.state, record);
    let first_slot = member_slots::create_in_background(&context.worker, slots.clone()).await;
    if first_slot.is_err() {
        let wanted = slot_specs(slots.into_iter());
        session
            .ensure_slots_evicting_stale(&wanted, PROMOTE_TIMEOUT)
            .await?;
    }
    let last_reported = Mutex::new(clock::now());
    let report_progress = || {
        let mut last_reported = last_reported.lock();
        if clock::now() >= *last_reported + PROGRESS_INTERVAL {
            *last_reported = clock::now();
            (context.progress)("promotion in progress".to_owned());
        }
    };
    report_progress();
    let promoted = session
        .promote(
            &server.layout.data_dir,
            own,
            record.timeline,
            PROMOTE_TIMEOUT,
            report_progress,
        )
        .await?;
    server.run.lock().recovery_end = promoted.recovery_end;
    if let Some(parent) = context.state.lineage.forks.get(&own) {
        let kept = blocking_io(|| {
            timeline::keep_first_segment(&server.layout.data_dir, own, parent.fork_lsn)
        });
        if let Err(error) = kept {
            tracing::warn!(%error, "a replica that has missed timeline {own} may need `pgha-ctl reinit`");
        }
    }
    let stored = session
        .create_fork_row(record.timeline, &fork.fork_id, PROMOTE_TIMEOUT)
        .await;
    let fork_row_lsn = match stored {
        // Only a primary can vacuum.
        Err(error) if error.is_wraparound_stop() => {
            blocking_io(|| {
                store_fork_in_history(&server.layout.data_dir, record.timeline, &fork.fork_id)
            })?;
            session.flush_lsn(PROMOTE_TIMEOUT).await?
        }
        stored => stored?,
    };
    if let Some(to) = declared_slots::min_wal_start(&context.state, record) {
        session.skip_wal_to(to, PROMOTE_TIMEOUT).await?;
    }
    // Before any client can write: marked data may still be replaced by the former data (P19).
    blocking_io(|| restored::keep(&server.layout.data_dir))?;
    if let Ok(first_slot) = first_slot {
        let _ = first_slot.await;
    }
    let history = blocking_io(|| timeline::history_end(&server.layout.data_dir, record.timeline));
    // Without it, the standbys fetch the file themselves.
    let history = history.ok().flatten();
    let opened = Opened {
        history_prefix: history.as_ref().map_or(0, |it| it.prefix),
        history: history.map(|it| it.text),
        epoch,
        timeline: record.timeline,
        fork_lsn: Some(promoted.fork_lsn),
        fork_row_lsn: Some(fork_row_lsn),
        steps: Vec::new(),
    };
    Ok(JobDone::Promoted(opened, clock::now()))
}
