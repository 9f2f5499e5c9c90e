//! Promotes a standby to primary during a failover or switchover.

use std::path::Path;
use std::time::Duration;

use pgha_core::continuity::RecoveryEnd;
use pgha_core::{Lsn, TimelineId};
use tokio::time::Instant;

use super::receiver::RecoveryStatus;
use super::{Session, SessionError};
use pgha_data::files::blocking_io;
use pgha_data::postmaster::{activity, kill_archive_command};
use pgha_data::timeline::{TimelineError, block_timelines, verify_promoted};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between replay checks. Each lists all sessions, which takes CPU time from the
/// promotion.
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A polling round counts for at most this long; a longer one means the host was paused or
/// PostgreSQL suspended.
const ROUND_MAX: Duration = Duration::from_secs(1);
/// If replay stalls for this long, pgha terminates the sessions that block it.
const CONFLICT_TIMEOUT: Duration = Duration::from_millis(60);
/// Wait events for a buffer that a reader has pinned. Version 19 uses the second name.
const BUFFER_PIN_WAITS: [&str; 2] = ["BufferPin", "BufferCleanup"];

/// A promotion failed. Its timeline number is used up.
#[derive(Debug, thiserror::Error)]
pub enum PromoteError {
    /// PostgreSQL did not answer.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The assigned timeline cannot be used, or the history file is invalid.
    #[error(transparent)]
    Timeline(#[from] TimelineError),
    /// PostgreSQL is a primary already.
    #[error("PostgreSQL is not in recovery: it was already promoted and is on timeline {timeline}")]
    NotInRecovery {
        /// Its timeline.
        timeline: TimelineId,
    },
    /// The promotion made no progress within the limit. It may still happen: stop PostgreSQL
    /// before trying anything else.
    #[error(
        "promotion made no progress for {waited:?} and has not completed: replay is at {replay}, startup process wait event: {}", .waits_for.as_deref().unwrap_or("none")
    )]
    Stalled {
        /// How long pgha waited.
        waited: Duration,
        /// How far replay is.
        replay: Lsn,
        /// The wait event of the startup process.
        waits_for: Option<String>,
    },
    /// PostgreSQL took another timeline number.
    #[error(
        "invalid promotion: PostgreSQL selected timeline {found} instead of the assigned timeline {assigned}"
    )]
    OtherTimeline {
        /// The number that PostgreSQL took.
        found: TimelineId,
        /// The assigned number.
        assigned: TimelineId,
    },
}

/// The result of a promotion.
#[derive(Clone, Copy, Debug)]
pub struct Promoted {
    /// Where the new timeline begins.
    pub fork_lsn: Lsn,
    /// `None` if recovery ended before its last position could be observed.
    pub recovery_end: Option<RecoveryEnd>,
}

impl Session {
    /// Promotes to exactly the timeline `assigned` and verifies the result. `own` is this standby's
    /// current timeline. Terminates sessions that block replay. Any progress restarts `limit` and
    /// calls `on_progress`.
    pub async fn promote(
        &self,
        data_dir: &Path,
        own: TimelineId,
        assigned: TimelineId,
        limit: Duration,
        on_progress: impl Fn(),
    ) -> Result<Promoted, PromoteError> {
        let before = self.recovery_status(limit).await?;
        if let Some(timeline) = before.timeline {
            return Err(PromoteError::NotInRecovery { timeline });
        }
        blocking_io(|| block_timelines(data_dir, own, assigned))?;
        let mut replayed = self.replayed(limit).await?;
        self.value("SELECT pg_catalog.pg_promote(false)", limit)
            .await?;
        let found = self
            .await_primary(data_dir, before, &mut replayed, limit, on_progress)
            .await?;
        if found != assigned {
            return Err(PromoteError::OtherTimeline { found, assigned });
        }
        let fork_lsn = blocking_io(|| verify_promoted(data_dir, own, assigned))?;
        Ok(Promoted {
            fork_lsn,
            recovery_end: replayed.filter(|it| it.lsn == fork_lsn),
        })
    }

