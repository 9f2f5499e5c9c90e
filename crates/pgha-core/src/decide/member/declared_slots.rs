//! Replication slots declared in the settings, or created by a standby cluster. They exist on every
//! member, so that they survive a change of primary. Other slots are left alone.

use std::collections::{BTreeMap, BTreeSet};

use super::slot_copies;
use crate::decide::{Action, Decision, Input, Probe, SlotError, UserSlot};
use crate::operation::SlotMade;
use crate::report::{Finding, MemberReport, SlotReport};
use crate::settings::{DeclaredSlot, PARAMETER_PREFIX, SLOT_PREFIX, parse_pg_bool};
use crate::{ClusterState, Source};

/// How many bytes a replica's copy may lag behind the primary's slot. Advancing it costs a query.
const SLOT_LAG_MAX: u64 = 16 << 20;
/// The default size of a WAL segment. PostgreSQL retains whole segments.
const SEGMENT_BYTES: u64 = 16 << 20;
/// If either parameter is off, no replica has copies of logical slots.
const SLOT_COPY_PARAMETERS: [&str; 2] = ["hot_standby_feedback", "sync_replication_slots"];

impl UserSlot {
    /// The declaration that describes this slot.
    fn declaration(&self) -> DeclaredSlot {
        match self.logical {
            true => DeclaredSlot::Logical {
                database: self.database.clone(),
                plugin: self.plugin.clone(),
            },
            false => DeclaredSlot::Physical,
        }
    }

    fn matches(&self, declared: &DeclaredSlot) -> bool {
        match declared {
            DeclaredSlot::Physical | DeclaredSlot::Synchronous => !self.logical,
            // The slot stays while the name of its database is not known.
            DeclaredSlot::Logical { plugin, .. } if self.database.is_empty() => {
                self.logical && self.plugin == *plugin
            }
            DeclaredSlot::Logical { .. } => self.declaration() == *declared,
        }
    }

    fn kind(&self) -> (u32, String) {
        (self.database_oid, self.plugin.clone())
    }

    /// Whether pgha created the slot for a declaration that has since changed. All others belong to
    /// users.
    fn was_declared(&self, state: &ClusterState) -> bool {
        let key = format!("{SLOT_PREFIX}{}", self.name);
        state.had_value(&key, &self.declaration().to_string())
            || !self.logical && state.had_value(&key, &DeclaredSlot::Synchronous.to_string())
    }
}

/// Creates missing slots on the primary, and recreates those of an earlier declaration. A lost
/// physical slot is recreated too, because its reader notices the gap. A logical consumer would
/// not, so its slot stays invalid or missing, which gives it an error (P25).
pub(super) fn reconcile_primary(input: &Input<'_>, probe: &Probe, decision: &mut Decision) {
    let (mut keep, mut drop) = (BTreeMap::new(), Vec::new());
    for (name, declared) in input.state.settings.declared_slots() {
        if let Some(slot) = probe.user_slots.iter().find(|slot| slot.name == *name) {
            // Once it is gone, its loss is reported, as if there had been no copy.
            if slot.lost_in_recovery {
                drop.push(name.clone());
                continue;
            }
            let needs_recreating = match slot.matches(declared) {
                true => slot.lost && !slot.logical,
                false => !slot.active && slot.was_declared(input.state),
            };
            if !needs_recreating {
                continue;
            }
            drop.push(name.clone());
        } else if is_lost(input.state, probe, name) {
            continue;
        }
        keep.insert(name.clone(), None);
    }
    if !keep.is_empty() || !drop.is_empty() {
        decision.act(Action::KeepDeclared { keep, drop });
    }
}

/// Whether a consumer may have read this logical slot under its current declaration.
fn has_existed(state: &ClusterState, name: &str) -> bool {
    state.slots_made.contains_key(name) || state.slots_missing.contains_key(name)
}

fn is_lost(state: &ClusterState, probe: &Probe, name: &str) -> bool {
    let declared = state.settings.slots.get(name).and_then(Option::as_ref);
    declared.is_some_and(|it| !it.is_physical())
        && has_existed(state, name)
        && probe.user_slots.iter().all(|slot| slot.name != name)
}

/// The lost slots of which the cluster does not know in this epoch.
pub(in crate::decide) fn unannounced_losses(input: &Input<'_>) -> Vec<String> {
    let state = input.state;
    let Some(probe) = primary_probe(input) else {
        return Vec::new();
    };
    let is_unannounced = |name: &&String| {
        is_lost(state, probe, name) && state.slots_missing.get(*name) != Some(&state.epoch)
    };
    let names = state.slots_made.keys();
    names.filter(is_unannounced).cloned().collect()
}

