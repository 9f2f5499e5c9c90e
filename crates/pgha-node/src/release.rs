//! Releases a lease early by reporting to all members that no process of an epoch's tree is
//! running. The sidecar sends the release; if it is gone, its guard does, by running
//! `pgha release`.

use std::io::Read;
use std::process::ExitCode;
use std::time::Duration;

use pgha_core::journal::TimedStep;
use pgha_core::report::ReleaseNote;
use pgha_core::{ClusterState, Lsn};
use pgha_proto::v1;
use pgha_runtime::net;
use tonic::Status;

const SEND_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Builds the note that a grantor stores for a release, with step timings in milliseconds.
pub fn note_of(request: &v1::ReleaseRequest) -> ReleaseNote {
    let step = |name: &str, us: u64| TimedStep {
        name: name.to_owned(),
        ms: us.div_ceil(1000),
    };
    ReleaseNote {
        why: request.cause.clone(),
        shutdown_lsn: (request.shutdown_lsn != 0).then_some(Lsn(request.shutdown_lsn)),
        steps: vec![
            step("seen", 0),
            step("fenced", request.seen_to_fenced_us),
            step("released", request.seen_to_empty_us),
        ],
    }
}

/// Checks that a release is for this member's cluster and generation. The sending guard is not part
/// of the Raft group, so the release carries those of its primary.
pub fn check(state: &ClusterState, request: &v1::ReleaseRequest) -> Result<(), Status> {
    let (cluster, generation) = (&state.cluster_id, state.generation);
    let is_current = request.generation == 0 || request.generation == generation.0;
    if request.cluster_id == cluster.0 && is_current {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "the lease release is for cluster {}, generation {}, but this member belongs to cluster \
         {cluster}, generation {generation}",
        request.cluster_id, request.generation
    )))
}

/// Sends the release to all these addresses at once. True if any member accepted it.
pub async fn send(request: v1::ReleaseRequest, addresses: Vec<String>) -> bool {
    let sends = addresses.iter().map(|address| send_to(address, &request));
    let accepted = futures_util::future::join_all(sends).await;
    accepted.contains(&true)
}

async fn send_to(address: &str, request: &v1::ReleaseRequest) -> bool {
    for _ in 0..MAX_ATTEMPTS {
        match tokio::time::timeout(SEND_TIMEOUT, send_once(address, request.clone())).await {
            Ok(Ok(reply)) if reply.accepted => return true,
            Ok(Ok(reply)) => {
                tracing::info!(address, reason = reply.reason, "lease release rejected");
                return false;
            }
            Ok(Err(error)) => tracing::debug!(address, %error, "could not send the lease release"),
            Err(_) => tracing::debug!(address, "lease release timed out"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    false
}

/// Sends the release once, without retrying.
pub async fn send_once(
    address: &str,
    request: v1::ReleaseRequest,
) -> anyhow::Result<v1::ReleaseReply> {
    let channel = net::plain_channel(address)
        .ok_or_else(|| anyhow::anyhow!("invalid address \"{address}\""))?;
    let mut client = v1::member_client::MemberClient::new(channel);
    Ok(client.release(request).await?.into_inner())
}

/// `pgha release`: the note comes on standard input, where no other user can read it.
pub fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            eprintln!(
                "pgha release: no member accepted the release; the lease will expire instead"
            );
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("pgha release: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run() -> anyhow::Result<bool> {
    let mut text = String::new();
    std::io::stdin()
        .lock()
        .take(1 << 20)
        .read_to_string(&mut text)?;
    let note: pgha_guard::ReleaseNote = serde_json::from_str(&text)?;
    let request = v1::ReleaseRequest {
        cluster_id: note.route.cluster_id.0,
        generation: note.route.generation.0,
        epoch: note.epoch.0,
        secret: note.secret.bytes().to_vec(),
        holder: note.route.holder.0,
        cause: note.cause.to_string(),
        seen_to_fenced_us: note.seen_to_fenced_us,
        seen_to_empty_us: note.seen_to_empty_us,
        ..v1::ReleaseRequest::default()
    };
    let peers = note.route.peers.into_iter();
    let addresses = peers.map(|peer| peer.address).collect();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(send(request, addresses)))
}

#[cfg(test)]
mod tests {
    use pgha_core::{ClusterId, Generation};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn release_must_match_cluster_and_generation() {
        let state = ClusterState {
            cluster_id: "c".into(),
            generation: Generation(2),
            ..ClusterState::default()
        };
        let good = v1::ReleaseRequest {
            cluster_id: "c".to_owned(),
            generation: 2,
            epoch: 3,
            ..v1::ReleaseRequest::default()
        };
        assert!(check(&state, &good).is_ok());
        let of = |cluster: &str, generation| v1::ReleaseRequest {
            cluster_id: cluster.to_owned(),
            generation,
            ..good.clone()
        };
        assert!(
            check(&state, &of("c", 0)).is_ok(),
            "of a guard that says none"
        );
        assert!(check(&state, &of("c", 1)).is_err());
        assert!(check(&state, &of("c", 3)).is_err());
        assert!(check(&state, &of("d", 2)).is_err());
    }
    proptest! {
        /// A release from the guard's own program is accepted by every member of its cluster, with
        /// the same note.
        #[test]
        fn any_release_is_accepted_unchanged(
            words: [String; 3],
            numbers: [u64; 3],
            shutdown in prop::option::of(1..u64::MAX),
            ours in 0_u64..3,
            theirs in 0_u64..3,
            elsewhere: bool,
        ) {
            let [cluster, holder, why] = words;
            let request = v1::ReleaseRequest {
                cluster_id: cluster.clone(),
                generation: theirs,
                epoch: numbers[0],
                secret: vec![1; 32],
                holder,
                cause: why.clone(),
                seen_to_fenced_us: numbers[1],
                seen_to_empty_us: numbers[2],
                shutdown_lsn: shutdown.unwrap_or_default(),
                relayed: false,
            };
            let note = note_of(&request);
            prop_assert_eq!((note.why, note.shutdown_lsn), (why, shutdown.map(Lsn)));
            let steps: Vec<u64> = note.steps.iter().map(|step| step.ms).collect();
            prop_assert_eq!(steps, [0, numbers[1].div_ceil(1000), numbers[2].div_ceil(1000)]);
            let state = ClusterState {
                cluster_id: ClusterId(if elsewhere { cluster + "x" } else { cluster }),
                generation: Generation(ours),
                ..ClusterState::default()
            };
            let same = theirs == 0 || theirs == ours;
            prop_assert_eq!(check(&state, &request).is_ok(), same && !elsewhere);
        }
    }
}
