//! Logs each change of primary in one line, on every member.

use std::sync::Arc;

use pgha_core::journal::{Cause, JournalEntry};
use pgha_core::text::single_line;
use pgha_raft::StateView;
use tokio::sync::watch;

/// Runs until Raft stops. Changes that this member had applied before its start are not logged
/// again.
pub async fn log_primary_changes(mut state: watch::Receiver<Arc<StateView>>) {
    let mut logged = None;
    loop {
        let view = state.borrow_and_update().clone();
        let journal = &view.state.journal;
        if let Some(new) = journal.iter().rfind(|entry| entry.opened)
            && logged.replace(new.epoch).is_some_and(|old| old < new.epoch)
            && let Some((cause, line)) = last_change(journal)
        {
            match cause.is_manual() {
                true => tracing::info!(epoch = %new.epoch, at = new.at, "{line}"),
                false => tracing::warn!(epoch = %new.epoch, at = new.at, "{line}"),
            }
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// Describes the change between the last two primaries that accepted writes. Failed promotions may
/// lie in between.
fn last_change(journal: &[JournalEntry]) -> Option<(&Cause, String)> {
    let new = journal.iter().rposition(|entry| entry.opened)?;
    let old = journal[..new].iter().rposition(|entry| entry.opened)?;
    let cause = &journal[old + 1].cause;
    let (old, new) = (
        journal[old].primary.as_ref()?,
        journal[new].primary.as_ref()?,
    );
    let why = match cause {
        Cause::Expired { why: None, .. } => format!("{old} stopped responding"),
        cause => cause.to_string(),
    };
    let line = match cause {
        _ if old == new => format!("{new} is primary again: {why}"),
        Cause::Switchover => format!("switchover from {old} to {new}"),
        Cause::ClusterDemoted | Cause::ClusterPromoted | Cause::VersionChanged { .. } => {
            format!("the primary changed from {old} to {new}: {why}")
        }
        _ => format!("failover from {old} to {new}: {why}"),
    };
    Some((cause, single_line(&line)))
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;

    use super::*;

    #[test]
    fn a_change_names_the_last_primary_that_served_and_the_first_cause() {
        let mut journal = Vec::new();
        let mut add = |cause, primary: &str, opened| {
            journal.push(JournalEntry {
                primary: Some(primary.into()),
                opened,
                ..JournalEntry::new(Epoch(1), cause, String::new())
            });
            last_change(&journal)
                .map(|(_, line)| line)
                .unwrap_or_default()
        };
        let expired = || Cause::Expired {
            reporters: Vec::new(),
            why: None,
        };
        assert_eq!(add(Cause::Formation, "n1", true), "");
        assert_eq!(add(expired(), "n2", false), "");
        let failed = Cause::PromotionFailed { why: String::new() };
        assert_eq!(
            add(failed, "n3", true),
            "failover from n1 to n3: n1 stopped responding"
        );
        assert_eq!(
            add(expired(), "n3", true),
            "n3 is primary again: n3 stopped responding"
        );
        assert_eq!(
            add(Cause::Switchover, "n1", true),
            "switchover from n3 to n1"
        );
    }
}
