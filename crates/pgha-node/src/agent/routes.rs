//! Proxy routing: writes go to the primary, and new read connections are load-balanced across the
//! replicas by weight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use pgha_core::clients::POOLED;
use pgha_core::decide::{ReceivedReport, ReplayProgress};
use pgha_core::report::{MemberReport, ReadStatus, Role};
use pgha_core::settings::ReadMode;
use pgha_core::{
    ClusterState, Epoch, Member, MemberKind, MemberName, Mono, Phase, Reason, Settings,
};
use pgha_guard::clock;
use pgha_proxy::{OriginKey, Origins, Postmaster, ReadOnlyAddress, ReadOnlyTarget, Route, Routes};
use pgha_raft::StateView;

use super::Agent;
use crate::findings::REPLAY_PAUSED;
use crate::lag::{lag_of, primary_wal_end};

/// A replica whose last report is older than this gets no new readers from this member.
const REPORT_MAX_AGE: Duration = Duration::from_secs(2);
/// The weight of a replica that has warmed up and is up to date.
const FULL_WEIGHT: u32 = 12;
/// A replica that has just returned has a cold cache, so its weight ramps up over this period.
const WARM_UP_PERIOD: Duration = Duration::from_secs(60);
/// The weight grows in this many steps. Each step publishes new routes.
const WARM_UP_STEPS: u32 = 6;

impl Agent {
    pub(super) fn set_routes(
        &mut self,
        view: &StateView,
        peers: &BTreeMap<MemberName, ReceivedReport>,
        own: Option<&MemberReport>,
    ) {
        let settings = &view.state.settings;
        self.record_primary_wal_end(view, peers, own);
        let (read_only, unfit_to_read) = self.replicas(view, peers, own);
        let origins = Origins {
            key: Some(OriginKey::of(&view.state.replication_secret)),
            sends_proxy_header: false,
        };
        let ahead = primary_ahead(&view.state, peers);
        let last = view.state.last_primary.as_ref().map(|last| &last.node);
        let session_epoch = match &ahead {
            Some((epoch, Route::Remote { member, .. })) if Some(member) != last => *epoch,
            Some(_) | None => view.state.session_epoch(),
        };
        let (epoch, read_write) =
            ahead.unwrap_or_else(|| (view.state.epoch, self.read_write_route(view, peers)));
        let routes = Routes {
            epoch,
            session_epoch,
            read_write,
            read_only,
            unfit_to_read,
            hold_timeout: Duration::from_millis(view.state.hold_ms()),
            fallback_to_primary: settings.read_fallback_to_primary
                || settings.read_mode == ReadMode::Primary,
            origins,
            listen_networks: self.listen_networks(settings),
        };
        let reading = own.and_then(|own| own.reading).unwrap_or_default();
        let admitted = self.readers.are_admitted(reading, clock::now());
        let error = self.context.admission.set(view.state.epoch, admitted).err();
        let step = "enable or disable read-only connections";
        self.context.node.findings.attempted_minor(step, error);
        self.context.routes.send_if_modified(|current| {
            let changed = **current != routes;
            if changed {
                *current = Arc::new(routes);
            }
            changed
        });
    }

    /// The addresses that this member's own configuration names are open in any case.
    fn listen_networks(&self, settings: &Settings) -> Option<Vec<IpNet>> {
        let (mut networks, config) = (settings.listen_networks()?, &self.context.node.config);
        let (ports, moving) = (&config.listeners, &config.virtual_ip);
        let bound = [ports.proxy_read_write.ip(), ports.proxy_read_only.ip()];
        let moving = moving.primary.iter().chain(&moving.read_only);
        let pooled = config.pooler.as_ref().map(|_| POOLED);
        let named = moving.map(IpNet::addr).chain(bound).chain(pooled);
        networks.extend(named.map(IpNet::from));
        Some(networks)
    }

