//! Logical slot failover before PostgreSQL 17, which has no slot synchronization: copies the
//! primary's logical slots to a replica.
//!
//! A replica cannot create a logical slot, but it loads one that it finds at startup. So pgha
//! fetches the slot's files from the primary, and PostgreSQL advances the slot afterwards.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use pgha_core::{Lsn, Secret};
use pgha_data::config::quote_literal;
use pgha_data::existing::StoredSlot;
use pgha_data::files::{At, FileError, write_atomically};

use crate::remote::{Login, Remote, Tls};
use crate::session::response::Rows;
use crate::session::{SessionError, with_timeout};

pub use crate::session::LogicalPosition;

/// Size limit for a fetched file. A slot's state file is a few hundred bytes; its snapshot grows by
/// a few bytes for each transaction that changed the catalog.
const FILE_MAX: usize = 8 << 20;
/// Maximum number of attempts to read a slot that advances while it is being read.
const READ_ATTEMPTS_MAX: usize = 5;

/// A session with the primary.
pub struct SlotSource(Remote);

impl SlotSource {
    /// Connects to `database`, which must not be a template: the open session would block
    /// `CREATE DATABASE` from copying it. `member` is the name of the connecting replica.
    pub async fn connect(
        (host, port): (&str, u16),
        database: &str,
        user: &str,
        password: &Secret,
        member: &str,
        require_tls: bool,
        limit: Duration,
    ) -> Result<Self, SessionError> {
        let login = Login {
            host,
            port,
            user,
            password,
            application_name: &format!("pgha_slots_{member}"),
            tls: Tls::required_if(require_tls),
        };
        with_timeout(limit, login.connect_to_database(database))
            .await
            .map(Self)
    }

    /// Whether the session has ended.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    async fn rows(&self, sql: &str, limit: Duration) -> Result<Rows, SessionError> {
        with_timeout(limit, self.0.rows(sql)).await
    }

    /// Returns the positions of the logical slots and the `catalog_xmin` of the physical slot
    /// `own`.
    pub async fn positions(
        &self,
        own: &str,
        limit: Duration,
    ) -> Result<(BTreeMap<String, LogicalPosition>, Option<u32>), SessionError> {
        let sql = format!(
            "SELECT slot_name, slot_type, catalog_xmin, confirmed_flush_lsn \
             FROM pg_catalog.pg_get_replication_slots() \
             WHERE NOT pg_catalog.pg_is_in_recovery() AND (slot_type = 'logical' OR slot_name = {})",
            quote_literal(own)?
        );
        let (mut slots, mut held) = (BTreeMap::new(), None);
        for row in self.rows(&sql, limit).await?.iter() {
            let catalog_xmin = row.optional("catalog_xmin")?;
            if row.text("slot_type") == Some("physical") {
                held = catalog_xmin;
            } else if let Some((catalog_xmin, confirmed)) =
                catalog_xmin.zip(row.optional("confirmed_flush_lsn")?)
            {
                let position = LogicalPosition {
                    confirmed,
                    catalog_xmin,
                };
                slots.insert(row.required("slot_name")?, position);
            }
        }
        Ok((slots, held))
    }

    /// Reads a consistent set of a logical slot's files. Returns `None` if there is no such slot.
    pub async fn slot(
        &self,
        name: &str,
        limit: Duration,
    ) -> Result<Option<SlotFile>, SessionError> {
        let path = format!("pg_replslot/{name}/state");
        let mut seen = self.file(&path, limit).await?;
        for _ in 0..READ_ATTEMPTS_MAX {
            let Some(state) = seen else { return Ok(None) };
            let Some(found) = parse_state(&state, name).filter(|found| found.is_logical) else {
                return Ok(None);
            };
            let snapshot = self.file(&snapshot_path(found.restart_lsn), limit).await?;
            // PostgreSQL removes a snapshot once no slot starts there.
            seen = self.file(&path, limit).await?;
            let again = seen.as_ref().and_then(|state| parse_state(state, name));
            if again.is_some_and(|again| again.restart_lsn == found.restart_lsn) {
                return Ok(Some(SlotFile {
                    name: name.to_owned(),
                    state,
                    snapshot,
                }));
            }
        }
        Err(SessionError::unexpected(format!(
            "slot {name} is advancing too fast to be read consistently"
        )))
    }

    async fn file(&self, path: &str, limit: Duration) -> Result<Option<Vec<u8>>, SessionError> {
        let sql = format!(
            "SELECT pg_catalog.encode(pg_catalog.pg_read_binary_file({}, 0, {FILE_MAX}, true), 'hex') AS hex",
            quote_literal(path)?
        );
        let rows = self.rows(&sql, limit).await?;
        let Some(hex) = rows.one()?.text("hex") else {
            return Ok(None);
        };
        if hex.len() >= 2 * FILE_MAX {
            let what = format!("{path} is larger than {FILE_MAX} bytes");
            return Err(SessionError::unexpected(what));
        }
        let digits = hex.as_bytes().chunks(2);
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = digits.map(byte).collect();
        bytes
            .map(Some)
            .ok_or_else(|| SessionError::unexpected("invalid hexadecimal data"))
    }
}

