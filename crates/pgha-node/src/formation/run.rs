//! The formation loop: polls the peers and takes the next step until this member belongs to a
//! cluster.

use std::time::Duration;

use anyhow::Context as _;
use pgha_core::formation::{FormationStep, StorageState, next};
use pgha_core::{Generation, RaftId, Reason};
use pgha_proto::v1;
use pgha_runtime::restart;
use tokio::sync::watch;

use super::Formation;
use super::discover::Discovery;
use super::join::Refusal;
use super::wire::hello;
use crate::access::require_secret;
use crate::peers::{HELLO_TIMEOUT, PeerAddresses, ask_peers};
use crate::store_rollback::StoreRollback;

const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Fits within the startup wait, during which a member grants nothing. A peer that is silent now
/// reports when it returns.
pub(super) const RESUME_HELLO_TIMEOUT: Duration = Duration::from_millis(600);

/// The result of formation.
pub enum Outcome {
    /// Run as the member that the store is bound to.
    Member(MemberStartup),
    /// The store is unusable: the cluster has advanced to this generation.
    Superseded(Generation),
    /// The store is unusable: it is an old copy.
    RolledBack(StoreRollback),
    /// The store is unusable: the member was removed from the cluster.
    Removed(RaftId),
    /// The store is unusable: it was lost once, and the member has since rejoined under another
    /// Raft id.
    Replaced {
        /// The Raft id in the store.
        was: RaftId,
        /// The present Raft id of the member.
        by: RaftId,
    },
}

/// How a member starts after formation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberStartup {
    /// Whether this member initialises the Raft group.
    pub initialize: bool,
    /// Whether the store may be an old copy, because no member that would know has answered.
    pub in_doubt: bool,
    /// Whether a member that knows this one's current Raft id has answered.
    pub is_known: bool,
}

impl Formation {
    /// Runs until this member belongs to a cluster.
    pub async fn run(&self, waiting: &watch::Sender<(Reason, String)>) -> anyhow::Result<Outcome> {
        if self.store.has_committed() {
            let outcome = self.judge_store(&self.await_supported_members(waiting).await);
            self.started
                .send_replace(matches!(outcome, Outcome::Member(_)));
            return Ok(outcome);
        }
        if self.storage_state(false) == StorageState::Lost {
            let store = self.config.data_dir.join("raft");
            tracing::warn!(
                "the Raft store {} is new, but the data directory belongs to an existing member: \
                 the store was deleted or is on a different disk; rejoining the cluster with a \
                 new Raft id",
                store.display()
            );
        }
        loop {
            match self.step().await {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {}
                Err(error) => self.wait(waiting, error.downcast()?).await,
            }
        }
    }

    /// Polls once and takes the next step. Returns the outcome once it is known, or a [`Refusal`]
    /// describing what this member waits for.
    async fn step(&self) -> anyhow::Result<Option<Outcome>> {
        let me = self.own_hello();
        let request = self.hello_request(None);
        let mut seeds = self.seeds();
        let is_bound = self.store.binding().is_some();
        if let Some(name) = self.config.discover.as_ref().filter(|_| !is_bound) {
            match self.discover(&name.to_string(), &request).await? {
                Discovery::Seeds(found) => seeds.extend(found),
                Discovery::Members(found) if found != me.peers => {
                    // Advertise this list to the others before asking any of them to form a
                    // cluster.
                    *self.discovered.lock() = found;
                    return Ok(None);
                }
                Discovery::Members(_) => {}
            }
        }
        if !seeds.is_empty() {
            if !is_bound {
                self.join(&seeds, &request).await?;
            }
            self.adopt_or_reject_data(&seeds).await?;
            // The Raft leader sends the log to an admitted member.
            return Ok(Some(self.mark_started(MemberStartup::default())));
        }
        // Query this member's own address too: it may reach another member.
        let mut replies = ask_peers(&me.peers, &request, HELLO_TIMEOUT).await;
        if let Some(proof) = self.detect_rollback(replies.values().flatten()) {
            return Ok(Some(Outcome::RolledBack(proof)));
        }
        let own = replies.remove(&me.name).flatten().as_ref().map(hello);
        let answers = replies
            .iter()
            .map(|(name, reply)| (name.clone(), reply.as_ref().map(hello)));
        match next(&me, own.as_ref(), &answers.collect()) {
            // The next process inspects the data directory again.
            FormationStep::Wait(Reason::SystemIdentifiersDiffer, _)
                if self.existing.was_moved() =>
            {
                restart::reexec()
            }
            FormationStep::Wait(reason, text) => Err(Refusal::error(reason, text)),
            FormationStep::Form {
                cluster_id,
                adopted,
            } => {
                let formed = self.form(cluster_id, adopted.as_ref(), &replies).await;
                formed.map_err(|error| Refusal::error(Reason::Forming, format!("{error:#}")))?;
                Ok(None)
            }
            FormationStep::Start { initialize } => {
                self.adopt_or_reject_data(&me.peers).await?;
                Ok(Some(self.mark_started(MemberStartup {
                    initialize,
                    in_doubt: false,
                    is_known: true,
                })))
            }
            FormationStep::Rejoin { via, cluster_id } => {
                let address = me
                    .peers
                    .get(&via)
                    .context("cannot rejoin through a member that is not in the peer list")?;
                if let Err(error) = self.rejoin(address, cluster_id, &replies).await {
                    let refusal = error.downcast_ref::<Refusal>();
                    let reason = match refusal.map(|refusal| refusal.reason) {
                        // The peer list points to a cluster that this member was never meant for.
                        Some(Reason::NotAdmitted) => Reason::ForeignCluster,
                        Some(reason) => reason,
                        None => Reason::StoreDamaged,
                    };
                    let text = format!("could not rejoin through {via}: {error:#}");
                    return Err(Refusal::error(reason, text));
                }
                // The next poll finds the cluster that this member is bound to, and compares its
                // data.
                let has_data = self.existing.found.is_some();
                Ok((!has_data).then(|| self.mark_started(MemberStartup::default())))
            }
            FormationStep::Unbind => {
                tracing::warn!("the previous attempt to form the cluster was lost: starting over");
                self.store.unbind().await?;
                if self.existing.is_rejected() {
                    // The next process inspects this member's data again.
                    restart::reexec();
                }
                Ok(None)
            }
        }
    }

