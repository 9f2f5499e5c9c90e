//! Receives one member's reports, reconnecting as needed, and verifies that they come from that
//! member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::Mutex;
use pgha_core::decide::ReceivedReport;
use pgha_core::report::MemberReport;
use pgha_core::{MemberName, Mono, Nonce, RaftId, StoreId};
use pgha_guard::clock;
use pgha_proto::{Parties, v1};
use pgha_raft::RaftNode;
use pgha_runtime::net;

use crate::access::require_secret;
use crate::store_rollback::{self, OwnStore, Written};
use crate::wake::Wake;

/// A stream that is idle for this long is reopened, as its connection may be dead.
const SILENT_MAX: Duration = Duration::from_millis(1500);
/// Timeout for opening a stream, excluding round trips.
const OPEN_MAX: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The delay after an attempt that took `lasted`. An election waits for a dead member until its
/// address refuses a connection, so the first retries after a broken stream are quick.
fn next_pause(last: Duration, lasted: Duration) -> Duration {
    match lasted > PAUSE_MAX {
        true => PAUSE_MIN,
        false => (last * 2).min(PAUSE_MAX),
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    pub(super) report: Option<MemberReport>,
    /// The highest store sequence that the member has reported.
    written: Option<Written>,
    /// Its store is an old copy.
    went_back: bool,
    pub(super) at: Mono,
    pub(super) since: Mono,
    pub(super) refused_at: Option<Mono>,
    /// The error returned at the member's address while it is not reporting. The address may now
    /// belong to another process.
    pub(super) answer: Option<String>,
    /// What the member waits for or refuses as the Raft leader.
    pub(super) cluster_reason: Option<v1::ClusterReason>,
}

impl Known {
    /// Records the store sequence, and refuses a report from an old copy of a store. The next
    /// stream, opened immediately, sends the remembered sequence to the member, whose next report
    /// decides.
    fn follow_store(
        &mut self,
        name: &MemberName,
        news: Option<&MemberReport>,
    ) -> anyhow::Result<()> {
        let Some(told) = news.and_then(Written::told) else {
            return Ok(());
        };
        if let Some(before) = self.written.as_ref().filter(|known| known.is_above(&told)) {
            if !std::mem::replace(&mut self.went_back, true) {
                tracing::error!(
                    member = %name, told = before.times, is = told.times,
                    "its Raft store is older than the member reported before: an old copy was put back"
                );
            }
            bail!("its Raft store is an old copy");
        }
        self.went_back = false;
        self.written = Some(told);
        Ok(())
    }
}

pub(super) type Table = Arc<Mutex<BTreeMap<MemberName, Known>>>;

pub(super) struct Watch {
    pub(super) name: MemberName,
    pub(super) target: Target,
    pub(super) raft: Arc<RaftNode>,
    pub(super) own_store: Arc<OwnStore>,
    pub(super) wake: Wake,
    pub(super) table: Table,
}

impl Watch {
    pub(super) async fn run(self) {
        let mut pause = PAUSE_MAX;
        loop {
            let began = clock::now();
            if let Err(error) = self.follow().await {
                tracing::debug!(member = %self.name, %error, "no reports");
                self.note(&error);
                if net::is_refused(error.as_ref()) {
                    self.refused();
                }
            }
            pause = next_pause(pause, clock::now().since(began));
            tokio::time::sleep(pause).await;
        }
    }

    async fn follow(&self) -> anyhow::Result<()> {
        let channel = net::channel(&self.target.address)
            .ok_or_else(|| anyhow::anyhow!("{} is no address", self.target.address))?;
        let mut client = v1::member_client::MemberClient::new(channel);
        let identity = self
            .raft
            .identity_to(self.target.raft_id, Some(self.target.store_id.clone()));
        let remembered = written_to(&self.table, &self.target.store_id);
        let (your_store_sequence, your_nonce) = store_rollback::wire(remembered.as_ref());
        let request = v1::WatchRequest {
            identity: Some(identity),
            your_store_sequence,
            your_nonce,
        };
        // TCP, TLS and the call take one round trip each.
        let within = OPEN_MAX + self.raft.round_trip(self.target.raft_id) * 4;
        let reports = tokio::time::timeout(within, client.watch(request)).await?;
        require_secret::note(&self.target.address, &reports);
        let reports = reports?;
        let mut reports = reports.into_inner();
        while let Some(report) = tokio::time::timeout(SILENT_MAX, reports.message()).await?? {
            let by = self.raft.check_identity(report.identity.as_ref())?;
            self.take(&by, &report)?;
            let told_by = Nonce(report.your_nonce);
            self.own_store.hear(report.your_store_sequence, told_by);
        }
        Ok(())
    }

    fn take(&self, by: &Parties, report: &v1::Report) -> anyhow::Result<()> {
        let now = clock::now();
        let news = self.target.report(&self.name, by, report)?;
        let mut table = self.table.lock();
        let known = table.entry(self.name.clone()).or_default();
        known.follow_store(&self.name, news.as_ref())?;
        let refused = known.refused_at.is_some();
        known.since = ReceivedReport::since_after(known.since, known.at, refused, now);
        known.at = now;
        known.answer = None;
        known.cluster_reason.clone_from(&report.cluster_reason);
        let came_back = known.refused_at.take().is_some();
        let told = news.is_some();
        if told {
            known.report = news;
        }
        drop(table);
        if told || came_back {
            self.wake.wake();
        }
        Ok(())
    }

    fn note(&self, error: &anyhow::Error) {
        let status = error.downcast_ref::<tonic::Status>();
        status.inspect(|status| self.raft.observe_refusal(status));
        // An error with a source comes from the transport, so no member answered.
        let answer = status.filter(|status| std::error::Error::source(*status).is_none());
        let address = &self.target.address;
        let answer = answer.map(|status| format!("{address} answers: {}", status.message()));
        let answer =
            require_secret::of(address).map_or(answer, |why| Some(format!("{address}: {why}")));
        let mut table = self.table.lock();
        table.entry(self.name.clone()).or_default().answer = answer;
    }

    fn refused(&self) {
        let mut table = self.table.lock();
        let known = table.entry(self.name.clone()).or_default();
        let news = known.refused_at.is_none();
        known.refused_at = Some(clock::now());
        drop(table);
        if news {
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
    pub(super) fn report(
        &self,
        name: &MemberName,
        by: &Parties,
        report: &v1::Report,
    ) -> anyhow::Result<Option<MemberReport>> {
        self.expect(by.from, &by.from_store)?;
        if report.report_json.is_empty() {
            return Ok(None);
        }
        let news: MemberReport = serde_json::from_slice(&report.report_json)?;
        if news.name != *name {
            bail!("the report is of {}, and not of {name}", news.name);
        }
        self.expect(news.raft_id, &news.store_id)?;
        Ok(Some(news))
    }

    fn expect(&self, raft_id: RaftId, store_id: &StoreId) -> anyhow::Result<()> {
        if (raft_id, store_id) != (self.raft_id, &self.store_id) {
            bail!(
                "raft id {raft_id} with store {store_id} reports, and not raft id {} with store {}",
                self.raft_id,
                self.store_id
            );
        }
        Ok(())
    }
}

pub(super) fn written_to(table: &Table, store: &StoreId) -> Option<Written> {
    let table = table.lock();
    let written = table.values().filter_map(|known| known.written.as_ref());
    let written = written.filter(|written| written.store == *store);
    written.max_by_key(|written| written.times).cloned()
}

#[cfg(test)]
mod tests {
    use pgha_core::report::{MemberState, Role};
    use pgha_core::{Addresses, Epoch, Member, MemberKind};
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
            level: pgha_core::Level::FIRST,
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
    fn a_broken_stream_is_tried_again_soon_and_a_dead_member_seldom() {
        let mut pause = PAUSE_MAX;
        let pauses = [60_000, 1, 1, 1, 1, 1].map(|lasted_ms| {
            pause = next_pause(pause, Duration::from_millis(lasted_ms));
            pause.as_millis()
        });
        assert_eq!(pauses, [5, 10, 20, 40, 50, 50]);
    }

    #[test]
    fn a_report_of_an_earlier_state_of_the_store_is_not_taken() {
        let mut known = Known::default();
        let name: MemberName = "n2".into();
        let mut follow = |store: &str, times| {
            let report = report_of("n2", 2, store);
            let report: MemberReport = serde_json::from_slice(&report.report_json).unwrap();
            let report = MemberReport {
                store_sequence: times,
                ..report
            };
            let taken = known.follow_store(&name, Some(&report)).is_ok();
            (taken, known.written.as_ref().map_or(0, |w| w.times))
        };
        assert_eq!(follow("s2", 9), (true, 9));
        assert_eq!(follow("s2", 9), (true, 9));
        // The remembered number stays, to be sent to the member.
        assert_eq!(follow("s2", 8), (false, 9));
        assert_eq!(follow("s2", 10), (true, 10));
        // From a version that reports no number.
        assert_eq!(follow("s2", 0), (true, 10));
        assert_eq!(follow("s3", 1), (true, 1));
        assert!(known.follow_store(&name, None).is_ok());
    }

    #[test]
    fn only_the_member_that_was_asked_reports() {
        let name: MemberName = "n2".into();
        let take = |by: &Parties, report: &v1::Report| target().report(&name, by, report);
        let asked = parties(2, "s2");
        let taken = take(&asked, &report_of("n2", 2, "s2")).unwrap();
        assert_eq!(taken.map(|report| report.name), Some(name.clone()));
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

    proptest! {
        /// After a byte is changed or removed, a report is either invalid or still from the same
        /// member.
        #[test]
        fn a_damaged_report_is_refused_or_of_the_member_that_was_asked(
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
            let taken = target().report(&name, &parties(2, "s2"), &report);
            if let Ok(Some(taken)) = taken {
                prop_assert!(!cut);
                prop_assert_eq!((taken.name, taken.raft_id, taken.store_id), (name, RaftId(2), "s2".into()));
            }
        }

        #[test]
        fn any_bytes_are_no_report(report_json in prop::collection::vec(any::<u8>(), 1..200)) {
            let report = v1::Report { report_json, ..v1::Report::default() };
            prop_assert!(target().report(&"n2".into(), &parties(2, "s2"), &report).is_err());
        }
    }
}
