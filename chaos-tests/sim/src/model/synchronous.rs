//! Synchronous replication to standbys and to an external receiver. The postmaster, each walsender
//! and the checkpointer reload `synchronous_standby_names` independently. Commits are released by
//! PostgreSQL's rule, as implemented in [`pgha_core::sync`].

use std::sync::LazyLock;

use pgha_core::decide::{Sender, Tree};
use pgha_core::settings::{DeclaredSlot, SyncMode, SyncSite};
use pgha_core::sync::{Method, SyncSet, Walsender, released_by};
use pgha_core::{ClusterState, Lsn, MemberName, Settings};

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::mutant::Mutant;
use crate::time::Nanos;

/// A value of `synchronous_standby_names`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StandbyNames {
    /// The standbys.
    pub set: SyncSet<MemberName>,
    /// A name that no standby has: backends wait, and nothing releases them.
    pub placeholder: bool,
    /// An operator has set it with `ALTER SYSTEM`.
    pub is_foreign: bool,
}

impl StandbyNames {
    /// What PostgreSQL is started with.
    fn at_start(state: &ClusterState, tree: &Tree) -> Self {
        let set = state.sync_set();
        match tree {
            Tree::Primary { .. } => Self {
                set,
                ..Self::default()
            },
            Tree::Unknown | Tree::Empty | Tree::Standby { .. } => Self {
                placeholder: set.confirmations() > 0,
                ..Self::default()
            },
        }
    }

    /// Whether backends wait once the checkpointer has read it.
    pub fn waits(&self) -> bool {
        self.placeholder || self.set.confirmations() > 0
    }
}

/// One walsender of a primary.
#[derive(Clone, Debug)]
pub struct WalSender {
    /// The receiver that it sends to.
    process: u64,
    /// The setting that it has loaded.
    standby_names: StandbyNames,
    /// When it began.
    since: Nanos,
}

/// PostgreSQL's clock.
fn micros(now: Nanos) -> i64 {
    i64::try_from(now / 1000).unwrap_or(i64::MAX)
}

/// The first settings of a cluster whose commits wait. Not drawn at random, so that the rest of the
/// seed stays the same.
pub(crate) fn settings_for_seed(
    seed: u64,
    data: usize,
    may_block: bool,
    settings: Settings,
) -> Settings {
    // A third of these clusters keep the defaults.
    if seed.is_multiple_of(3) {
        return Settings {
            sync_mode: SyncMode::Sync,
            sync_by_default: true,
            sync_site: SyncSite::Auto,
            ..settings
        };
    }
    let others = data.saturating_sub(1);
    let some = (seed / 2).checked_rem(others.saturating_sub(1) as u64);
    let count = match some {
        Some(some) if seed % 2 == 1 => some as usize + 1,
        Some(_) | None => others,
    };
    let slot = DeclaredSlot::Synchronous;
    let receives = (seed / 32).is_multiple_of(2).then_some(Some(slot));
    let slots = receives.map(|slot| (EXTERNAL_NAME.0.clone(), slot));
    Settings {
        slots: settings.slots.into_iter().chain(slots).collect(),
        sync_mode: match may_block && (seed / 16).is_multiple_of(2) {
            true => SyncMode::Strict,
            false => SyncMode::Sync,
        },
        sync_count: count.max(1) as u64,
        sync_method: match seed / 8 % 2 {
            0 => Method::Quorum,
            _ => Method::Priority,
        },
        ..settings
    }
}

impl World {
    /// Writes the setting with which PostgreSQL is about to start.
    pub(crate) fn configure_start(&mut self, node: usize, tree: &Tree) {
        let n = &mut self.nodes[node];
        let standby_names = StandbyNames::at_start(&n.disk.state, tree);
        if let Some(sidecar) = &mut n.sidecar {
            let synchronous = &mut sidecar.local.synchronous;
            synchronous.record_start(standby_names.set.clone(), standby_names.waits());
        }
        n.disk.standby_names = standby_names;
    }

    /// Writes the setting and makes PostgreSQL reload it.
    pub(crate) fn synchronize(&mut self, node: usize, set: SyncSet<MemberName>, barrier: bool) {
        let n = &self.nodes[node];
        let id = n.postgres.as_ref().map(|postgres| postgres.id);
        let (Some(id), Some(nonce)) = (id, self.nonce(node)) else {
            return;
        };
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if std::mem::replace(&mut sidecar.synchronizing, true) {
            return;
        }
        sidecar.local.synchronous.begin_change();
        let delay = match self.fault_chance(10) {
            true => self.random_delay(50, 800),
            false => self.random_delay(1, 15),
        };
        let read = NodeEvent::Synchronized(nonce, id, set, barrier);
        self.schedule_sidecar(node, delay, read);
    }

