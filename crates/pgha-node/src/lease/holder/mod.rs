//! The holder's thread: sends renewals, counts the answers, and moves the deadlines of gate and
//! guard.

mod sending;
mod stream;

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_core::decide::LeaseView;
use pgha_core::lease::{Hold, LeaseHolder, LeaseTiming, ReleaseHash, is_plausible};
use pgha_core::{ClusterId, Epoch, Generation, MemberName, Mono, Nonce, RaftId, StoreId};
use pgha_guard::clock;
use pgha_proto::v1;
use tokio::sync::{mpsc, watch};

use self::stream::GrantorReply;
use super::{Electorate, ElectorateWatch, Grants, MembershipId};

/// Longer than any wait.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// Commands from the agent to the holder thread.
#[derive(Debug)]
enum HolderCommand {
    Hold {
        epoch: Epoch,
        timing: LeaseTiming,
        release_hash: ReleaseHash,
    },
    SetTiming {
        epoch: Epoch,
        timing: LeaseTiming,
    },
    Drop,
}

/// The agent's handle to the thread.
#[derive(Clone)]
pub struct HolderHandle {
    commands: mpsc::UnboundedSender<HolderCommand>,
    view: watch::Receiver<LeaseView>,
}

impl HolderHandle {
    /// Starts acquiring and renewing the lease of this epoch, in place of any other.
    pub fn hold(&self, epoch: Epoch, timing: LeaseTiming, release_hash: ReleaseHash) {
        self.send(HolderCommand::Hold {
            epoch,
            timing,
            release_hash,
        });
    }

    /// Renews the lease of `epoch` with this timing from now on. Only for a timing committed during
    /// that epoch: the next holder has to know the longest grant that a voter may have forgotten
    /// (docs/decisions/0012).
    pub fn set_timing(&self, epoch: Epoch, timing: LeaseTiming) {
        self.send(HolderCommand::SetTiming { epoch, timing });
    }

    /// Stops renewing.
    pub fn drop_lease(&self) {
        self.send(HolderCommand::Drop);
    }

    /// The current state of the lease.
    pub fn view(&self) -> LeaseView {
        *self.view.borrow()
    }

    fn send(&self, command: HolderCommand) {
        // The thread exits only with the process.
        let _ = self.commands.send(command);
    }
}

/// Everything that the thread needs.
pub struct HolderThread {
    pub name: MemberName,
    pub nonce: Nonce,
    pub raft_id: RaftId,
    pub store_id: StoreId,
    pub cluster_id: ClusterId,
    pub generation: Generation,
    pub agent_stall: Duration,
    pub grants: Arc<Grants>,
}

impl HolderThread {
    /// Starts the thread.
    pub fn start(self) -> std::io::Result<HolderHandle> {
        let (commands, inbox) = mpsc::unbounded_channel();
        let (publish, view) = watch::channel(LeaseView::default());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let run = HolderLoop::new(self, publish);
        std::thread::Builder::new()
            .name("lease-holder".to_owned())
            .spawn(move || {
                // If the kernel refuses, the thread is scheduled like any other.
                let _ = pgha_guard::request_low_latency();
                runtime.block_on(run.run(inbox));
            })?;
        Ok(HolderHandle { commands, view })
    }
}

/// The lease being acquired or held.
struct Lease {
    holder: LeaseHolder<MembershipId>,
    release_hash: ReleaseHash,
    held_since: Option<Mono>,
    /// Consecutive renewals skipped because PostgreSQL is hung.
    hung_renewals: u32,
}

/// The state of the holder thread's loop.
struct HolderLoop {
    thread: HolderThread,
    adopted: watch::Receiver<Epoch>,
    changes: ElectorateWatch,
    publish: watch::Sender<LeaseView>,
    lease: Option<Lease>,
    electorate: Electorate,
    /// The stream to each voter, with the address that it goes to.
    streams: BTreeMap<RaftId, (String, mpsc::Sender<v1::RenewRequest>)>,
    answers: (
        mpsc::UnboundedSender<GrantorReply>,
        mpsc::UnboundedReceiver<GrantorReply>,
    ),
}

impl HolderLoop {
    fn new(thread: HolderThread, publish: watch::Sender<LeaseView>) -> Self {
        Self {
            adopted: thread.grants.watch_adopted(),
            changes: thread.grants.electorate.clone(),
            thread,
            publish,
            lease: None,
            electorate: Electorate::default(),
            streams: BTreeMap::new(),
            answers: mpsc::unbounded_channel(),
        }
    }

