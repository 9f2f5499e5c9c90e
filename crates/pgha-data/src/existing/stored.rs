//! Reads the superusers and replication slots of a stopped server from its files. Only a running
//! server could be queried, and a standby runs no statement that would reveal the superuser created
//! by `initdb`.
//!
//! `pg_authid` is read directly from disk (manual, 73.6 "Database Page Layout"); a clean shutdown
//! has written all its pages. Its first columns are the same in all supported versions. PostgreSQL
//! keeps one file for each slot (`replication/slot.c`).

use std::fs;
use std::ops::Range;
use std::path::Path;

use pgha_core::Lsn;

/// The OID of `pg_authid`, which is also its filenode until it is rewritten.
const AUTHID: u32 = 1260;
const PAGE_BYTES: usize = 8192;
const PAGE_HEADER_BYTES: usize = 24;
/// The item is in use and not a redirect (`ItemIdData.lp_flags`).
const LP_NORMAL: u32 = 1;
/// Offsets in the tuple header: the deleting transaction, the flags, and the start of the columns.
const XMAX_OFFSET: usize = 4;
const INFOMASK_OFFSET: usize = 20;
const HOFF_OFFSET: usize = 22;
/// The deleting transaction was rolled back, or only locked the row.
const XMAX_INVALID: u16 = 0x0800;
const XMAX_LOCK_ONLY: u16 = 0x0080;
/// Columns: the object id, the name, and then one byte each for `rolsuper`, `rolinherit`,
/// `rolcreaterole`, `rolcreatedb` and `rolcanlogin`.
const ROLSUPER_OFFSET: usize = 4 + 64;
const ROLCANLOGIN_OFFSET: usize = ROLSUPER_OFFSET + 4;
/// The object id of the superuser that `initdb` makes.
const BOOTSTRAP_SUPERUSER_OID: u32 = 10;

/// Returns the superusers that can log in, with the bootstrap superuser first. Empty if the file
/// cannot be parsed.
pub fn stored_superusers(data_dir: &Path) -> Vec<String> {
    let global = data_dir.join("global");
    let map = fs::read(global.join("pg_filenode.map")).unwrap_or_default();
    let number = mapped_filenode(AUTHID, &map).unwrap_or(AUTHID);
    let pages = fs::read(global.join(number.to_string())).unwrap_or_default();
    let (pages, _) = pages.as_chunks::<PAGE_BYTES>();
    let mut found: Vec<(u32, String)> = pages.iter().flat_map(|page| superusers(page)).collect();
    found.sort_by_key(|(id, _)| (*id != BOOTSTRAP_SUPERUSER_OID, *id));
    found.into_iter().map(|(_, name)| name).collect()
}

/// Finds a shared catalog in `pg_filenode.map`, which has two header words followed by pairs of OID
/// and filenode.
fn mapped_filenode(catalog: u32, map: &[u8]) -> Option<u32> {
    let count = usize::try_from(read_u32(map, 4)?).ok()?;
    // The count in a corrupt file may be in the billions.
    let mut pairs = (8..map.len()).step_by(8).take(count);
    let at = pairs.find(|at| read_u32(map, *at) == Some(catalog))?;
    read_u32(map, at + 4)
}

fn superusers(page: &[u8]) -> Vec<(u32, String)> {
    let end = read_u16(page, 12).map_or(0, usize::from).min(PAGE_BYTES);
    let items = (PAGE_HEADER_BYTES..end).step_by(4);
    let items = items.filter_map(|at| read_u32(page, at));
    // An item has 15 bits for the position, 2 flags and 15 bits for the length.
    let rows = items.filter(|item| (item >> 15) & 3 == LP_NORMAL);
    let rows = rows.filter_map(|item| page.get(usize::try_from(item & 0x7fff).ok()?..));
    rows.filter_map(superuser).collect()
}

/// Returns the role if the tuple is live and the role is a superuser that can log in.
fn superuser(row: &[u8]) -> Option<(u32, String)> {
    let flags = read_u16(row, INFOMASK_OFFSET)?;
    let is_deleted =
        read_u32(row, XMAX_OFFSET)? != 0 && flags & (XMAX_INVALID | XMAX_LOCK_ONLY) == 0;
    let columns = row.get(usize::from(*row.get(HOFF_OFFSET)?)..)?;
    let may = |at: usize| columns.get(at) == Some(&1);
    let name = columns
        .get(4..ROLSUPER_OFFSET)?
        .split(|byte| *byte == 0)
        .next()?;
    let name = String::from_utf8(name.to_vec()).ok()?;
    let is_superuser =
        !is_deleted && may(ROLSUPER_OFFSET) && may(ROLCANLOGIN_OFFSET) && !name.is_empty();
    is_superuser.then_some((read_u32(columns, 0)?, name))
}

fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*bytes))
}

fn read_u16(bytes: &[u8], at: usize) -> Option<u16> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u16::from_ne_bytes(*bytes))
}

/// The file begins with four numbers of four bytes (`ReplicationSlotOnDisk`); the name follows.
const SLOT_NAME: Range<usize> = 16..80;
/// The database of a logical slot, 0 for a physical one.
const SLOT_DATABASE: Range<usize> = 80..84;
/// The restart LSN. It follows the database, the persistency and two transaction ids.
const SLOT_RESTART: Range<usize> = 96..104;

/// A replication slot of a stopped server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSlot {
    /// Its name.
    pub name: String,
    /// Whether it decodes changes, for logical replication or CDC.
    pub is_logical: bool,
    /// PostgreSQL keeps WAL from here on, if it keeps any.
    pub restart_lsn: Option<Lsn>,
}

/// Returns all slots, sorted by name.
pub fn stored_slots(data_dir: &Path) -> Vec<StoredSlot> {
    let entries = fs::read_dir(data_dir.join("pg_replslot"));
    let entries = entries.into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| fs::read(entry.path().join("state")).ok());
    let mut slots: Vec<_> = files.filter_map(|file| StoredSlot::read(&file)).collect();
    slots.sort_by(|one, other| one.name.cmp(&other.name));
    slots
}

impl StoredSlot {
    /// Parses a slot's state file. Returns `None` if it is invalid.
    pub fn read(file: &[u8]) -> Option<Self> {
        let name = file.get(SLOT_NAME)?.split(|byte| *byte == 0).next()?;
        let database = u32::from_ne_bytes(file.get(SLOT_DATABASE)?.try_into().ok()?);
        let restart = u64::from_ne_bytes(file.get(SLOT_RESTART)?.try_into().ok()?);
        Some(Self {
            name: String::from_utf8(name.to_vec()).ok()?,
            is_logical: database != 0,
            restart_lsn: Some(Lsn(restart)).filter(|restart| *restart > Lsn::ZERO),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_catalog_that_was_rewritten_has_another_file() {
        let map: Vec<u8> = [0x592717_u32, 2, 1262, 1262, AUTHID, 16400]
            .iter()
            .flat_map(|number| number.to_ne_bytes())
            .collect();
        assert_eq!(mapped_filenode(AUTHID, &map), Some(16400));
        assert_eq!(mapped_filenode(1, &map), None);
        assert_eq!(mapped_filenode(AUTHID, &map[..20]), None);
        let began = std::time::Instant::now();
        assert_eq!(mapped_filenode(AUTHID, &[0xff; 512]), None);
        assert!(began.elapsed().as_secs() < 5, "the count was believed");
    }

    proptest! {
        #[test]
        fn arbitrary_page_does_not_panic(page in prop::collection::vec(any::<u8>(), PAGE_BYTES)) {
            let _ = superusers(&page);
        }
    }
}
