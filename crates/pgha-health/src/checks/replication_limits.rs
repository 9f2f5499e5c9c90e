//! Warns before PostgreSQL runs out of WAL senders or replication slots.

use pgha_core::report::Finding;
use pgha_core::state::REPLICATION_LIMIT_MIN;

use crate::HealthMonitor;
use crate::sql::precheck::Precheck;

/// A new member needs this many of each for its clone.
const FREE_MIN: u32 = 2;

/// Sets the warnings, or clears them if there is no `snapshot`.
pub(super) fn report(monitor: &HealthMonitor, snapshot: Option<&Precheck>) {
    let derived =
        (monitor.node.joined()).map(|it| it.raft.state().borrow().state.replication_limit());
    let (senders, slots) = snapshot.map(|it| (it.senders, it.slots)).unzip();
    for (what, parameter, usage) in [
        ("WAL senders", "max_wal_senders", senders),
        ("replication slots", "max_replication_slots", slots),
    ] {
        let short = usage.filter(|(used, max)| used + FREE_MIN > *max);
        let warning = short.map(|(used, max)| Finding {
            text: format!(
                "{used} of {max} {what} are in use ({parameter}), so a replica or a clone may be refused"
            ),
            hint: match derived.filter(|derived| *derived > max) {
                Some(derived) => format!(
                    "pgha has raised the limit to {derived}: run `pgha-ctl restart --pending`"
                ),
                None => format!(
                    "run `pgha-ctl settings set postgres.parameters.{parameter}={}`, then \
                     `pgha-ctl restart --pending`",
                    max + REPLICATION_LIMIT_MIN
                ),
            },
        });
        monitor.node.findings.warn(what, warning);
    }
}
