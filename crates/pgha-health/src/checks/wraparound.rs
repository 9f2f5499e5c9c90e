//! Reports what holds vacuum back, long before transaction ID wraparound. `vacuum.hold_max`
//! terminates such holders.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pgha_core::Settings;
use pgha_core::decide::is_member_slot;
use pgha_core::report::Finding;
use pgha_core::settings::HolderKind;
use pgha_node::findings::WRAPAROUND_STOP;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::{Session, SessionError};

use super::{join_truncated, record_event};
use crate::sql::horizon::{HorizonHolder, OldestUnfrozen};
use crate::sql::precheck::Precheck;
use crate::{HealthMonitor, sql};

const NAME: &str = "vacuum";
const WARNING_XID_AGE: u64 = 50_000_000;
const WARNING_DURATION: Duration = Duration::from_secs(24 * 3600);
/// At this age anti-wraparound autovacuum starts, but cannot freeze. Three weeks are left at 1,000
/// transactions per second.
const PROBLEM_XID_AGE: u64 = 200_000_000;
/// Half of the usable transaction IDs.
const UNFROZEN_MAX: u64 = 1_000_000_000;
/// At this age PostgreSQL refuses writes. Version 13 allows 2 million more.
const STOP_XID_AGE: u64 = i32::MAX as u64 - 3_000_000;
const REPORTED_MAX: usize = 3;

pub(super) async fn check(
    monitor: &HealthMonitor,
    session: &Session,
    snapshot: &Precheck,
    settings: &Settings,
) -> Result<(), SessionError> {
    let mut holders = Vec::new();
    if snapshot.can_block_vacuum {
        for holder in sql::horizon::vacuum_holders(session, STATEMENT_TIMEOUT).await? {
            if !(should_terminate(&holder, settings)
                && terminate(monitor, session, &holder, settings).await)
            {
                holders.push(holder);
            }
        }
    }
    let oldest = holders.first().map_or(0, |holder| holder.age);
    monitor.checks.vacuum_held.store(oldest, Relaxed);
    holders.retain(|holder| should_report(holder, settings));
    let unfrozen = match snapshot.in_recovery {
        true => None,
        false => wraparound_finding(session).await?,
    };
    report(monitor, &holders, unfrozen);
    Ok(())
}

/// An active slot is left to its consumer's own member, or to operators.
fn should_terminate(holder: &HorizonHolder, settings: &Settings) -> bool {
    let has_consumer = holder.kind == HolderKind::Slot && holder.state.is_some();
    (1..=holder.age).contains(&settings.vacuum_hold_max)
        && holder.kind <= settings.vacuum_ends
        && !has_consumer
}

fn should_report(holder: &HorizonHolder, settings: &Settings) -> bool {
    let nears_limit = (1..=holder.age).contains(&(settings.vacuum_hold_max / 2));
    nears_limit || holder.age >= WARNING_XID_AGE || holder.duration >= WARNING_DURATION
}

async fn terminate(
    monitor: &HealthMonitor,
    session: &Session,
    holder: &HorizonHolder,
    settings: &Settings,
) -> bool {
    let what = describe(holder);
    if let Err(error) = sql::horizon::terminate_holder(session, holder, STATEMENT_TIMEOUT).await {
        tracing::warn!(%error, what, "could not enforce vacuum.hold_max");
        return false;
    }
    monitor.checks.holders_terminated.fetch_add(1, Relaxed);
    let (max, name) = (settings.vacuum_hold_max, &monitor.node.config.name);
    let text = format!("vacuum.hold_max ({max}) exceeded on {name}: terminated {what}");
    record_event(&monitor.node, "vacuum_holder", &text).await;
    true
}

