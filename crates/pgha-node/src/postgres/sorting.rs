//! What this member knows of how its host sorts text. The agent reads it for each decision.

use std::time::Duration;

use pgha_core::report::Trouble;
use pgha_guard::clock;
use pgha_postgres::session::sorting::Occasion;
use pgha_postgres::{Session, SessionError};
use tokio::time::timeout;

use super::{LocalPostgres, STATEMENT_MAX};

/// An election may wait for a comparison.
const COMPARE_MAX: Duration = Duration::from_secs(2);
/// A handover waits no longer for the newest collations.
const RENEW_MAX: Duration = Duration::from_secs(1);
/// Time for a switchover. A forgotten order must not allow a failover weeks later.
const ACCEPTED_FOR: Duration = Duration::from_secs(600);

impl LocalPostgres {
    /// The collations that this host sorted differently at the last comparison.
    pub fn differing_collations(&self) -> Vec<String> {
        self.known.sorting.lock().differing.clone()
    }

    /// The warning while the last comparison has no result.
    pub fn collations_unchecked(&self) -> Option<Trouble> {
        let failure = self.known.sorting.lock().failure.clone()?;
        Some(Trouble {
            text: format!(
                "it is unknown whether this host's collations match the indexes: {failure}"
            ),
            way_out: "pgha retries automatically; if this persists, check PostgreSQL's log"
                .to_owned(),
        })
    }

    /// Records that a comparison has no result.
    pub fn set_collations_unchecked(&self, error: &SessionError) {
        self.known.sorting.lock().failure = Some(error.to_string());
    }

    /// Lets this member become primary although it sorts differently. Returns for how long.
    pub fn accept_sorting(&self) -> Duration {
        *self.known.sorting_accepted_until.lock() = clock::now() + ACCEPTED_FOR;
        ACCEPTED_FOR
    }

    pub(crate) fn is_sorting_accepted(&self) -> bool {
        clock::now() < *self.known.sorting_accepted_until.lock()
    }

    /// Sorts anew, as the host's libraries may have changed.
    pub async fn compare_sorting(&self, session: &Session) -> Result<(), SessionError> {
        let compared = session.compare_sorting(None, STATEMENT_MAX).await?;
        *self.known.sorting.lock() = compared;
        Ok(())
    }

    /// Sorts anew after a start, or else if replay has brought another note. Without an answer in time the result is
    /// unknown, which does not bar a promotion: a busy PostgreSQL must not cost a failover.
    pub(super) async fn follow_sorting(&self, session: &Session, has_started: bool) {
        let last = Some(self.known.sorting.lock().clone()).filter(|_| !has_started);
        match timeout(COMPARE_MAX, session.compare_sorting(last, STATEMENT_MAX)).await {
            Ok(Ok(compared)) => *self.known.sorting.lock() = compared,
            // PostgreSQL is stopping, and its next start compares again.
            Ok(Err(
                SessionError::Refused(_) | SessionError::Starting(_) | SessionError::Closed(_),
            )) => {}
            Ok(Err(error)) => self.set_collations_unchecked(&error),
            Err(_) => self.set_collations_unchecked(&SessionError::Silent {
                waited: COMPARE_MAX,
            }),
        }
    }

    /// Judges the data that a cluster begins with, before a client writes to it.
    pub(super) async fn examine_sorting(&self, session: &Session) {
        let status = session.note_sorting(Occasion::MovesIn, STATEMENT_MAX).await;
        if let Some(error) = status.map_or_else(Some, |status| status.amcheck_error) {
            tracing::warn!(%error, "the order of the indexes is not checked yet; the check continues in the background");
        }
    }

    /// Brings the note up to date, so that the next primary is compared by all collations.
    pub(super) async fn renew_sorting(&self, session: &Session) {
        let noted = session.note_sorting(Occasion::HandsOver, RENEW_MAX);
        if !matches!(timeout(RENEW_MAX, noted).await, Ok(Ok(_))) {
            tracing::debug!("the handover goes by the collations that were noted before");
        }
    }
}
