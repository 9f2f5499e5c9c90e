//! The voter's side: which holder it supports, and until when.

use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::lease::LeaseTiming;
use crate::{Epoch, Lsn, Mono, Nonce};

mod rebased;
mod renewal;

#[cfg(test)]
mod tests;

pub use renewal::{Answer, EPOCH_JUMP_MAX, Renewal, RenewalRefusal, is_plausible};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Promise {
    epoch: Epoch,
    nonce: Nonce,
    until: Mono,
    /// When the holder counts as silent, unless it renews again. Counted by the lease time in its
    /// renewal, as the holder may not have applied a new one yet.
    silent_at: Mono,
    /// Whether the holder had its lease when it sent its last renewal.
    held: bool,
    release_hash: ReleaseHash,
}

/// One voter's promises. `M` names an effective membership (its log id).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Grantor<M> {
    adopted: Epoch,
    promise: Option<Promise>,
    /// The highest epoch that was released here, and the hash of its secret. A late renewal of that
    /// epoch is refused as dead.
    released: Option<(Epoch, ReleaseHash)>,
    started: Mono,
    quiet_until: Mono,
    /// When this process started, or the membership last changed.
    quiet_from: Mono,
    caught_up: bool,
    membership: Option<M>,
    /// Whether this member has applied everything that the log has before the effective membership,
    /// including its epochs.
    settled: bool,
    /// The newest epoch of which a renewal arrived, and the highest flush position that its holder
    /// reported.
    reported: Option<(Epoch, Lsn)>,
    /// For epochs up to this one, the voter may have forgotten what their holders reported, unless
    /// [`Self::reported`] is about them: they were adopted before the start, or named before the
    /// last change of the membership.
    forgotten_up_to: Epoch,
    /// The newest epoch for which the log named a primary, and since when its silence counts if no
    /// renewal of it arrives.
    epoch_known: Option<(Epoch, Mono)>,
}

impl<M: PartialEq + Clone> Grantor<M> {
    /// A voter that has just started has forgotten its promises, so it makes none until the longest
    /// of them has lapsed. How long that may take is certain only once it has caught up. `reported`
    /// is what holders had reported to the process before, as far as it reached the disk;
    /// `membership` is the one on disk.
    pub fn started(
        adopted: Epoch,
        reported: Option<(Epoch, Lsn)>,
        membership: Option<M>,
        now: Mono,
        wait: Duration,
    ) -> Self {
        Self {
            adopted,
            promise: None,
            released: None,
            started: now,
            quiet_until: now + wait,
            quiet_from: now,
            caught_up: false,
            membership,
            settled: false,
            reported,
            forgotten_up_to: adopted,
            epoch_known: None,
        }
    }

    /// The highest epoch that this voter has on disk.
    pub const fn adopted(&self) -> Epoch {
        self.adopted
    }

    /// Records that `epoch` is on disk.
    pub fn adopt(&mut self, epoch: Epoch) {
        self.adopted = self.adopted.max(epoch);
    }

    /// This member has applied everything up to the commit index that a current Raft leader
    /// reported. `wait` is how long the settings that it has now make a voter wait after a start.
    /// The settings from its start may be older than a longer lease, under which it made promises
    /// that it has forgotten.
    pub fn set_caught_up(&mut self, wait: Duration) {
        if !self.caught_up {
            self.caught_up = true;
            self.quiet_until = self.quiet_until.max(self.started + wait);
        }
    }

    /// The effective membership is now `membership`. A change of membership, like a start, makes
    /// this voter wait: for `wait` it grants only to the holder that it supports already. So does
    /// the first membership, with which it becomes a voter: the process may have run for long
    /// before that, and knows of no promise that the other voters still keep.
    pub fn set_membership(&mut self, membership: M, now: Mono, wait: Duration) {
        if self.membership.as_ref() == Some(&membership) {
            return;
        }
        self.quiet_until = self.quiet_until.max(now + wait);
        self.quiet_from = now;
        self.forgotten_up_to = self.highest_known_epoch();
        self.settled = false;
        self.membership = Some(membership);
    }

    /// This member has applied everything before the effective membership, and the newest epoch in
    /// that is `epoch`. The holder of an epoch that the log names before the membership may have
    /// had its lease without this voter's grant. So it proves nothing that this voter has no report
    /// of such an epoch.
    pub fn set_settled(&mut self, epoch: Epoch) {
        if !self.settled {
            self.settled = true;
            self.forgotten_up_to = self.forgotten_up_to.max(epoch);
        }
    }