/// The declared logical slots on this primary that the cluster has not recorded, including those
/// that a user created.
pub(in crate::decide) fn created(input: &Input<'_>) -> Vec<SlotMade> {
    let state = input.state;
    let is_new = |slot: &&UserSlot| {
        let declared = state
            .settings
            .slots
            .get(&slot.name)
            .and_then(Option::as_ref);
        let is_known = state.slots_made.contains_key(&slot.name)
            && !state.slots_missing.contains_key(&slot.name);
        let is_complete = slot.logical && !slot.is_being_created && !slot.lost_in_recovery;
        is_complete && !is_known && declared.is_some_and(|it| slot.matches(it))
    };
    let describe = |slot: &UserSlot| {
        let own = input.local.run.slots_made.get(&slot.name).map(|it| it.from);
        SlotMade {
            slot: slot.name.clone(),
            node: input.me.name.clone(),
            from: own.max(slot.restart_lsn).unwrap_or_default(),
        }
    };
    let slots = primary_probe(input)
        .into_iter()
        .flat_map(|it| &it.user_slots);
    slots.filter(is_new).map(describe).collect()
}

/// How to get a new slot in place of a lost one.
fn redeclare_hint(name: &str, declared: &DeclaredSlot) -> String {
    format!(
        "stop the consumer, run `pgha-ctl settings set --unset {SLOT_PREFIX}{name}` and `pgha-ctl \
         settings set {SLOT_PREFIX}{name}={declared}`, and resynchronize the consumer's tables"
    )
}

/// Describes why the primary's slots do not match their declarations. `refused` is the last error
/// from creating or dropping one.
pub fn slot_finding(
    state: &ClusterState,
    probe: &Probe,
    refused: Option<&SlotError>,
) -> Option<Finding> {
    let (mut texts, mut hints) = (Vec::new(), Vec::new());
    let mut add = |text: String, hint: String| {
        texts.push(text);
        hints.push(hint);
    };
    for (name, declared) in state.settings.declared_slots() {
        // The error of a drop names no slot.
        let undropped = refused.filter(|error| error.slot.is_none());
        let refused = refused.filter(|error| error.slot.as_ref() == Some(name));
        let Some(slot) = probe.user_slots.iter().find(|slot| slot.name == *name) else {
            if is_lost(state, probe, name) {
                let text = format!(
                    "logical slot {name} is lost, with the changes that its consumer had not read"
                );
                add(text, redeclare_hint(name, declared));
            } else if let Some(SlotError { text: why, .. }) = refused {
                let hint = match why.contains("wal_level") {
                    true => "run `pgha-ctl restart --pending`".to_owned(),
                    false => format!("fix the error, or change {SLOT_PREFIX}{name}"),
                };
                add(format!("could not create slot {name}: {why}"), hint);
            }
            continue;
        };
        let drop = format!("`SELECT pg_drop_replication_slot('{name}')` on the primary");
        if let Some(SlotError { text: why, .. }) = undropped.filter(|_| slot.lost_in_recovery) {
            add(
                format!("could not drop the invalidated slot {name}: {why}"),
                format!("fix the error, or run {drop}"),
            );
        } else if !slot.matches(declared) {
            let is = slot.declaration();
            if let Some(SlotError { text: why, .. }) = refused {
                let text = format!("could not re-create slot {name}, which is still {is}: {why}");
                add(
                    text,
                    format!("fix the error, or set {SLOT_PREFIX}{name}={is}"),
                );
                continue;
            }
            let hint = match slot.active {
                true => "stop the client that is using the slot".to_owned(),
                false => format!(
                    "set {SLOT_PREFIX}{name}={is}; or, if the consumer can afford to lose unread \
                     changes, run {drop} and pgha will re-create the slot"
                ),
            };
            add(
                format!("{SLOT_PREFIX}{name} is set to {declared}, but the existing slot is {is}"),
                hint,
            );
        } else if slot.lost && slot.logical && !slot.lost_in_recovery {
            let text = format!(
                "slot {name} was invalidated: PostgreSQL removed changes that its consumer has not read"
            );
            add(
                text,
                format!("run {drop}; then {}", redeclare_hint(name, declared)),
            );
        }
    }
    let given = &state.settings.postgres_parameters;
    let mut logical = state
        .settings
        .declared_slots()
        .filter(|(_, slot)| !slot.is_physical());
    let disabled = SLOT_COPY_PARAMETERS.into_iter().find(|name| {
        given
            .get(*name)
            .is_some_and(|value| parse_pg_bool(value) == Some(false))
    });
    if let (Some((slot, _)), Some(name)) = (logical.next(), disabled) {
        let text = format!(
            "{name} is off, so no replica has a copy of slot {slot}: a failover or \
             switchover loses it"
        );
        add(
            text,
            format!("run `pgha-ctl settings set --unset {PARAMETER_PREFIX}{name}`"),
        );
    }
    (!texts.is_empty()).then(|| Finding {
        text: texts.join("; "),
        hint: hints.join("; "),
    })
}

