//! Interprets the probe results of a running PostgreSQL.

use std::time::Duration;

use pgha_core::Mono;
use pgha_core::decide::{Probe, Sender, UserSlot, is_member_slot};
use pgha_core::report::SlotReport;
use pgha_guard::clock;
use pgha_postgres::Session;
use pgha_postgres::session::{self, SessionFilter};

/// The startup process's wait event during `recovery_min_apply_delay`.
pub(super) const APPLY_DELAY_WAIT: &str = "RecoveryApplyDelay";
/// One slow response is not a hang; the next probe is sent immediately.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Tracks a standby without a WAL receiver. If its upstream lacks the next WAL, receivers start and
/// exit between probes, and without slots nothing else reveals the gap.
#[derive(Default)]
pub(super) struct Detached {
    since: Option<Mono>,
    /// The receiver that ran since the last probe.
    last_receiver: Option<session::Receiver>,
}

impl Detached {
    /// Polling starts only after this, when a failover is over. A failover must not wait for a busy
    /// session.
    const POLL_DELAY: Duration = Duration::from_secs(2);

    /// If the probe has no receiver, fills in the one that ran just before it.
    pub(super) fn fill_in_receiver(&mut self, probe: &mut session::Probe, asked: Mono) {
        let before = std::mem::take(self);
        if probe.in_recovery && probe.receiver.is_none() {
            self.since = before.since.or(Some(asked));
            probe.receiver = before.last_receiver;
        }
    }

    /// Has PostgreSQL poll for a receiver instead of sleeping between probes. Returns whether it
    /// did.
    pub(super) async fn poll_for_receiver(&mut self, span: Duration, session: &Session) -> bool {
        if self
            .since
            .is_none_or(|since| clock::now() < since + Self::POLL_DELAY)
        {
            return false;
        }
        let seen = session.await_receiver(span, PROBE_TIMEOUT).await;
        seen.map(|seen| self.last_receiver = seen).is_ok()
    }
}

/// The replay lag. `None` if the receiver has been silent for longer than the probe interval, as
/// its primary may have written more.
pub(super) fn lag(probe: &session::Probe) -> Option<u64> {
    let receiver = probe.receiver.as_ref()?;
    let is_recent = receiver
        .silent_ms
        .map(|ms| Duration::from_millis(ms.try_into().unwrap_or(0)))?
        < PROBE_INTERVAL;
    let end = receiver.upstream_end.filter(|_| is_recent)?;
    Some(probe.replay?.bytes_behind(end))
}

/// The lag to report. An idle primary contacts its replica only occasionally, so the lag is known
/// at one probe and not at the next. Each change of the report wakes every member, so zero lag is
/// omitted while replay is idle; it can still be derived from the primary's position.
pub(super) fn reportable_lag(lag: Option<u64>, is_idle: bool) -> Option<u64> {
    lag.filter(|lag| *lag > 0 || !is_idle)
}

pub(super) fn translate(probe: session::Probe, settings_too_low: bool) -> Probe {
    let end = probe.end();
    let is_lost = |slot: &session::Slot| slot.wal_status.as_deref() == Some("lost");
    let is_members = |slot: &session::Slot| slot.physical && is_member_slot(&slot.name);
    let lag = lag(&probe);
    let is_replay_blocked = probe.is_replay_blocked();
    let idle = probe
        .slots
        .iter()
        .filter(|it| it.physical && it.has_xmin && it.active_pid.is_none());
    let idle_xmin_slots = idle.map(|it| it.name.clone()).collect();
    let (slots, others): (Vec<_>, Vec<_>) = probe.slots.into_iter().partition(is_members);
    let is_attaching =
        |it: &&session::WalSender| matches!(it.state.as_str(), "startup" | "catchup");
    let attaching = probe.walsenders.iter().filter(is_attaching);
    Probe {
        attaching: Vec::from_iter(
            attaching.map(|it| (it.application_name.as_str().into(), it.flush)),
        ),
        at: clock::now(),
        in_recovery: probe.in_recovery,
        timeline: probe.timeline,
        received: end,
        replayed: if probe.in_recovery {
            probe.replay.unwrap_or_default()
        } else {
            end
        },
        streaming: probe
            .receiver
            .as_ref()
            .is_some_and(|r| r.status == "streaming"),
        receiver: probe.receiver.as_ref().and_then(|r| r.pid.try_into().ok()),
        lag,
        checkpointed: (!probe.in_recovery).then_some(probe.checkpoint_timeline),
        senders: probe.walsenders.into_iter().filter_map(sender).collect(),
        slots: slots
            .into_iter()
            .map(|slot| SlotReport {
                lost: is_lost(&slot),
                name: slot.name,
                restart_lsn: slot.restart,
            })
            .collect(),
        user_slots: others
            .into_iter()
            .filter(|slot| !slot.temporary)
            .map(|slot| UserSlot {
                lost: is_lost(&slot),
                logical: !slot.physical,
                database_oid: slot.database_oid.unwrap_or_default(),
                database: slot.database,
                plugin: slot.plugin,
                active: slot.active_pid.is_some(),
                name: slot.name,
                restart_lsn: slot.restart,
                failover: slot.failover,
                synced: slot.synced,
                lost_in_recovery: slot.conflicting,
                is_being_created: slot.is_being_created,
            })
            .collect(),
        syncs_slots: false,
        restart_pending: Vec::new(),
        settings_too_low,
        awaits_flush: probe.awaits_flush,
        processes: probe.processes,
        is_replay_blocked,
        idle_xmin_slots,
        waiting_commit: None,
        overrides_standbys: probe.overrides_standbys,
        lock_holders: None,
        history_ahead: None,
        is_at_abandoned_record: false,
        paused: probe.replay_paused && !settings_too_low,
        is_delayed: probe.startup_wait.as_deref() == Some(APPLY_DELAY_WAIT),
    }
}

