//! Fork rows distinguish two timelines with the same number. Each promotion stores its fork id as a
//! replication origin: a shared catalog row that is visible in every database and on every standby,
//! and does not affect users (manual, chapter "Replication Progress Tracking").
//!
//! A row needs a transaction ID. At the wraparound stop there is none, so the name goes into the
//! timeline's history file. A server that was promoted manually has written that file itself, and
//! PostgreSQL never replaces it by its upstream's. Later timelines inherit the line.

use std::path::Path;
use std::time::Duration;

use pgha_core::lineage::Lineage;
use pgha_core::{ForkId, Lsn, TimelineId};
use pgha_data::timeline::{self, TimelineError};
use tokio_postgres::error::SqlState;

use super::{Session, SessionError};
use pgha_data::config::quote_literal;

const PREFIX: &str = "pgha_fork_";
const ID_CHARS_MAX: usize = 64;
/// Lists the names of all fork rows.
pub(crate) const FORK_ROWS: &str = "SELECT roname FROM pg_catalog.pg_replication_origin \
     WHERE pg_catalog.starts_with(roname, 'pgha_fork_')";

/// A fork row could not be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum ForkRowError {
    /// The id does not form a valid name.
    #[error("invalid fork id `{0}`: expected 1 to 64 letters, digits, - or _")]
    Id(ForkId),
    /// The query failed.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The history file could not be changed.
    #[error(transparent)]
    History(#[from] TimelineError),
}

impl ForkRowError {
    /// Whether PostgreSQL assigns no transaction IDs, to avoid a wraparound.
    pub fn is_wraparound_stop(&self) -> bool {
        matches!(self, Self::Session(error) if error.is_code(&SqlState::PROGRAM_LIMIT_EXCEEDED))
    }
}

/// Stores the fork id in the history file of a timeline that has just begun.
pub fn store_fork_in_history(
    data_dir: &Path,
    timeline: TimelineId,
    fork: &ForkId,
) -> Result<(), ForkRowError> {
    Ok(timeline::extend_reason(
        data_dir,
        timeline,
        &fork_row_name(timeline, fork)?,
    )?)
}

/// The fork ids in the history file of `timeline`, as far as `lineage` expects one. A standby cluster
/// knows only the rows of its source.
pub fn forks_in_history(
    data_dir: &Path,
    timeline: TimelineId,
    lineage: &Lineage,
) -> Vec<(TimelineId, ForkId)> {
    let text = timeline::history_text(data_dir, timeline).unwrap_or_default();
    let found = text.split_whitespace().filter_map(parse_fork_row);
    found
        .filter(|(timeline, _)| {
            lineage
                .forks
                .get(timeline)
                .is_some_and(|it| !it.fork_id.as_str().is_empty())
        })
        .collect()
}

/// The name of the replication origin that stores a fork id.
pub fn fork_row_name(timeline: TimelineId, fork: &ForkId) -> Result<String, ForkRowError> {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let id = fork.as_str();
    if id.is_empty() || id.len() > ID_CHARS_MAX || !id.chars().all(good) {
        return Err(ForkRowError::Id(fork.clone()));
    }
    Ok(format!("{PREFIX}{timeline}_{id}"))
}

pub(crate) fn parse_fork_row(name: &str) -> Option<(TimelineId, ForkId)> {
    let (timeline, id) = name.strip_prefix(PREFIX)?.split_once('_')?;
    Some((TimelineId(timeline.parse().ok()?), ForkId::from(id)))
}

impl Session {
    /// Stores the fork id and flushes it locally, without waiting for standbys. Idempotent. Returns
    /// the end of WAL afterwards.
    pub async fn create_fork_row(
        &self,
        timeline: TimelineId,
        fork: &ForkId,
        limit: Duration,
    ) -> Result<Lsn, ForkRowError> {
        let name = quote_literal(&fork_row_name(timeline, fork)?).map_err(SessionError::from)?;
        let create = format!("SELECT pg_catalog.pg_replication_origin_create({name})");
        let is_duplicate = |error: &SessionError| {
            error.is_code(&SqlState::UNIQUE_VIOLATION) || error.is_code(&SqlState::DUPLICATE_OBJECT)
        };
        match self.query(&create, limit).await {
            Err(error) if !is_duplicate(&error) => return Err(error.into()),
            Ok(_) | Err(_) => (),
        }
        Ok(self.flush_lsn(limit).await?)
    }

    /// All fork ids that this PostgreSQL has stored or replayed.
    pub async fn fork_rows(
        &self,
        limit: Duration,
    ) -> Result<Vec<(TimelineId, ForkId)>, SessionError> {
        let names = self.rows(FORK_ROWS, limit).await?.first_column();
        let rows = names.iter().filter_map(|name| parse_fork_row(name));
        let mut rows: Vec<_> = rows.collect();
        rows.sort();
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn names_round_trip(timeline: u32, id in "[A-Za-z0-9_-]{1,64}") {
            let (timeline, fork) = (TimelineId(timeline), ForkId::from(id));
            let name = fork_row_name(timeline, &fork).unwrap();
            prop_assert_eq!(parse_fork_row(&name), Some((timeline, fork)));
        }
    }

    #[test]
    fn rejects_invalid_fork_ids() {
        for id in ["", "a b", "a'b", &"x".repeat(65)] {
            let name = fork_row_name(TimelineId(1), &ForkId::from(id));
            assert!(name.is_err(), "{id}");
        }
        assert_eq!(parse_fork_row("pgha_fork_x_y"), None);
        assert_eq!(parse_fork_row("somebody_elses"), None);
    }
}
