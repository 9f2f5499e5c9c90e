//! What is known of each member. Pure.
//!
//! Every change of the view wakes all kept sessions, so it holds nothing that changes regularly.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::Mono;
use pgha_core::continuity::{MemberStatus, ServerId};
use pgha_core::decide::DRAIN_TIMEOUT;

use super::probe::{Health, ProbeResult};
use crate::config::MemberAddress;

/// A member is lost if it has been silent for this long while another one is primary.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Without a primary, the whole network may be down, and sessions resume when it is back.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Read-only sessions do not wait for a switchover that takes longer.
const SWITCHOVER_MAX: Duration = DRAIN_TIMEOUT.saturating_add(Duration::from_secs(3));

/// A series of unanswered polls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Silence {
    pub(crate) since: Option<Mono>,
    /// Since when another member has been primary too.
    isolated_since: Option<Mono>,
    pub(crate) is_lost: bool,
}

impl Silence {
    fn record(&mut self, is_silent: bool, has_other_primary: bool, now: Mono) {
        self.since = is_silent.then(|| self.since.unwrap_or(now));
        self.isolated_since =
            (is_silent && has_other_primary).then(|| self.isolated_since.unwrap_or(now));
        let exceeds = |since: Option<Mono>, limit| since.is_some_and(|since| now >= since + limit);
        self.is_lost = exceeds(self.isolated_since, SILENCE_MAX) || exceeds(self.since, OUTAGE_MAX);
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) address: Arc<MemberAddress>,
    pub(crate) probe: Option<ProbeResult>,
    /// Neither its health checks nor its application port answer.
    pub(crate) host_silence: Silence,
    /// The last server in its session status, which only `--keep-sessions` polls.
    server: Option<ServerId>,
    /// Its latest status had that server.
    is_serving: bool,
    pub(crate) is_draining: bool,
    pub(crate) drains_idle: bool,
    /// It has published a server, and no longer answers the polls for its status.
    pub(crate) status_silence: Silence,
}

impl Member {
    fn new(address: &MemberAddress) -> Self {
        Self {
            address: Arc::new(address.clone()),
            probe: None,
            host_silence: Silence::default(),
            server: None,
            is_serving: false,
            is_draining: false,
            drains_idle: false,
            status_silence: Silence::default(),
        }
    }

    pub(crate) const fn health(&self) -> Option<&Health> {
        match &self.probe {
            Some(ProbeResult::Health(health)) => Some(health),
            _ => None,
        }
    }

    const fn is_open(&self) -> bool {
        matches!(self.probe, Some(ProbeResult::Health(_) | ProbeResult::Open))
    }

    pub(crate) fn runs(&self, server: Option<ServerId>) -> bool {
        self.server
            .zip(server)
            .is_some_and(|(own, it)| own.started_at == it.started_at)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    Serving,
    /// Sessions end when they are idle.
    Draining,
    Stopping,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// In the order of `--servers`.
    pub(crate) members: Vec<Member>,
    pub(crate) stage: Stage,
    /// The latest primary in any session status.
    pub(crate) primary: Option<ServerId>,
    /// When the primary began to drain, until it has a successor.
    pub(crate) switching_since: Option<Mono>,
}

impl View {
    /// Updates the addresses, and keeps the state of those that remain.
    pub(crate) fn set_members(&mut self, addresses: &[MemberAddress]) {
        let member = |address| {
            let known = self.member(address).cloned();
            known.unwrap_or_else(|| Member::new(address))
        };
        self.members = addresses.iter().map(member).collect();
    }

    pub(crate) fn record_probe(&mut self, address: &MemberAddress, result: ProbeResult, now: Mono) {
        let is_other = |(member, _): &(&Member, _)| *member.address != *address;
        let has_other_primary = self.primaries().iter().any(is_other);
        if let Some(member) = self.member_mut(address) {
            let is_silent = result == ProbeResult::Silent;
            member
                .host_silence
                .record(is_silent, has_other_primary, now);
            member.probe = Some(result);
        }
    }

    /// Records a member's status (`None` if it did not answer), and the latest primary.
    pub(crate) fn record_status(
        &mut self,
        address: &MemberAddress,
        status: Option<&MemberStatus>,
        primary: Option<ServerId>,
        now: Mono,
    ) {
        let serving = self.serving_primary();
        let has_other_primary = serving.is_some_and(|member| *member.address != *address);
        let Some(member) = self.member_mut(address) else {
            return;
        };
        let server = status.and_then(|status| Some(status.server?.id));
        let is_draining = status.is_some_and(|status| status.drain.is_some());
        member.server = server.or(member.server);
        let starts_switchover = is_draining && !member.is_draining && member.runs(primary);
        (member.is_serving, member.is_draining) = (server.is_some(), is_draining);
        member.drains_idle = status.is_some_and(|status| status.drains_idle);
        // A firewall may block only the HTTP port of the primary.
        let is_reachable = status.is_some() || (member.runs(primary) && member.is_open());
        let is_silent = member.server.is_some() && !is_reachable;
        member
            .status_silence
            .record(is_silent, has_other_primary, now);
        if starts_switchover {
            self.switching_since = Some(now);
        }
        self.primary = primary;
        let has_primary = self.serving_primary().is_some();
        self.switching_since
            .take_if(|since| has_primary || now >= *since + SWITCHOVER_MAX);
    }

    pub(crate) fn member(&self, address: &MemberAddress) -> Option<&Member> {
        self.members.iter().find(|it| *it.address == *address)
    }

    fn member_mut(&mut self, address: &MemberAddress) -> Option<&mut Member> {
        self.members.iter_mut().find(|it| *it.address == *address)
    }

    /// The member that runs the server, at an address that answers if it has several.
    pub(crate) fn member_of(&self, server: ServerId) -> Option<&Member> {
        let members = self.members.iter().filter(|it| it.runs(Some(server)));
        members.min_by_key(|it| it.status_silence.since)
    }

    /// The member that kept sessions can move to.
    pub(crate) fn serving_primary(&self) -> Option<&Member> {
        let member = self.member_of(self.primary?)?;
        (member.is_serving && !member.is_draining).then_some(member)
    }

    /// The members whose health checks claim to be primary, highest epoch first. A former primary's
    /// answer may be stale.
    pub(crate) fn primaries(&self) -> Vec<(&Member, &Health)> {
        let healthy = self.members.iter().filter_map(|m| Some((m, m.health()?)));
        let mut primaries: Vec<_> = healthy.filter(|(_, health)| health.is_primary).collect();
        primaries.sort_by_key(|(_, health)| Reverse(health.epoch));
        primaries
    }

    /// The members that accept connections: the primary, then those whose health checks answer.
    pub(crate) fn open_members(&self) -> Vec<&Member> {
        let primary = self.primaries().first().map(|(member, _)| &member.address);
        let mut open: Vec<_> = self.members.iter().filter(|it| it.is_open()).collect();
        open.sort_by_key(|it| (Some(&it.address) != primary, it.health().is_none()));
        open
    }

    /// The members that should get read-only connections, and those to fall back on. Without a
    /// replica, the members decide by the cluster's settings whether the primary serves the reads.
    pub(crate) fn readers(&self) -> (Vec<&Member>, Vec<&Member>) {
        let is_readable = |member: &&Member| member.health().is_some_and(|it| it.is_readable);
        let (fit, unfit): (Vec<_>, _) = self.open_members().into_iter().partition(is_readable);
        if fit.is_empty() {
            (unfit, fit)
        } else {
            (fit, unfit)
        }
    }
}
