//! Joins or rejoins a running cluster through the addresses of some of its members (seeds).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use pgha_config::{MEMBERS_FILE, NAME_FILE, load_members};
use pgha_core::{ClusterId, ClusterState, Generation, Level, MemberName, RaftId, Reason, TooOld};
use pgha_data::write_atomically;
use pgha_proto::v1;
use pgha_raft::Store;

use super::Formation;
use super::wire::hello;
use crate::peers::{HELLO_TIMEOUT, PeerAddresses, Replies, ask_peers};

/// Timeout for the Raft leader to admit this member, excluding fsyncs.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(8);
/// About how many fsyncs an admission waits for. They are assumed to be as fast as this member's.
const FSYNCS_TO_ADMIT: u32 = 12;
const HOPS_MAX: u32 = 3;

impl Formation {
    /// The addresses to join through. Configured addresses have no member name yet and serve as
    /// their own. A member that was started alone and has lost its membership finds those that
    /// joined it in its saved member list.
    pub(super) fn seeds(&self) -> PeerAddresses {
        let given = self.config.join.iter().map(ToString::to_string);
        let given = given.map(|address| (MemberName(address.clone()), address));
        let was_alone = self.existing.is_marked && self.config.peers.is_empty();
        let saved = if was_alone {
            load_members(&self.config.data_dir)
        } else {
            BTreeMap::new()
        };
        saved.into_iter().chain(given).collect()
    }

    /// Requests admission once. Nothing changes in the cluster until it is granted.
    pub(super) async fn join(
        &self,
        seeds: &PeerAddresses,
        request: &v1::HelloRequest,
    ) -> anyhow::Result<()> {
        let replies = ask_peers(seeds, request, HELLO_TIMEOUT).await;
        let (seed, cluster_id) = self.find_cluster(&replies)?;
        let admitted = self.rejoin(&seeds[&seed], cluster_id, &replies).await;
        admitted.map_err(|error| refused(seed.as_str(), &error).into())
    }

    /// The single cluster found at the addresses, and the seed of a member that reaches a
    /// quorum.
    fn find_cluster(&self, replies: &Replies) -> anyhow::Result<(MemberName, ClusterId)> {
        let answers = replies.iter();
        let answers = answers.filter_map(|(seed, reply)| Some((seed, reply.as_ref()?)));
        let answers: Vec<_> = answers.map(|(seed, reply)| (seed, hello(reply))).collect();
        let listed = || {
            replies
                .keys()
                .map(MemberName::as_str)
                .collect::<Vec<_>>()
                .join(", ")
        };
        if answers.is_empty() {
            refuse!(PeerMissing, "no member is reachable at {}", listed());
        }
        if let Some((seed, other)) = answers
            .iter()
            .find(|(_, a)| a.cluster != self.config.cluster)
        {
            refuse!(
                ForeignCluster,
                "{seed} belongs to cluster {:?}, but this member is configured for {:?}: correct --cluster or --join",
                other.cluster,
                self.config.cluster
            );
        }
        for (_, answer) in &answers {
            let supported = answer.knows.check_member(&answer.name);
            supported.map_err(Refusal::from)?;
        }
        let members = answers
            .iter()
            .filter_map(|(seed, answer)| match &answer.storage_state {
                pgha_core::formation::StorageState::Member {
                    cluster_id,
                    confirmed,
                } => Some((*seed, cluster_id, *confirmed)),
                _ => None,
            });
        let members: Vec<_> = members.collect();
        let ids: BTreeSet<&ClusterId> = members.iter().map(|(_, id, _)| *id).collect();
        if ids.len() > 1 {
            refuse!(
                ForeignCluster,
                "the members at {} belong to different clusters",
                listed()
            );
        }
        let confirmed = members.iter().find(|(_, _, confirmed)| *confirmed);
        match (confirmed, members.first()) {
            (Some((seed, id, _)), _) => Ok(((*seed).clone(), (*id).clone())),
            (None, Some((seed, ..))) => {
                refuse!(
                    NoQuorum,
                    "the cluster at {seed} has no quorum: members cannot join until quorum is restored"
                );
            }
            (None, None) => {
                refuse!(Forming, "there is no cluster yet at {}", listed());
            }
        }
    }
}

