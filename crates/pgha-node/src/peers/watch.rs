//! Receives one member's reports, reconnecting as needed, and verifies that they come from that
//! member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use pgha_core::decide::ReceivedReport;
use pgha_core::downtime::SendTime;
use pgha_core::report::MemberReport;
use pgha_core::{MemberName, Mono, Nonce, RaftId, StoreId, TooOld};
use pgha_guard::clock;
use pgha_proto::{Parties, v1};
use pgha_raft::RaftNode;
use pgha_runtime::net;

use crate::access::require_secret;
use crate::store_rollback::{self, RollbackDetector, StoreSequence};
use crate::wake::Wake;

/// A stream that is idle for this long is reopened, as its connection may be dead.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout for opening a stream, excluding round trips.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The delay after an attempt that took `lasted`. An election waits for a dead member until its
/// address refuses a connection, so the first retries after a broken stream are quick.
fn next_retry_delay(last: Duration, lasted: Duration) -> Duration {
    match lasted > MAX_RETRY_DELAY {
        true => MIN_RETRY_DELAY,
        false => (last * 2).min(MAX_RETRY_DELAY),
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct PeerState {
    /// The highest store sequence that the member has reported.
    store_sequence: Option<StoreSequence>,
    /// Its store is an old copy.
    rolled_back: bool,
    pub(super) at: Mono,
    sent: SendTime,
    since: Mono,
    pub(super) refused_at: Option<Mono>,
    /// The error returned at the member's address while it is not reporting. The address may now
    /// belong to another process.
    pub(super) last_error: Option<String>,
    /// What the member waits for or refuses as the Raft leader.
    pub(super) cluster_reason: Option<v1::ClusterReason>,
}

impl PeerState {
    /// Records the store sequence, and refuses a report from an old copy of a store. The next
    /// stream, opened immediately, sends the remembered sequence to the member, whose next report
    /// decides.
    fn check_store_sequence(
        &mut self,
        name: &MemberName,
        update: Option<&MemberReport>,
    ) -> anyhow::Result<()> {
        let Some(reported) = update.and_then(StoreSequence::from_report) else {
            return Ok(());
        };
        if let Some(before) = self
            .store_sequence
            .as_ref()
            .filter(|peer| peer.is_ahead_of(&reported))
        {
            if !std::mem::replace(&mut self.rolled_back, true) {
                tracing::error!(
                    member = %name, told = before.sequence, is = reported.sequence,
                    "a member's Raft store is older than it previously reported: it was restored from an old copy"
                );
            }
            bail!("its Raft store was restored from an old copy");
        }
        self.rolled_back = false;
        self.store_sequence = Some(reported);
        Ok(())
    }
}

/// The last report of each member.
pub type ReceivedReports = Arc<BTreeMap<MemberName, ReceivedReport>>;

#[derive(Default)]
pub(super) struct Table {
    pub(super) peers: BTreeMap<MemberName, PeerState>,
    /// Each report causes a decision that reads all of them, so readers share one copy.
    pub(super) reports: ReceivedReports,
}

impl Table {
    fn peer(&mut self, name: &MemberName) -> &mut PeerState {
        self.peers.entry(name.clone()).or_default()
    }

    /// Shows readers the times of the member's contact, with `update` or else its last report.
    fn publish(&mut self, name: &MemberName, update: Option<MemberReport>) {
        let reports = Arc::make_mut(&mut self.reports);
        let report = update.or_else(|| Some(reports.remove(name)?.report));
        if let Some((report, peer)) = report.zip(self.peers.get(name)) {
            let received = ReceivedReport {
                report,
                at: peer.at,
                sent: peer.sent,
                since: peer.since,
                refused_at: peer.refused_at,
            };
            reports.insert(name.clone(), received);
        }
    }

    /// The highest sequence reported for this store.
    pub(super) fn store_sequence(&self, store: &StoreId) -> Option<StoreSequence> {
        let peers = self.peers.values();
        let written = peers.filter_map(|peer| peer.store_sequence.as_ref());
        let written = written.filter(|written| written.store == *store);
        written.max_by_key(|written| written.sequence).cloned()
    }
}

pub(super) struct Watch {
    pub(super) name: MemberName,
    pub(super) target: Target,
    pub(super) raft: Arc<RaftNode>,
    pub(super) rollback_detector: Arc<RollbackDetector>,
    pub(super) wake: Wake,
    pub(super) table: Arc<Mutex<Table>>,
}

impl Watch {
    pub(super) async fn run(self) {
        let mut pause = MAX_RETRY_DELAY;
        loop {
            let began = clock::now();
            if let Err(error) = self.receive_reports().await {
                tracing::debug!(member = %self.name, %error, "could not receive member reports");
                self.record_error(&error);
                if net::is_refused(error.as_ref()) {
                    self.record_connection_refused();
                }
            }
            pause = next_retry_delay(pause, clock::now().since(began));
            tokio::time::sleep(pause).await;
        }
    }

    async fn receive_reports(&self) -> anyhow::Result<()> {
        let channel = net::channel(&self.target.address)
            .ok_or_else(|| anyhow::anyhow!("invalid address \"{}\"", self.target.address))?;
        let mut client = v1::member_client::MemberClient::new(channel);
        let identity = self
            .raft
            .identity_to(self.target.raft_id, Some(self.target.store_id.clone()));
        let remembered = self.table.lock().store_sequence(&self.target.store_id);
        let (your_store_sequence, your_nonce) = store_rollback::to_wire(remembered.as_ref());
        let request = v1::WatchRequest {
            identity: Some(identity),
            your_store_sequence,
            your_nonce,
        };
        // TCP, TLS and the call take one round trip each.
        let within = OPEN_TIMEOUT + self.raft.round_trip(self.target.raft_id) * 4;
        let reports = tokio::time::timeout(within, client.watch(request)).await?;
        require_secret::record_auth_result(&self.target.address, &reports);
        let reports = reports?;
        let mut reports = reports.into_inner();
        let mut sent = None;
        while let Some(report) = tokio::time::timeout(IDLE_TIMEOUT, reports.message()).await?? {
            let by = self.raft.check_identity(report.identity.as_ref())?;
            // The heartbeats of a starting sidecar must not date the last report of its predecessor.
            if sent.is_some() || !report.report_json.is_empty() {
                sent = Some(SendTime::new(
                    sent,
                    Mono::from_nanos(report.sent_nanos),
                    clock::now(),
                ));
            }
            self.handle_report(&by, &report, sent)?;
            let reporter = Nonce(report.your_nonce);
            self.rollback_detector
                .check_peer_sequence(report.your_store_sequence, reporter);
        }
        Ok(())
    }

    fn handle_report(
        &self,
        by: &Parties,
        report: &v1::Report,
        sent: Option<SendTime>,
    ) -> anyhow::Result<()> {
        let now = clock::now();
        let update = self.target.parse_report(&self.name, by, report)?;
        let mut table = self.table.lock();
        let peer = table.peer(&self.name);
        peer.check_store_sequence(&self.name, update.as_ref())?;
        let refused = peer.refused_at.is_some();
        peer.since = ReceivedReport::since_after(peer.since, peer.at, refused, now);
        peer.at = now;
        peer.sent = sent.unwrap_or(peer.sent);
        peer.last_error = None;
        peer.cluster_reason.clone_from(&report.cluster_reason);
        let came_back = peer.refused_at.take().is_some();
        let has_update = update.is_some();
        table.publish(&self.name, update);
        drop(table);
        if has_update || came_back {
            self.wake.wake();
        }
        Ok(())
    }

    fn record_error(&self, error: &anyhow::Error) {
        let status = error.downcast_ref::<tonic::Status>();
        status.inspect(|status| self.raft.observe_refusal(status));
        // An error with a source comes from the transport, so no member answered.
        let answer = status.filter(|status| std::error::Error::source(*status).is_none());
        let address = &self.target.address;
        let answer = answer.map(|status| format!("{address} responded: {}", status.message()));
        let answer = answer.or_else(|| error.downcast_ref::<TooOld>().map(ToString::to_string));
        let answer = require_secret::last_auth_error(address)
            .map_or(answer, |why| Some(format!("{address}: {why}")));
        self.table.lock().peer(&self.name).last_error = answer;
    }

    fn record_connection_refused(&self) {
        let mut table = self.table.lock();
        let peer = table.peer(&self.name);
        let is_first = peer.refused_at.is_none();
        peer.refused_at = Some(clock::now());
        table.publish(&self.name, None);
        drop(table);
        if is_first {
            // The member's process is gone. If it was the Raft leader, an election need not wait
            // for a timeout.
            self.raft.mark_leader_gone(self.target.raft_id);
            self.wake.wake();
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) raft_id: RaftId,
    pub(super) store_id: StoreId,
    pub(super) address: String,
}

impl Target {
    /// Parses the update in a report, and checks that it comes from the expected member. Another
    /// member may have the address by now, and its position must not count as this one's.
    pub(super) fn parse_report(
        &self,
        name: &MemberName,
        by: &Parties,
        report: &v1::Report,
    ) -> anyhow::Result<Option<MemberReport>> {
        self.check_identity(by.from, &by.from_store)?;
        if report.report_json.is_empty() {
            return Ok(None);
        }
        let update: MemberReport = serde_json::from_slice(&report.report_json)?;
        if update.name != *name {
            bail!("received a report from {}, expected {name}", update.name);
        }
        self.check_identity(update.raft_id, &update.store_id)?;
        update.knows.check_member(name)?;
        Ok(Some(update))
    }

    fn check_identity(&self, raft_id: RaftId, store_id: &StoreId) -> anyhow::Result<()> {
        if (raft_id, store_id) != (self.raft_id, &self.store_id) {
            bail!(
                "received a report from Raft id {raft_id} with store {store_id}, expected Raft id {} with store {}",
                self.raft_id,
                self.store_id
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::report::{MemberState, Role};
    use pgha_core::{Addresses, Epoch, Level, Member, MemberKind};
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    fn target() -> Target {
        Target {
            raft_id: RaftId(2),
            store_id: "s2".into(),
            address: "127.0.0.1:1".to_owned(),
        }
    }

    fn parties(from: u64, store: &str) -> Parties {
        Parties {
            cluster_id: "c".into(),
            generation: pgha_core::Generation(1),
            from: RaftId(from),
            from_store: store.into(),
            to: RaftId(1),
            to_store: None,
            level: Level::KNOWN,
        }
    }

    fn report_of(name: &str, raft_id: u64, store: &str) -> v1::Report {
        let addresses = Addresses::default();
        let member = Member::new(MemberKind::Data, RaftId(raft_id), store.into(), addresses);
        let report = MemberReport {
            adopted: Epoch(1),
            applied_index: 1,
            store_sequence: 1,
            role: Role::Replica,
            state: MemberState::Streaming,
            ..MemberReport::initial(name.into(), &member, Nonce(1))
        };
        v1::Report {
            identity: None,
            sequence: 1,
            report_json: serde_json::to_vec(&report).unwrap(),
            ..v1::Report::default()
        }
    }

    #[test]
    fn reconnects_quickly_then_backs_off() {
        let mut pause = MAX_RETRY_DELAY;
        let pauses = [60_000, 1, 1, 1, 1, 1].map(|lasted_ms| {
            pause = next_retry_delay(pause, Duration::from_millis(lasted_ms));
            pause.as_millis()
        });
        assert_eq!(pauses, [5, 10, 20, 40, 50, 50]);
    }

    #[test]
    fn report_from_a_rolled_back_store_is_refused() {
        let mut peer = PeerState::default();
        let name: MemberName = "n2".into();
        let mut follow = |store: &str, times| {
            let report = report_of("n2", 2, store);
            let report: MemberReport = serde_json::from_slice(&report.report_json).unwrap();
            let report = MemberReport {
                store_sequence: times,
                ..report
            };
            let accepted = peer.check_store_sequence(&name, Some(&report)).is_ok();
            (
                accepted,
                peer.store_sequence.as_ref().map_or(0, |w| w.sequence),
            )
        };
        assert_eq!(follow("s2", 9), (true, 9));
        assert_eq!(follow("s2", 9), (true, 9));
        // The remembered number stays, to be sent to the member.
        assert_eq!(follow("s2", 8), (false, 9));
        assert_eq!(follow("s2", 10), (true, 10));
        // From a version that reports no number.
        assert_eq!(follow("s2", 0), (true, 10));
        assert_eq!(follow("s3", 1), (true, 1));
        assert!(peer.check_store_sequence(&name, None).is_ok());
    }

    #[test]
    fn reports_from_other_members_are_refused() {
        let name: MemberName = "n2".into();
        let take = |by: &Parties, report: &v1::Report| target().parse_report(&name, by, report);
        let asked = parties(2, "s2");
        let accepted = take(&asked, &report_of("n2", 2, "s2")).unwrap();
        assert_eq!(accepted.map(|report| report.name), Some(name.clone()));
        assert_eq!(take(&asked, &v1::Report::default()).unwrap(), None);

        // The sender of an empty heartbeat is checked too.
        assert!(take(&parties(3, "s3"), &v1::Report::default()).is_err());
        assert!(take(&parties(2, "s9"), &v1::Report::default()).is_err());
        for other in [
            report_of("n3", 2, "s2"),
            report_of("n2", 3, "s2"),
            report_of("n2", 2, "s9"),
        ] {
            assert!(take(&asked, &other).is_err());
        }
    }

    #[test]
    fn report_from_an_old_binary_is_refused() {
        let mut report = report_of("n2", 2, "s2");
        let mut old: MemberReport = serde_json::from_slice(&report.report_json).unwrap();
        old.knows = Level::V0_5;
        report.report_json = serde_json::to_vec(&old).unwrap();
        let refused = target().parse_report(&"n2".into(), &parties(2, "s2"), &report);
        assert!(refused.unwrap_err().is::<TooOld>());
    }

    proptest! {
        /// After a byte is changed or removed, a report is either invalid or still from the same
        /// member.
        #[test]
        fn corrupt_report_is_refused_or_from_the_expected_member(
            at: Index,
            byte in prop::option::of(prop_oneof![select(&b"\"{}[],:0123nst"[..]), any::<u8>()]),
            cut: bool,
        ) {
            let name: MemberName = "n2".into();
            let mut report = report_of("n2", 2, "s2");
            let at = at.index(report.report_json.len());
            if cut {
                report.report_json.truncate(at);
            } else {
                report.report_json.splice(at..=at, byte);
            }
            let taken = target().parse_report(&name, &parties(2, "s2"), &report);
            if let Ok(Some(taken)) = taken {
                prop_assert!(!cut);
                prop_assert_eq!((taken.name, taken.raft_id, taken.store_id), (name, RaftId(2), "s2".into()));
            }
        }

        #[test]
        fn random_bytes_are_refused(report_json in prop::collection::vec(any::<u8>(), 1..200)) {
            let report = v1::Report { report_json, ..v1::Report::default() };
            prop_assert!(target().parse_report(&"n2".into(), &parties(2, "s2"), &report).is_err());
        }
    }
}
