//! Tracks whether this host has a collation mismatch. The agent reads the result for each decision.

use std::time::Duration;

use pgha_core::report::Finding;
use pgha_guard::clock;
use pgha_postgres::session::collation::RecordPhase;
use pgha_postgres::{Session, SessionError};
use tokio::time::timeout;

use super::{LocalPostgres, STATEMENT_TIMEOUT};

/// Short, because an election may wait for a comparison.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a handover waits for the newest collations to be recorded.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// Long enough for a switchover. A forgotten acceptance must not allow a failover weeks later.
const ACCEPTANCE_TTL: Duration = Duration::from_secs(600);

impl LocalPostgres {
    /// The collations that mismatched on this host at the last comparison.
    pub fn differing_collations(&self) -> Vec<String> {
        self.cache.collations.lock().mismatched.clone()
    }

    /// The warning while the last comparison has no result.
    pub fn collations_unchecked(&self) -> Option<Finding> {
        let failure = self.cache.collations.lock().failure.clone()?;
        Some(Finding {
            text: format!(
                "could not check whether this host's collations match the indexes: {failure}"
            ),
            hint: "pgha retries automatically; if this persists, check PostgreSQL's log".to_owned(),
        })
    }

    /// Records that a comparison has no result.
    pub fn set_collations_unchecked(&self, error: &SessionError) {
        self.cache.collations.lock().failure = Some(error.to_string());
    }

    /// Lets this member become primary despite a collation mismatch. Returns for how long.
    pub fn accept_collation_mismatch(&self) -> Duration {
        *self.cache.collation_accepted_until.lock() = clock::now() + ACCEPTANCE_TTL;
        ACCEPTANCE_TTL
    }

    pub(crate) fn is_collation_mismatch_accepted(&self) -> bool {
        clock::now() < *self.cache.collation_accepted_until.lock()
    }

    /// Compares the collations again, as the host's libraries may have changed.
    pub async fn compare_collations(&self, session: &Session) -> Result<(), SessionError> {
        let compared = session.compare_collations(None, STATEMENT_TIMEOUT).await?;
        *self.cache.collations.lock() = compared;
        Ok(())
    }

    /// Compares the collations after a start, or if replay has brought a new collation record. On
    /// timeout the result is unknown, which does not block a promotion: a busy PostgreSQL must not
    /// prevent a failover.
    pub(super) async fn refresh_collations(&self, session: &Session, has_started: bool) {
        let last = (!has_started).then(|| self.cache.collations.lock().clone());
        match timeout(
            COMPARE_TIMEOUT,
            session.compare_collations(last, STATEMENT_TIMEOUT),
        )
        .await
        {
            Ok(Ok(compared)) => *self.cache.collations.lock() = compared,
            // PostgreSQL is stopping, and its next start compares again.
            Ok(Err(
                SessionError::Refused(_) | SessionError::Starting(_) | SessionError::Closed(_),
            )) => {}
            Ok(Err(error)) => self.set_collations_unchecked(&error),
            Err(_) => self.set_collations_unchecked(&SessionError::Timeout {
                waited: COMPARE_TIMEOUT,
            }),
        }
    }

    /// Checks the collations of a cluster's initial data before any client writes to it.
    pub(super) async fn check_initial_collations(&self, session: &Session) {
        let status = session
            .record_collations(RecordPhase::Adopting, STATEMENT_TIMEOUT)
            .await;
        if let Some(error) = status.map_or_else(Some, |status| status.amcheck_error) {
            tracing::warn!(%error, "could not verify the sort order of indexes yet; the check continues in the background");
        }
    }

    /// Updates the collation record, so that the next primary is compared on all collations.
    pub(super) async fn update_collation_record(&self, session: &Session) {
        let recorded = session.record_collations(RecordPhase::SwitchingOver, RECORD_TIMEOUT);
        if !matches!(timeout(RECORD_TIMEOUT, recorded).await, Ok(Ok(_))) {
            tracing::info!(
                "could not update the collation record: the switchover uses the previous one"
            );
        }
    }
}
