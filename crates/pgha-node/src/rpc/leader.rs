//! Finds the Raft leader, and repeats a request while the leadership moves.

use std::error::Error;
use std::time::Duration;

use pgha_core::MemberName;
use pgha_guard::clock;
use pgha_raft::{Leader, RoleView};
use tonic::{Code, Status};

use crate::context::{Joined, Node, PeerConnection};
use crate::rpc::{RefusalCode, Refused, RpcResult, unknown_if_unanswered};

/// A Raft election finishes within this time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// With all voters reachable a leader does get elected, but busy hosts may need several rounds.
/// `pgha-ctl` waits for 10 s.
const REPEATED_ELECTIONS_TIMEOUT: Duration = Duration::from_secs(7);

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum attempts of a change while the Raft leadership keeps moving.
const LEADER_ATTEMPTS_MAX: u32 = 5;

impl Node {
    /// The Raft leader, or `None` if this member is the leader. Waits for an election, for
    /// [`LEADER_TIMEOUT`] at the most, or [`REPEATED_ELECTIONS_TIMEOUT`] while all voters answer,
    /// and fails without a quorum, or if the leader accepts no connection.
    pub async fn leader(&self) -> Result<Option<PeerConnection>, Status> {
        let joined = self.require_joined()?;
        let began = clock::now();
        loop {
            let role = joined.raft.role().borrow().clone();
            if role.is_leader && role.quorum_fresh {
                return Ok(None);
            }
            let leader = joined.raft.leader();
            let leader = leader.filter(|_| role.quorum_fresh && !role.is_leader);
            if let Some(leader) = &leader
                && let Some(channel) = joined.connect(leader.raft_id, &leader.address).await
            {
                let peer = role.members.get(&leader.raft_id);
                let store_id = peer.map(|peer| peer.store_id.clone());
                return Ok(Some(PeerConnection {
                    channel,
                    identity: joined.raft.identity_to(leader.raft_id, store_id),
                }));
            }
            let now = clock::now();
            if now >= began + LEADER_TIMEOUT {
                let (voters, silent) = voters(joined, &role);
                if !silent.is_empty() || now >= began + REPEATED_ELECTIONS_TIMEOUT {
                    let (code, text) = match &leader {
                        Some(leader) => (RefusalCode::Unreachable, unreachable_message(leader)),
                        None => (RefusalCode::NoQuorum, no_quorum_message(voters, &silent)),
                    };
                    return Err(Refused::because(code, text).into());
                }
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
    }
}

/// Runs a change on the current Raft leader, and retries if the leadership moved before anything
/// was proposed.
pub async fn with_leader<T, F: Future<Output = RpcResult<T>>>(
    attempt: impl Fn() -> F,
) -> RpcResult<T> {
    let mut tries = 1;
    loop {
        match attempt().await {
            Err(refusal) if tries < LEADER_ATTEMPTS_MAX && is_safe_to_retry(&refusal) => {
                tries += 1;
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            }
            outcome => return outcome.map_err(unknown_if_unanswered),
        }
    }
}

/// Whether a member answered that it proposed nothing. After a transport error that is unknown.
fn is_safe_to_retry(refusal: &Status) -> bool {
    refusal.code() == Code::Unavailable && refusal.source().is_none()
}

/// The number of voters, and the names of those that do not answer.
fn voters(joined: &Joined, role: &RoleView) -> (usize, Vec<MemberName>) {
    let seen = joined.latest_reports();
    let voters = role.voters.iter().filter_map(|id| role.members.get(id));
    let names: Vec<&MemberName> = voters.map(|peer| &peer.name).collect();
    let silent = names.iter().filter(|name| seen.report(name).is_none());
    (names.len(), silent.map(|name| (*name).clone()).collect())
}

/// The leader's heartbeats arrive, so the cluster has a quorum.
fn unreachable_message(Leader { name, address, .. }: &Leader) -> String {
    format!(
        "this member hears the Raft leader {name}, but cannot connect to it at {address}: open \
         that port, or run the command on {name}"
    )
}

/// Names the voters that have to come back.
fn no_quorum_message(voters: usize, silent: &[MemberName]) -> String {
    let names: Vec<&str> = silent.iter().map(MemberName::as_str).collect();
    if names.is_empty() {
        let text =
            "the members are reachable and are electing a Raft leader; try again in a moment";
        return format!("no quorum: {text}");
    }
    format!(
        "no quorum: {} {} unreachable (the cluster has {voters} voters); start enough members for \
         a majority, or fix the network",
        names.join(", "),
        if names.len() == 1 { "is" } else { "are" }
    )
}
