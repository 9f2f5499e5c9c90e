//! Converts between openraft's types and the wire messages. These are not serialised structs,
//! because members of different versions communicate during a rollout.

use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use pgha_core::Command;
use pgha_proto::{FieldError, missing, raft_id, v1};
use tonic::{Status, Streaming};

use crate::encoding;
use crate::types::{
    Entry, LogId, Membership, Peer, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, Vote,
    entry_id, log_id_to_proto,
};

pub(crate) type AppendRequest = AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResponse = AppendResult<TypeConfig>;

pub(crate) fn log_id_from_proto(id: &v1::LogId) -> LogId {
    entry_id(id.term, id.leader_raft_id, id.index)
}

pub(crate) fn vote_to_proto(vote: &Vote) -> v1::Vote {
    v1::Vote {
        term: vote.leader_id.term,
        raft_id: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_proto(
    field: &'static str,
    vote: Option<&v1::Vote>,
) -> Result<Vote, FieldError> {
    let vote = vote.ok_or_else(|| missing(field))?;
    let mut result = Vote::new(vote.term, vote.raft_id);
    result.committed = vote.committed;
    Ok(result)
}

pub(crate) fn membership_to_proto(membership: &Membership) -> v1::Membership {
    v1::Membership {
        voters: membership
            .get_joint_config()
            .iter()
            .map(|set| v1::VoterSet {
                raft_ids: set.iter().copied().collect(),
            })
            .collect(),
        members: membership
            .nodes()
            .map(|(&raft_id, peer)| v1::RaftMember {
                raft_id,
                name: peer.name.0.clone(),
                store_id: peer.store_id.0.clone(),
                address: peer.address.clone(),
            })
            .collect(),
    }
}

pub(crate) fn membership_from_proto(membership: &v1::Membership) -> Result<Membership, FieldError> {
    let mut nodes = std::collections::BTreeMap::new();
    for member in &membership.members {
        let id = raft_id("membership.members.raft_id", member.raft_id)?;
        nodes.insert(
            id.0,
            Peer {
                name: member.name.as_str().into(),
                store_id: member.store_id.as_str().into(),
                address: member.address.clone(),
            },
        );
    }
    let sets: Vec<std::collections::BTreeSet<u64>> = membership
        .voters
        .iter()
        .map(|set| set.raft_ids.iter().copied().collect())
        .collect();
    Membership::new(sets, nodes).map_err(|error| FieldError {
        field: "membership.voters",
        value: error.to_string(),
        expected: "only voters that are members",
    })
}

pub(crate) fn entry_to_proto(entry: &Entry) -> Result<v1::Entry, serde_json::Error> {
    let payload = match &entry.payload {
        EntryPayload::Blank => v1::entry::Payload::Blank(v1::Blank {}),
        EntryPayload::Normal(command) => {
            v1::entry::Payload::CommandJson(serde_json::to_vec(command)?)
        }
        EntryPayload::Membership(membership) => {
            v1::entry::Payload::Membership(membership_to_proto(membership))
        }
    };
    Ok(v1::Entry {
        log_id: Some(log_id_to_proto(&entry.log_id)),
        payload: Some(payload),
    })
}

pub(crate) fn entry_from_proto(entry: &v1::Entry) -> Result<Entry, FieldError> {
    let log_id = entry.log_id.as_ref();
    let payload = entry.payload.as_ref();
    Ok(Entry {
        log_id: log_id_from_proto(log_id.ok_or_else(|| missing("entries.log_id"))?),
        payload: match payload.ok_or_else(|| missing("entries.payload"))? {
            v1::entry::Payload::Blank(v1::Blank {}) => EntryPayload::Blank,
            v1::entry::Payload::CommandJson(json) => EntryPayload::Normal(command(json)?),
            v1::entry::Payload::Membership(membership) => {
                EntryPayload::Membership(membership_from_proto(membership)?)
            }
        },
    })
}

fn command(json: &[u8]) -> Result<Command, FieldError> {
    serde_json::from_slice(json).map_err(|error| FieldError {
        field: "entries.command_json",
        value: format!("unparsable ({error})"),
        expected: "a command that this version supports",
    })
}

pub(crate) fn append_to_proto(
    identity: v1::Identity,
    request: &AppendRequest,
) -> Result<v1::AppendRequest, serde_json::Error> {
    Ok(v1::AppendRequest {
        identity: Some(identity),
        vote: Some(vote_to_proto(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_proto),
        entries: request
            .entries
            .iter()
            .map(entry_to_proto)
            .collect::<Result<_, _>>()?,
        committed: request.leader_commit.as_ref().map(log_id_to_proto),
    })
}

/// Refuses entries with a gap, as openraft asserts that there is none.
pub(crate) fn append_from_proto(request: &v1::AppendRequest) -> Result<AppendRequest, FieldError> {
    let prev_log_id = request.previous.as_ref().map(log_id_from_proto);
    let entries: Vec<Entry> = request
        .entries
        .iter()
        .map(entry_from_proto)
        .collect::<Result<_, _>>()?;
    let mut before = prev_log_id.map(|previous| previous.index);
    for entry in &entries {
        let next = before.map_or(Some(0), |before| before.checked_add(1));
        if next != Some(entry.log_id.index) {
            return Err(FieldError {
                field: "entries",
                value: entry.log_id.to_string(),
                expected: "consecutive entries after `previous`",
            });
        }
        before = next;
    }
    let vote = vote_from_proto("vote", request.vote.as_ref())?;
    // A deposed leader may already have its successor's entries in its log, and still send them.
    // Under its own vote they would count as committed by it.
    let mut newest = prev_log_id.map(|previous| previous.leader_id);
    for entry in &entries {
        let by = Some(entry.log_id.leader_id);
        if by < newest || by > Some(vote.leader_id) {
            return Err(FieldError {
                field: "entries",
                value: entry.log_id.to_string(),
                expected: "entries from the sending leader or earlier leaders, in order",
            });
        }
        newest = by;
    }
    Ok(AppendRequest {
        vote,
        prev_log_id,
        entries,
        leader_commit: request.committed.as_ref().map(log_id_from_proto),
    })
}

/// `last` is the end of the request.
pub(crate) fn append_reply_to_proto(
    response: &AppendResponse,
    last: Option<LogId>,
) -> v1::AppendReply {
    use v1::append_reply::{Conflict, Outcome, Success};
    let outcome = match response {
        Ok(matching) if *matching == last => Outcome::Success(Success {}),
        Ok(Some(matching)) => Outcome::PartialSuccess(log_id_to_proto(matching)),
        Ok(None) | Err(AppendError::Conflict { .. }) => Outcome::Conflict(Conflict {}),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_proto(vote)),
    };
    v1::AppendReply {
        outcome: Some(outcome),
    }
}

pub(crate) fn append_reply_from_proto(
    reply: &v1::AppendReply,
    request: &AppendRequest,
) -> Result<AppendResponse, FieldError> {
    use v1::append_reply::Outcome;
    let outcome = reply.outcome.as_ref().ok_or_else(|| missing("outcome"))?;
    Ok(match outcome {
        Outcome::Success(_) => Ok(request.last_log_id()),
        Outcome::PartialSuccess(id) => Ok(Some(log_id_from_proto(id))),
        Outcome::Conflict(_) => Err(AppendError::Conflict {
            log_id: request.prev_log_id.ok_or_else(|| missing("previous"))?,
            hint: None,
        }),
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_proto(
            "higher_vote",
            Some(vote),
        )?)),
    })
}