impl LogicalPosition {
    /// Whether a consumer can resume from this copy of the slot `original`. Decoding reads historic
    /// catalog rows, so every row deleted by a transaction at or after `catalog_xmin` must still
    /// exist. The primary has removed none so far if its own slot is not ahead of the copy. It will
    /// remove none if it retains them for this replica: `held` is the `catalog_xmin` of the
    /// physical slot that the replica streams from.
    pub fn has_catalog_rows_of(self, original: Self, held: Option<u32>) -> bool {
        // Transaction ids wrap around (manual, 24.1.5 "Preventing Transaction ID Wraparound
        // Failures").
        let reaches = |xmin: u32| self.catalog_xmin.wrapping_sub(xmin).cast_signed() >= 0;
        reaches(original.catalog_xmin) && held.is_some_and(reaches)
    }
}

/// The on-disk files of a logical slot on the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotFile {
    /// The slot name.
    pub name: String,
    /// The file `state`.
    state: Vec<u8>,
    /// The snapshot that decoding starts from. Without it, changes of transactions in progress at
    /// that point would be skipped. A new slot may have none yet, and needs none.
    snapshot: Option<Vec<u8>>,
}

/// Parses a `state` file. Returns `None` if it does not belong to the slot `name`.
fn parse_state(state: &[u8], name: &str) -> Option<StoredSlot> {
    StoredSlot::read(state).filter(|slot| slot.name == name)
}

/// Path of the snapshot for decoding from `at`, relative to the data directory.
fn snapshot_path(at: Option<Lsn>) -> String {
    let at = at.unwrap_or_default().to_string().replace('/', "-");
    format!("pg_logical/snapshots/{at}.snap")
}

/// Installs the slot over the physical placeholder slot of the same name, which retained the WAL it
/// needs. PostgreSQL must be stopped. Returns false if the placeholder is missing or has released
/// that WAL.
pub fn install(data_dir: &Path, slot: &SlotFile) -> Result<bool, FileError> {
    let path = data_dir.join("pg_replslot").join(&slot.name).join("state");
    let present = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        read => read.at("read", &path)?,
    };
    let placeholder = parse_state(&present, &slot.name);
    let Some((placeholder, new)) = placeholder.zip(parse_state(&slot.state, &slot.name)) else {
        return Ok(false);
    };
    if placeholder.is_logical || placeholder.restart_lsn > new.restart_lsn {
        return Ok(false);
    }
    if let Some(snapshot) = &slot.snapshot {
        write_atomically(&data_dir.join(snapshot_path(new.restart_lsn)), snapshot)?;
    }
    write_atomically(&path, &slot.state)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use pgha_core::Lsn;

    use super::*;

    fn at(catalog_xmin: u32) -> LogicalPosition {
        LogicalPosition {
            confirmed: Lsn(7),
            catalog_xmin,
        }
    }

    #[test]
    fn slot_copy_is_usable_only_if_primary_retains_catalog_rows() {
        assert!(at(700).has_catalog_rows_of(at(700), Some(700)));
        assert!(at(700).has_catalog_rows_of(at(690), Some(650)));
        assert!(
            !at(700).has_catalog_rows_of(at(701), Some(700)),
            "removed before"
        );
        assert!(
            !at(700).has_catalog_rows_of(at(700), Some(701)),
            "removed next"
        );
        assert!(
            !at(700).has_catalog_rows_of(at(700), None),
            "nothing is held back"
        );
        assert!(at(5).has_catalog_rows_of(at(u32::MAX - 5), Some(u32::MAX)));
        assert!(!at(u32::MAX).has_catalog_rows_of(at(5), Some(5)));
    }

    fn state(name: &str, database: u32, restart: u64) -> Vec<u8> {
        let mut state = vec![0; 200];
        state[16..][..name.len()].copy_from_slice(name.as_bytes());
        state[80..84].copy_from_slice(&database.to_ne_bytes());
        state[96..104].copy_from_slice(&restart.to_ne_bytes());
        state
    }

    #[test]
    fn slot_copy_replaces_only_its_placeholder_slot() {
        let directory = tempfile::tempdir().expect("a directory");
        let data_dir = directory.path();
        let place = data_dir.join("pg_replslot/changes");
        fs::create_dir_all(data_dir.join("pg_logical/snapshots")).expect("made");
        let slot = SlotFile {
            name: "changes".to_owned(),
            state: state("changes", 5, 0x1_0000_0A00),
            snapshot: Some(b"snapshot".to_vec()),
        };
        assert!(!install(data_dir, &slot).expect("nothing there"));
        fs::create_dir_all(&place).expect("made");
        for (there, taken) in [
            (state("changes", 5, 0), false),
            (state("changes", 0, 0x1_0000_0A01), false),
            (state("other", 0, 0), false),
            (b"short".to_vec(), false),
            (state("changes", 0, 0x1_0000_0A00), true),
        ] {
            fs::write(place.join("state"), &there).expect("written");
            assert_eq!(install(data_dir, &slot).expect("read"), taken);
            let now = fs::read(place.join("state")).expect("there");
            assert_eq!(now, if taken { slot.state.clone() } else { there });
        }
        let snapshot = fs::read(data_dir.join("pg_logical/snapshots/1-A00.snap"));
        assert_eq!(snapshot.expect("there"), b"snapshot");
    }
}