/// Publishes the findings. A holder explains unfrozen rows, so it takes precedence.
pub(super) fn report(
    monitor: &HealthMonitor,
    holders: &[HorizonHolder],
    unfrozen: Option<(u64, Finding)>,
) {
    let (age, unfrozen) = unfrozen.unzip();
    let held = holders.first().map(|_| Finding {
        text: format!(
            "vacuum is held back by {}",
            join_truncated(holders.iter().map(describe), REPORTED_MAX, "; ")
        ),
        hint: join_truncated(holders.iter().map(hint), REPORTED_MAX, "; "),
    });
    let (problem, warning) = match holders.first() {
        Some(oldest) if oldest.age >= PROBLEM_XID_AGE => (held, None),
        _ => (unfrozen, held),
    };
    let stop = problem
        .as_ref()
        .filter(|_| age >= Some(STOP_XID_AGE))
        .map(|it| Finding {
            text: "PostgreSQL assigns no more transaction IDs, to avoid a wraparound".to_owned(),
            hint: it.hint.clone(),
        });
    monitor.node.findings.set(WRAPAROUND_STOP, stop);
    monitor.node.findings.set(NAME, problem);
    monitor.node.findings.warn(NAME, warning);
}

/// The age of the oldest unfrozen rows with a description, if it is dangerous.
async fn wraparound_finding(session: &Session) -> Result<Option<(u64, Finding)>, SessionError> {
    let OldestUnfrozen { database, age } =
        sql::horizon::oldest_unfrozen(session, STATEMENT_TIMEOUT).await?;
    if age < UNFROZEN_MAX {
        return Ok(None);
    }
    let table = sql::horizon::oldest_table(session, &database, STATEMENT_TIMEOUT).await;
    let hint = match table.ok().flatten() {
        Some(table) if table.contains("_temp_") => {
            format!(
                "terminate the session that owns temporary table {table} in database {database}: \
                 no other session can vacuum it"
            )
        }
        Some(table) => {
            format!("run `VACUUM (FREEZE)` in database {database}, starting with {table}")
        }
        None => "run `vacuumdb --all --freeze`; autovacuum handles template0".to_owned(),
    };
    let text = format!(
        "transaction ID wraparound risk: database {database} has unfrozen rows that are {} \
         transactions old; writes stop at 2,100 million",
        rounded(age)
    );
    Ok(Some((age, Finding { text, hint })))
}

fn describe(holder: &HorizonHolder) -> String {
    let HorizonHolder { id, state, .. } = holder;
    let what = match holder.kind {
        HolderKind::Session => format!("process {id} ({})", state.as_deref().unwrap_or("unknown")),
        HolderKind::Prepared => format!("prepared transaction '{id}'"),
        HolderKind::Slot if is_member_slot(id) && state.is_some() => {
            format!("a query or slot on the replica that uses slot {id}")
        }
        HolderKind::Slot => format!("slot {id}"),
    };
    let part = |word, value: &Option<String>| {
        value
            .as_ref()
            .map_or_else(String::new, |it| format!(" {word} {it}"))
    };
    let parts = [
        part("of user", &holder.role),
        part("in database", &holder.database),
        part("since", &holder.since),
    ];
    format!(
        "{what}{}, {} transactions old",
        parts.concat(),
        rounded(holder.age)
    )
}

fn hint(holder: &HorizonHolder) -> String {
    let statement = holder.statement().unwrap_or_default();
    match (holder.kind, &holder.database) {
        (HolderKind::Prepared, Some(database)) => {
            format!(
                "run `{statement}` in database {database}, or COMMIT PREPARED if its coordinator has committed"
            )
        }
        (HolderKind::Slot, _) if holder.state.is_some() => {
            format!(
                "cancel the oldest query or drop the oldest slot on the server that streams from slot {}",
                holder.id
            )
        }
        (HolderKind::Slot, _) => format!("start the slot's consumer, or run `{statement}`"),
        _ => format!("run `{statement}`"),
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
    fn only_the_configured_kinds_of_holder_are_terminated() {
        let due = |kind, age, state: Option<&str>, vacuum_hold_max, vacuum_ends| {
            let holder = HorizonHolder {
                kind,
                id: "7".to_owned(),
                age,
                since: None,
                duration: Duration::ZERO,
                role: None,
                database: None,
                state: state.map(str::to_owned),
            };
            let settings = Settings {
                vacuum_hold_max,
                vacuum_ends,
                ..Settings::default()
            };
            should_terminate(&holder, &settings)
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