    /// The local PostgreSQL, or why it gets no clients.
    fn postmaster(&self) -> Result<Postmaster, &'static str> {
        let server = self
            .context
            .node
            .server
            .as_ref()
            .ok_or("a witness has no PostgreSQL")?;
        if server.has_ambiguous_rules() {
            return Err("pg_hba.conf needs proxy.client_addresses=true; see `pgha-ctl doctor`");
        }
        let postmaster = server.run.lock().postmaster.clone();
        postmaster.ok_or("waiting for a test login to PostgreSQL")
    }

    /// Sets the time until which health checks report this replica as readable.
    pub(super) fn update_read_deadline(
        &mut self,
        own: Option<&MemberReport>,
        arrives: ReplayProgress,
    ) {
        let reading = own.and_then(|own| own.reading).unwrap_or_default();
        let readers = &mut self.readers;
        let until = readers.routable_until(reading, arrives, clock::now());
        self.context
            .admission
            .advertise_until(until.unwrap_or(Mono::ZERO));
    }

    fn read_write_route(
        &self,
        view: &StateView,
        peers: &BTreeMap<MemberName, ReceivedReport>,
    ) -> Route {
        let hold = |why: &str| Route::Hold {
            why: why.to_owned(),
        };
        if let Some(epoch) = self.local.epochs.gate_open
            && epoch == view.state.epoch
        {
            return self
                .postmaster()
                .map_or_else(hold, |postgres| Route::Local { postgres });
        }
        if let (Some(source), Phase::Revoked(_)) = (&view.state.source, &view.state.phase) {
            return Route::Refuse {
                why: format!(
                    "this cluster is a standby of {} and does not accept writes",
                    source.name()
                ),
            };
        }
        let Phase::Primary(record) = &view.state.phase else {
            return hold("no primary: election in progress");
        };
        let peer = peers.get(&record.node);
        let reports_open = peer.is_some_and(|peer| peer.report.gate_open == Some(record.epoch));
        let now = clock::now();
        let member = view.state.members.get(&record.node);
        match member {
            Some(member) if record.node != *self.own_name() && (record.opened || reports_open) => {
                // After this time, either the primary is lost with everything sent to it, or only
                // this member is partitioned.
                let silence_max = view.state.settings.lease().suspension_max();
                Route::Remote {
                    member: record.node.clone(),
                    address: member.addresses.proxy_read_write.clone(),
                    epoch: record.epoch,
                    silent: peer.is_some_and(|peer| now >= peer.at + silence_max),
                }
            }
            _ if !self.role.borrow().quorum_fresh => hold(Reason::NoQuorum.sentence()),
            _ => hold(&format!("{} is becoming primary", record.node)),
        }
    }

    /// Returns the replicas that may serve new reads, with their weights, and the remaining data
    /// members that are not known to be primary.
    fn replicas(
        &mut self,
        view: &StateView,
        peers: &BTreeMap<MemberName, ReceivedReport>,
        own: Option<&MemberReport>,
    ) -> (Vec<ReadOnlyTarget>, Vec<ReadOnlyTarget>) {
        let now = clock::now();
        let fresh =
            |peer: &&ReceivedReport| peer.refused_at.is_none() && now < peer.at + REPORT_MAX_AGE;
        let reports = peers.values().map(|peer| &peer.report).chain(own);
        let end = primary_wal_end(&view.state, reports);
        let max = view.state.settings.read_max_lag;
        let near = |report: &MemberReport| lag_of(report, end).is_none_or(|lag| lag <= max);
        let max_age = view.state.settings.read_max_age();
        let is_new = |report: &MemberReport| {
            let age = || self.wal_history.age(report.replayed?, now);
            max_age.is_zero() || age().is_some_and(|age| age <= max_age)
        };
        let (mut fit, mut lags) = (Vec::new(), Vec::new());
        let mut unfit = Vec::new();
        let with_data = |(_, member): &(_, &Member)| member.kind == MemberKind::Data;
        for (name, member) in view.state.members.iter().filter(with_data) {
            let is_own = own.is_some_and(|own| own.name == *name);
            let peer = peers.get(name).filter(fresh).map(|peer| &peer.report);
            let report = if is_own { own } else { peer };
            if report.is_some_and(|report| report.role == Role::Primary) {
                continue;
            }
            let address = if is_own {
                let Ok(postgres) = self.postmaster() else {
                    continue;
                };
                ReadOnlyAddress::Local { postgres }
            } else {
                let peer = report.map(|report| &report.addresses);
                let address = peer.unwrap_or(&member.addresses).proxy_read_only.clone();
                ReadOnlyAddress::Remote { address }
            };
            let target = ReadOnlyTarget {
                member: name.clone(),
                address,
                weight: 1,
                is_distant: view.state.settings.read_prefer_site
                    && view.state.site_of(name) != view.state.site_of(self.own_name()),
            };
            let excluded =
                !member.tags.allow_reads() || !is_allowed_by_read_mode(&view.state, name);
            let good = |report: &MemberReport| {
                let is_paused = report.findings.contains_key(REPLAY_PAUSED);
                let works = !report.disk_hangs() && !report.health.logins_fail;
                is_readable(report) && near(report) && is_new(report) && !is_paused && works
            };
            if !excluded && report.is_some_and(good) {
                lags.push(
                    report
                        .and_then(|report| lag_of(report, end))
                        .unwrap_or_default(),
                );
                fit.push(target);
            } else {
                unfit.push(target);
            }
        }
        self.read_weights.retain(&fit);
        for (target, lag) in fit.iter_mut().zip(lags) {
            target.weight = self.read_weights.weight(&target.member, lag, max, now);
        }
        (fit, unfit)
    }

    /// Records the primary's WAL position, if reads are limited by replica age.
    fn record_primary_wal_end(
        &mut self,
        view: &StateView,
        peers: &BTreeMap<MemberName, ReceivedReport>,
        own: Option<&MemberReport>,
    ) {
        let max_age = view.state.settings.read_max_age();
        if max_age.is_zero() {
            return;
        }
        let now = clock::now();
        let live = peers.values().filter(|peer| peer.is_alive(now));
        let reports = live.map(|peer| (&peer.report, peer.at));
        let reports = reports.chain(own.map(|own| (own, now)));
        let record = view.state.primary().filter(|record| record.opened);
        let primary = record.map(|it| reports.clone().find(|(report, _)| report.name == it.node));
        let sample = match primary {
            // It may be writing, unseen.
            Some(None) => None,
            Some(Some((report, at))) if report.gate_open.is_some() => report.received.zip(Some(at)),
            // A quorum vouches that nobody writes, so data does not age.
            _ if self.role.borrow().quorum_fresh => {
                let replayed = reports.filter_map(|(report, _)| report.replayed).max();
                replayed.max(self.wal_history.last_end()).zip(Some(now))
            }
            _ => None,
        };
        if let Some((end, at)) = sample {
            self.wal_history.record(end, at, max_age);
        }
    }
}

