//! Whether this host sorts text as the indexes have it. If not, they miss rows, and unique ones take duplicates.
//!
//! The primary sorts a fixed list under each collation in use, and notes the results in the data. So they reach every replica,
//! backup and copy of the disk, and each host compares its own results with them (decision 0043).

mod collations;
mod indexes;
mod versions;

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_data::config::quote_literal;
use serde::{Deserialize, Serialize};

use super::{Session, SessionError};
pub use collations::OF_DATABASES;
use collations::{MISSING, Place};
use indexes::Budget;
pub use indexes::Indexes;

/// The note is the comment on the tablespace `pg_global`: every database sees it, and no dump has it.
pub const NOTE: &str = "shobj_description(1664, 'pg_tablespace')";
/// The order of indexes that were built on a host without pgha, and differ from this one's.
const UNKNOWN: &str = "unknown";

/// The name has the version of the list of words: another list would give other results.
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
    /// Indexes from before are to be rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rebuild: Option<Rebuild>,
    /// The indexes were built without pgha, and amcheck has no result for them yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unverified: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rebuild {
    /// The order that they are to get.
    order: String,
    /// An index that was built since has a file with a later number.
    after: u32,
}

impl Note {
    fn parse(text: Option<&str>) -> Self {
        let parsed = text.and_then(|text| serde_json::from_str(text).ok());
        parsed.unwrap_or_default()
    }
}

/// This host's order beside the note.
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

/// When a primary renews the note.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The data has just moved in, and no client was let in yet. Its indexes are the only evidence of collations without a note.
    MovesIn,
    /// Clients are kept out. The noted order stays until the indexes are rebuilt.
    Waits,
    /// Clients write in this host's order, so that is the data's order from now on.
    Serves,
    /// Like `Serves`, but a switchover is waiting, so amcheck is left to the next primary.
    HandsOver,
}

impl Session {
    /// Compares, unless the note is still that of `last`.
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

    /// Renews the note, as the primary.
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
        // Without a note, the check at adoption has failed or never ran.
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

    /// No function returns it, but a large object gets it.
    async fn next_oid(&self, limit: Duration) -> Result<u32, SessionError> {
        let sql = "SELECT number, lo_unlink(number) FROM lo_create(0) AS number";
        self.rows(sql, limit).await?.one()?.required("number")
    }
}
