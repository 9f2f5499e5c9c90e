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
pub use fingerprint::OF_DATABASES;
use fingerprint::{MISSING, Place};
use indexes::Budget;
pub use indexes::Indexes;

/// The collation record is the comment on the tablespace `pg_global`: it is visible in every
/// database, and is not dumped.
pub const NOTE: &str = "shobj_description(1664, 'pg_tablespace')";
/// The recorded sort order of indexes that were built without pgha and do not match this host's
/// collation.
const UNKNOWN: &str = "unknown";

/// The stored collation record. Its JSON key includes the version of the word list, since another
/// list would give other results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    #[serde(rename = "pgha_sorting_1")]
    collations: BTreeMap<String, Noted>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Noted {
    place: Place,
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

impl Note {
    fn parse(text: Option<&str>) -> Self {
        let parsed = text.and_then(|text| serde_json::from_str(text).ok());
        parsed.unwrap_or_default()
    }
}

/// The result of comparing this host's collations with the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Compared {
    note: Option<String>,
    /// The collations that differ, such as `libc en_US.utf8 UTF8`.
    pub differing: Vec<String>,
    /// Why a later comparison has no result, so that this one may be outdated.
    pub failure: Option<String>,
}

/// The result of [`Session::note_sorting`].
#[derive(Debug, Default)]
pub struct IndexStatus {
    /// The indexes that are still to be rebuilt.
    pub stale: Indexes,
    /// Why amcheck has no result for indexes that were built without pgha.
    pub amcheck_error: Option<SessionError>,
}

/// The primary's situation when it updates the collation record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The data was just adopted, and no client has connected yet. For unrecorded collations, the
    /// indexes are the only evidence.
    MovesIn,
    /// Clients are blocked. The recorded sort order stays until the indexes are rebuilt.
    Waits,
    /// Clients write using this host's collations, which are therefore the data's from now on.
    Serves,
    /// Like `Serves`, but a switchover is waiting, so amcheck is left to the next primary.
    HandsOver,
}

impl Session {
    /// Compares this host's collations with the record. Reuses `last` if the record is unchanged.
    pub async fn compare_sorting(
        &self,
        last: Option<Compared>,
        limit: Duration,
    ) -> Result<Compared, SessionError> {
        let note = self.value(&format!("SELECT {NOTE}"), limit).await?;
        if let Some(last) = last.filter(|last| last.note == note && last.failure.is_none()) {
            return Ok(last);
        }
        let mut differing = Vec::new();
        for (name, noted) in Note::parse(note.as_deref()).collations {
            let own = self.order_at(noted.place, limit).await?;
            differing.extend(own.filter(|own| *own != noted.order).map(|_| name));
        }
        Ok(Compared {
            note,
            differing,
            failure: None,
        })
    }

    /// The indexes that sort by these collations.
    pub async fn indexes_sorted_by(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<Indexes, SessionError> {
        let mut indexes = Indexes::default();
        for (name, places) in self.collations_in_use(limit).await? {
            if names.contains(&name) {
                indexes.extend(self.indexes_at(&places, None, limit).await?);
            }
        }
        Ok(indexes)
    }

    /// Updates the collation record. Runs on the primary.
    pub async fn note_sorting(
        &self,
        occasion: Occasion,
        limit: Duration,
    ) -> Result<IndexStatus, SessionError> {
        let text = self.value(&format!("SELECT {NOTE}"), limit).await?;
        let before = Note::parse(text.as_deref());
        let (mut note, mut status) = (Note::default(), IndexStatus::default());
        let in_use = self.collations_in_use(limit).await?;
        let budget = Budget::new(occasion == Occasion::MovesIn);
        // Without a record, the check at adoption failed or never ran.
        let is_adopted = occasion == Occasion::MovesIn || text.is_none();
        for (name, places) in in_use {
            let Some(own) = self.order_at(places[0], limit).await? else {
                continue;
            };
            let known = before.collations.get(&name).cloned();
            if own == MISSING {
                // PostgreSQL refuses to sort by it, so the indexes keep their order.
                note.collations.extend(known.map(|noted| (name, noted)));
                continue;
            }
            let (mut order, rebuild, mut unverified) = match known {
                Some(noted) => (noted.order, noted.rebuild, noted.unverified),
                None => (own.clone(), None, is_adopted),
            };
            if unverified && occasion != Occasion::HandsOver {
                match self.is_misordered(&places, budget, limit).await {
                    Ok(true) => (order, unverified) = (UNKNOWN.to_owned(), false),
                    Ok(false) => unverified = false,
                    Err(error) => status.amcheck_error = Some(error),
                }
            }
            let mut noted = Noted {
                place: places[0],
                order: own.clone(),
                rebuild: None,
                unverified,
            };
            if order != own || rebuild.is_some() {
                let next = self.next_oid(limit).await?;
                let rebuild = rebuild.filter(|rebuild| rebuild.order == own);
                let after = rebuild.map_or(next, |rebuild| rebuild.after);
                let left = self.indexes_at(&places, Some((after, next)), limit).await?;
                if !left.is_empty() {
                    noted.rebuild = Some(Rebuild { order: own, after });
                    if matches!(occasion, Occasion::MovesIn | Occasion::Waits) {
                        noted.order = order;
                    }
                }
                status.stale.extend(left);
            }
            note.collations.insert(name, noted);
        }
        if note != before || text.is_none() {
            let text = serde_json::to_string(&note).unwrap_or_default();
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
