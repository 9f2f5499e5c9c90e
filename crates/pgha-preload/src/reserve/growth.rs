//! Decides which files may grow on a full disk (PostgreSQL's manual, "Database File Layout").

use core::ffi::{CStr, c_int};
use core::sync::atomic::Ordering::Relaxed;

use super::space::{Disks, Space, WAL_DISK};
use crate::sys::{self, Path};

/// Files with lower numbers belong to the catalog, which TRUNCATE, DROP and VACUUM have to change.
const FIRST_USER_FILE: u32 = 16384;
const LARGE_OBJECTS: u32 = 2613;

impl Disks {
    /// Whether `fd` is a temporary file, or a user's table or index, and has no space to grow.
    pub(super) fn lack_space(self, fd: c_int) -> bool {
        let own = self.space(fd);
        let is_full = own >= Space::Full || self.space(WAL_DISK) >= Space::Full;
        if own < Space::Short && !is_full {
            return false;
        }
        let path = Path::of(fd);
        let path = path.as_c_str().to_bytes();
        if path
            .split(|byte| *byte == b'/')
            .any(|name| name == b"pgsql_tmp")
        {
            return own >= Space::Short;
        }
        // VACUUM extends indexes: it merges the pending list of GIN, and summarizes ranges of BRIN.
        is_full
            && user_relation(path).is_some_and(|(directory, number)| {
                (own == Space::Exhausted || !self.is_vacuuming())
                    && !is_mapped_catalog(directory, number)
            })
    }

    fn is_vacuuming(self) -> bool {
        let sql = self.pg.debug_query_string.load(Relaxed);
        self.pg.process_type() == c"autovacuum worker"
            // SAFETY: this is the text of the running query.
            || !sql.is_null() && is_plain_vacuum(unsafe { CStr::from_ptr(sql) }.to_bytes())
    }
}

/// The directory and the number of a file, if it is the main fork of a user's relation. The maps,
/// `16384_fsm` and `16384_vm`, may always grow.
fn user_relation(path: &[u8]) -> Option<(&[u8], u32)> {
    let (directory, name) = path.split_at(path.iter().rposition(|byte| *byte == b'/')?);
    let name = str::from_utf8(&name[1..]).ok()?;
    // A temporary table is `t3_16384`, and a further segment `16384.1`.
    let name = name
        .strip_prefix('t')
        .map_or(Some(name), |it| Some(it.split_once('_')?.1))?;
    let number: u32 = name.split('.').next()?.parse().ok()?;
    // The directory is the number of a database: `pg_xact` has files named by numbers too.
    let is_in_database = directory.last()?.is_ascii_digit();
    (is_in_database && (number >= FIRST_USER_FILE || number == LARGE_OBJECTS))
        .then_some((directory, number))
}

/// VACUUM FULL and REINDEX give catalogs high file numbers. `pg_filenode.map` lists the current
/// ones of `pg_class`, the other core catalogs and their indexes.
fn is_mapped_catalog(directory: &[u8], number: u32) -> bool {
    const MAGIC: u32 = 0x0059_2717;
    // The magic number and the count, then the OID and the file number of each entry.
    let mut map = [[0_u32; 2]; 65];
    let path = Path::join(&[directory, b"/pg_filenode.map"]);
    // SAFETY: the path is terminated, and the buffer has the stated size.
    unsafe {
        let fd = sys::open(path.as_c_str().as_ptr(), sys::O_CLOEXEC);
        sys::read(fd, map.as_mut_ptr().cast(), size_of_val(&map));
        sys::close(fd);
    }
    let [[magic, count], entries @ ..] = map;
    magic == MAGIC
        && entries
            .iter()
            .take(count as usize)
            .any(|[_, file]| *file == number)
}

/// Whether the query is a VACUUM without FULL. VACUUM cannot run in a function or beside another
/// statement, so the query begins with that word.
fn is_plain_vacuum(mut sql: &[u8]) -> bool {
    let mut words = core::iter::from_fn(|| next_word(&mut sql));
    words
        .next()
        .is_some_and(|word| word.eq_ignore_ascii_case(b"vacuum"))
        && !words.any(|word| word.eq_ignore_ascii_case(b"full"))
}

/// Skips comments and punctuation, and consumes one word.
fn next_word<'a>(sql: &mut &'a [u8]) -> Option<&'a [u8]> {
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let mut depth = 0_usize;
    loop {
        let length = |is_part: fn(&u8) -> bool| sql.iter().take_while(|byte| is_part(byte)).count();
        let (skipped, change) = match (*sql, depth) {
            ([], _) => return None,
            ([b'/', b'*', ..], _) => (2, 1),
            ([b'*', b'/', ..], 1..) => (2, -1),
            ([b'-', b'-', ..], 0) => (length(|byte| !b"\r\n".contains(byte)), 0),
            ([first, ..], 0) if is_letter(first) => return sql.split_off(..length(is_letter)),
            _ => (1, 0),
        };
        depth = depth.saturating_add_signed(change);
        *sql = &sql[skipped..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_main_fork_of_a_user_relation_is_limited() {
        for (path, expected) in [
            ("/d/base/5/16384", Some(16384)),
            ("/d/base/5/16384.2", Some(16384)),
            ("/d/base/5/t3_20000", Some(20000)),
            ("/d/base/5/2613", Some(2613)),
            ("/d/base/5/1259", None),
            ("/d/base/5/16384_fsm", None),
            ("/d/pg_xact/20000", None),
            ("", None),
        ] {
            let found = user_relation(path.as_bytes());
            assert_eq!(found.map(|(_, number)| number), expected, "{path}");
        }
    }

    #[test]
    fn comments_do_not_count_as_words() {
        for (sql, expected) in [
            ("Vacuum t", true),
            (
                "/* a /* nested */ full */ -- full\nVACUUM (ANALYZE) fully",
                true,
            ),
            ("VACUUM (FULL) t", false),
            ("-- vacuum\nINSERT INTO vacuum VALUES (1)", false),
            ("/* vacuum", false),
        ] {
            assert_eq!(is_plain_vacuum(sql.as_bytes()), expected, "{sql}");
        }
    }
}
