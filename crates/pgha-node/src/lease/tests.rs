//! Tests the lease with a single-member Raft group and no agent, so that its threads know only what
//! is in the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_core::command::Create;
use pgha_core::gate::GateSetting;
use pgha_core::lease::{LeaseTiming, Release, Renewal, RenewalRefusal, release_hash};
use pgha_core::report::ReleaseNote;
use pgha_core::{
    Addresses, Command, Epoch, Generation, Level, Lsn, MemberKind, Mono, Nonce, RaftId, Secret,
    Settings,
};
use pgha_guard::clock;
use pgha_proto::{Parties, v1};
use pgha_proxy::Gate;
use pgha_raft::{MembershipChange, Peer, RaftNode};
use pgha_tls::ProvenNames;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Grants, HolderHandle, HolderShared, LeaseService, MembershipId};
use crate::fixtures::{TEST_TIMEOUT, grants, holder};
use crate::single_member::SingleMember;
use crate::wake::Wake;

struct Member {
    raft: Arc<RaftNode>,
    grants: Arc<Grants>,
    _dir: TempDir,
}

/// A sole voter that has waited out all grants of an earlier process.
async fn member() -> Member {
    member_after(|_| Vec::new()).await
}

/// A sole voter whose grantor starts once these commands are applied.
async fn member_after(commands: impl FnOnce(&SingleMember) -> Vec<Command>) -> Member {
    let dir = tempfile::tempdir().unwrap();
    let single = SingleMember::bound(&dir).await;
    single.initialize().await;
    let mut role = single.raft.role();
    let is_leader = role.wait_for(|role| role.is_leader && role.is_caught_up());
    timeout(TEST_TIMEOUT, is_leader).await.unwrap().unwrap();
    for command in commands(&single) {
        let applied = single.raft.propose(command, TEST_TIMEOUT).await;
        applied.unwrap().unwrap();
    }
    let started = clock::now() - Duration::from_secs(3600);
    let own = (Arc::new(HolderShared::default()), Arc::new(Gate::new()));
    let grants = grants(&single, started, Wake::default(), own);
    grants.set_caught_up(Duration::ZERO);
    Member {
        raft: single.raft,
        grants,
        _dir: dir,
    }
}

impl Member {
    /// Changes the membership by adding Raft id 2 as a learner; id 1 remains the only voter.
    async fn add_learner(&self) {
        self.add_learner_at("127.0.0.1:1").await;
    }

    /// Adds Raft id 2 as a learner at `address`.
    async fn add_learner_at(&self, address: &str) {
        let peer = Peer {
            name: "n2".into(),
            store_id: "s2".into(),
            address: address.to_owned(),
        };
        let change = MembershipChange::AddLearner(RaftId(2), peer);
        self.raft
            .change_membership(change, TEST_TIMEOUT)
            .await
            .unwrap();
    }

    /// Grants epoch 1, and returns the membership under which it was granted.
    async fn grant_epoch_1(&self) -> MembershipId {
        let membership = self.grants.electorate.membership().unwrap();
        let granted = self.grants.renew(&renewal(membership)).await.unwrap();
        assert_eq!(granted, Ok(()));
        membership
    }

    async fn handle_renewal(&self, request: &v1::RenewRequest) -> Result<v1::RenewReply, Status> {
        let service = LeaseService {
            grants: Arc::clone(&self.grants),
            raft: Arc::clone(&self.raft),
        };
        service.answer(&ProvenNames::default(), request).await
    }

    /// What raft id 2 would send.
    fn request(&self) -> v1::RenewRequest {
        let role = self.raft.role().borrow().clone();
        v1::RenewRequest {
            identity: Some(v1::Identity::from(&Parties {
                cluster_id: "c".into(),
                generation: Generation(1),
                from: RaftId(2),
                from_store: "s2".into(),
                to: RaftId(1),
                to_store: Some(self.raft.store().store_id()),
                level: Level::V0_1,
            })),
            epoch: 1,
            nonce: 2,
            send: 1,
            lease_ms: 1500,
            release_hash: release_hash(b"secret").to_vec(),
            membership: role.effective_membership,
            ..v1::RenewRequest::default()
        }
    }

    fn holder(&self) -> HolderHandle {
        holder(&self.raft, &self.grants, Nonce(7))
    }
}

fn timing() -> LeaseTiming {
    LeaseTiming::from_millis(1500).unwrap()
}