pub(crate) fn vote_request_from_proto(
    request: &v1::VoteRequest,
) -> Result<VoteRequest<TypeConfig>, FieldError> {
    Ok(VoteRequest::new(
        vote_from_proto("vote", request.vote.as_ref())?,
        request.last_log.as_ref().map(log_id_from_proto),
    ))
}

pub(crate) fn vote_reply_to_proto(response: &VoteResponse<TypeConfig>) -> v1::VoteReply {
    v1::VoteReply {
        vote: Some(vote_to_proto(&response.vote)),
        granted: response.vote_granted,
        last_log: response.last_log_id.as_ref().map(log_id_to_proto),
    }
}

pub(crate) fn vote_reply_from_proto(
    reply: &v1::VoteReply,
) -> Result<VoteResponse<TypeConfig>, FieldError> {
    Ok(VoteResponse {
        vote: vote_from_proto("vote", reply.vote.as_ref())?,
        vote_granted: reply.granted,
        last_log_id: reply.last_log.as_ref().map(log_id_from_proto),
    })
}

pub(crate) fn snapshot_head_to_proto(meta: &SnapshotMeta, state: &[u8]) -> v1::SnapshotHead {
    v1::SnapshotHead {
        snapshot_id: String::new(),
        last_log: meta.last_log_id.as_ref().map(log_id_to_proto),
        membership_log: meta.last_membership.log_id().as_ref().map(log_id_to_proto),
        membership: Some(membership_to_proto(meta.last_membership.membership())),
        size_bytes: state.len() as u64,
        crc32: crc32fast::hash(state),
    }
}

