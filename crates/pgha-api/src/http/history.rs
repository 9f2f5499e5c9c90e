//! `GET /history`, as Patroni answers it.

use axum::Json;
use axum::extract::State;
use pgha_core::ClusterState;
use pgha_proto::json::patroni::TimelineSwitch;

use super::HttpState;

/// PostgreSQL's reason for a timeline that begins with a promotion. Used when the journal no longer
/// has the cause.
const PROMOTED: &str = "no recovery target specified";

pub(super) async fn history(State(http): State<HttpState>) -> Json<Vec<TimelineSwitch>> {
    let joined = http.node.joined();
    let left = joined.map(|joined| past_timelines(&joined.raft.state().borrow().state));
    Json(left.unwrap_or_default())
}

/// The past timelines in the cluster's history, oldest first. A primary restarted in place keeps
/// its timeline, so not every change of primary appears.
fn past_timelines(state: &ClusterState) -> Vec<TimelineSwitch> {
    let path = state.lineage.path_to(state.lineage.head);
    let path = path.unwrap_or_default();
    let next = path.iter().skip(1).map(|(timeline, _)| timeline);
    let left = path.iter().zip(next).filter_map(|((timeline, end), next)| {
        let fork = state.lineage.forks.get(next)?;
        let entry = state.journal.iter().find(|entry| entry.epoch == fork.epoch);
        Some(TimelineSwitch {
            timeline: timeline.0,
            lsn: (*end)?,
            reason: entry
                .map_or(PROMOTED, |entry| entry.cause.code())
                .to_owned(),
            next: entry.and_then(|entry| {
                Some((
                    with_utc_offset(&entry.at),
                    entry.primary.as_ref()?.0.clone(),
                ))
            }),
        })
    });
    left.collect()
}

/// Writes the UTC offset as Patroni does, because older versions of Python cannot parse a `Z`.
pub(super) fn with_utc_offset(at: &str) -> String {
    match at.strip_suffix('Z') {
        Some(at) => format!("{at}+00:00"),
        None => at.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::journal::{Cause, JournalEntry};
    use pgha_core::lineage::{Fork, Lineage};
    use pgha_core::{Epoch, ForkId, Lsn, TimelineId};
    use serde_json::json;

    use super::*;

    fn fork(epoch: u64, parent: u32, at: u64) -> Fork {
        Fork {
            epoch: Epoch(epoch),
            node: Some("n2".into()),
            parent: TimelineId(parent),
            fork_lsn: Lsn(at),
            fork_id: ForkId("f".to_owned()),
            fork_row_lsn: None,
        }
    }

    #[test]
    fn timelines_match_patroni_format() {
        let mut state = ClusterState::default();
        assert_eq!(past_timelines(&state), []);
        state.lineage = Lineage::new(TimelineId(1));
        assert_eq!(past_timelines(&state), []);
        state.lineage.forks.extend([
            (TimelineId(2), fork(2, 1, 0x3000)),
            // Its primary did not open.
            (TimelineId(3), fork(4, 2, 0x4000)),
            (TimelineId(4), fork(5, 2, 0x5000)),
        ]);
        state.lineage.head = TimelineId(4);
        let at = "2026-11-21T03:10:00.250Z".to_owned();
        state.journal = vec![JournalEntry {
            primary: Some("n2".into()),
            ..JournalEntry::new(Epoch(5), Cause::Switchover, at)
        }];
        let expected = json!([
            [1, 0x3000, "no recovery target specified"],
            [
                2,
                0x5000,
                "switchover",
                "2026-11-21T03:10:00.250+00:00",
                "n2"
            ],
        ]);
        let actual = serde_json::to_value(past_timelines(&state)).expect("written");
        assert_eq!(actual, expected);
    }
}
