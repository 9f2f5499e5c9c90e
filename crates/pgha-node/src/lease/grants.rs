//! This member's grantor, shared by the lease service, the holder's own vote and the agent.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::decide::LocalGrant;
use pgha_core::lease::{Answer, Deadlines, Grantor, LeaseTiming, Release, Renewal, RenewalRefusal};
use pgha_core::report::ReleaseNote;
use pgha_core::{Epoch, Mono};
use pgha_guard::clock;
use pgha_proxy::Gate;
use pgha_raft::{Store, StoreError};
use tokio::sync::watch;

use super::{ElectorateWatch, HolderShared, MembershipId};
use crate::wake::Wake;

/// The lease grants that this member has made, and to which holder.
pub struct Grants {
    grantor: Mutex<Grantor<MembershipId>>,
    pub(super) electorate: ElectorateWatch,
    release: Mutex<Option<(Epoch, ReleaseNote)>>,
    store: Store,
    pub(super) wake: Wake,
    adopted: watch::Sender<Epoch>,
    pub(super) shared: Arc<HolderShared>,
    pub(super) gate: Arc<Gate>,
    unbounded: Mutex<UnboundedLease>,
}

/// The lease of a sole voter, which never expires as long as no other member can support another
/// primary.
///
/// The gate's and guard's deadlines and this voter's grant become finite before this member
/// acknowledges another voter or a later epoch, however slow the holder thread is. One lease period
/// after that, another member may be primary.
#[derive(Default)]
struct UnboundedLease {
    /// When the log first contained other voters.
    others_since: Option<Mono>,
    /// The epoch whose deadlines are currently unbounded, and its lease timing.
    active: Option<(Epoch, LeaseTiming)>,
}

impl Grants {
    /// Creates the grantor for a process started at `started`. The previous process's grants are
    /// forgotten, but not the flushed WAL position that a holder reported. The gate is that of this
    /// member's own lease.
    pub fn new(
        store: Store,
        electorate: ElectorateWatch,
        started: Mono,
        wake: Wake,
        (shared, gate): (Arc<HolderShared>, Arc<Gate>),
    ) -> Self {
        let adopted = store.adopted_epoch();
        let reported = store.stored_flush_position();
        let (membership, wait) = (electorate.membership(), electorate.start_wait());
        let grantor = Grantor::started(adopted, reported, membership, started, wait);
        Self {
            grantor: Mutex::new(grantor),
            electorate,
            release: Mutex::default(),
            store,
            wake,
            adopted: watch::Sender::new(adopted),
            shared,
            gate,
            unbounded: Mutex::default(),
        }
    }

    /// The highest epoch that is on this member's disk.
    pub fn adopted(&self) -> Epoch {
        self.lock().adopted()
    }

    /// The highest epoch that this member has adopted or read in the log.
    pub fn known_epoch(&self) -> Epoch {
        self.lock().highest_known_epoch()
    }

    /// Notifies of changes of [`Self::adopted`]: a holder that sees a higher epoch closes its gate.
    pub fn watch_adopted(&self) -> watch::Receiver<Epoch> {
        self.adopted.subscribe()
    }

    /// Adopts an epoch: on disk first, then everywhere.
    pub async fn adopt(&self, epoch: Epoch) -> Result<(), StoreError> {
        // The holder of an older epoch has to stop before the write begins, as the disk may be
        // slow.
        self.adopted.send_if_modified(|adopted| {
            let higher = epoch > *adopted;
            *adopted = (*adopted).max(epoch);
            higher
        });
        self.bound_if_before(epoch);
        self.store.adopt_epoch(epoch).await?;
        self.lock().adopt(epoch);
        self.wake.wake();
        Ok(())
    }

    /// Answers a renewal: `Ok` grants it.
    pub async fn renew(
        &self,
        renewal: &Renewal<MembershipId>,
    ) -> Result<Result<(), RenewalRefusal>, StoreError> {
        loop {
            match self.answer(renewal) {
                Answer::Granted => return Ok(Ok(())),
                Answer::Refused(refusal) => return Ok(Err(refusal)),
                Answer::AdoptFirst(epoch) => self.adopt(epoch).await?,
            }
        }
    }

    fn answer(&self, renewal: &Renewal<MembershipId>) -> Answer {
        let mut grantor = self.lock();
        let answer = grantor.renew(clock::now(), renewal);
        if let Some((epoch, flush_lsn)) = grantor.reported() {
            self.store.save_flush_position(epoch, flush_lsn);
        }
        answer
    }

