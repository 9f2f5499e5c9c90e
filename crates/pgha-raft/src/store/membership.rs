//! The membership according to the log, published before its entry can be acknowledged, and the
//! store's part of quorum recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::EntryPayload;
use pgha_core::command::Recover;
use pgha_core::{Command, Epoch, RaftId};
use pgha_proto::v1;
use tokio::sync::{oneshot, watch};

use crate::store::image::Image;
use crate::store::log::{Job, closed};
use crate::store::{Shared, SnapshotFile, Store, StoreError};
use crate::types::{
    Binding, Entry, LogId, Membership, Peer, Vote, entry_id, log_id_to_proto, members, voter_sets,
};

/// The effective membership: the newest in the log, committed or not (Raft paper, section 6).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogMembership {
    /// The entry that it comes from; `None` before the first one.
    pub log_id: Option<v1::LogId>,
    /// The voter sets: one, or two during joint consensus.
    pub voters: Vec<BTreeSet<RaftId>>,
    /// The voter sets of the previous membership, if the log still has it. Raft makes one change at
    /// a time, so that membership was committed before the latest one was written, even if this
    /// member has not applied it yet.
    pub previous_voters: Vec<BTreeSet<RaftId>>,
    /// All its members.
    pub members: BTreeMap<RaftId, Peer>,
}

/// A callback that receives each membership before any subscriber.
pub(super) type Observer = Box<dyn Fn(&LogMembership) + Send>;

impl Store {
    /// Subscribes to the effective membership. A change or its rollback is published before it is
    /// queued for the disk, and acknowledged only once durable. So subscribers can see a membership
    /// before any other member knows that this one has it, however slow this process is.
    pub fn membership(&self) -> watch::Receiver<Arc<LogMembership>> {
        self.shared().membership.subscribe()
    }

    /// Calls `watch` with the effective membership now, and with each later one before any other
    /// member can know that this one has it. `watch` runs under the store's lock and must not call
    /// the store.
    pub fn watch_membership(&self, watch: impl Fn(&LogMembership) + Send + 'static) {
        let mut shared = self.shared();
        watch(&shared.membership.borrow());
        shared.membership_watch = Some(Box::new(watch));
    }
}

impl Shared {
    /// Publishes the effective membership. Call it for each change of the log or snapshot, before
    /// queuing the change.
    pub(super) fn publish_membership(&self) {
        let new = effective(&self.image, self.snapshot.as_deref());
        if let Some(watch) = &self.membership_watch {
            watch(&new);
        }
        self.membership.send_if_modified(|published| {
            let is_changed = **published != new;
            if is_changed {
                *published = Arc::new(new);
            }
            is_changed
        });
    }
}

/// The membership according to the log or, if its entry is no longer in the log, to the snapshot.
pub(super) fn effective(image: &Image, snapshot: Option<&SnapshotFile>) -> LogMembership {
    let replaced = snapshot
        .map(|file| &file.meta.last_membership)
        .and_then(|stored| Some(((*stored.log_id())?, stored.membership())));
    let in_log = image
        .entries
        .values()
        .rev()
        .filter_map(|entry| match &entry.payload {
            EntryPayload::Membership(membership) => Some((entry.log_id, membership)),
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        })
        .take_while(|(id, _)| replaced.is_none_or(|(at, _)| id.index > at.index));
    let mut newest_first = in_log.chain(replaced);
    let Some((log_id, membership)) = newest_first.next() else {
        return LogMembership::default();
    };
    let previous: Option<(LogId, &Membership)> = newest_first.next();
    LogMembership {
        log_id: Some(log_id_to_proto(&log_id)),
        voters: voter_sets(membership),
        previous_voters: previous.map_or_else(Vec::new, |(_, membership)| voter_sets(membership)),
        members: members(membership),
    }
}

impl Store {
    /// Makes this member the only voter of the cluster's next generation; durable when it returns.
    /// Nothing is taken out of the log: all of it counts as committed. Two entries of a new term
    /// follow: the membership of `me` alone, and the `recover` command for the state machine. Both
    /// entries, the vote, the marks and the generation are one write, so that a crash leaves either
    /// the old store or the new one.
    ///
    /// Whatever the outcome, the store accepts no more writes: the running process belongs to the
    /// old generation, and must not acknowledge anything that the new one does not know of.
    pub(crate) async fn recover(
        &self,
        me: Peer,
        recover: impl FnOnce(Epoch) -> Recover,
    ) -> Result<Recover, StoreError> {
        let (done, result) = oneshot::channel();
        let command = {
            let mut shared = self.shared();
            // From here on any other write is refused.
            let Some(jobs) = shared.jobs.take() else {
                return Err(closed());
            };
            let head = &shared.image.head;
            let binding = head.binding.clone().ok_or(StoreError::Unbound)?;
            let raft_id = binding.raft_id.0;
            let term = head.vote.map_or(0, |vote| vote.leader_id.term) + 1;
            let index = head.last.map_or(0, |last| last.index + 1);
            let at = |index| entry_id(term, raft_id, index);
            let command = recover(head.adopted_epoch);
            let (generation, epoch) = (command.generation, command.epoch);
            let alone = Membership::from(BTreeMap::from([(raft_id, me)]));
            let entries = vec![
                Entry {
                    log_id: at(index),
                    payload: EntryPayload::Membership(alone),
                },
                Entry {
                    log_id: at(index + 1),
                    payload: EntryPayload::Normal(Command::Recover(command.clone())),
                },
            ];
            let changes = shared.image.append(entries)?;
            let head = &mut shared.image.head;
            head.vote = Some(Vote::new(term, raft_id));
            head.committed = head.last;
            head.adopted_epoch = head.adopted_epoch.max(epoch);
            head.binding = Some(Binding {
                generation,
                ..binding
            });
            let job = Job {
                changes,
                head: head.clone(),
                // The caller may have gone away.
                done: Some(Box::new(|outcome| drop(done.send(outcome)))),
            };
            // If the writer has exited, the job and its callback are dropped.
            let _ = jobs.send(job);
            command
        };
        result.await.map_or_else(
            |_| Err(closed()),
            |outcome| outcome.map(|()| command).map_err(StoreError::Failed),
        )
    }
}
