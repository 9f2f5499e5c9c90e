//! The gRPC service for lease renewals. Each grantor has one dedicated stream.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::Stream;
use pgha_core::lease::{LeaseTiming, Renewal, RenewalRefusal};
use pgha_core::{Epoch, Lsn, Nonce};
use pgha_proto::v1;
use pgha_raft::RaftNode;
use pgha_tls::ProvenNames;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{Grants, MembershipId, membership_id};

/// Replies that may be queued on one stream. A holder that does not read them loses its lease
/// anyway.
const REPLY_QUEUE_CAPACITY: usize = 32;

/// The lease service; empty until this member belongs to a cluster.
#[derive(Clone, Default)]
pub struct LeaseSlot(pub Arc<OnceLock<LeaseService>>);

/// Serves `Lease` on the lease thread.
#[derive(Clone)]
pub struct LeaseService {
    pub grants: Arc<Grants>,
    pub raft: Arc<RaftNode>,
}

impl LeaseService {
    pub(super) async fn answer(
        &self,
        names: &ProvenNames,
        request: &v1::RenewRequest,
    ) -> Result<v1::RenewReply, Status> {
        let identity = request.identity.as_ref();
        let parties = self.raft.check_sender(names, identity)?;
        let renewal = renewal(request)?;
        if self
            .grants
            .electorate
            .excludes(parties.from, renewal.membership)
        {
            let text = format!("Raft id {} is not a member of this cluster", parties.from);
            return Err(Status::failed_precondition(text));
        }
        let outcome = self
            .grants
            .renew(&renewal)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        if outcome == Err(RenewalRefusal::Unbelievable) {
            let text = format!(
                "implausible epoch {} in lease renewal: the latest epoch known to this member is {}",
                renewal.epoch.max(renewal.adopted),
                self.grants.known_epoch()
            );
            return Err(Status::failed_precondition(text));
        }
        Ok(v1::RenewReply {
            send: request.send,
            granted: outcome.is_ok(),
            adopted_epoch: self.grants.adopted().0,
            refusal: outcome
                .err()
                .map(|refusal| refusal.to_string())
                .unwrap_or_default(),
        })
    }
}

fn renewal(request: &v1::RenewRequest) -> Result<Renewal<MembershipId>, Status> {
    let timing = LeaseTiming::from_millis(u64::from(request.lease_ms))
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let release_hash = request
        .release_hash
        .as_slice()
        .try_into()
        .map_err(|_| Status::invalid_argument("release_hash is not 32 bytes long"))?;
    Ok(Renewal {
        epoch: Epoch(request.epoch),
        nonce: Nonce(request.nonce),
        timing,
        // 0 if the holder has an earlier version, which does not send it.
        start_wait: Duration::from_micros(request.start_wait_us).max(timing.promise()),
        release_hash,
        flush_lsn: Lsn(request.flush_lsn),
        membership: membership_id(request.membership.as_ref()),
        adopted: Epoch(request.adopted_epoch),
        held: request.held,
    })
}

#[tonic::async_trait]
impl v1::lease_server::Lease for LeaseSlot {
    type RenewStream = Pin<Box<dyn Stream<Item = Result<v1::RenewReply, Status>> + Send>>;

    async fn renew(
        &self,
        request: Request<Streaming<v1::RenewRequest>>,
    ) -> Result<Response<Self::RenewStream>, Status> {
        let names = ProvenNames::of(&request);
        let mut requests = request.into_inner();
        let (answers, receiver) = mpsc::channel(REPLY_QUEUE_CAPACITY);
        let absent = || Status::unavailable("this member is not ready to grant leases yet");
        let service = self.0.get().cloned().ok_or_else(absent)?;
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let answer = service.answer(&names, &request).await;
                let broken = answer.is_err();
                if answers.send(answer).await.is_err() || broken {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates requests with mostly valid lengths and durations, and some invalid ones.
    fn any_request() -> impl Strategy<Value = v1::RenewRequest> {
        let lease_ms = prop_oneof![4 => 1000_u32..61_000, 1 => any::<u32>()];
        let hash = prop_oneof![
            4 => prop::collection::vec(any::<u8>(), 32),
            1 => prop::collection::vec(any::<u8>(), 0..65),
        ];
        let log_id = any::<(u64, u64, u64)>().prop_map(|(term, leader_raft_id, index)| v1::LogId {
            term,
            leader_raft_id,
            index,
        });
        let wait_us = prop_oneof![Just(0), 0_u64..100_000_000, any::<u64>()];
        let numbers = any::<(u64, u64, u64, u64, bool)>();
        (lease_ms, hash, prop::option::of(log_id), wait_us, numbers).prop_map(
            |(lease_ms, release_hash, membership, start_wait_us, numbers)| v1::RenewRequest {
                epoch: numbers.0,
                nonce: numbers.1,
                lease_ms,
                release_hash,
                flush_lsn: numbers.2,
                membership,
                adopted_epoch: numbers.3,
                start_wait_us,
                held: numbers.4,
                ..v1::RenewRequest::default()
            },
        )
    }

    proptest! {
        /// A renewal is decoded unchanged, or refused because one of its fields is invalid.
        #[test]
        fn any_renewal_is_decoded_intact_or_refused(request in any_request()) {
            let timing = LeaseTiming::from_millis(u64::from(request.lease_ms));
            let fits = timing.is_ok() && request.release_hash.len() == 32;
            let taken = renewal(&request);
            prop_assert_eq!(taken.is_ok(), fits);
            if let Ok(taken) = taken {
                prop_assert_eq!(taken.timing.lease_ms(), u64::from(request.lease_ms));
                prop_assert_eq!(&taken.release_hash[..], &request.release_hash[..]);
                let numbers = (taken.epoch.0, taken.nonce.0, taken.flush_lsn.0, taken.adopted.0);
                let sent = (request.epoch, request.nonce, request.flush_lsn, request.adopted_epoch);
                prop_assert_eq!(numbers, sent);
                prop_assert_eq!(taken.held, request.held);
                let (term, leader_raft_id, index) = taken.membership;
                let membership = v1::LogId { term, leader_raft_id, index };
                prop_assert_eq!(membership, request.membership.unwrap_or_default());
                // The startup wait is never shorter than a grant may last.
                let wait = Duration::from_micros(request.start_wait_us);
                prop_assert_eq!(taken.start_wait, wait.max(taken.timing.promise()));
            }
        }
    }
}
