//! The member's side of `pgha proxy --keep-sessions`: the status that the proxies poll, and what
//! they report back.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::Mono;
use pgha_core::continuity::{MemberStatus, REPLAY_WAIT_MAX};
use pgha_core::drill::SessionCounts;
use pgha_guard::clock;
use tokio::sync::watch;
use tokio::time::timeout;

/// How many proxies can poll one member.
pub const PROXIES_MAX: usize = 2048;
/// A proxy that has not polled for this long no longer delays a stop.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A proxy polls twice a second. One that was lost with the primary must not delay the others.
const REPLAY_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Limits the reason codes, which come from unauthenticated requests and end up in drill reports.
const REASONS_MAX: usize = 32;

/// What a proxy sends with each poll.
#[derive(Clone, Debug, Default)]
pub struct ProxyReport {
    /// The drain for which the proxy has detached its sessions from this member.
    pub drained: Option<u64>,
    /// Whether some of its sessions are waiting for a server.
    pub is_restoring: bool,
    /// Whether it runs with `--replay`.
    pub replays: bool,
    /// The start time of the last primary on which it has replayed its answered statements.
    pub replayed: Option<i64>,
    /// Totals since the proxy started.
    pub counts: SessionCounts,
}

/// The proxies that poll this member.
#[derive(Default)]
pub struct SessionProxies {
    /// Written by the agent. Has no WAL sample.
    pub status: watch::Sender<MemberStatus>,
    reports: Mutex<HashMap<u64, (Mono, ProxyReport)>>,
    totals: Mutex<SessionCounts>,
    replayed: watch::Sender<()>,
}

impl SessionProxies {
    /// Stores the latest report of a proxy. Returns true if it confirms a new drain.
    pub fn record(&self, proxy: u64, mut report: ProxyReport, now: Mono) -> bool {
        let mut reports = self.reports.lock();
        let before = reports.remove(&proxy).map(|(_, before)| before);
        match &before {
            Some(before) => self.add_to_totals(report.counts.since(&before.counts)),
            None => reports.retain(|_, (at, _)| now < *at + SILENCE_MAX),
        }
        report.replayed = before.as_ref().and_then(|it| it.replayed);
        let confirms_drain = report.drained != before.and_then(|before| before.drained);
        if reports.len() < PROXIES_MAX {
            reports.insert(proxy, (now, report));
        }
        confirms_drain
    }

    fn add_to_totals(&self, more: SessionCounts) {
        let mut totals = self.totals.lock();
        totals.kept = totals.kept.saturating_add(more.kept);
        for (reason, count) in more.ended {
            if totals.ended.len() < REASONS_MAX || totals.ended.contains_key(&reason) {
                let total = totals.ended.entry(reason).or_default();
                *total = total.saturating_add(count);
            }
        }
    }

    /// Whether a proxy may have sessions here, because it has not confirmed the current drain.
    /// Polls are not authenticated, so they count only while this member's ports have `connections`.
    pub fn have_sessions(&self, connections: u64, now: Mono) -> bool {
        let drain = self.status.borrow().drain;
        connections > 0 && self.any(now, |_, report| drain.is_none() || report.drained != drain)
    }

    /// Whether every proxy has reported after `since` that none of its sessions waits for a server.
    pub fn are_restored(&self, since: Mono, now: Mono) -> bool {
        !self.any(now, |at, report| at < since || report.is_restoring)
    }

    /// Whether a proxy with `--replay` polls this member.
    pub fn has_replaying_proxy(&self, now: Mono) -> bool {
        self.any(now, |_, report| report.replays)
    }

    /// Records that a proxy has replayed its answered statements on the primary with this start time.
    pub fn record_replayed(&self, proxy: u64, server: i64) {
        if let Some((_, report)) = self.reports.lock().get_mut(&proxy) {
            report.replayed = Some(server);
        }
        self.replayed.send_replace(());
    }

    fn awaits_replays(&self, server: Option<i64>, now: Mono) -> bool {
        self.any(now, |at, report| {
            let is_done = server.is_some() && report.replayed == server;
            report.replays && !is_done && now < at + REPLAY_SILENCE_MAX
        })
    }

    /// Waits a limited time until every proxy has replayed on this member. Until then, any commit
    /// fails the replays that have locked rows.
    pub async fn until_replayed(&self) {
        let mut updates = self.replayed.subscribe();
        let server = || Some(self.status.borrow().server?.id.started_at);
        let replayed = async {
            while self.awaits_replays(server(), clock::now()) {
                let _ = timeout(REPLAY_SILENCE_MAX / 10, updates.changed()).await;
            }
        };
        let _ = timeout(REPLAY_WAIT_MAX, replayed).await;
    }

    /// The sum of the reported counts, or `None` if no proxy polls this member.
    pub fn totals(&self, now: Mono) -> Option<SessionCounts> {
        self.any(now, |_, _| true)
            .then(|| self.totals.lock().clone())
    }

    fn any(&self, now: Mono, test: impl Fn(Mono, &ProxyReport) -> bool) -> bool {
        let reports = self.reports.lock();
        let mut live = reports.values().filter(|(at, _)| now < *at + SILENCE_MAX);
        live.any(|(at, report)| test(*at, report))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_delays_a_stop_until_it_confirms_that_drain_or_falls_silent() {
        let (proxies, now) = (SessionProxies::default(), Mono::from_millis(1));
        let confirm = |drain| ProxyReport {
            drained: Some(drain),
            ..ProxyReport::default()
        };
        proxies.status.send_modify(|status| status.drain = Some(2));
        proxies.record(7, confirm(1), now);
        assert!(proxies.have_sessions(1, now));
        assert!(!proxies.have_sessions(1, now + SILENCE_MAX));
        assert!(proxies.record(7, confirm(2), now));
        assert!(!proxies.have_sessions(1, now));
    }

    #[test]
    fn a_replaying_proxy_is_awaited_until_it_is_done_or_silent() {
        let (proxies, now) = (SessionProxies::default(), Mono::from_millis(1));
        let report = |replays| ProxyReport {
            replays,
            ..ProxyReport::default()
        };
        proxies.record(7, report(true), now);
        proxies.record(8, report(false), now);
        proxies.record_replayed(7, 100);
        proxies.record(7, report(true), now);
        assert!(!proxies.awaits_replays(Some(100), now));
        assert!(proxies.awaits_replays(Some(200), now));
        assert!(!proxies.awaits_replays(Some(200), now + REPLAY_SILENCE_MAX));
    }

    #[test]
    fn a_poll_delays_no_stop_of_a_member_without_clients() {
        let (proxies, now) = (SessionProxies::default(), Mono::from_millis(1));
        proxies.record(7, ProxyReport::default(), now);
        assert!(proxies.have_sessions(1, now));
        assert!(!proxies.have_sessions(0, now));
    }
}