/// The route to a member that reports an open gate for an epoch whose primary is not in the state
/// yet. The state does not advance while the Raft store's disk hangs.
fn primary_ahead(
    state: &ClusterState,
    peers: &BTreeMap<MemberName, ReceivedReport>,
) -> Option<(Epoch, Route)> {
    let living = peers.values().filter(|peer| peer.is_alive(clock::now()));
    let report = &living.max_by_key(|peer| peer.report.gate_open)?.report;
    let is_ahead =
        |epoch: &Epoch| *epoch > state.epoch || *epoch == state.epoch && state.primary().is_none();
    let epoch = report.gate_open.filter(is_ahead)?;
    let route = Route::Remote {
        member: report.name.clone(),
        address: report.addresses.proxy_read_write.clone(),
        epoch,
        silent: false,
    };
    Some((epoch, route))
}

/// Whether `read.mode` lets the read-only port route to this replica.
fn is_allowed_by_read_mode(state: &ClusterState, name: &MemberName) -> bool {
    match state.settings.read_mode {
        ReadMode::Any => true,
        ReadMode::Sync => state.synchronous.as_ref().is_some_and(|synchronous| {
            // A replica that is being added may still lack commits.
            let has_all = synchronous.in_force.newest().always_waits_for(name);
            has_all && !synchronous.in_force.is_changing()
        }),
        ReadMode::Primary => false,
    }
}

/// Whether the ports may send new readers to the member of this report.
fn is_readable(report: &MemberReport) -> bool {
    report.reading == Some(ReadStatus::Current)
}

/// Load-balancing weights, derived from when each replica became readable.
#[derive(Debug, Default)]
pub(super) struct ReadWeights(BTreeMap<MemberName, Mono>);

impl ReadWeights {
    /// The weight of a readable replica. It falls as the lag approaches `lag_max`.
    pub(super) fn weight(&mut self, name: &MemberName, lag: u64, lag_max: u64, now: Mono) -> u32 {
        let since = *self.0.entry(name.clone()).or_insert(now);
        let served = now.since(since).min(WARM_UP_PERIOD);
        let steps =
            1 + served.as_millis() as u32 * (WARM_UP_STEPS - 1) / WARM_UP_PERIOD.as_millis() as u32;
        let behind = if lag <= lag_max / 4 {
            1
        } else if lag <= lag_max / 2 {
            2
        } else {
            4
        };
        (FULL_WEIGHT * steps / WARM_UP_STEPS / behind).max(1)
    }

    /// Forgets replicas not in `readable`, so that they warm up again when they return.
    pub(super) fn retain(&mut self, readable: &[ReadOnlyTarget]) {
        let is_there = |name: &MemberName| readable.iter().any(|target| target.member == *name);
        self.0.retain(|name, _| is_there(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returning_or_lagging_replica_gets_a_lower_weight() {
        let mut weights = ReadWeights::default();
        let name: MemberName = "n2".into();
        let mut at =
            |second: u64, lag| weights.weight(&name, lag, 1000, Mono::from_millis(second * 1000));
        let growing: Vec<u32> = [0, 12, 24, 36, 48, 60, 600]
            .map(|second| at(second, 0))
            .into();
        assert_eq!(growing, [2, 4, 6, 8, 10, 12, 12]);
        assert_eq!([at(601, 250), at(602, 251), at(603, 1000)], [12, 6, 3]);
        weights.retain(&[]);
        assert_eq!(
            weights.weight(&name, 1000, 1000, Mono::from_millis(604_000)),
            1
        );
    }
}