    /// The postmaster has read the file, and its children will.
    pub(crate) fn on_synchronized(
        &mut self,
        node: usize,
        id: u64,
        set: SyncSet<MemberName>,
        barrier: bool,
    ) {
        let (at, now) = (micros(self.now) + 1, self.nodes[node].now(self.now));
        let runs = self.nodes[node].postgres_runs();
        let n = &mut self.nodes[node];
        if let Some(sidecar) = &mut n.sidecar {
            sidecar.synchronizing = false;
        }
        let postgres = n.postgres.as_mut().filter(|p| p.id == id && runs);
        if let Some(postgres) = postgres {
            let standby_names = StandbyNames {
                set,
                ..StandbyNames::default()
            };
            postgres.standby_names = standby_names.clone();
            postgres.waits = if barrier {
                standby_names.waits()
            } else {
                postgres.waits
            };
            let senders: Vec<_> = postgres.senders.keys().copied().collect();
            n.disk.standby_names = standby_names.clone();
            if let Some(sidecar) = &mut n.sidecar {
                let synchronous = &mut sidecar.local.synchronous;
                synchronous.record_reload(standby_names.set, at, barrier, now);
            }
            for standby in senders {
                let delay = self.reload_delay();
                self.schedule_tree(node, delay, NodeEvent::SenderReloads(id, standby));
            }
            let delay = self.reload_delay();
            self.schedule_tree(node, delay, NodeEvent::CheckpointerReloads(id));
            self.probe_soon(node);
        }
        self.mark_dirty(node);
    }

    /// An operator empties the list with `ALTER SYSTEM`, and reloads.
    pub(crate) fn override_standby_names(&mut self, node: usize) {
        if let Some(postgres) = &mut self.nodes[node].postgres {
            postgres.standby_names = StandbyNames {
                is_foreign: true,
                ..StandbyNames::default()
            };
            postgres.waits = false;
            for sender in postgres.senders.values_mut() {
                sender.standby_names = postgres.standby_names.clone();
            }
        }
    }

    /// How long a process takes to reload its configuration.
    fn reload_delay(&mut self) -> Nanos {
        match self.fault_chance(10) {
            true => self.random_delay(20, 1500),
            false => self.random_delay(0, 4),
        }
    }

    pub(crate) fn reload_sender(&mut self, node: usize, id: u64, standby: usize) {
        let postgres = self.nodes[node].postgres.as_mut();
        if let Some(postgres) = postgres.filter(|p| p.id == id)
            && let Some(sender) = postgres.senders.get_mut(&standby)
        {
            sender.standby_names = postgres.standby_names.clone();
            self.probe_soon(node);
        }
    }

    pub(crate) fn reload_checkpointer(&mut self, node: usize, id: u64) {
        let postgres = self.nodes[node].postgres.as_mut();
        if let Some(postgres) = postgres.filter(|p| p.id == id) {
            postgres.waits = postgres.standby_names.waits();
        }
    }

    /// A receiver of `standby` begins to stream from `node`.
    pub(crate) fn start_sender(&mut self, node: usize, standby: usize, process: u64) {
        let since = self.now;
        if let Some(postgres) = &mut self.nodes[node].postgres {
            let standby_names = postgres.standby_names.clone();
            let sender = WalSender {
                process,
                standby_names,
                since,
            };
            postgres.senders.insert(standby, sender);
        }
    }