pub(crate) fn snapshot_meta_from_proto(
    head: &v1::SnapshotHead,
) -> Result<SnapshotMeta, FieldError> {
    let membership = head.membership.as_ref();
    Ok(SnapshotMeta {
        last_log_id: head.last_log.as_ref().map(log_id_from_proto),
        last_membership: StoredMembership::new(
            head.membership_log.as_ref().map(log_id_from_proto),
            membership_from_proto(membership.ok_or_else(|| missing("head.membership"))?)?,
        ),
    })
}

#[cfg(test)]
mod tests;

const CHUNK_BYTES: usize = 256 * 1024;
/// The replicated state takes kilobytes; a larger snapshot than this is not valid.
pub(crate) const STATE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The chunks of a snapshot; the first one carries its head, even where there is no data.
pub(crate) fn chunks(
    identity: v1::Identity,
    vote: &Vote,
    snapshot: &Snapshot,
) -> Vec<v1::SnapshotChunk> {
    let state = &snapshot.snapshot;
    let head = snapshot_head_to_proto(&snapshot.meta, state);
    let mut chunks = vec![v1::SnapshotChunk {
        identity: Some(identity),
        vote: Some(vote_to_proto(vote)),
        head: Some(head),
        data: Vec::new(),
    }];
    chunks.extend(state.chunks(CHUNK_BYTES).map(|data| v1::SnapshotChunk {
        data: data.to_vec(),
        ..v1::SnapshotChunk::default()
    }));
    chunks
}

pub(crate) fn invalid(error: FieldError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Reads the chunks after the first one. Calls `on_chunk` for each, because every chunk shows that
/// the leader is alive.
pub(crate) async fn receive_snapshot(
    first: &v1::SnapshotChunk,
    stream: &mut Streaming<v1::SnapshotChunk>,
    on_chunk: impl Fn(),
) -> Result<Snapshot, Status> {
    let head = first
        .head
        .as_ref()
        .ok_or_else(|| invalid(missing("head")))?;
    let meta = snapshot_meta_from_proto(head).map_err(invalid)?;
    if head.size_bytes > STATE_BYTES_MAX {
        return Err(Status::resource_exhausted(format!(
            "the snapshot is too large: {} bytes, maximum {STATE_BYTES_MAX}",
            head.size_bytes
        )));
    }
    let mut state = first.data.clone();
    while let Some(chunk) = stream.message().await? {
        on_chunk();
        state.extend(chunk.data);
        if state.len() as u64 > head.size_bytes {
            break;
        }
    }
    let (size, crc) = (state.len() as u64, crc32fast::hash(&state));
    if (size, crc) != (head.size_bytes, head.crc32) {
        return Err(Status::data_loss(format!(
            "received a snapshot of {size} bytes with checksum {crc:08x}, expected {} bytes with checksum {:08x}",
            head.size_bytes, head.crc32
        )));
    }
    // Reject the snapshot here: openraft would stop a member that cannot install a snapshot it has
    // accepted, and the restarted process would receive the same one.
    if let Err(error) = encoding::decode(&state) {
        return Err(Status::failed_precondition(format!(
            "the snapshot is from a newer version of pgha than this member runs: {error}"
        )));
    }
    Ok(Snapshot {
        meta,
        snapshot: state,
    })
}