    /// Runs until the agent is gone.
    async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<HolderCommand>) {
        // `None`: a renewal is due at once.
        let mut sent_at = None;
        loop {
            let due = self.time_until_due(sent_at);
            tokio::select! {
                biased;
                command = inbox.recv() => match command {
                    Some(command) => {
                        self.handle_command(command);
                        sent_at = None;
                    }
                    None => return,
                },
                Some(reply) = self.answers.1.recv() => self.handle_reply(&reply),
                changed = self.adopted.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let adopted = *self.adopted.borrow_and_update();
                    if let Some(lease) = &mut self.lease {
                        lease.holder.observe_epoch(adopted);
                    }
                }
                () = self.changes.changed() => {}
                () = tokio::time::sleep(due) => {}
            }
            if self.refresh_membership() {
                sent_at = None;
            }
            let now = clock::now();
            if now >= self.next_send(sent_at, now) {
                self.renew(now);
                sent_at = Some(now);
            }
            self.publish();
        }
    }

    /// When the next renewal is due. After a lease has ended, nothing is sent until the next
    /// command.
    fn next_send(&mut self, sent_at: Option<Mono>, now: Mono) -> Mono {
        let Some(Lease { holder, .. }) = &mut self.lease else {
            return Mono::NEVER;
        };
        if matches!(holder.hold(now), Hold::Superseded | Hold::Over) {
            return Mono::NEVER;
        }
        sent_at.map_or(now, |at| at + holder.next_renewal_in(now))
    }

    /// Time until the next send or deadline.
    fn time_until_due(&mut self, sent_at: Option<Mono>) -> Duration {
        let now = clock::now();
        let deadlines = self.lease.as_ref().and_then(|it| it.holder.deadlines());
        let deadlines = deadlines
            .into_iter()
            .flat_map(|at| [at.hold, at.close, at.expire]);
        let ahead = deadlines.filter(|at| *at > now);
        let soonest = ahead.fold(self.next_send(sent_at, now), Mono::min);
        soonest.since(now).min(MAX_SLEEP)
    }

    fn handle_command(&mut self, command: HolderCommand) {
        match command {
            HolderCommand::Hold {
                epoch,
                timing,
                release_hash,
            } => {
                if self
                    .lease
                    .as_ref()
                    .is_some_and(|lease| lease.holder.epoch() >= epoch)
                {
                    return;
                }
                let Electorate {
                    quorums,
                    membership,
                    ..
                } = self.electorate.clone();
                let (me, nonce) = (self.thread.raft_id, self.thread.nonce);
                let mut holder = LeaseHolder::new(me, epoch, nonce, timing, membership, quorums);
                holder.observe_epoch(*self.adopted.borrow());
                self.thread.grants.bound_from(clock::now());
                self.lease = Some(Lease {
                    holder,
                    release_hash,
                    held_since: None,
                    hung_renewals: 0,
                });
            }
            HolderCommand::SetTiming { epoch, timing } => {
                if let Some(lease) = self.lease.as_mut().filter(|it| it.holder.epoch() == epoch) {
                    lease.holder.set_timing(timing, clock::now());
                }
            }
            HolderCommand::Drop => {
                if let Some(lease) = &mut self.lease {
                    lease.holder.abandon();
                }
            }
        }
    }

    /// Applies a changed membership, and returns whether there was one. Call this before each send
    /// and each count, whatever woke the loop.
    fn refresh_membership(&mut self) -> bool {
        let electorate = self.changes.electorate();
        if electorate == self.electorate {
            return false;
        }
        if let Some(lease) = &mut self.lease {
            let quorums = electorate.quorums.clone();
            let since = self.thread.grants.others_since(clock::now());
            lease
                .holder
                .set_membership(electorate.membership, quorums, since);
        }
        self.electorate = electorate;
        self.connect();
        true
    }

    fn handle_reply(&mut self, reply: &GrantorReply) {
        let Some(lease) = &mut self.lease else { return };
        // An implausibly high epoch must not end the lease.
        if is_plausible(reply.adopted, *self.adopted.borrow()) {
            lease.holder.observe_epoch(reply.adopted);
        }
        if reply.granted && reply.epoch == lease.holder.epoch() {
            lease
                .holder
                .record_grant(reply.by, reply.send, clock::now());
        }
    }

    fn publish(&mut self) {
        let Some(lease) = &mut self.lease else { return };
        let now = clock::now();
        let hold = lease.holder.hold(now);
        let epoch = lease.holder.epoch();
        let grants = &self.thread.grants;
        match hold {
            Hold::Held(deadlines) => {
                lease.held_since.get_or_insert(now);
                grants.extend(epoch, lease.holder.timing(), deadlines);
            }
            Hold::Collecting | Hold::Lapsed => {}
            Hold::Superseded => {
                grants.bound_from(now);
                grants.gate.suspend(epoch);
            }
            Hold::Over => {
                grants.bound_from(now);
                if grants.gate.epoch() <= epoch {
                    grants.gate.close();
                }
            }
        }
        // A primary that is acquiring the lease for its reinstatement is still suspended.
        if hold != Hold::Collecting {
            let is_fenced =
                matches!(hold, Hold::Lapsed | Hold::Superseded) && lease.held_since.is_some();
            let suspended = is_fenced && !grants.shared.hung.load(Ordering::Acquire);
            grants.shared.suspended.store(suspended, Ordering::Release);
        }
        let view = LeaseView::of(&mut lease.holder, now, lease.held_since);
        let notified = self.publish.send_if_modified(|current| {
            // A mere extension does not wake the agent.
            let is_same = discriminant(&current.hold) == discriminant(&hold);
            let changed = current.epoch != epoch || !is_same;
            *current = view;
            changed
        });
        if notified {
            self.thread.grants.wake.wake();
        }
    }
}
