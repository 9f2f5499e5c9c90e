//! Keeps the users' subscriptions within `sync.mode`, and reports subscriptions and slots that a
//! failover can break.

use std::sync::Arc;

use pgha_core::journal::JournalEntry;
use pgha_core::report::Finding;
use pgha_core::settings::parse_pg_bool;
use pgha_core::{ClusterState, Epoch, MemberName, Source, StartKind};
use pgha_node::postgres::{STATEMENT_TIMEOUT, opened_timeline};
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;

use super::{POLL_INTERVAL, record_event, warning_about};
use crate::sql::durability::{ConsumerSlot, ExternalReplication, Subscription};
use crate::{HealthMonitor, sql};

/// The names of the results of [`warnings`].
const WARNINGS: [&str; 5] = [
    "subscriptions",
    "logical consumers",
    "undeclared slots",
    "unused slots",
    "lost slots",
];
const DIVERGED_EVENT: &str = "logical_divergence";

pub(super) async fn watch(monitor: &HealthMonitor, session: &Session) -> Result<!, SessionError> {
    let mut reported = Epoch::NONE;
    loop {
        tick::next(POLL_INTERVAL).await;
        let Some(joined) = monitor.node.joined() else {
            continue;
        };
        let view = Arc::clone(&joined.raft.state().borrow());
        let (state, member) = (&view.state, &monitor.node.config.name);
        let mut found = sql::durability::external_replication(session, STATEMENT_TIMEOUT).await?;
        if let Some(primary) = state.primary().filter(|it| it.opened && it.node == *member) {
            // An earlier session may have reported this epoch.
            let published = Arc::clone(&joined.published.borrow());
            let mut events = published.local_operations.iter();
            if std::mem::replace(&mut reported, primary.epoch) != primary.epoch
                && !events.any(|event| event.kind == DIVERGED_EVENT && event.index >= primary.index)
            {
                for Finding { text, hint } in divergence(state, &found) {
                    record_event(&monitor.node, DIVERGED_EVENT, &format!("{text}; {hint}")).await;
                }
            }
            if state.synchronous.is_some()
                && make_subscriptions_synchronous(monitor, session, &found).await
            {
                found = sql::durability::external_replication(session, STATEMENT_TIMEOUT).await?;
            }
        }
        for (name, warning) in WARNINGS.into_iter().zip(warnings(state, member, &found)) {
            monitor.node.findings.warn(name, warning);
        }
    }
}

pub(super) fn clear(monitor: &HealthMonitor) {
    for name in WARNINGS {
        monitor.node.findings.warn(name, None);
    }
}

/// Replaces PostgreSQL's default of `off`; any other value is the user's choice. Returns true if it
/// changed a subscription.
async fn make_subscriptions_synchronous(
    monitor: &HealthMonitor,
    session: &Session,
    found: &ExternalReplication,
) -> bool {
    let is_off = |it: &&Subscription| parse_pg_bool(&it.synchronous_commit) == Some(false);
    let mut changed = Vec::new();
    for subscription in found.subscriptions.iter().filter(is_off) {
        let made = sql::durability::make_synchronous(session, subscription, STATEMENT_TIMEOUT);
        let error = made.await.err();
        changed.extend(error.is_none().then(|| describe(subscription)));
        (monitor.node.findings).attempted_minor("make a subscription synchronous", error);
    }
    let event = warning_about(
        changed.into_iter(),
        "pgha set synchronous_commit = on, as sync.mode requires, for these subscriptions",
        "set it to local to opt out",
    );
    if let Some(Finding { text, hint }) = &event {
        record_event(&monitor.node, "subscription", &format!("{text}; {hint}")).await;
    }
    event.is_some()
}

fn describe(subscription: &Subscription) -> String {
    format!(
        "{} in database {}",
        subscription.name, subscription.database
    )
}

fn waits_for_flush(subscription: &Subscription) -> bool {
    let value = &subscription.synchronous_commit;
    parse_pg_bool(value) == Some(true) || value.eq_ignore_ascii_case("remote_apply")
}

fn slots(
    found: &ExternalReplication,
    filter: impl Fn(&ConsumerSlot) -> bool,
) -> impl Iterator<Item = String> {
    let slots = found.slots.iter().filter(move |slot| filter(slot));
    slots.map(|slot| slot.name.clone())
}