    /// From now on Raft may run, and this member accepts no request to form a cluster.
    fn mark_started(&self, startup: MemberStartup) -> Outcome {
        self.started.send_replace(true);
        Outcome::Member(startup)
    }

    async fn wait(&self, waiting: &watch::Sender<(Reason, String)>, refusal: Refusal) {
        let Refusal { reason, mut text } = refusal;
        for address in self.own_hello().peers.values().chain(self.seeds().values()) {
            if let Some(why) = require_secret::last_auth_error(address) {
                text = format!("{text}; {address}: {why}");
            }
        }
        waiting.send_if_modified(|current| {
            let now = (reason, text);
            let changed = *current != now;
            if changed {
                tracing::info!(%reason, text = now.1, "waiting: {}", reason.sentence());
                *current = now;
            }
            changed
        });
        let _ = tokio::time::timeout(POLL_INTERVAL, self.bound.notified()).await;
    }

    /// Returns the members' replies once none runs a binary that is too old, and this one is no copy.
    /// Raft must not start before: this member could raise the feature level, which would stop the old members.
    async fn await_supported_members(
        &self,
        waiting: &watch::Sender<(Reason, String)>,
    ) -> Vec<v1::HelloReply> {
        loop {
            let (replies, original) = tokio::join!(self.ask_members(), self.find_original());
            if let Some(refusal) = original {
                self.wait(waiting, refusal).await;
                continue;
            }
            let mut members = replies.iter().map(hello);
            match members.try_for_each(|member| member.knows.check_member(&member.name)) {
                Ok(()) => return replies,
                Err(too_old) => self.wait(waiting, too_old.into()).await,
            }
        }
    }

    /// Asks the other members whether this member can resume with its store.
    pub async fn resume(&self) -> Outcome {
        self.judge_store(&self.ask_members().await)
    }

    /// The replies of the other members of the cluster that the store is bound to.
    async fn ask_members(&self) -> Vec<v1::HelloReply> {
        let Some(binding) = self.store.binding() else {
            return Vec::new();
        };
        let mut others: PeerAddresses = binding
            .members
            .iter()
            .map(|member| (member.name.clone(), member.address.clone()))
            .collect();
        // Members that joined later appear only in the log.
        let known = self.store.membership().borrow().clone();
        let known = known.members.values().cloned();
        others.extend(known.map(|peer| (peer.name, peer.address)));
        // This member's own peer list is the most likely to have current addresses.
        others.extend(self.peers());
        others.extend(self.all_seeds().await);
        others.remove(&self.config.name);
        let request = v1::HelloRequest {
            from_name: self.config.name.0.clone(),
            from_store_id: self.store.store_id().0,
            ..v1::HelloRequest::default()
        };
        let replies = ask_peers(&others, &request, RESUME_HELLO_TIMEOUT).await;
        replies
            .into_values()
            .flatten()
            .filter(|reply| reply.cluster_id == binding.cluster_id.0)
            .collect()
    }

    /// A peer's reply invalidates the store if it shows a later generation, a later Raft id for
    /// this member, or a later state of the same store, whose grants and votes the restored copy
    /// lacks.
    fn judge_store(&self, replies: &[v1::HelloReply]) -> Outcome {
        let Some(binding) = self.store.binding() else {
            return Outcome::Member(MemberStartup::default());
        };
        let newest = replies
            .iter()
            .map(|reply| Generation(reply.generation))
            .max();
        if let Some(newer) = newest.filter(|newest| *newest > binding.generation) {
            return Outcome::Superseded(newer);
        }
        // Raft ids assigned in another generation are meaningless in this one.
        let same = |reply: &&v1::HelloReply| reply.generation == binding.generation.0;
        let known = replies.iter().filter(same);
        let by = known.map(|reply| RaftId(reply.your_raft_id)).max();
        if let Some(by) = by.filter(|by| *by > binding.raft_id) {
            let was = binding.raft_id;
            return Outcome::Replaced { was, by };
        }
        let removed = replies.iter().map(|reply| reply.your_removed_raft_id);
        if removed
            .max()
            .is_some_and(|removed| removed >= binding.raft_id.0)
        {
            return Outcome::Removed(binding.raft_id);
        }
        if let Some(proof) = self.detect_rollback(replies) {
            return Outcome::RolledBack(proof);
        }
        Outcome::Member(MemberStartup {
            initialize: false,
            // With no replies, this member's own network may not be up yet. Members that remember a
            // later state prove the rollback once they reach this one.
            in_doubt: replies.is_empty(),
            // A member that is itself still starting replies without this id.
            is_known: replies.iter().any(|reply| reply.your_raft_id != 0),
        })
    }

    /// Whether another member remembers a later state of this store. Nothing is written to the
    /// store meanwhile.
    pub(super) fn detect_rollback<'a>(
        &self,
        replies: impl IntoIterator<Item = &'a v1::HelloReply>,
    ) -> Option<StoreRollback> {
        let reported = replies.into_iter().map(|reply| reply.your_store_sequence);
        let (reported, actual) = (reported.max()?, self.store.sequence());
        (reported > actual).then_some(StoreRollback { reported, actual })
    }
}
