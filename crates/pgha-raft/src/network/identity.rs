//! Checks who sent a message, and to whom (P9). An address may belong to another member by now, and
//! a message of another cluster, generation or store must not touch this member's Raft.

use pgha_core::{ClusterId, Generation, Level, RaftId, StoreId};
use pgha_proto::{FieldError, Parties, v1};
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::encoding::Outdated;
use crate::types::Binding;

/// Why a message is refused: it is meant for another member, or its sender is not the admitted one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The identity is missing or malformed.
    #[error(transparent)]
    Field(#[from] FieldError),
    /// The generations differ because of a quorum recovery.
    #[error("this member is at generation {mine}, but the sender is at generation {theirs}")]
    Generation {
        /// This member's generation.
        mine: Generation,
        /// The sender's generation.
        theirs: Generation,
    },
    /// The message is from another cluster or for another member or store, or the sender's store is
    /// not the one admitted under its Raft id.
    #[error("{0}")]
    Mismatch(String),
    /// A quorum recovery excluded the sender, yet it is in the same generation. It was recovered
    /// separately, so there are two clusters (split brain).
    #[error(
        "split brain: Raft id {0} was excluded by a quorum recovery but is active in the same \
         generation; it was recovered separately, so there are now two clusters"
    )]
    RuledOut(RaftId),
    /// The cluster's feature level is higher than this binary supports.
    #[error(transparent)]
    Outdated(#[from] Outdated),
}

/// The metadata key for the rejecting member's generation in a generation mismatch. The cluster ids
/// have already been found equal.
const GENERATION_KEY: &str = "pgha-generation";

impl From<IdentityError> for Status {
    fn from(error: IdentityError) -> Self {
        let text = error.to_string();
        match error {
            IdentityError::Field(_) => Self::invalid_argument(text),
            IdentityError::Generation { mine, .. } => {
                let mut status = Self::failed_precondition(text);
                status
                    .metadata_mut()
                    .insert(GENERATION_KEY, MetadataValue::from(mine.0));
                status
            }
            IdentityError::Mismatch(_)
            | IdentityError::Outdated(_)
            | IdentityError::RuledOut(_) => Self::failed_precondition(text),
        }
    }
}

/// Extracts the other member's generation from a generation mismatch error.
pub(crate) fn generation_of(refusal: &Status) -> Option<Generation> {
    let value = refusal.metadata().get(GENERATION_KEY)?;
    Some(Generation(value.to_str().ok()?.parse().ok()?))
}

/// The identity that this member puts on its messages.
#[derive(Clone, Debug)]
pub(crate) struct LocalIdentity {
    pub cluster_id: ClusterId,
    pub generation: Generation,
    pub raft_id: RaftId,
    pub store_id: StoreId,
}

impl LocalIdentity {
    pub(crate) fn new(binding: &Binding, store_id: StoreId) -> Self {
        Self {
            cluster_id: binding.cluster_id.clone(),
            generation: binding.generation,
            raft_id: binding.raft_id,
            store_id,
        }
    }

    /// The identity to put on a message.
    pub(crate) fn for_message_to(
        &self,
        to: RaftId,
        to_store: Option<StoreId>,
        level: Level,
    ) -> v1::Identity {
        v1::Identity::from(&Parties {
            cluster_id: self.cluster_id.clone(),
            generation: self.generation,
            from: self.raft_id,
            from_store: self.store_id.clone(),
            to,
            to_store,
            level,
        })
    }

    /// Checks the identity of a message against this member and the admitted peers. An unknown
    /// sender passes: the entry that it sends may be the one that admits it.
    pub(crate) fn check(
        &self,
        identity: Option<&v1::Identity>,
        admitted: impl FnOnce(RaftId) -> Option<StoreId>,
    ) -> Result<Parties, IdentityError> {
        let parties = Parties::try_from(identity)?;
        let mismatch = |why| Err(IdentityError::Mismatch(why));
        if parties.cluster_id != self.cluster_id {
            let (mine, theirs) = (&self.cluster_id, parties.cluster_id);
            return mismatch(format!(
                "the message is for cluster {theirs}, but this member belongs to cluster {mine}"
            ));
        }
        if parties.generation != self.generation {
            return Err(IdentityError::Generation {
                mine: self.generation,
                theirs: parties.generation,
            });
        }
        if parties.to != self.raft_id {
            let (mine, wanted) = (self.raft_id, parties.to);
            return mismatch(format!(
                "the message is for Raft id {wanted}, but this member has Raft id {mine}"
            ));
        }
        if let Some(wanted) = parties.to_store.as_ref().filter(|id| **id != self.store_id) {
            let mine = &self.store_id;
            return mismatch(format!(
                "the message is for store {wanted}, but this member has store {mine}"
            ));
        }
        match admitted(parties.from) {
            Some(admitted) if admitted != parties.from_store => {
                let (from, theirs) = (parties.from, parties.from_store);
                mismatch(format!(
                    "Raft id {from} was admitted with store {admitted}, but the message is from store {theirs}"
                ))
            }
            _ => Ok(parties),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn me() -> LocalIdentity {
        LocalIdentity {
            cluster_id: "c".into(),
            generation: Generation(1),
            raft_id: RaftId(1),
            store_id: "s1".into(),
        }
    }

    #[test]
    fn error_names_first_mismatch() {
        let good = v1::Identity {
            cluster_id: "c".into(),
            generation: 1,
            from_raft_id: 2,
            from_store_id: "s2".into(),
            to_raft_id: 1,
            to_store_id: "s1".into(),
            feature_level: 0,
        };
        let admitted = |_| Some(StoreId::from("s2"));
        let check = |identity: &v1::Identity| me().check(Some(identity), admitted);
        assert!(check(&good).is_ok());
        assert!(
            check(&v1::Identity {
                to_store_id: String::new(),
                ..good.clone()
            })
            .is_ok()
        );

        let text = |identity: v1::Identity| check(&identity).unwrap_err().to_string();
        let other = |change: fn(&mut v1::Identity)| {
            let mut identity = good.clone();
            change(&mut identity);
            text(identity)
        };
        assert!(other(|id| id.cluster_id = "d".into()).contains("cluster d"));
        assert!(other(|id| id.generation = 2).contains("the sender is at generation 2"));
        assert!(other(|id| id.to_raft_id = 3).contains("for Raft id 3"));
        assert!(other(|id| id.to_store_id = "s9".into()).contains("for store s9"));
        assert!(other(|id| id.from_store_id = "s8".into()).contains("from store s8"));
        assert!(other(|id| id.from_raft_id = 0).contains("from_raft_id"));
        assert!(me().check(None, admitted).is_err());
        // Not admitted yet.
        let unknown = v1::Identity {
            from_store_id: "new".into(),
            ..good
        };
        assert!(me().check(Some(&unknown), |_| None).is_ok());
    }
}
