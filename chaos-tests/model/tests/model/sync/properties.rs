//! The invariant, and the events that must occur for the check not to be vacuous.
//!
//! Also enumerates every synchronous set of four members, and of two with a receiver. States hold
//! many sets, so they refer to them by index.

use std::fmt::{Debug, Formatter, Result};
use std::ops::Deref;
use std::sync::LazyLock;

use pgha_core::sync::{Method, SyncSet};
use stateright::Property;

use super::SyncModel;
use super::actions::Action;
use super::state::{Change, State};

/// No acknowledged write is missing on an open primary or on any member eligible for promotion.
fn none_lost(model: &SyncModel, state: &State) -> bool {
    let serving = &state.members[state.primary].serving;
    let opened = serving.as_ref().is_some_and(|primary| primary.opened);
    (!opened || state.is_complete(state.primary))
        && model
            .electable(state)
            .iter()
            .all(|index| state.is_complete(*index))
}

pub(super) const NOT_BLOCKED: &str = "the loss of a new primary does not block the failover";

/// If a primary's own commits have always waited for a standby, the other members can replace it,
/// provided that one of them has its promotion point and has not diverged.
fn not_blocked(model: &SyncModel, state: &State) -> bool {
    let mut others = (0..model.members).filter(|index| *index != state.primary);
    let history = &state.members[state.primary].wal;
    let is_replaceable = state.changes_left == model.changes
        && state.newest.count() > 0
        && !model.lists_primary
        && others.clone().all(|index| state.members[index].reported)
        && others.any(|index| {
            state.members[index].wal.is_prefix_of(history) && state.has_promotion_point(index)
        });
    !is_replaceable || !model.electable(state).is_empty()
}

fn promoted_after_a_change(model: &SyncModel, state: &State) -> bool {
    let changed = state.changes_left < model.changes && state.change == Change::None;
    changed && state.some_acknowledged() && !model.electable(state).is_empty()
}

fn acknowledged_by_mixed_sets(model: &SyncModel, state: &State) -> bool {
    let flushed = |index: usize| {
        let member = &state.members[index];
        let primary = state.members[member.follows?].serving.as_ref()?;
        let waits = member.wal.end() < state.members[member.follows?].wal.end();
        if !primary.is_mixed() || !waits {
            return None;
        }
        let mut next = state.clone();
        model.act(&mut next, Action::Flush(index))?;
        model.settle(&mut next);
        let wal = next.members[index].wal;
        Some(next.has_acknowledged(&wal) && !state.has_acknowledged(&wal))
    };
    (0..model.members).any(|index| flushed(index) == Some(true))
}

fn last_epoch_opened(model: &SyncModel, state: &State) -> bool {
    let serving = &state.members[state.primary].serving;
    let opened = serving.as_ref().is_some_and(|primary| primary.opened);
    opened && state.epoch == 1 + model.promotions
}

/// Whether the fenced primary's report makes up for too few other reports.
fn fenced_primary_counts(model: &SyncModel, state: &State) -> bool {
    let may = model.electable(state);
    let mut without = state.clone();
    without.members[state.primary].reported = false;
    let others = may.iter().any(|index| *index != state.primary);
    others && model.electable(&without).is_empty()
}

fn restarts_in_place(model: &SyncModel, state: &State) -> bool {
    model.electable(state).contains(&state.primary) && state.epoch <= model.promotions
}

impl SyncModel {
    pub(super) fn all_properties(&self) -> Vec<Property<Self>> {
        let mut all = vec![Property::always("P2 no lost acknowledged write", none_lost)];
        if self.changes > 0 {
            let name = "an acknowledged write is promoted after a change";
            all.push(Property::sometimes(name, promoted_after_a_change));
        }
        if self.promotions == 0 {
            return all;
        }
        all.push(Property::always(NOT_BLOCKED, not_blocked));
        if self.changes > 0 {
            let name = "a write is acknowledged by walsenders of different sets";
            all.push(Property::sometimes(name, acknowledged_by_mixed_sets));
        }
        let name = "the primary of the last epoch opens";
        all.push(Property::sometimes(name, last_epoch_opened));
        let name = "the fenced primary's report stands for others";
        all.push(Property::sometimes(name, fenced_primary_counts));
        let name = "a primary starts again in place";
        all.push(Property::sometimes(name, restarts_in_place));
        all
    }
}

pub(super) const MEMBERS_MAX: usize = 4;

/// The index of the external receiver, in models that have one.
pub(super) const RECEIVER: u8 = 2;

/// The standby names that the core's walsenders borrow.
pub(super) const NAMES: [u8; MEMBERS_MAX] = [0, 1, 2, 3];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Set(u16);

static ALL: LazyLock<Vec<SyncSet<u8>>> = LazyLock::new(|| {
    let mut orders: Vec<Vec<u8>> = vec![Vec::new()];
    let mut next = 0;
    while let Some(order) = orders.get(next).cloned() {
        let others = NAMES.iter().filter(|name| !order.contains(name));
        orders.extend(others.map(|name| [order.as_slice(), &[*name]].concat()));
        next += 1;
    }
    let of = |names: &Vec<u8>| {
        // To a quorum the order means nothing.
        let methods = if names.is_sorted() { 2 } else { 1 };
        let methods = [Method::Priority, Method::Quorum].into_iter().take(methods);
        let each = |method| (0..=names.len()).map(move |count| (count, method));
        let set = |(count, method)| SyncSet::new(names.clone(), count, method).expect("valid");
        methods.flat_map(each).map(set).collect::<Vec<_>>()
    };
    let standbys: Vec<SyncSet<u8>> = orders[1..].iter().flat_map(of).collect();
    let able = standbys
        .iter()
        .filter(|set| set.method() == Method::Priority);
    let received = able.filter_map(|set| set.clone().with_receiver(RECEIVER).ok());
    let received: Vec<_> = received.collect();
    [standbys, received].concat()
});

impl Set {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (0..ALL.len() as u16).map(Self)
    }
}

impl Deref for Set {
    type Target = SyncSet<u8>;

    fn deref(&self) -> &SyncSet<u8> {
        &ALL[usize::from(self.0)]
    }
}

impl Debug for Set {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let method = match self.method() {
            Method::Quorum => "ANY",
            Method::Priority => "FIRST",
        };
        let receiver = self.receiver().map_or("", |_| " and the receiver");
        write!(f, "{method} {} {:?}{receiver}", self.count(), self.names())
    }
}