/// The sessions that held advisory locks at the previous probe.
#[derive(Default)]
pub(super) struct LockHolders(Option<Vec<String>>);

impl LockHolders {
    /// Returns the sessions that still hold one. PostgreSQL does not show whether a lock belongs to
    /// a session or to a transaction, and this leaves out the short transactions.
    pub(super) async fn poll(&mut self, session: &Session) -> Option<Vec<String>> {
        let mut holders = session.advisory_lock_holders(PROBE_TIMEOUT).await.ok()?;
        if let Some(before) = self.0.replace(holders.clone()) {
            holders.retain(|it| before.contains(it));
        }
        Some(holders)
    }
}

/// Whether a receiver uses a member's name without being one. A member streams through its own
/// slot, and an external receiver through a slot with its own name. Between timelines a walsender
/// is in `startup`, where it has no slot and confirms nothing.
fn is_impostor(sender: &session::WalSender, slots: &[session::Slot]) -> bool {
    let has_own_slot = slots.iter().any(|slot| {
        let is_own = is_member_slot(&slot.name) || slot.name == sender.application_name;
        slot.active_pid == Some(sender.pid) && is_own
    });
    sender.sync_priority > 0 && sender.state != "startup" && !has_own_slot
}

/// Terminates the walsenders of impostors. Otherwise a standby that no failover can use would
/// confirm commits.
pub(super) async fn terminate_impostors(session: &mut Session, probe: &session::Probe) {
    let mut senders = probe.walsenders.iter();
    if !senders.any(|sender| is_impostor(sender, &probe.slots)) {
        return;
    }
    // A probe reads the slots after the walsenders, and a member may have reached the end of a
    // timeline in between.
    let again = session.probe(PROBE_TIMEOUT).await;
    let probe = again.as_ref().unwrap_or(probe);
    let senders = probe.walsenders.iter();
    for sender in senders.filter(|sender| is_impostor(sender, &probe.slots)) {
        let name = &sender.application_name;
        tracing::warn!(
            name,
            "disconnecting a replication client that is not a member but would count as a \
             synchronous standby: give it a different application_name"
        );
        let filter = SessionFilter::WalSender(sender.pid);
        if let Err(error) = session.terminate_sessions(&filter, PROBE_TIMEOUT).await {
            tracing::warn!(%error, name, "could not disconnect the replication client");
        }
    }
}

/// Converts a streaming walsender. Base backups and receivers that are still catching up confirm
/// nothing.
fn sender(sender: session::WalSender) -> Option<Sender> {
    let priority = usize::try_from(sender.sync_priority).ok();
    (sender.state == "streaming").then(|| Sender {
        standby: sender.application_name.into(),
        flushed: sender.flush.unwrap_or_default(),
        replayed: sender.replay.unwrap_or_default(),
        flush_lag: sender.flush_lag,
        priority: priority.filter(|priority| *priority > 0),
        since: sender.started_at_micros,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn walsender_without_a_slot_is_an_impostor_except_in_startup() {
        for state in ["startup", "catchup", "streaming", "stopping"] {
            let sender = session::WalSender {
                pid: 7,
                application_name: "n2".to_owned(),
                state: state.to_owned(),
                flush: None,
                replay: None,
                flush_lag: None,
                sync_priority: 1,
                started_at_micros: 0,
            };
            assert_eq!(is_impostor(&sender, &[]), state != "startup", "{state}");
        }
    }

    #[test]
    fn the_report_of_an_idle_replica_does_not_change() {
        assert_eq!(reportable_lag(Some(0), true), reportable_lag(None, true));
        assert_eq!(reportable_lag(Some(0), false), Some(0));
        assert_eq!(reportable_lag(Some(7), true), Some(7));
    }
}
