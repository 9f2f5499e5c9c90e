//! Reports what holds vacuum back, long before transaction ID wraparound. `vacuum.hold_max`
//! terminates such holders.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pgha_core::Settings;
use pgha_core::decide::is_member_slot;
use pgha_core::report::Finding;
use pgha_core::settings::HolderKind;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::{Session, SessionError};

use super::{note_event, some_of};
use crate::sql::horizon::{Holder, Unfrozen};
use crate::sql::precheck::Glance;
use crate::{HealthMonitor, sql};

const NAME: &str = "vacuum";
const WARNS_AT: u64 = 50_000_000;
const WARNS_AFTER: Duration = Duration::from_secs(24 * 3600);
/// At this age anti-wraparound autovacuum starts, but cannot freeze. Three weeks are left at 1,000
/// transactions per second.
const PROBLEM_AT: u64 = 200_000_000;
/// Half of the usable transaction IDs.
const UNFROZEN_MAX: u64 = 1_000_000_000;
const TOLD_MAX: usize = 3;

pub(super) async fn look(
    monitor: &HealthMonitor,
    session: &Session,
    glance: &Glance,
    settings: &Settings,
) -> Result<(), SessionError> {
    let mut holders = Vec::new();
    if glance.holds_vacuum {
        for holder in sql::horizon::vacuum_holders(session, STATEMENT_TIMEOUT).await? {
            if !(is_due(&holder, settings) && end(monitor, session, &holder, settings).await) {
                holders.push(holder);
            }
        }
    }
    let oldest = holders.first().map_or(0, |holder| holder.age);
    monitor.checks.vacuum_held.store(oldest, Relaxed);
    holders.retain(|holder| is_worth_naming(holder, settings));
    let mut unfrozen = None;
    if !glance.in_recovery && oldest < PROBLEM_AT {
        unfrozen = too_old(session).await?;
    }
    tell(monitor, &holders, unfrozen);
    Ok(())
}

/// An active slot is left to its consumer's own member, or to operators.
fn is_due(holder: &Holder, settings: &Settings) -> bool {
    let is_read = holder.kind == HolderKind::Slot && holder.state.is_some();
    (1..=holder.age).contains(&settings.vacuum_hold_max)
        && holder.kind <= settings.vacuum_ends
        && !is_read
}

fn is_worth_naming(holder: &Holder, settings: &Settings) -> bool {
    let nears_its_end = (1..=holder.age).contains(&(settings.vacuum_hold_max / 2));
    nears_its_end || holder.age >= WARNS_AT || holder.lasts >= WARNS_AFTER
}

async fn end(
    monitor: &HealthMonitor,
    session: &Session,
    holder: &Holder,
    settings: &Settings,
) -> bool {
    let what = describe(holder);
    if let Err(error) = sql::horizon::end_holder(session, holder, STATEMENT_TIMEOUT).await {
        tracing::warn!(%error, what, "vacuum.hold_max could not end it");
        return false;
    }
    monitor.checks.holders_ended.fetch_add(1, Relaxed);
    let (max, name) = (settings.vacuum_hold_max, &monitor.node.config.name);
    let text = format!("vacuum.hold_max of {max} ended on {name}: {what}");
    note_event(monitor, "vacuum_holder", &text).await;
    true
}

/// Publishes the findings. A holder explains unfrozen rows, so it takes precedence.
pub(super) fn tell(monitor: &HealthMonitor, holders: &[Holder], unfrozen: Option<Finding>) {
    let held = holders.first().map(|_| Finding {
        text: format!(
            "vacuum is held back by {}",
            some_of(holders.iter().map(describe), TOLD_MAX, "; ")
        ),
        hint: some_of(holders.iter().map(way_out), TOLD_MAX, "; "),
    });
    let (problem, warning) = match holders.first() {
        Some(oldest) if oldest.age >= PROBLEM_AT => (held, None),
        _ => (unfrozen, held),
    };
    monitor.node.findings.set(NAME, problem);
    monitor.node.findings.warn(NAME, warning);
}

