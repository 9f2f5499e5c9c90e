//! Detects a collation mismatch between this host and the indexes. With a mismatch, index scans
//! miss rows and unique indexes accept duplicates.
//!
//! The primary sorts a fixed word list under each collation in use and records the results in the
//! data. They reach every replica, backup and disk snapshot, and each host compares its own results
//! with them (decision 0043).

mod fingerprint;
mod indexes;
mod versions;

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_data::config::quote_literal;
use serde::{Deserialize, Serialize};

use super::{Session, SessionError};
pub use fingerprint::DATABASE_COLLATIONS;
use fingerprint::{CollationRef, MISSING};
use indexes::Budget;
pub use indexes::Indexes;

/// The collation record is the comment on the tablespace `pg_global`: it is visible in every
/// database, and is not dumped.
pub const COLLATION_RECORD: &str = "shobj_description(1664, 'pg_tablespace')";
/// The recorded sort order of indexes that were built without pgha and do not match this host's
/// collation.
const UNKNOWN: &str = "unknown";

/// The stored collation record. Its JSON key includes the version of the word list, since another
/// list would give other results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct CollationRecord {
    #[serde(rename = "pgha_sorting_1")]
    collations: BTreeMap<String, RecordedCollation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RecordedCollation {
    place: CollationRef,
    /// A hash of the sorted list.
    order: String,
    /// Set while older indexes still have to be rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rebuild: Option<Rebuild>,
    /// The indexes were built without pgha, and amcheck has no result for them yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unverified: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rebuild {
    /// The sort order that the rebuilt indexes will have.
    order: String,
    /// An index with a later relfilenode than this has been rebuilt.
    after: u32,
}

impl CollationRecord {
    fn parse(text: Option<&str>) -> Self {
        let parsed = text.and_then(|text| serde_json::from_str(text).ok());
        parsed.unwrap_or_default()
    }
}

/// The result of comparing this host's collations with the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CollationComparison {
    record: Option<String>,
    /// The collations that differ, such as `libc en_US.utf8 UTF8`.
    pub mismatched: Vec<String>,
    /// Why a later comparison has no result, so that this one may be outdated.
    pub failure: Option<String>,
}

/// The result of [`Session::record_collations`].
#[derive(Debug, Default)]
pub struct IndexStatus {
    /// The indexes that are still to be rebuilt.
    pub stale: Indexes,
    /// Why amcheck has no result for indexes that were built without pgha.
    pub amcheck_error: Option<SessionError>,
}

/// The primary's situation when it updates the collation record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordPhase {
    /// The data was just adopted, and no client has connected yet. For unrecorded collations, the
    /// indexes are the only evidence.
    Adopting,
    /// Clients are blocked. The recorded sort order stays until the indexes are rebuilt.
    ClientsBlocked,
    /// Clients write using this host's collations, which are therefore the data's from now on.
    Serving,
    /// Like `Serving`, but a switchover is waiting, so amcheck is left to the next primary.
    SwitchingOver,
}

impl Session {
    /// Compares this host's collations with the record. Reuses `last` if the record is unchanged.
    pub async fn compare_collations(
        &self,
        last: Option<CollationComparison>,
        limit: Duration,
    ) -> Result<CollationComparison, SessionError> {
        let record = self
            .value(&format!("SELECT {COLLATION_RECORD}"), limit)
            .await?;
        if let Some(last) = last.filter(|last| last.record == record && last.failure.is_none()) {
            return Ok(last);
        }
        let mut mismatched = Vec::new();
        for (name, recorded) in CollationRecord::parse(record.as_deref()).collations {
            let own = self.collation_fingerprint(recorded.place, limit).await?;
            mismatched.extend(own.filter(|own| *own != recorded.order).map(|_| name));
        }
        Ok(CollationComparison {
            record,
            mismatched,
            failure: None,
        })
    }

    /// The indexes that sort by these collations.
    pub async fn indexes_using_collations(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<Indexes, SessionError> {
        let mut indexes = Indexes::default();
        for (name, refs) in self.collations_in_use(limit).await? {
            if names.contains(&name) {
                indexes.extend(self.indexes_at(&refs, None, limit).await?);
            }
        }
        Ok(indexes)
    }

    /// Updates the collation record. Runs on the primary.
    pub async fn record_collations(
        &self,
        phase: RecordPhase,
        limit: Duration,
    ) -> Result<IndexStatus, SessionError> {
        let text = self
            .value(&format!("SELECT {COLLATION_RECORD}"), limit)
            .await?;
        let before = CollationRecord::parse(text.as_deref());
        let (mut record, mut status) = (CollationRecord::default(), IndexStatus::default());
        let in_use = self.collations_in_use(limit).await?;
        let budget = Budget::new(phase == RecordPhase::Adopting);
        // Without a record, the check at adoption failed or never ran.
        let is_adopted = phase == RecordPhase::Adopting || text.is_none();
        for (name, refs) in in_use {
            let Some(own) = self.collation_fingerprint(refs[0], limit).await? else {
                continue;
            };
            let known = before.collations.get(&name).cloned();
            if own == MISSING {
                // PostgreSQL refuses to sort by it, so the indexes keep their order.
                record
                    .collations
                    .extend(known.map(|recorded| (name, recorded)));
                continue;
            }
            let (mut order, rebuild, mut unverified) = match known {
                Some(recorded) => (recorded.order, recorded.rebuild, recorded.unverified),
                None => (own.clone(), None, is_adopted),
            };
            if unverified && phase != RecordPhase::SwitchingOver {
                match self.has_misordered_index(&refs, budget, limit).await {
                    Ok(true) => (order, unverified) = (UNKNOWN.to_owned(), false),
                    Ok(false) => unverified = false,
                    Err(error) => status.amcheck_error = Some(error),
                }
            }
            let mut recorded = RecordedCollation {
                place: refs[0],
                order: own.clone(),
                rebuild: None,
                unverified,
            };
            if order != own || rebuild.is_some() {
                let next = self.next_oid(limit).await?;
                let rebuild = rebuild.filter(|rebuild| rebuild.order == own);
                let after = rebuild.map_or(next, |rebuild| rebuild.after);
                let left = self.indexes_at(&refs, Some((after, next)), limit).await?;
                if !left.is_empty() {
                    recorded.rebuild = Some(Rebuild { order: own, after });
                    if matches!(phase, RecordPhase::Adopting | RecordPhase::ClientsBlocked) {
                        recorded.order = order;
                    }
                }
                status.stale.extend(left);
            }
            record.collations.insert(name, recorded);
        }
        if record != before || text.is_none() {
            let text = serde_json::to_string(&record).unwrap_or_default();
            let comment = format!(
                "COMMENT ON TABLESPACE pg_global IS {}",
                quote_literal(&text)?
            );
            self.query(&comment, limit).await?;
        }
        Ok(status)
    }

    /// Returns the next OID. No function exposes it, so this creates and removes a large object.
    async fn next_oid(&self, limit: Duration) -> Result<u32, SessionError> {
        let sql = "SELECT number, lo_unlink(number) FROM lo_create(0) AS number";
        self.rows(sql, limit).await?.one()?.required("number")
    }
}
