//! `IDENTIFY_SYSTEM` (manual, 55.4 "Streaming Replication Protocol"): the only way to learn which timeline a standby
//! without a receiver has reached.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::{Lsn, SystemIdentifier, TimelineId};
use pgha_data::config::replication_options;

use super::replication::ReplicationConnection;
use super::{Session, SessionError, within};

/// The answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Drawn by `initdb`.
    pub system_identifier: SystemIdentifier,
    /// The timeline of `position`.
    pub timeline: TimelineId,
    /// Standby: the end of what was received and flushed, or replayed.
    pub position: Lsn,
}

/// How far a standby has come in one run of its postmaster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) run: i64,
    pub(super) receive: Option<Lsn>,
    pub(super) replay: Option<Lsn>,
}

/// The last known timeline of a standby. Without a receiver, only a separate connection returns
/// the timeline, so this keeps it until a further record arrives.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TimelineMemory {
    at: Progress,
    timeline: TimelineId,
}

/// A standby's last answer to `IDENTIFY_SYSTEM`. Each question costs a login, and a failover would wait for one from each
/// session.
#[derive(Clone, Debug, Default)]
pub struct Identified(Arc<Mutex<TimelineMemory>>);

impl Identified {
    fn lock(&self) -> MutexGuard<'_, TimelineMemory> {
        self.0.lock()
    }
}

impl Session {
    /// Timelines only grow along a line, so the highest known one is the true one: that of the receiver,
    /// the one seen before in this run, the one that replay has reached, and that of the control file.
    pub(super) async fn standby_timeline(
        &mut self,
        at: Progress,
        receiver: Option<TimelineId>,
        control: TimelineId,
        limit: Duration,
    ) -> TimelineId {
        let before = self.timeline;
        let known = match before.at.run == at.run {
            true => control.max(before.timeline),
            false => control,
        };
        let timeline = match receiver {
            Some(received) => known.max(received),
            None if before.at == at => known,
            None => match self.replayed_timeline(at, limit).await {
                Ok(replayed) => known.max(replayed),
                // There may be no free WAL sender. The result is not remembered, so the next probe asks again.
                Err(error) => {
                    tracing::debug!(%error, "cannot ask the standby for its timeline");
                    return known;
                }
            },
        };
        self.timeline = TimelineMemory { at, timeline };
        timeline
    }

    async fn replayed_timeline(
        &self,
        at: Progress,
        limit: Duration,
    ) -> Result<TimelineId, SessionError> {
        let last = *self.options.identified.lock();
        if last.at == at {
            return Ok(last.timeline);
        }
        let timeline = self.identify(limit).await?.timeline;
        *self.options.identified.lock() = TimelineMemory { at, timeline };
        Ok(timeline)
    }

    /// Sends the command on a connection of its own.
    pub async fn identify(&self, limit: Duration) -> Result<Identity, SessionError> {
        within(limit, self.identify_now()).await
    }

    async fn identify_now(&self) -> Result<Identity, SessionError> {
        let options = replication_options(self.version.major, "1min");
        let mut connection = ReplicationConnection::open(self, None, &options).await?;
        let fields = connection.command("IDENTIFY_SYSTEM").await?;
        connection.close().await?;
        parse(&fields)
    }
}

fn parse(fields: &[String]) -> Result<Identity, SessionError> {
    let field = |at: usize| fields.get(at).map_or("", String::as_str);
    let wrong = || SessionError::unexpected(format!("IDENTIFY_SYSTEM: {fields:?}"));
    Ok(Identity {
        system_identifier: SystemIdentifier(field(0).parse().map_err(|_| wrong())?),
        timeline: TimelineId(field(1).parse().map_err(|_| wrong())?),
        position: field(2).parse().map_err(|_| wrong())?,
    })
}