fn renewal(membership: MembershipId) -> Renewal<MembershipId> {
    Renewal {
        epoch: Epoch(1),
        nonce: Nonce(2),
        timing: timing(),
        start_wait: timing().promise(),
        release_hash: release_hash(b"secret"),
        flush_lsn: Lsn(0),
        membership,
        adopted: Epoch(1),
        held: false,
    }
}

#[tokio::test]
async fn grantor_sees_a_new_membership_without_the_agent() {
    let member = member().await;
    let old = member.grant_epoch_1().await;
    member.add_learner().await;
    let refused = member.grants.renew(&renewal(old)).await.unwrap();
    assert_eq!(refused, Err(RenewalRefusal::Membership));
    let collecting = renewal(member.grants.electorate.membership().unwrap());
    let refused = member.grants.renew(&collecting).await.unwrap();
    assert_eq!(refused, Err(RenewalRefusal::StartWait));
    let holding = Renewal {
        held: true,
        ..collecting
    };
    assert_eq!(member.grants.renew(&holding).await.unwrap(), Ok(()));
}

/// Polls until the gate of epoch 1 may stay open beyond `after`.
async fn held_beyond(holder: &HolderHandle, after: Mono) -> Mono {
    let held = async {
        loop {
            let closes = holder.view().deadlines.map(|deadlines| deadlines.close);
            if let Some(close) = closes.filter(|close| *close > after) {
                return close;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, held).await.expect("not held")
}

#[tokio::test]
async fn holder_renews_under_a_new_membership_without_the_agent() {
    let member = member().await;
    let holder = member.holder();
    holder.hold(Epoch(1), timing(), release_hash(b"secret"));
    held_beyond(&holder, Mono::ZERO).await;
    member.add_learner().await;
    // Under the old membership its own grantor would refuse, and the lease would expire before
    // this.
    held_beyond(&holder, clock::now() + timing().lease()).await;
}

/// If no other member can be primary, a process that stalls for a while loses no sessions. Another
/// voter or a later epoch bounds the lease, whether or not the holder thread has run since.
#[tokio::test]
async fn sole_voters_lease_is_unbounded_until_another_voter_joins() {
    for trigger in ["a voter", "a later epoch"] {
        let member = member().await;
        let holder = member.holder();
        let Grants { gate, shared, .. } = &*member.grants;
        holder.hold(Epoch(1), timing(), release_hash(b"secret"));
        let close_at = held_beyond(&holder, Mono::ZERO).await;
        let opened = GateSetting {
            epoch: Epoch(1),
            hold_at: close_at,
            close_at,
        };
        gate.set(opened).unwrap();
        shared.open_epoch.store(1, Ordering::Release);
        let unbounded = async {
            while gate.setting().close_at != Mono::NEVER {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TEST_TIMEOUT, unbounded).await.unwrap();
        let asks = Renewal {
            epoch: Epoch(2),
            adopted: Epoch(2),
            ..renewal(member.grants.electorate.membership().unwrap())
        };
        if trigger == "a voter" {
            member.grants.set_has_other_voters(true);
        } else {
            let refused = member.grants.renew(&asks).await.unwrap();
            assert_eq!(refused, Err(RenewalRefusal::Promised));
        }
        let ends = clock::now() + timing().close_after();
        assert!(gate.setting().close_at <= ends, "{trigger}");
        tokio::time::sleep(timing().renew_interval() * 2).await;
        assert!(gate.setting().close_at < Mono::NEVER, "{trigger}");
    }
}

#[tokio::test]
async fn renewal_from_a_non_member_is_refused() {
    let member = member().await;
    let mut request = member.request();
    let text = member.handle_renewal(&request).await.unwrap_err();
    assert_eq!(text.code(), Code::FailedPrecondition);
    assert!(
        text.message().contains("Raft id 2 is not a member"),
        "{text}"
    );

    // A holder with a newer membership may be part of it. That resolves itself and is not an error.
    let newer = v1::LogId {
        index: 1000,
        ..request.membership.unwrap()
    };
    let ahead = v1::RenewRequest {
        membership: Some(newer),
        ..request.clone()
    };
    let reply = member.handle_renewal(&ahead).await.unwrap();
    assert_eq!((reply.granted, &*reply.refusal), (false, "membership"));

    member.add_learner().await;
    request.membership = member.request().membership;
    // The sender is now known, and gets the usual reply after a membership change.
    let reply = member.handle_renewal(&request).await.unwrap();
    assert_eq!(reply.refusal, "start_wait");
    for (store, text) in [("s9", "admitted with store s2"), ("", "from_store_id")] {
        let mut request = request.clone();
        request.identity.as_mut().unwrap().from_store_id = store.to_owned();
        let status = member.handle_renewal(&request).await.unwrap_err();
        assert!(status.message().contains(text), "{status}");
    }
    request.identity.as_mut().unwrap().to_store_id = "s-of-old".to_owned();
    let status = member.handle_renewal(&request).await.unwrap_err();
    assert!(status.message().contains("for store s-of-old"));
}

#[tokio::test]
async fn implausible_epoch_is_not_adopted() {
    let member = member().await;
    member.add_learner().await;
    let request = v1::RenewRequest {
        adopted_epoch: u64::MAX,
        ..member.request()
    };
    let status = member.handle_renewal(&request).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains(&u64::MAX.to_string()), "{status}");
    assert_eq!(member.grants.adopted(), Epoch(0));
    assert_eq!(member.raft.store().adopted_epoch(), Epoch(0));
}

fn first_epoch(single: &SingleMember) -> Vec<Command> {
    let (store, addresses) = (single.store.store_id(), Addresses::default());
    let member = pgha_core::Member::new(MemberKind::Data, RaftId(1), store, addresses);
    let create = Create {
        cluster: "main".to_owned(),
        cluster_id: "c".into(),
        generation: Generation(1),
        members: [("n1".into(), member)].into(),
        settings: Settings::default(),
        replication_secret: Secret::new("secret".to_owned()),
        adopted: None,
        source: None,
    };
    let bootstrap = Command::Bootstrap {
        expected: Epoch::NONE,
        node: "n1".into(),
    };
    vec![Command::Create(create), bootstrap]
}

/// Without this voter, there may be no quorum that knows the WAL position of that epoch's holder,
/// and then no replica takes over.
#[tokio::test]
async fn a_voter_knows_that_it_never_granted_an_epoch_that_it_missed() {
    for (changes, remembers) in [(false, true), (true, false)] {
        let member = member_after(first_epoch).await;
        if changes {
            member.add_learner().await;
        }
        member.grants.adopt(Epoch(2)).await.unwrap();
        let view = member.grants.view(Epoch(1), timing());
        assert_eq!(view.remembers, remembers, "{changes}");
    }
}

/// This member's next process must refuse older epochs, and knows only what is on disk.
#[tokio::test]
async fn an_epoch_that_was_granted_is_on_disk() {
    let member = member().await;
    member.grant_epoch_1().await;
    assert_eq!(member.raft.store().adopted_epoch(), Epoch(1));
}

#[tokio::test]
async fn release_is_recorded_once() {
    let member = member().await;
    member.grant_epoch_1().await;
    let note = |why: &str| ReleaseNote {
        why: why.to_owned(),
        shutdown_lsn: None,
        steps: Vec::new(),
    };
    let release = |secret: &[u8], why| member.grants.release(Epoch(1), secret, note(why));
    assert_eq!(release(b"guess", "a guess"), Release::Unfit);
    assert_eq!(release(b"secret", "first"), Release::First);
    assert_eq!(release(b"secret", "again"), Release::Again);
    assert_eq!(release(b"guess", "a guess"), Release::Unfit);
    let view = member.grants.view(Epoch(1), timing());
    assert_eq!(view.released, Some(note("first")));
}

/// Reports every renewal that it receives, and answers none.
struct SilentGrantor(mpsc::UnboundedSender<v1::RenewRequest>);

#[tonic::async_trait]
impl v1::lease_server::Lease for SilentGrantor {
    type RenewStream = tokio_stream::Pending<Result<v1::RenewReply, Status>>;

    async fn renew(
        &self,
        request: Request<Streaming<v1::RenewRequest>>,
    ) -> Result<Response<Self::RenewStream>, Status> {
        let mut requests = request.into_inner();
        let received = self.0.clone();
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let _ = received.send(request);
            }
        });
        Ok(Response::new(tokio_stream::pending()))
    }
}

#[tokio::test]
async fn a_learner_is_asked_and_does_not_count() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (received, mut arrivals) = mpsc::unbounded_channel();
    let service = v1::lease_server::LeaseServer::new(SilentGrantor(received));
    let server = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));

    let member = member().await;
    member.add_learner_at(&address).await;
    let holder = member.holder();
    holder.hold(Epoch(1), timing(), release_hash(b"secret"));
    let renewal = timeout(TEST_TIMEOUT, arrivals.recv()).await;
    let renewal = renewal.unwrap().unwrap();
    assert_eq!((renewal.epoch, &*renewal.holder), (1, "n1"));
    assert_eq!(renewal.identity.unwrap().to_raft_id, 2);
    // The learner never answers, yet the lease is held.
    held_beyond(&holder, clock::now() + timing().lease()).await;
}