    async fn await_primary(
        &self,
        data_dir: &Path,
        mut last: RecoveryStatus,
        replayed: &mut Option<RecoveryEnd>,
        limit: Duration,
        on_progress: impl Fn(),
    ) -> Result<TimelineId, PromoteError> {
        let mut moved_at = Instant::now();
        let (mut stalled, mut worked) = (Duration::ZERO, None);
        loop {
            let began = Instant::now();
            let now = self.recovery_status(limit).await?;
            if let Some(timeline) = now.timeline {
                return Ok(timeline);
            }
            if now.replay != last.replay {
                moved_at = Instant::now();
            } else if moved_at.elapsed() >= CONFLICT_TIMEOUT {
                // Every process must acknowledge a barrier for a dropped database, and since
                // version 19 for the promotion itself. The archiver does so only between two
                // commands.
                if now.wait.as_deref() == Some("ProcSignalBarrier") {
                    kill_archive_command(data_dir);
                }
                self.terminate_conflicting_sessions(now.wait.as_deref(), limit)
                    .await?;
                moved_at = Instant::now();
            }
            // After the last record, and within a large one, only the I/O of the startup process
            // shows progress.
            let work = now.startup.filter(|_| now.does_io).map(activity);
            if now.replay != last.replay || work > worked {
                (stalled, worked) = (Duration::ZERO, work.max(worked));
                on_progress();
            }
            if stalled >= limit {
                return Err(PromoteError::Stalled {
                    waited: limit,
                    replay: now.replay.unwrap_or_default(),
                    waits_for: now.wait,
                });
            }
            last = now;
            let next_poll = Instant::now() + REPLAY_POLL_INTERVAL;
            while Instant::now() < next_poll
                && let Some(latest) = self.replayed(limit).await?
            {
                *replayed = Some(latest);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            stalled += began.elapsed().min(ROUND_MAX);
        }
    }

    /// Terminates the sessions that block replay, and returns their number. For a lock conflict,
    /// these are the holders of a lock on the same object. For a snapshot or buffer conflict,
    /// PostgreSQL does not show the blockers, so every session with a snapshot is terminated.
    pub async fn terminate_conflicting_sessions(
        &self,
        startup_wait: Option<&str>,
        limit: Duration,
    ) -> Result<u64, SessionError> {
        let mut ended = self.count(BLOCKERS_BY_LOCK, limit).await?;
        if startup_wait_is_for_rows(startup_wait)
            || ended == 0 && startup_wait_is_lock(startup_wait)
        {
            ended += self.count(HOLDERS_OF_SNAPSHOTS, limit).await?;
        }
        if ended > 0 {
            tracing::warn!(
                ended,
                ?startup_wait,
                "terminated sessions that were blocking WAL replay"
            );
        } else if startup_wait_is_for_rows(startup_wait) {
            // The sessions have exited, and the startup process would sleep for up to a second more.
            self.reload_startup(limit).await?;
        }
        Ok(ended)
    }
}

impl super::Probe {
    /// Whether WAL replay waits for a session that conflicts with it.
    pub fn is_replay_blocked(&self) -> bool {
        let wait = self.startup_wait.as_deref();
        startup_wait_is_for_rows(wait) || startup_wait_is_lock(wait)
    }
}

/// Whether the startup process waits for a snapshot or a pinned buffer.
fn startup_wait_is_for_rows(wait: Option<&str>) -> bool {
    wait.is_some_and(|wait| {
        wait.starts_with("RecoveryConflict") || BUFFER_PIN_WAITS.contains(&wait)
    })
}

/// Wait events for locks have the name of the lock's kind: `relation`, `transactionid` and so on.
fn startup_wait_is_lock(wait: Option<&str>) -> bool {
    wait.is_some_and(|wait| wait.starts_with(|c: char| c.is_ascii_lowercase()))
}

const BLOCKERS_BY_LOCK: &str = "\
SELECT pg_catalog.count(pg_catalog.pg_terminate_backend(pid)) FROM (
 SELECT DISTINCT held.pid
 FROM pg_catalog.pg_lock_status() AS waits
 JOIN pg_catalog.pg_stat_get_activity(NULL) AS startup
  ON startup.pid = waits.pid AND startup.backend_type = 'startup'
 JOIN pg_catalog.pg_lock_status() AS held
  ON held.granted AND held.pid <> waits.pid AND held.locktype = waits.locktype
  AND held.database IS NOT DISTINCT FROM waits.database
  AND held.relation IS NOT DISTINCT FROM waits.relation
  AND held.objid IS NOT DISTINCT FROM waits.objid
 WHERE NOT waits.granted AND held.pid <> pg_catalog.pg_backend_pid()) AS blockers";

const HOLDERS_OF_SNAPSHOTS: &str = "\
SELECT pg_catalog.count(pg_catalog.pg_terminate_backend(pid))
FROM pg_catalog.pg_stat_get_activity(NULL)
WHERE backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid()
 AND (backend_xmin IS NOT NULL OR state NOT IN ('idle', 'disabled'))";