fn warnings(
    state: &ClusterState,
    member: &MemberName,
    found: &ExternalReplication,
) -> [Option<Finding>; 5] {
    let is_primary = opened_timeline(state, member).is_some();
    let is_replica = state.source.is_some() || state.primary().is_some_and(|it| it.node != *member);
    let is_synchronous = is_primary && state.sync_set().count() > 0;
    let can_fail_over = is_primary && state.data_members().count() > 1;
    let is_declared =
        |slot: &ConsumerSlot| matches!(state.settings.slots.get(&slot.name), Some(Some(_)));
    let is_unmanaged = |slot: &ConsumerSlot| !is_declared(slot) && !Source::is_slot(&slot.name);
    let subscriptions = found.subscriptions.iter();
    [
        warning_about(
            subscriptions
                .filter(|it| is_synchronous && !waits_for_flush(it))
                .map(describe),
            "despite sync.mode, a failover can permanently lose rows received by these subscriptions",
            "run `ALTER SUBSCRIPTION name SET (synchronous_commit = on)`",
        ),
        warning_about(
            slots(found, |slot| {
                is_synchronous && slot.is_logical && !slot.is_held_back
            }),
            "despite sync.mode, consumers can get ahead of the replicas and keep rows that a \
             failover loses; affected logical slots",
            "use PostgreSQL 17.7, 18.1 or later and slots with failover = true, or compare the consumers' data after each failover",
        ),
        warning_about(
            slots(found, |slot| {
                can_fail_over
                    && slot.is_logical
                    && !slot.fails_over.unwrap_or_else(|| is_declared(slot))
            }),
            "these logical slots exist only on this member and will not survive a switchover or failover",
            "declare each slot with `pgha-ctl settings set slots.NAME=logical:DATABASE:PLUGIN`; \
             on PostgreSQL 17 and later, the slot also needs failover = true",
        ),
        warning_about(
            slots(found, |slot| {
                is_replica && slot.is_unused && is_unmanaged(slot)
            }),
            "this replica retains WAL for slots without a consumer",
            "if no consumer will return, run `SELECT pg_drop_replication_slot('NAME')` on this member",
        ),
        warning_about(
            slots(found, |slot| slot.is_lost && is_unmanaged(slot)),
            "these slots are lost, so their consumers cannot continue",
            "run `SELECT pg_drop_replication_slot('NAME')` on this member, and resynchronize the consumer",
        ),
    ]
}

/// What the failover to the current primary may have done to consumers and subscriptions.
fn divergence(state: &ClusterState, found: &ExternalReplication) -> Vec<Finding> {
    // Promotions that did not open are part of the same failover.
    let entries = state.journal.iter().rev();
    let mut entries = entries.take_while(|entry| entry.epoch == state.epoch || !entry.opened);
    // A restart keeps all flushed WAL, and logical replication sends only flushed WAL.
    let is_failover = |entry: &JournalEntry| {
        entry.kind == Some(StartKind::Promotion) && entry.is_lossless() == Some(false)
    };
    if !entries.clone().any(is_failover) {
        return Vec::new();
    }
    let guarantee_held = state.guaranteed_sets().is_some()
        && entries.all(|entry| entry.cause.accepts_loss_for().is_none());
    let subscriptions = found.subscriptions.iter();
    // A declared slot without a usable copy is lost.
    let missing = state.settings.declared_slots().filter(|(name, declared)| {
        let exists = |slot: &ConsumerSlot| slot.is_logical && slot.name == **name;
        !declared.is_physical() && !found.slots.iter().any(exists)
    });
    let events = [
        warning_about(
            slots(found, |slot| {
                slot.is_logical && !(guarantee_held && slot.is_held_back)
            })
            .chain(missing.map(|(name, _)| name.clone())),
            "consumers may have rows that the cluster lost in the failover; affected logical slots",
            "compare the consumers' tables with the cluster's, or resynchronize them",
        ),
        warning_about(
            subscriptions
                .filter(|it| !(guarantee_held && waits_for_flush(it)))
                .map(describe),
            "the failover may have lost rows that the publisher will not send again; affected subscriptions",
            "compare the subscribed tables with the publisher's, or resynchronize them",
        ),
    ];
    events.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use pgha_core::journal::Cause;
    use pgha_core::state::Synchronous;
    use pgha_core::sync::{InForce, SyncSet};

    use super::*;

    #[test]
    fn protected_replication_diverges_only_if_the_guarantee_did_not_hold() {
        let found = ExternalReplication {
            slots: vec![ConsumerSlot {
                is_logical: true,
                is_held_back: true,
                ..ConsumerSlot::default()
            }],
            subscriptions: vec![Subscription {
                synchronous_commit: "on".into(),
                ..Subscription::default()
            }],
        };
        let restore = Cause::OperatorFailover {
            target: "n2".into(),
            allow_data_loss: true,
        };
        for (cause, kind, is_guaranteed, events) in [
            (Cause::Switchover, StartKind::Promotion, false, 0),
            (Cause::HolderRestarted, StartKind::Restart, false, 0),
            (Cause::HolderRestarted, StartKind::Promotion, false, 2),
            (Cause::HolderRestarted, StartKind::Promotion, true, 0),
            (restore, StartKind::Promotion, true, 2),
        ] {
            let entry = JournalEntry {
                kind: Some(kind),
                opened: true,
                ..JournalEntry::new(Epoch(2), cause, String::new())
            };
            let state = ClusterState {
                epoch: entry.epoch,
                journal: vec![entry],
                synchronous: Some(Synchronous {
                    index: 1,
                    in_force: InForce::settled(SyncSet::empty()),
                    is_guaranteed,
                    since: String::new(),
                }),
                ..ClusterState::default()
            };
            assert_eq!(
                divergence(&state, &found).len(),
                events,
                "{:?}",
                state.journal
            );
        }
    }
}
