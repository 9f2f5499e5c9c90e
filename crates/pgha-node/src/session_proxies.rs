//! The member's side of `pgha proxy --keep-sessions`: the status that the proxies poll, and what
//! they report back.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::Mono;
use pgha_core::continuity::MemberStatus;
use pgha_core::drill::SessionCounts;
use tokio::sync::watch;

/// How many proxies can poll one member.
pub const PROXIES_MAX: usize = 2048;
/// A proxy that has not polled for this long no longer delays a stop.
const SILENCE_MAX: Duration = Duration::from_secs(3);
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
}

impl SessionProxies {
    /// Stores the latest report of a proxy. Returns true if it confirms a new drain.
    pub fn record(&self, proxy: u64, report: ProxyReport, now: Mono) -> bool {
        let mut reports = self.reports.lock();
        let before = reports.remove(&proxy).map(|(_, before)| before);
        match &before {
            Some(before) => self.add_to_totals(report.counts.since(&before.counts)),
            None => reports.retain(|_, (at, _)| now < *at + SILENCE_MAX),
        }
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
    fn a_poll_delays_no_stop_of_a_member_without_clients() {
        let (proxies, now) = (SessionProxies::default(), Mono::from_millis(1));
        proxies.record(7, ProxyReport::default(), now);
        assert!(proxies.have_sessions(1, now));
        assert!(!proxies.have_sessions(0, now));
    }
}