    /// The log named a primary for this epoch: from now on the silence of its holder counts.
    pub fn record_named_epoch(&mut self, epoch: Epoch, now: Mono) {
        if self.epoch_known.is_none_or(|(known, _)| known < epoch) {
            self.epoch_known = Some((epoch, now));
        }
    }

    /// Answers a renewal received at `now`.
    pub fn renew(&mut self, now: Mono, renewal: &Renewal<M>) -> Answer {
        let newest = renewal.epoch.max(renewal.adopted);
        if !is_plausible(newest, self.highest_known_epoch()) {
            return Answer::Refused(RenewalRefusal::Unbelievable);
        }
        if newest > self.adopted {
            return Answer::AdoptFirst(newest);
        }
        self.record_flush_lsn(renewal);
        match self.refusal(now, renewal) {
            Some(refusal) => {
                self.record_return(now, renewal);
                Answer::Refused(refusal)
            }
            None => {
                self.promise(now, renewal);
                Answer::Granted
            }
        }
    }

    fn refusal(&self, now: Mono, renewal: &Renewal<M>) -> Option<RenewalRefusal> {
        if renewal.epoch < self.adopted {
            return Some(RenewalRefusal::OldEpoch);
        }
        if self.is_released(renewal.epoch) {
            return Some(RenewalRefusal::Dead);
        }
        if !self.caught_up {
            return Some(RenewalRefusal::CatchingUp);
        }
        if self.membership.as_ref() != Some(&renewal.membership) {
            return Some(RenewalRefusal::Membership);
        }
        let same = self.promise.as_ref().filter(|p| p.nonce == renewal.nonce);
        match &self.promise {
            Some(promise) if promise.epoch == renewal.epoch && same.is_none() => {
                return Some(RenewalRefusal::Dead);
            }
            // A process has one lease and one gate. Where it renews a later epoch, it has given up
            // the earlier one (a reinstatement).
            Some(promise) if now < promise.until && same.is_none() => {
                return Some(RenewalRefusal::Promised);
            }
            Some(_) | None => {}
        }
        // The holder that was supported before the wait began is still granted, if it holds its
        // lease: then no holder that this voter does not know of can have one. The next epoch of
        // the same process does not count as held, and the process may never have held the one
        // before.
        let supported = same.is_some_and(|it| it.epoch == renewal.epoch && renewal.held);
        (!supported && now < self.wait_deadline(renewal)).then_some(RenewalRefusal::StartWait)
    }

    /// Until when this voter grants to no new holder. The settings that this member has applied may
    /// be old: those of its start, or those of a Raft leader that was cut off together with it. The
    /// holder of a later epoch has applied the entry that made it the holder, and with that every
    /// setting under which an earlier holder was granted.
    fn wait_deadline(&self, renewal: &Renewal<M>) -> Mono {
        self.quiet_until.max(self.quiet_from + renewal.start_wait)
    }

    /// A refused renewal also reports the flush position, so a voter that has just started knows it
    /// again without a wait.
    fn record_flush_lsn(&mut self, renewal: &Renewal<M>) {
        let received = (renewal.epoch, renewal.flush_lsn);
        self.reported = self.reported.max(Some(received));
    }

    /// A holder whose epoch was revoked is back. It is not silent any more, so the election waits
    /// for its report.
    fn record_return(&mut self, now: Mono, renewal: &Renewal<M>) {
        if let Some(promise) = &mut self.promise
            && (promise.epoch, promise.nonce) == (renewal.epoch, renewal.nonce)
            && renewal.epoch < self.adopted
        {
            promise.silent_at = promise.silent_at.max(now + renewal.timing.silent_after());
        }
    }

    /// Makes the promise to the local holder of `epoch` unlimited, like its lease, because this is
    /// the only voter. It lasts until [`Self::limit_promise`]. Returns false if this voter no
    /// longer supports that epoch.
    pub fn make_promise_unlimited(&mut self, epoch: Epoch) -> bool {
        let supports = self.adopted <= epoch && !self.is_released(epoch);
        let promise = self.promise.as_mut();
        let Some(promise) = promise.filter(|promise| promise.epoch == epoch && supports) else {
            return false;
        };
        promise.until = Mono::NEVER;
        promise.silent_at = Mono::NEVER;
        true
    }

    /// Limits an unlimited promise to one lease time of `timing` from `now`, like the lease.
    pub fn limit_promise(&mut self, now: Mono, timing: LeaseTiming) {
        let promise = self.promise.as_mut();
        if let Some(promise) = promise.filter(|promise| promise.until == Mono::NEVER) {
            promise.until = now + timing.promise();
            promise.silent_at = now + timing.silent_after();
        }
    }