/// The database OID and plugin of each declared logical slot on the primary. OIDs survive the
/// rename of a database.
pub(in crate::decide) fn logical_slot_kinds(input: &Input<'_>) -> BTreeMap<String, (u32, String)> {
    let there = primary_probe(input)
        .into_iter()
        .flat_map(|probe| &probe.user_slots);
    let is_reported =
        |slot: &&UserSlot| slot.logical && input.state.settings.slots.contains_key(&slot.name);
    there
        .filter(is_reported)
        .map(|slot| (slot.name.clone(), slot.kind()))
        .collect()
}

/// The declared slots that exist here as declared, and have their WAL.
fn intact<'a>(input: &'a Input<'_>) -> impl Iterator<Item = &'a UserSlot> {
    let slots = input
        .local
        .run
        .probe
        .iter()
        .flat_map(|probe| &probe.user_slots);
    slots.filter(|slot| {
        let declared = input
            .state
            .settings
            .slots
            .get(&slot.name)
            .and_then(Option::as_ref);
        let is_declared = declared.is_some_and(|it| it.is_physical() != slot.logical);
        is_declared && !slot.lost && slot.restart_lsn.is_some()
    })
}

/// See [`crate::report::OperationEvidence::needed_slots`].
pub(in crate::decide) fn needed(input: &Input<'_>) -> BTreeSet<String> {
    let Some(probe) = primary_probe(input) else {
        return BTreeSet::new();
    };
    // A slot that is about to be created would be lost while the primary hands over.
    let is_coming = |(name, declared): &(&String, &DeclaredSlot)| {
        let mut there = probe
            .user_slots
            .iter()
            .filter(|slot| !slot.lost_in_recovery);
        !declared.is_physical()
            && !has_existed(input.state, name)
            && input.local.slots.error.is_none()
            && there.all(|slot| slot.name != **name)
    };
    let coming = input.state.settings.declared_slots().filter(is_coming);
    let names = intact(input).map(|slot| &slot.name);
    names.chain(coming.map(|(name, _)| name)).cloned().collect()
}

/// See [`crate::report::OperationEvidence::usable_slots`].
pub(in crate::decide) fn usable(input: &Input<'_>) -> BTreeSet<String> {
    let primary = input
        .state
        .primary()
        .and_then(|record| input.live_report(&record.node));
    let is_usable = |slot: &&UserSlot| {
        if slot.logical {
            return slot.synced || input.local.slots.copies.is_usable(&slot.name);
        }
        let mut originals = primary.iter().flat_map(|report| &report.declared);
        let needed = originals
            .find(|it| it.name == slot.name)
            .and_then(|it| it.restart_lsn);
        let both = slot.restart_lsn.zip(needed);
        both.is_none_or(|(own, needed)| own.0 / SEGMENT_BYTES <= needed.0 / SEGMENT_BYTES)
    };
    intact(input)
        .filter(is_usable)
        .map(|slot| slot.name.clone())
        .collect()
}

fn primary_probe<'a>(input: &'a Input<'_>) -> Option<&'a Probe> {
    let probe = input.local.run.probe.as_ref();
    probe.filter(|probe| !probe.in_recovery)
}

/// The positions of the primary's slots that replicas should copy.
pub(in crate::decide) fn slot_reports(input: &Input<'_>) -> Vec<SlotReport> {
    let slots = &input.state.settings.slots;
    let probe = primary_probe(input);
    let syncs_slots = probe.is_some_and(|probe| probe.syncs_slots);
    let there = probe.into_iter().flat_map(|probe| &probe.user_slots);
    let kept = there.filter(|slot| match slots.get(&slot.name) {
        Some(Some(DeclaredSlot::Physical | DeclaredSlot::Synchronous)) => !slot.logical,
        Some(Some(DeclaredSlot::Logical { .. })) => slot.logical && !syncs_slots,
        Some(None) => false,
        None => Source::is_slot(&slot.name) && !slot.logical && !slot.lost,
    });
    let report = |slot: &UserSlot| SlotReport {
        name: slot.name.clone(),
        restart_lsn: slot.restart_lsn,
        lost: slot.lost,
    };
    kept.map(report).collect()
}