    /// Terminates the walsenders of these standbys, whose receivers then reconnect.
    pub(crate) fn reconnect(&mut self, node: usize, standbys: &[MemberName]) {
        let now = self.nodes[node].now(self.now);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.synchronous.record_reconnect(standbys, now);
        }
        if let Some(postgres) = &mut self.nodes[node].postgres
            && standbys.contains(&EXTERNAL_NAME)
        {
            postgres.senders.remove(&EXTERNAL_RECEIVER);
            postgres.external_flush_lsn = Lsn::ZERO;
        }
        let standbys: Vec<_> = standbys
            .iter()
            .filter_map(|name| self.index_of(name))
            .collect();
        for standby in standbys {
            let receiver = self.nodes[standby].postgres.as_ref();
            let from = receiver.and_then(|p| p.receiver.as_ref()).map(|r| r.from);
            if from == Some(node) {
                self.detach(standby);
            }
        }
    }

    /// The walsenders of `node`: standby, what each has read, and how far its standby has
    /// confirmed.
    fn senders(&self, node: usize) -> Vec<(&MemberName, &SyncSet<MemberName>, Lsn, Nanos)> {
        let Some(postgres) = &self.nodes[node].postgres else {
            return Vec::new();
        };
        let senders = postgres.senders.iter();
        let sending = senders.filter_map(|(standby, sender)| {
            if *standby == EXTERNAL_RECEIVER {
                let name = &*EXTERNAL_NAME;
                return Some((
                    name,
                    &sender.standby_names.set,
                    postgres.external_flush_lsn,
                    sender.since,
                ));
            }
            let standby = &self.nodes[*standby];
            let receiver = standby.postgres.as_ref()?.receiver.as_ref()?;
            let is_its = receiver.from == node && receiver.attached == Some(postgres.id);
            let data = standby.disk.data.as_ref();
            let data = data.filter(|_| is_its && receiver.process == Some(sender.process))?;
            Some((
                &standby.name,
                &sender.standby_names.set,
                data.end(),
                sender.since,
            ))
        });
        sending.collect()
    }

    /// The walsenders of `node`, as `pg_stat_replication` shows them.
    pub(crate) fn sender_stats(&self, node: usize) -> Vec<Sender> {
        let senders = self.senders(node).into_iter();
        let shown = senders.map(|(standby, set, flushed, since)| Sender {
            standby: standby.clone(),
            flushed,
            replayed: flushed,
            flush_lag: None,
            priority: set.priority(standby),
            since: micros(since),
        });
        shown.collect()
    }

    /// The standbys whose receivers have logged in and do not stream, which may be for good.
    pub(crate) fn attaching_standbys(&self, node: usize) -> Vec<(MemberName, Option<Lsn>)> {
        let standbys = self.nodes.iter().enumerate().filter(|(other, n)| {
            let receiver = n.postgres.as_ref().and_then(|it| it.receiver.as_ref());
            receiver.is_some_and(|it| it.from == node && it.attached.is_none())
                && self.connects(*other, node, crate::model::links::Port::Postgres)
        });
        standbys.map(|(_, n)| (n.name.clone(), None)).collect()
    }

    /// Whether PostgreSQL releases a client whose commit ends at `end`.
    pub(crate) fn is_commit_released(&self, node: usize, end: Lsn) -> bool {
        let n = &self.nodes[node];
        let Some(postgres) = &n.postgres else {
            // A backend that is still waiting when PostgreSQL exits sends no acknowledgement.
            return !n.disk.standby_names.waits();
        };
        if !postgres.waits {
            return true;
        }
        let senders = self.senders(node);
        let walsenders: Vec<_> = senders
            .iter()
            .map(|(standby, set, flushed, _)| Walsender {
                standby: *standby,
                set: *set,
                flushed: *flushed,
            })
            .collect();
        if self.is_mutant(Mutant::LetGoByOne) {
            return walsenders.iter().any(|one| one.flushed >= end);
        }
        let mut releases = (0..walsenders.len()).filter_map(|one| released_by(one, &walsenders));
        releases.any(|released| released >= end)
    }
}

/// The key of the external receiver's walsender, in place of a node index.
pub(crate) const EXTERNAL_RECEIVER: usize = usize::MAX;

/// The external receiver's name, which is also its slot's.
pub(crate) static EXTERNAL_NAME: LazyLock<MemberName> =
    LazyLock::new(|| MemberName::from("outside"));

impl World {
    /// Runs one step of the external receiver: connect through this node's gate, receive, stall or
    /// disconnect.
    pub(crate) fn run_external_receiver(&mut self, node: usize) {
        if self.truth.receiver().is_none() {
            return;
        }
        let admits = self.accepts_writes(node);
        let n = &self.nodes[node];
        let data = n.disk.data.as_ref();
        let has_slot = data.is_some_and(|data| data.declared.contains_key(&EXTERNAL_NAME.0));
        let is_connected = n.is_writable()
            && n.postgres
                .as_ref()
                .is_some_and(|postgres| postgres.senders.contains_key(&EXTERNAL_RECEIVER));
        if !is_connected {
            if admits && has_slot && self.chance(30) {
                self.count("receiver outside connected");
                self.start_sender(node, EXTERNAL_RECEIVER, 0);
            }
            return;
        }
        let disconnects = self.fault_chance(3);
        let stalls = self.fault_chance(10);
        let n = &mut self.nodes[node];
        let (Some(postgres), Some(data)) = (&mut n.postgres, &mut n.disk.data) else {
            return;
        };
        if disconnects {
            postgres.senders.remove(&EXTERNAL_RECEIVER);
            postgres.external_flush_lsn = Lsn::ZERO;
        } else if !stalls {
            // PostgreSQL sends what is on its disk.
            if !n.data_disk_stalls {
                data.flush_to(data.end());
            }
            postgres.external_flush_lsn = data.flushed;
            if let Some(slot) = data.declared.get_mut(&EXTERNAL_NAME.0) {
                slot.from = slot.from.max(data.flushed);
            }
        }
        self.probe_soon(node);
    }
}
