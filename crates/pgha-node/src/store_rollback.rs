//! Detects a Raft store that was rolled back to an old copy. Members remember each other's store
//! sequence, which counts the writes to the store.
//!
//! A store's sequence never decreases, even across restarts, because a member reports it only once
//! it is durable. Reports can be delayed, so a low sequence alone proves nothing to the receiver.
//! Instead, the store's owner compares what its peers remember with what it has.

use std::sync::Arc;

use pgha_core::report::MemberReport;
use pgha_core::{Nonce, StoreId};
use pgha_raft::RaftNode;
use tokio::sync::watch;

/// The highest store sequence that a member has reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSequence {
    pub store: StoreId,
    pub sequence: u64,
    /// The process that reported it.
    pub reporter: Nonce,
}

impl StoreSequence {
    /// The sequence in a report, or `None` if the sender's version does not report one.
    pub fn from_report(report: &MemberReport) -> Option<Self> {
        (report.store_sequence > 0).then(|| Self {
            store: report.store_id.clone(),
            sequence: report.store_sequence,
            reporter: report.nonce,
        })
    }

    /// Whether a sequence received later shows an earlier state of the same store.
    pub fn is_ahead_of(&self, reported: &Self) -> bool {
        self.store == reported.store && self.sequence > reported.sequence
    }
}

/// The sequence and the reporter's nonce in wire format.
pub fn to_wire(written: Option<&StoreSequence>) -> (u64, u64) {
    written.map_or((0, 0), |written| (written.sequence, written.reporter.0))
}

/// The proof that this member's store is an old copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreRollback {
    /// The sequence that this member reported to its peers.
    pub reported: u64,
    /// The sequence of the local store.
    pub actual: u64,
}

impl StoreRollback {
    /// Compares a reported sequence with the store. A report by this process is compared with the
    /// current sequence. A report by an earlier process is compared with the sequence at open,
    /// because this process has written to the store since.
    fn detect(reported: u64, reporter: Nonce, me: Nonce, opened: u64, now: u64) -> Option<Self> {
        let actual = if reporter == me { now } else { opened };
        (reported > actual).then_some(Self { reported, actual })
    }
}

/// Compares this member's store with what its peers remember of it.
pub struct RollbackDetector {
    raft: Arc<RaftNode>,
    nonce: Nonce,
    proof: watch::Sender<Option<StoreRollback>>,
}

impl RollbackDetector {
    pub fn new(raft: Arc<RaftNode>, nonce: Nonce) -> Self {
        let proof = watch::Sender::new(None);
        Self { raft, nonce, proof }
    }

    /// Checks the sequence and reporter that a peer remembers. The sequence is 0 if the peer
    /// remembers nothing, which also vouches for this store, as the peer cannot know more.
    pub fn check_peer_sequence(&self, reported: u64, reporter: Nonce) {
        let store = self.raft.store();
        let (opened, now) = (store.opened_sequence(), store.sequence());
        match StoreRollback::detect(reported, reporter, self.nonce, opened, now) {
            Some(proof) => drop(self.proof.send_replace(Some(proof))),
            // A peer that remembers a lower sequence does not disprove a detected rollback.
            None if self.proof.borrow().is_some() => {}
            None => self.raft.confirm_store(),
        }
    }

    /// Watches for proof that the store is an old copy.
    pub fn proof(&self) -> watch::Receiver<Option<StoreRollback>> {
        self.proof.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Nonce = Nonce(7);
    const EARLIER: Nonce = Nonce(6);

    #[test]
    fn reported_sequence_is_compared_with_the_store_as_its_reporter_left_it() {
        for (reporter, reported, actual) in [
            (EARLIER, 0, None),
            (EARLIER, 95, None),
            // Write 96 is lost, regardless of later writes.
            (EARLIER, 96, Some(95)),
            (ME, 96, None),
            (ME, 300, None),
            // The machine was rolled back together with the running process.
            (ME, 301, Some(300)),
        ] {
            let proven = StoreRollback::detect(reported, reporter, ME, 95, 300);
            assert_eq!(
                proven,
                actual.map(|actual| StoreRollback { reported, actual })
            );
        }
    }

    #[test]
    fn only_the_same_store_is_compared() {
        let written = |store: &str, sequence| StoreSequence {
            store: store.into(),
            sequence,
            reporter: ME,
        };
        assert!(written("s2", 9).is_ahead_of(&written("s2", 8)));
        assert!(!written("s2", 9).is_ahead_of(&written("s2", 9)));
        assert!(!written("s2", 9).is_ahead_of(&written("s3", 1)));
    }
}
