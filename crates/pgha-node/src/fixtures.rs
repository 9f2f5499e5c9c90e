//! Test fixtures for the parts of a member other than its Raft group.

use std::sync::Arc;
use std::time::Duration;

use pgha_config::{Config, ConfigArgs, ProcessEnv};
use pgha_core::state::PrimaryRecord;
use pgha_core::{Epoch, Generation, Lsn, Mono, Nonce, Phase, RaftId, StartKind, TimelineId};
use pgha_proxy::Gate;
use pgha_raft::RaftNode;

use crate::lease::{ElectorateWatch, Grants, HolderHandle, HolderShared, HolderThread};
use crate::single_member::SingleMember;
use crate::wake::Wake;

/// Nothing in these tests takes longer than this unless it is broken.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The default configuration, for member n1.
pub(crate) fn config() -> Config {
    let address = ("PGHA_ADVERTISE".into(), "127.0.0.1:1".into());
    let around = ProcessEnv::new([address], Some("n1".to_owned())).expect("text");
    Config::load(&ConfigArgs::default(), &around).expect("the defaults")
}

/// n2 is primary after the cluster's first promotion.
pub(crate) fn promotion(opened: bool) -> Phase {
    Phase::Primary(PrimaryRecord {
        epoch: Epoch(2),
        node: "n2".into(),
        nonce: Nonce(2),
        kind: StartKind::Promotion,
        timeline: TimelineId(2),
        parent: TimelineId(1),
        lsn: Lsn(0x2000),
        known_end: Lsn(0x2000),
        opened,
        index: 7,
    })
}

/// The member's lease grants, for a process started at `started`.
pub(crate) fn grants(
    of: &SingleMember,
    started: Mono,
    wake: Wake,
    own: (Arc<HolderShared>, Arc<Gate>),
) -> Arc<Grants> {
    let electorate = ElectorateWatch::new(&of.store, of.raft.state());
    Arc::new(Grants::new(
        of.store.clone(),
        electorate,
        started,
        wake,
        own,
    ))
}

/// The thread that holds the lease of n1. It never waits for an agent.
pub(crate) fn holder(raft: &RaftNode, grants: &Arc<Grants>, nonce: Nonce) -> HolderHandle {
    let thread = HolderThread {
        name: "n1".into(),
        nonce,
        raft_id: RaftId(1),
        store_id: raft.store().store_id(),
        cluster_id: "c".into(),
        generation: Generation(1),
        agent_stall: Duration::from_secs(3600),
        grants: Arc::clone(grants),
    };
    thread.start().expect("a thread")
}