    fn promise(&mut self, now: Mono, renewal: &Renewal<M>) {
        let mut until = now + renewal.timing.promise();
        let mut silent_at = now + renewal.timing.silent_after();
        let same_epoch = self.promise.as_ref().filter(|it| it.epoch == renewal.epoch);
        // A holder that reaches only a minority, or receives no answers, stays without a lease. Its
        // renewals must not delay the failover.
        if let Some(promise) = same_epoch.filter(|it| !it.held && !renewal.held) {
            silent_at = promise.silent_at;
        }
        if let Some(promise) = &self.promise {
            // A shorter lease does not shorten an earlier promise.
            until = until.max(promise.until);
            if promise.until == Mono::NEVER {
                silent_at = Mono::NEVER;
            }
        }
        self.promise = Some(Promise {
            epoch: renewal.epoch,
            nonce: renewal.nonce,
            until,
            silent_at,
            held: renewal.held,
            release_hash: renewal.release_hash,
        });
    }

    /// The highest epoch that this member has adopted or read in the log.
    pub fn highest_known_epoch(&self) -> Epoch {
        let named = self.epoch_known.map_or(Epoch::NONE, |(epoch, _)| epoch);
        named.max(self.adopted)
    }

    /// The holder's guard proves with its secret that no process of the epoch is left.
    pub fn release(&mut self, epoch: Epoch, secret: &[u8]) -> Release {
        let proof = (epoch, release_hash(secret));
        if self.released == Some(proof) {
            return Release::Again;
        }
        match &mut self.promise {
            // An epoch has one secret, so this one is not released yet.
            Some(promise) if (promise.epoch, promise.release_hash) == proof => {
                promise.until = Mono::ZERO;
                self.released = Some(proof);
                Release::First
            }
            Some(_) | None => Release::Unfit,
        }
    }

    /// Whether `epoch` or a later one was released here.
    pub fn is_released(&self, epoch: Epoch) -> bool {
        epoch > Epoch::NONE && self.released.is_some_and(|(newest, _)| newest >= epoch)
    }

    /// When the holder of `epoch` counts as silent for this voter, unless a renewal arrives. Where
    /// none has arrived yet, the holder gets the time that old promises may take to lapse.
    pub fn silent_at(&self, epoch: Epoch, timing: LeaseTiming) -> Option<Mono> {
        match (&self.promise, self.epoch_known) {
            (Some(promise), _) if promise.epoch == epoch => Some(promise.silent_at),
            (_, Some((known, since))) if known == epoch => {
                // Until then this voter refuses the holder, which may be alive.
                let promised = self.promise.as_ref().map_or(Mono::ZERO, |p| p.until);
                let from = (since + timing.promise())
                    .max(self.quiet_until)
                    .max(promised);
                Some(from + timing.silent_after())
            }
            _ => None,
        }
    }

    /// The newest epoch of which a renewal arrived, and the highest flush position that its holder
    /// reported. The caller writes it to disk as soon as it can, for the next process of this
    /// voter. No renewal waits for that.
    pub const fn reported(&self) -> Option<(Epoch, Lsn)> {
        self.reported
    }

    /// The highest flush position that the holder of `epoch` reported.
    pub fn flush_lsn(&self, epoch: Epoch) -> Option<Lsn> {
        let (of, flush_lsn) = self.reported?;
        (of == epoch).then_some(flush_lsn)
    }

    /// Whether this voter has everything that the holder of `epoch` reported to it, and no longer
    /// grants that epoch, so no more reports can come. If so and [`Self::flush_lsn`] is `None`, it
    /// never granted the epoch. The last report to an earlier process of this voter may be missing
    /// if it was not on disk yet.
    pub fn remembers(&self, epoch: Epoch) -> bool {
        let never_granted = self.settled && epoch > self.forgotten_up_to;
        (never_granted || self.flush_lsn(epoch).is_some()) && self.adopted > epoch
    }

    /// Whether the newest promise is for `epoch`.
    pub fn has_promised(&self, epoch: Epoch) -> bool {
        self.promise.as_ref().is_some_and(|p| p.epoch == epoch)
    }
}

/// SHA-256 of a holder's secret.
pub type ReleaseHash = [u8; 32];

/// The result of checking a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The secret matches the promise that this voter made: the epoch is over.
    First,
    /// This voter accepted the same secret before.
    Again,
    /// The secret matches no promise of this voter, and proves nothing.
    Unfit,
}

impl Release {
    /// Whether the secret proves that no process of the epoch is left.
    pub fn is_valid(self) -> bool {
        self != Self::Unfit
    }
}

/// The hash of `secret`, as the holder sends it in its renewals.
pub fn release_hash(secret: &[u8]) -> ReleaseHash {
    Sha256::digest(secret).into()
}