    /// Handles a release of `epoch`, authenticated by its secret.
    pub fn release(&self, epoch: Epoch, secret: &[u8], note: ReleaseNote) -> Release {
        let release = self.lock().release(epoch, secret);
        if release == Release::First {
            let mut stored = self.release.lock();
            if stored.as_ref().is_none_or(|(known, _)| *known < epoch) {
                *stored = Some((epoch, note));
            }
            drop(stored);
            self.wake.wake();
        }
        release
    }

    /// Records that this member has applied what a current Raft leader committed. `wait` is the
    /// startup wait under the settings at that point.
    pub fn set_caught_up(&self, wait: Duration) {
        self.lock().set_caught_up(wait);
    }

    /// Records that the log named a primary for `epoch`.
    pub fn observe_epoch(&self, epoch: Epoch) {
        self.lock().record_named_epoch(epoch, clock::now());
    }

    /// What this member knows about the holder of `epoch`.
    pub fn view(&self, epoch: Epoch, timing: LeaseTiming) -> LocalGrant {
        let grantor = self.lock();
        let release = self.release.lock();
        let released = release
            .as_ref()
            .filter(|(of, _)| *of == epoch)
            .map(|(_, n)| n.clone());
        LocalGrant {
            epoch,
            silent_at: grantor.silent_at(epoch, timing),
            released,
            flush_lsn: grantor.flush_lsn(epoch),
            remembers: grantor.remembers(epoch),
            promised: grantor.has_promised(epoch),
        }
    }

    /// Locks the grantor and updates it to the latest acknowledged membership. If a membership was
    /// appended and reverted between two calls, nothing was granted under it.
    fn lock(&self) -> MutexGuard<'_, Grantor<MembershipId>> {
        let mut grantor = self.grantor.lock();
        if let Some(membership) = self.electorate.membership() {
            let wait = self.electorate.start_wait();
            grantor.set_membership(membership, clock::now(), wait);
        }
        if let Some(epoch) = self.electorate.settled_epoch() {
            grantor.set_settled(epoch);
        }
        grantor
    }

    /// Moves the deadlines of guard and gate to those of the lease that this member holds.
    pub(super) fn extend(&self, epoch: Epoch, timing: LeaseTiming, deadlines: Deadlines) {
        let mut unbounded = self.unbounded();
        if deadlines != Deadlines::NEVER {
            unbounded.active = None;
            return self.shared.set_deadlines(&self.gate, epoch, deadlines);
        }
        // The holder thread may not have noticed yet that its lease was ended.
        let is_over = unbounded.others_since.is_some() || *self.watch_adopted().borrow() > epoch;
        if !is_over && self.lock().make_promise_unlimited(epoch) {
            unbounded.active = Some((epoch, timing));
            self.shared.set_deadlines(&self.gate, epoch, deadlines);
        }
    }

    /// Whether the deadlines are currently unbounded.
    pub fn is_unbounded(&self) -> bool {
        self.unbounded().active.is_some()
    }

    /// Records whether the log contains another voter. Call this before the entry is acknowledged.
    pub fn set_has_other_voters(&self, has_others: bool) {
        let mut unbounded = self.unbounded();
        if has_others {
            let since = *unbounded.others_since.get_or_insert_with(clock::now);
            self.bound(&mut unbounded, since);
        } else {
            unbounded.others_since = None;
        }
    }

    /// When the log first named another voter; `now` if it names none.
    pub(super) fn others_since(&self, now: Mono) -> Mono {
        self.unbounded().others_since.unwrap_or(now)
    }

    /// Limits an unbounded lease to one lease period from `now`.
    pub(super) fn bound_from(&self, now: Mono) {
        self.bound(&mut self.unbounded(), now);
    }

    /// Limits an unbounded lease to one more lease period if its epoch is older than `epoch`.
    fn bound_if_before(&self, epoch: Epoch) {
        let mut unbounded = self.unbounded();
        if unbounded.active.is_some_and(|(given, _)| given < epoch) {
            self.bound(&mut unbounded, clock::now());
        }
    }

    fn bound(&self, unbounded: &mut UnboundedLease, from: Mono) {
        if let Some((epoch, timing)) = unbounded.active.take() {
            let deadlines = timing.deadlines(from);
            self.shared.set_deadlines(&self.gate, epoch, deadlines);
            self.lock().limit_promise(clock::now(), timing);
        }
    }

    fn unbounded(&self) -> MutexGuard<'_, UnboundedLease> {
        self.unbounded.lock()
    }
}
