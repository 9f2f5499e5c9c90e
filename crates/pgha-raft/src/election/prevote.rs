//! PreVote (Raft thesis, 9.6): a candidate asks the others before it raises the term, so that a
//! member that was frozen or cut off does not depose a healthy leader when it comes back.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pgha_proto::{log_id_text, v1};
use tonic::Request;

use crate::clock;
use crate::core::leader_contact::LeaderPresence;
use crate::core::{Core, is_quorum, other_voters, term};
use crate::network::channels::{Probe, probe};
use crate::network::codec::log_id_from_proto;
use crate::types::log_id_to_proto;

/// How long an answer may take. The voter may check the leader's port before it answers.
const REPLY_TIMEOUT: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_millis(120);

/// The answers of the other voters.
#[derive(Debug)]
pub(crate) struct Tally {
    /// A quorum of every set of voters would vote for this member.
    pub granted: bool,
    /// The highest term in any answer.
    pub term_seen: u64,
}

/// Answers a candidate's PreVote.
pub(crate) async fn handle_request(core: &Core, request: &v1::PreVoteRequest) -> v1::PreVoteReply {
    let refusal = refusal(core, request).await;
    v1::PreVoteReply {
        granted: refusal.is_none(),
        term: term(&core.server_metrics().vote),
        reason: refusal.unwrap_or_default(),
        follows: false,
    }
}

async fn refusal(core: &Core, request: &v1::PreVoteRequest) -> Option<String> {
    if let Some(rest) = core.vote_hold_remaining(clock::now()) {
        return Some(format!(
            "no other member has confirmed its Raft store yet; it can vote in {rest:?} at the latest"
        ));
    }
    let mine = term(&core.server_metrics().vote);
    if request.term <= mine {
        return Some(format!(
            "term {} is not newer than term {mine}",
            request.term
        ));
    }
    // The write may be a vote, whose election a new one would abort.
    if core.is_writing(clock::now()) {
        return Some("it is waiting for a disk write".to_owned());
    }
    let last = core.store.log_bounds().1;
    if request.last_log.as_ref().map(log_id_from_proto) < last {
        return Some(format!(
            "the candidate's log ends at {}, behind this voter's at {}",
            log_id_text(request.last_log.as_ref()),
            log_id_text(last.as_ref().map(log_id_to_proto).as_ref()),
        ));
    }
    if !core.is_leader() {
        verify_leader_gone(core, request.gone_leader_raft_id).await;
    }
    match core.leader_presence(clock::now()) {
        LeaderPresence::Fresh(rest) if core.is_leader() => Some(format!(
            "this member is the Raft leader for at least another {rest:?}"
        )),
        LeaderPresence::Fresh(rest) => Some(format!(
            "the current Raft leader does not time out for another {rest:?}"
        )),
        LeaderPresence::Silent | LeaderPresence::Gone => None,
    }
}

/// Verifies a candidate's report that the leader has exited, by probing the leader's port.
async fn verify_leader_gone(core: &Core, leader: u64) {
    let contact = core.leader_contact.current();
    let known = match contact.at {
        Some(_) => contact.leader,
        None => core.server_metrics().current_leader,
    };
    if known == Some(leader) {
        probe_leader(core, leader).await;
    }
}

/// Connects to the leader's port. If the host refuses the connection, the leader's process has
/// exited.
pub(crate) async fn probe_leader(core: &Core, leader: u64) {
    let server = core.server_metrics();
    let Some(peer) = server.membership_config.membership().get_node(&leader) else {
        return;
    };
    let pace = core.transport.pace([leader], clock::now());
    if probe(&peer.address, pace.request_timeout(PROBE_TIMEOUT)).await == Probe::Gone {
        core.mark_gone(leader);
    }
}

/// Asks all voters whether they would vote for this member in `term`; returns as soon as the result
/// is certain.
pub(crate) async fn request_votes(core: &Core, term: u64, gone_leader: Option<u64>) -> Tally {
    let server = core.server_metrics();
    let membership = server.membership_config.membership();
    let voters = membership.get_joint_config();
    let mut granted = BTreeSet::from([core.my_id()]);
    let mut term_seen = 0;
    let pace = core.pace(clock::now());
    let deadline = pace.request_timeout(pace.request_timeout(REPLY_TIMEOUT));
    let mut answers: FuturesUnordered<_> = other_voters(membership, core.my_id())
        .into_iter()
        .map(|(id, peer)| {
            let last_log = core.store.log_bounds().1.as_ref().map(log_id_to_proto);
            async move {
                let (mut client, identity) = core.transport.client_for(id, &peer).ok()?;
                let mut request = Request::new(v1::PreVoteRequest {
                    identity: Some(identity),
                    term,
                    last_log,
                    gone_leader_raft_id: gone_leader.unwrap_or(0),
                    keepalive: None,
                });
                request.set_timeout(deadline);
                let answer = tokio::time::timeout(deadline, client.pre_vote(request)).await;
                let answer = answer
                    .inspect_err(|_| core.pings.trigger(id).notify_one())
                    .ok()?;
                let answer = answer.inspect_err(|status| core.transport.observe_refusal(status));
                Some((id, answer.ok()?.into_inner()))
            }
        })
        .collect();
    while !is_quorum(voters, &granted) {
        let Some(answer) = answers.next().await else {
            break;
        };
        let Some((id, reply)) = answer else {
            continue;
        };
        term_seen = term_seen.max(reply.term);
        if reply.granted {
            granted.insert(id);
        } else {
            tracing::debug!(voter = id, reason = %reply.reason, "Raft pre-vote was rejected");
        }
    }
    Tally {
        granted: is_quorum(voters, &granted),
        term_seen,
    }
}
