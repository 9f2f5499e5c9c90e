//! Lowers the wait of restarted voters after `lease_ms` was lowered (P5). Only the current primary
//! can tell that no lease depends on a longer promise: earlier leases ended before it got its own,
//! and every later primary applies the shorter setting before it asks for one.

use crate::Epoch;
use crate::decide::Input;

/// The epoch and the settings version for which this primary needs no promise beyond `lease_ms`.
pub(super) fn report(input: &Input<'_>) -> Option<(Epoch, u64)> {
    let (settings, lease) = (&input.state.settings, &input.local.lease);
    let record = input.state.primary()?;
    // The guard and the gate may have read the deadlines of the longer lease.
    let expired_at = input.since.settings.max(input.since.phase) + settings.start_wait();
    let is_unused = settings.lease_ceiling_ms > settings.lease_ms
        && record.opened
        && input.is_mine(record)
        && lease.holds(record.epoch)
        && lease.deadlines.is_some_and(|at| input.now < at.close)
        && lease.granted_timing == Some(settings.lease())
        && input.now >= expired_at;
    is_unused.then_some((record.epoch, settings.version))
}
