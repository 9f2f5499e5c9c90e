//! Finds the Raft leader, and repeats a request while the leadership moves.

use std::error::Error;
use std::time::Duration;

use pgha_core::MemberName;
use pgha_guard::clock;
use pgha_raft::RoleView;
use tonic::{Code, Status};

use crate::context::{Joined, Node, OtherMember};
use crate::rpc::{Answer, RefusalCode, Refused};

/// A Raft election finishes within this time.
const LEADER_MAX: Duration = Duration::from_secs(3);

/// With all voters reachable a leader does get elected, but busy hosts may need several rounds.
/// `pgha-ctl` waits for 10 s.
const ELECTIONS_MAX: Duration = Duration::from_secs(7);

const LEADER_PAUSE: Duration = Duration::from_millis(100);

/// Maximum attempts of a change while the Raft leadership keeps moving.
const LEADS_MAX: u32 = 5;

impl Node {
    /// The Raft leader, or `None` if this member is the leader. Waits for an election, for
    /// [`LEADER_MAX`] at the most, or [`ELECTIONS_MAX`] while all voters answer, and fails without
    /// a quorum.
    pub async fn leader(&self) -> Result<Option<OtherMember>, Status> {
        let joined = self.require_joined()?;
        let began = clock::now();
        loop {
            let role = joined.raft.role().borrow().clone();
            if role.is_leader && role.quorum_fresh {
                return Ok(None);
            }
            let leader = joined.raft.leader();
            let leader = leader.filter(|_| role.quorum_fresh && !role.is_leader);
            if let Some(leader) = leader
                && let Some(channel) = joined.connect(leader.raft_id, &leader.address).await
            {
                let peer = role.members.get(&leader.raft_id);
                let store_id = peer.map(|peer| peer.store_id.clone());
                return Ok(Some(OtherMember {
                    channel,
                    identity: joined.raft.identity_to(leader.raft_id, store_id),
                }));
            }
            let now = clock::now();
            if now >= began + LEADER_MAX {
                let (voters, silent) = voters(joined, &role);
                if !silent.is_empty() || now >= began + ELECTIONS_MAX {
                    let text = without_quorum(voters, &silent);
                    return Err(Refused::because(RefusalCode::NoQuorum, text).into());
                }
            }
            tokio::time::sleep(LEADER_PAUSE).await;
        }
    }
}

/// Runs a change on the current Raft leader, and retries if the leadership moved before anything
/// was proposed.
pub async fn with_leader<T, F: Future<Output = Answer<T>>>(attempt: impl Fn() -> F) -> Answer<T> {
    let mut tries = 1;
    loop {
        match attempt().await {
            Err(refusal) if tries < LEADS_MAX && is_not_ordered(&refusal) => {
                tries += 1;
                tokio::time::sleep(LEADER_PAUSE).await;
            }
            // The client would mistake a transport error for a refusal by this member.
            Err(refusal) if refusal.source().is_some() => {
                let why = refusal.message();
                let text =
                    format!("the Raft leader did not answer, and may carry this out yet: {why}");
                return Err(Status::unknown(text));
            }
            outcome => return outcome,
        }
    }
}

/// Whether a member answered that it proposed nothing. After a transport error that is unknown.
fn is_not_ordered(refusal: &Status) -> bool {
    refusal.code() == Code::Unavailable && refusal.source().is_none()
}

/// The number of voters, and the names of those that do not answer.
fn voters(joined: &Joined, role: &RoleView) -> (usize, Vec<MemberName>) {
    let seen = joined.latest();
    let voters = role.voters.iter().filter_map(|id| role.members.get(id));
    let names: Vec<&MemberName> = voters.map(|peer| &peer.name).collect();
    let silent = names.iter().filter(|name| seen.report(name).is_none());
    (names.len(), silent.map(|name| (*name).clone()).collect())
}

/// Names the voters that have to come back.
fn without_quorum(voters: usize, silent: &[MemberName]) -> String {
    let names: Vec<&str> = silent.iter().map(MemberName::as_str).collect();
    if names.is_empty() {
        let text = "the members answer and elect a Raft leader: try again in a moment";
        return format!("no quorum: {text}");
    }
    format!(
        "no quorum: of {voters} voting members {} {} not answer; start enough of them, or mend the network",
        names.join(", "),
        if names.len() == 1 { "does" } else { "do" }
    )
}