/// Makes a replica retain WAL from the positions of the primary's slots. For a logical slot, a
/// physical slot of the same name does so until the copy exists.
pub(super) fn reconcile_replica(
    input: &Input<'_>,
    primary: &MemberReport,
    probe: &Probe,
    decision: &mut Decision,
) {
    let copies = slot_copies::should_keep(input, &primary.name, probe);
    let declared = input.state.settings.declared_slots();
    let kept = declared.filter(|(_, slot)| copies || slot.is_physical());
    let implied = primary
        .declared
        .iter()
        .map(|slot| &slot.name)
        .filter(|name| Source::is_slot(name));
    let keep = kept
        .map(|(name, _)| name)
        .chain(implied)
        .filter_map(|name| {
            let there = primary.declared.iter().find(|slot| slot.name == *name)?;
            let needed = there.restart_lsn?;
            let own = probe.user_slots.iter().find(|slot| slot.name == *name);
            let keeps = |own: &UserSlot| {
                let behind = own.restart_lsn.map(|lsn| lsn.bytes_behind(needed));
                // A logical copy is advanced by its consumer's progress, not by its WAL alone.
                !own.lost && (own.logical || behind.is_some_and(|bytes| bytes <= SLOT_LAG_MAX))
            };
            (!own.is_some_and(keeps)).then(|| (name.clone(), Some(needed)))
        });
    let keep: BTreeMap<_, _> = keep.collect();
    let stale = probe.user_slots.iter();
    let stale = stale.filter(|slot| is_stale(input, primary, slot, copies));
    let lost = |slot: &&UserSlot| slot.lost && keep.contains_key(&slot.name);
    let lost = probe.user_slots.iter().filter(lost);
    let drop: Vec<_> = stale.chain(lost).map(|slot| slot.name.clone()).collect();
    if !keep.is_empty() || !drop.is_empty() {
        decision.act(Action::KeepDeclared { keep, drop });
    }
    if copies {
        slot_copies::sync(input, primary, probe, decision);
    }
}

/// Drops the slots that a standby cluster had here before this cluster became one itself.
pub(super) fn drop_standby_cluster_slots(input: &Input<'_>, decision: &mut Decision) {
    let slots = input
        .local
        .run
        .probe
        .iter()
        .flat_map(|probe| &probe.user_slots);
    let left = slots.filter(|slot| Source::is_slot(&slot.name) && !slot.active);
    let drop: Vec<_> = left.map(|slot| slot.name.clone()).collect();
    if !drop.is_empty() {
        decision.act(Action::KeepDeclared {
            keep: BTreeMap::new(),
            drop,
        });
    }
}

/// Whether the slot matches the primary's, or the declaration if the primary does not report its
/// slot's kind.
fn is_copy(slot: &UserSlot, primary: &MemberReport, declared: &DeclaredSlot) -> bool {
    match primary.logical.get(&slot.name) {
        Some(kind) => *kind == slot.kind(),
        None => slot.matches(declared),
    }
}

/// Whether this replica's slot is left over from a time as primary and must not be used again. The
/// catalog rows that it needs may be gone, so it would yield wrong changes after another promotion,
/// and PostgreSQL 17 does not replace it with a synced slot. If this replica keeps `copies`, the
/// slot counts as one of them.
fn is_stale(input: &Input<'_>, primary: &MemberReport, slot: &UserSlot, copies: bool) -> bool {
    // The slots of its members show that the primary has listed its slots.
    let is_listed = !primary.slots.is_empty();
    let implied = (Source::is_slot(&slot.name) && !slot.logical && is_listed).then(|| {
        let exists = primary.declared.iter().any(|it| it.name == slot.name);
        exists.then_some(DeclaredSlot::Physical)
    });
    let declared = input
        .state
        .settings
        .slots
        .get(&slot.name)
        .or(implied.as_ref());
    let gone = match declared {
        // A copy of a different slot than the primary's. A physical slot is just the placeholder
        // for a logical one.
        Some(Some(declared)) if slot.logical && !is_copy(slot, primary, declared) => true,
        // Its `xmin` would reach the primary through `hot_standby_feedback`, and stop vacuum there. A new
        // copy retains only recent WAL, so the reader must not be far behind.
        Some(Some(DeclaredSlot::Physical | DeclaredSlot::Synchronous)) => {
            let original = primary.declared.iter().find(|it| it.name == slot.name);
            input
                .local
                .run
                .probe
                .as_ref()
                .zip(original.and_then(|it| it.restart_lsn))
                .is_some_and(|(probe, needed)| {
                    probe.idle_xmin_slots.contains(&slot.name)
                        && needed.bytes_behind(probe.replayed) <= SLOT_LAG_MAX
                })
        }
        // A copy of a lost slot would retain WAL and catalog rows permanently.
        Some(Some(DeclaredSlot::Logical { .. })) => {
            !copies
                || input.state.slots_missing.contains_key(&slot.name)
                    && !primary.logical.contains_key(&slot.name)
        }
        Some(None) => true,
        None => slot.failover,
    };
    gone && !slot.synced && !slot.active
}
