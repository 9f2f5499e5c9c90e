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
pub struct Written {
    pub store: StoreId,
    pub times: u64,
    /// The process that reported it.
    pub by: Nonce,
}

impl Written {
    /// The sequence in a report, or `None` if the sender's version does not report one.
    pub fn told(report: &MemberReport) -> Option<Self> {
        (report.store_sequence > 0).then(|| Self {
            store: report.store_id.clone(),
            times: report.store_sequence,
            by: report.nonce,
        })
    }

    /// Whether a sequence received later shows an earlier state of the same store.
    pub fn is_above(&self, told: &Self) -> bool {
        self.store == told.store && self.times > told.times
    }
}

/// The sequence and the reporter's nonce in wire format.
pub fn wire(written: Option<&Written>) -> (u64, u64) {
    written.map_or((0, 0), |written| (written.times, written.by.0))
}

/// The proof that this member's store is an old copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WentBack {
    /// The sequence that this member reported to its peers.
    pub told: u64,
    /// The sequence of the local store.
    pub is: u64,
}

impl WentBack {
    /// Compares a reported sequence with the store. A report by this process is compared with the
    /// current sequence. A report by an earlier process is compared with the sequence at open,
    /// because this process has written to the store since.
    fn proven(told: u64, by: Nonce, me: Nonce, opened: u64, now: u64) -> Option<Self> {
        let is = if by == me { now } else { opened };
        (told > is).then_some(Self { told, is })
    }
}

/// Compares this member's store with what its peers remember of it.
pub struct OwnStore {
    raft: Arc<RaftNode>,
    nonce: Nonce,
    proof: watch::Sender<Option<WentBack>>,
}

impl OwnStore {
    pub fn new(raft: Arc<RaftNode>, nonce: Nonce) -> Self {
        let proof = watch::Sender::new(None);
        Self { raft, nonce, proof }
    }

    /// Checks the sequence and reporter that a peer remembers. The sequence is 0 if the peer
    /// remembers nothing, which also vouches for this store, as the peer cannot know more.
    pub fn hear(&self, told: u64, by: Nonce) {
        let store = self.raft.store();
        let (opened, now) = (store.opened_sequence(), store.sequence());
        match WentBack::proven(told, by, self.nonce, opened, now) {
            Some(proof) => drop(self.proof.send_replace(Some(proof))),
            // A peer that remembers a lower sequence does not disprove a detected rollback.
            None if self.proof.borrow().is_some() => {}
            None => self.raft.confirm_store(),
        }
    }

    /// Watches for proof that the store is an old copy.
    pub fn proof(&self) -> watch::Receiver<Option<WentBack>> {
        self.proof.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Nonce = Nonce(7);
    const EARLIER: Nonce = Nonce(6);

    #[test]
    fn what_was_told_is_compared_with_the_store_as_the_process_that_told_it_left_it() {
        for (by, told, is) in [
            (EARLIER, 0, None),
            (EARLIER, 95, None),
            // Write 96 is lost, regardless of later writes.
            (EARLIER, 96, Some(95)),
            (ME, 96, None),
            (ME, 300, None),
            // The machine was rolled back together with the running process.
            (ME, 301, Some(300)),
        ] {
            let proven = WentBack::proven(told, by, ME, 95, 300);
            assert_eq!(proven, is.map(|is| WentBack { told, is }));
        }
    }

    #[test]
    fn only_the_same_store_is_compared() {
        let written = |store: &str, times| Written {
            store: store.into(),
            times,
            by: ME,
        };
        assert!(written("s2", 9).is_above(&written("s2", 8)));
        assert!(!written("s2", 9).is_above(&written("s2", 9)));
        assert!(!written("s2", 9).is_above(&written("s3", 1)));
    }
}