async fn too_old(session: &Session) -> Result<Option<Finding>, SessionError> {
    let Unfrozen { database, age } = sql::horizon::unfrozen(session, STATEMENT_TIMEOUT).await?;
    if age < UNFROZEN_MAX {
        return Ok(None);
    }
    let table = sql::horizon::oldest_table(session, &database, STATEMENT_TIMEOUT).await;
    let hint = match table.ok().flatten() {
        Some(table) if table.contains("_temp_") => {
            format!(
                "end the session with the temporary table {table} in {database}: no vacuum reaches it"
            )
        }
        Some(table) => format!("`VACUUM (FREEZE)` in {database}, first of {table}"),
        None => "`vacuumdb --all --freeze`; autovacuum does template0".to_owned(),
    };
    let text = format!(
        "database {database} has rows that are {} transactions old and not frozen: writes stop at 2,100 million",
        rounded(age)
    );
    Ok(Some(Finding { text, hint }))
}

fn describe(holder: &Holder) -> String {
    let Holder { id, state, .. } = holder;
    let what = match holder.kind {
        HolderKind::Session => format!("process {id} ({})", state.as_deref().unwrap_or("unknown")),
        HolderKind::Prepared => format!("the prepared transaction '{id}'"),
        HolderKind::Slot if is_member_slot(id) && state.is_some() => {
            format!("a reader on the replica with the slot {id}")
        }
        HolderKind::Slot => format!("the slot {id}"),
    };
    let part = |word, value: &Option<String>| {
        value
            .as_ref()
            .map_or_else(String::new, |it| format!(" {word} {it}"))
    };
    let parts = [
        part("of", &holder.role),
        part("in", &holder.database),
        part("since", &holder.since),
    ];
    format!(
        "{what}{}, {} transactions old",
        parts.concat(),
        rounded(holder.age)
    )
}

fn way_out(holder: &Holder) -> String {
    let statement = holder.statement().unwrap_or_default();
    match (holder.kind, &holder.database) {
        (HolderKind::Prepared, Some(database)) => {
            format!(
                "`{statement}` in {database}, or COMMIT PREPARED if its coordinator has committed"
            )
        }
        (HolderKind::Slot, _) if holder.state.is_some() => {
            format!("end the oldest query or slot where {} is read", holder.id)
        }
        (HolderKind::Slot, _) => format!("start its reader, or `{statement}`"),
        _ => format!("`{statement}`"),
    }
}

/// Rounds to two significant digits, because every change of the text is logged.
fn rounded(age: u64) -> String {
    let unit = 10_u64.pow(age.max(10).ilog10() - 1);
    match age / unit * unit {
        about @ 10_000_000.. => format!("{} million", about / 1_000_000),
        about => about.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_ends_only_what_it_names() {
        let due = |kind, age, state: Option<&str>, vacuum_hold_max, vacuum_ends| {
            let holder = Holder {
                kind,
                id: "7".to_owned(),
                age,
                since: None,
                lasts: Duration::ZERO,
                role: None,
                database: None,
                state: state.map(str::to_owned),
            };
            let settings = Settings {
                vacuum_hold_max,
                vacuum_ends,
                ..Settings::default()
            };
            is_due(&holder, &settings)
        };
        let (session, prepared, slot) =
            (HolderKind::Session, HolderKind::Prepared, HolderKind::Slot);
        assert!(!due(session, 2_000_000_000, None, 0, slot));
        assert!(!due(session, 9_999, None, 10_000, slot));
        assert!(due(session, 10_000, Some("active"), 10_000, session));
        assert!(!due(prepared, 10_000, None, 10_000, session));
        assert!(!due(slot, 10_000, None, 10_000, prepared));
        assert!(due(slot, 10_000, None, 10_000, slot));
        assert!(!due(slot, 10_000, Some("active"), 10_000, slot));
    }
}
