//! In a standby cluster, the Raft leader follows the source instead of holding an election.

use super::reports::Reports;
use crate::decide::{Decision, Input};
use crate::{Reason, Source};

/// Proposes the source's timeline history as soon as a member has seen it.
pub(super) fn adopt_source_history(
    input: &Input<'_>,
    reports: &Reports<'_>,
    source: &Source,
    decision: &mut Decision,
) {
    let status = reports
        .all_fresh()
        .filter_map(|report| report.source.as_ref());
    let histories = status.map(|status| &status.history);
    let histories =
        histories.filter(|history| history.system_identifier == source.system_identifier);
    // One of several servers may have been left behind by a failover there.
    let newest = histories.max_by_key(|history| history.timeline);
    if let Some(command) = newest.and_then(|history| input.state.adopt_history_command(history)) {
        decision.propose(command);
    }
    let text = match newest {
        Some(_) => format!("this cluster is a standby of {}", source.name()),
        None if source.addresses.is_empty() => Source::UNSPECIFIED.to_owned(),
        None => format!(
            "this cluster is a standby of {}, which no member can reach",
            source.name()
        ),
    };
    decision.why.cluster = Some((Reason::StandbyCluster, text));
}