fn refused(seed: &str, error: &anyhow::Error) -> Refusal {
    let refusal = error.downcast_ref::<Refusal>();
    let reason = refusal.map_or(Reason::Forming, |refusal| refusal.reason);
    let text = format!("could not join through {seed}: {error:#}");
    Refusal { reason, text }
}

/// Builds the admission request.
pub fn request(cluster_id: &ClusterId, member: &v1::FormMember) -> v1::RejoinRequest {
    v1::RejoinRequest {
        cluster_id: cluster_id.0.clone(),
        member: Some(member.clone()),
        knows_level: Level::KNOWN.0,
    }
}

/// Requests admission at `address`, following redirects to the Raft leader. Refuses admission to a
/// generation older than the latest that this member knows of.
pub async fn request_admission(
    address: &str,
    cluster_id: &ClusterId,
    known_generation: Generation,
    member: v1::FormMember,
    store: &Store,
) -> anyhow::Result<(RaftId, Generation)> {
    store.probe_fsync();
    let mut address = address.to_owned();
    for _ in 0..HOPS_MAX {
        let channel = pgha_runtime::net::channel(&address).context("invalid member address")?;
        let mut client = v1::member_client::MemberClient::new(channel);
        let request = client.rejoin(request(cluster_id, &member));
        let within = ADMIT_TIMEOUT + store.fsync_time().unwrap_or_default() * FSYNCS_TO_ADMIT;
        let reply = tokio::time::timeout(within, request).await??.into_inner();
        if reply.accepted && reply.generation < known_generation.0 {
            refuse!(
                RuledOut,
                "{address} is still at generation {}, but this member has seen generation {known_generation}",
                reply.generation
            );
        }
        if reply.accepted {
            return Ok((RaftId(reply.raft_id), Generation(reply.generation)));
        }
        if reply.leader_address.is_empty() || reply.leader_address == address {
            return Err(Refusal::from_reply(&reply));
        }
        address = reply.leader_address;
    }
    bail!("too many redirects: the Raft leader keeps changing")
}

/// Like `bail!`, but returns a [`Refusal`] with the given reason.
macro_rules! refuse {
    ($reason:ident, $($text:tt)*) => {
        return Err($crate::formation::join::Refusal::error(
            pgha_core::Reason::$reason,
            format!($($text)*),
        ))
    };
}
pub(crate) use refuse;

/// Why a member has not joined or been readmitted yet, if there is a [`Reason`] for it.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    pub reason: Reason,
    pub(super) text: String,
}

impl Refusal {
    pub fn error(reason: Reason, text: String) -> anyhow::Error {
        Self { reason, text }.into()
    }

    /// The refusal in another member's reply.
    pub fn from_reply(reply: &v1::RejoinReply) -> anyhow::Error {
        let text = reply.reason.clone();
        match Reason::ALL.iter().find(|r| r.code() == reply.reason_code) {
            Some(reason) => Self::error(*reason, text),
            None => anyhow!(text),
        }
    }
}

impl From<TooOld> for Refusal {
    fn from(too_old: TooOld) -> Self {
        Self {
            reason: Reason::VersionTooOld,
            text: too_old.to_string(),
        }
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBERS_FILE)
}

/// Saves this member's name for its next start. A recreated container has a different host name,
/// but its store makes it the same member.
pub fn save_name(data_dir: &Path, name: &MemberName) {
    let path = data_dir.join(NAME_FILE);
    if std::fs::read_to_string(&path).is_ok_and(|known| known == name.0) {
        return;
    }
    if let Err(error) = write_atomically(&path, name.0.as_bytes()) {
        tracing::warn!(%error, "could not save this member's name");
    }
}

/// Saves the addresses of the other members in `state`.
pub fn save_members(data_dir: &Path, me: &MemberName, state: &ClusterState) {
    let others = state.members.iter().filter(|(name, _)| *name != me);
    let others: BTreeMap<&MemberName, &String> =
        others.map(|(name, m)| (name, &m.addresses.raft)).collect();
    let text = serde_json::to_vec(&others).unwrap_or_default();
    if std::fs::read(path(data_dir)).is_ok_and(|known| known == text) {
        return;
    }
    if let Err(error) = write_atomically(&path(data_dir), &text) {
        tracing::warn!(%error, "could not save the other members' addresses");
    }
}
