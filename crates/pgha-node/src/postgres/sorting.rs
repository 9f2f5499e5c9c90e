//! What this member knows of how its host sorts text. The agent reads it for each decision.

use std::time::Duration;

use pgha_guard::clock;
use pgha_postgres::session::sorting::Occasion;
use pgha_postgres::{Session, SessionError};
use tokio::time::timeout;

use super::{LocalPostgres, STATEMENT_MAX};
use crate::lock;

/// An election may wait for a comparison.
const COMPARE_MAX: Duration = Duration::from_secs(2);
/// A handover waits no longer for the newest collations.
const RENEW_MAX: Duration = Duration::from_secs(1);
/// Time for a switchover. A forgotten order must not allow a failover weeks later.
const ACCEPTED_FOR: Duration = Duration::from_secs(600);

impl LocalPostgres {
    /// The collations that this host sorted differently at the last comparison.
    pub fn differing_collations(&self) -> Vec<String> {
        lock(&self.known.sorting).differing.clone()
    }

    /// Lets this member become primary although it sorts differently. Returns for how long.
    pub fn accept_sorting(&self) -> Duration {
        *lock(&self.known.sorting_accepted_until) = clock::now() + ACCEPTED_FOR;
        ACCEPTED_FOR
    }

    pub(crate) fn is_sorting_accepted(&self) -> bool {
        clock::now() < *lock(&self.known.sorting_accepted_until)
    }

    /// Sorts anew, as the host's libraries may have changed.
    pub async fn compare_sorting(&self, session: &Session) -> Result<(), SessionError> {
        let compared = session.compare_sorting(None, STATEMENT_MAX).await?;
        *lock(&self.known.sorting) = compared;
        Ok(())
    }

    /// Sorts anew after a start, or else if replay has brought another note. Without an answer in time the last finding
    /// stands: a busy PostgreSQL must not cost a failover.
    pub(super) async fn follow_sorting(&self, session: &Session, has_started: bool) {
        let last = Some(lock(&self.known.sorting).clone()).filter(|_| !has_started);
        match timeout(COMPARE_MAX, session.compare_sorting(last, STATEMENT_MAX)).await {
            Ok(Ok(compared)) => *lock(&self.known.sorting) = compared,
            Ok(Err(error)) => tracing::debug!(%error, "the order of text is not compared"),
            Err(_) => tracing::warn!("the order of text is not compared within {COMPARE_MAX:?}"),
        }
    }

    /// Judges the data that a cluster begins with, before a client writes to it.
    pub(super) async fn examine_sorting(&self, session: &Session) {
        if let Err(error) = session.note_sorting(Occasion::MovesIn, STATEMENT_MAX).await {
            tracing::warn!(%error, "the order of the indexes is not checked");
        }
    }

    /// Brings the note up to date, so that the next primary is compared by all collations.
    pub(super) async fn renew_sorting(&self, session: &Session) {
        let noted = session.note_sorting(Occasion::Serves, RENEW_MAX);
        if !matches!(timeout(RENEW_MAX, noted).await, Ok(Ok(_))) {
            tracing::debug!("the handover goes by the collations that were noted before");
        }
    }
}
