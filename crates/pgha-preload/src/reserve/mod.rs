//! Keeps PostgreSQL off the last free space of its disks (decision 0042).
//!
//! - Below the reserve, a statement cannot grow a table, an index or a temporary file. It gets
//!   `ENOSPC`, as from a full disk.
//! - A write whose failure would stop the server waits for space, and logs that. WAL writes already
//!   wait briefly below the reserve.
//!
//! No byte is ever changed, and no write is reported that the kernel did not take.

mod growth;
mod space;

use core::ffi::{CStr, c_char, c_int};
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::sys::{self, IoVec, MILLISECOND, Path, real};
use space::{Disks, Space, WAL_DISK};

/// TRUNCATE recreates each index, and an empty one may take this much.
const SMALL_FILE: i64 = 128 << 10;
const RETRY_DELAY: u64 = 100 * MILLISECOND;
const LOG_INTERVAL: u64 = 60 * sys::SECOND;
/// At the reserve, WAL pauses after each step. The pause grows as the space shrinks.
const WAL_STEP: i64 = 4 << 20;
const PAUSE_MS: u64 = 120;
const PAUSE_MAX_MS: u64 = 900;

impl Disks {
    /// Writes to the server log, unless the time `next` is still ahead. PostgreSQL's own logging is
    /// not safe inside a write.
    fn log(self, next: &AtomicU64, action: &CStr, fd: c_int) {
        if sys::now() < next.load(Relaxed) {
            return;
        }
        next.store(sys::now() + LOG_INTERVAL, Relaxed);
        let (mut stamp, mut parts, path) = ([0; 32], [0_u64; 8], Path::of(fd));
        let path = if fd == WAL_DISK {
            c"pg_wal"
        } else {
            path.as_c_str()
        };
        let format = c"%s [%d] WARNING:  %s: the disk is full: %s is %s \"%s\"\n";
        let [name, process, action, path] =
            [crate::NAME, self.pg.process_type(), action, path].map(CStr::as_ptr);
        // SAFETY: `parts` is larger than a `struct tm`, and all strings are terminated.
        unsafe {
            let parts = sys::gmtime_r(&sys::unix_time(), parts.as_mut_ptr().cast());
            sys::strftime(
                stamp.as_mut_ptr(),
                stamp.len(),
                c"%F %T UTC".as_ptr(),
                parts,
            );
            sys::dprintf(
                2,
                format.as_ptr(),
                stamp.as_ptr(),
                sys::getpid(),
                name,
                process,
                action,
                path,
            );
        }
    }

    fn wait_for_space(self, fd: c_int) {
        static NEXT_LOG: AtomicU64 = AtomicU64::new(0);
        self.log(&NEXT_LOG, c"waiting for free space to write to", fd);
        sys::sleep(RETRY_DELAY);
    }

    /// Whether PostgreSQL answers a failed write with a PANIC or a shutdown.
    fn is_vital(self) -> bool {
        self.pg.is_critical()
            || [c"startup", c"checkpointer", c"walreceiver"].contains(&self.pg.process_type())
    }

    /// Whether a write up to `end` is refused. Replay is never refused: it waits before it takes
    /// the last space.
    fn refuses(self, fd: c_int, end: i64) -> bool {
        let is_statement = self.pg.MyDatabaseId.load(Relaxed) != 0 && !self.pg.is_critical();
        if end <= SMALL_FILE || !is_statement && self.pg.process_type() != c"startup" {
            return false;
        }
        let errno = sys::errno().get();
        if !self.have_plenty(fd)
            && let Some(file) = sys::stat(fd, c"")
            && let Some(growth @ 1..) = end.cast_unsigned().checked_sub(file.size)
        {
            let is_lacking = self.lack_space(fd);
            if is_lacking && is_statement {
                return true;
            }
            while is_lacking && self.space(fd) == Space::Exhausted {
                self.wait_for_space(fd);
            }
            self.count_growth(fd, growth);
        }
        sys::errno().set(errno);
        false
    }

    /// Without these pauses, one statement could use up the reserve before the sidecar can cancel
    /// it. A primary writes its WAL in a critical section, and holds locks there that a checkpoint
    /// needs, so a step is short. Replicas make no pause: their slots would keep the primary's
    /// files.
    fn slow_wal(self, from: i64, to: i64) {
        static NEXT_LOG: AtomicU64 = AtomicU64::new(0);
        let steps = (to / WAL_STEP - from / WAL_STEP).cast_unsigned();
        if steps == 0 || !self.pg.is_critical() {
            return;
        }
        let errno = sys::errno().get();
        let (left, reserve) = self.left_and_reserve(WAL_DISK);
        if left < reserve {
            self.log(&NEXT_LOG, c"delaying writes to", WAL_DISK);
            sys::sleep(PAUSE_MAX_MS.min(PAUSE_MS * steps * reserve / (left + 1)) * MILLISECOND);
        }
        sys::errno().set(errno);
    }
}

fn is_refused(fd: c_int, end: i64) -> bool {
    Disks::get().is_some_and(|disks| disks.refuses(fd, end))
}

/// Repeats a call while it lacks space and its failure would stop the server. The log is not worth
/// waiting for.
fn retry(fd: c_int, call: impl Fn() -> isize) -> isize {
    loop {
        let result = call();
        if result >= 0 || sys::errno().get() != sys::ENOSPC || fd <= 2 {
            return result;
        }
        match Disks::get().filter(|disks| disks.is_vital() && space::is_own_disk(fd)) {
            Some(disks) => disks.wait_for_space(fd),
            None => return sys::fail(sys::ENOSPC),
        }
    }
}

/// PostgreSQL takes a short write for a full disk, so this tries the rest. `write_from` gets the
/// number of bytes that are done.
fn write_all(fd: c_int, count: usize, write_from: impl Fn(usize) -> isize) -> isize {
    let mut done = 0;
    loop {
        match retry(fd, || write_from(done)) {
            written @ 1.. => done += written.cast_unsigned(),
            failed if done == 0 => return failed,
            _ => return done.cast_signed(),
        }
        if done == count || !Disks::get().is_some_and(Disks::is_vital) {
            return done.cast_signed();
        }
    }
}

/// Waits for space if the write is vital. Records a write to the log, because one that blocks stops its
/// session as a hung disk would.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn write(fd: c_int, bytes: *const u8, count: usize) -> isize {
    const STDERR: c_int = 2;
    let log = crate::shared::active().filter(|_| fd == STDERR);
    let slot = log.and_then(|it| it.waits.log.begin(sys::getpid() as usize, sys::now()));
    // SAFETY: this is the rest of the caller's buffer.
    let written = write_all(fd, count, |done| unsafe {
        real::write(fd, bytes.add(done), count - done)
    });
    slot.inspect(|it| it.store(0, Relaxed));
    written
}

/// Refuses growth, slows WAL down, or waits for space.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn pwrite(fd: c_int, bytes: *const u8, count: usize, offset: i64) -> isize {
    let end = offset.saturating_add_unsigned(count as u64);
    if let Some(disks) = Disks::get() {
        disks.slow_wal(offset, end);
    }
    if is_refused(fd, end) {
        return sys::fail(sys::ENOSPC);
    }
    // SAFETY: this is the rest of the caller's buffer.
    write_all(fd, count, |done| unsafe {
        real::pwrite(fd, bytes.add(done), count - done, offset + done as i64)
    })
}

/// As [`pwrite`]. PostgreSQL itself continues after a short write here.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn pwritev(
    fd: c_int,
    parts: *const IoVec,
    count: c_int,
    offset: i64,
) -> isize {
    // SAFETY: the arguments are the caller's.
    unsafe {
        let bytes: usize = (0..count).map(|part| (*parts.add(part as usize)).len).sum();
        match is_refused(fd, offset.saturating_add_unsigned(bytes as u64)) {
            true => sys::fail(sys::ENOSPC),
            false => retry(fd, || real::pwritev(fd, parts, count, offset)),
        }
    }
}

/// Refuses growth, or waits for space.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn posix_fallocate(fd: c_int, offset: i64, len: i64) -> c_int {
    if is_refused(fd, offset.saturating_add(len)) {
        return sys::ENOSPC;
    }
    // SAFETY: the arguments are the caller's.
    let allocate = || match unsafe { real::posix_fallocate(fd, offset, len) } {
        0 => 0,
        error => sys::fail(error),
    };
    if retry(fd, allocate) == 0 {
        0
    } else {
        sys::errno().get()
    }
}

/// PostgreSQL begins each new WAL file by removing what is left of an earlier try. The file must
/// not take the last space.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    // SAFETY: the path is the caller's.
    unsafe {
        // Removing such a file that exists frees space.
        if let Some(disks) = Disks::get()
            && CStr::from_ptr(path)
                .to_bytes()
                .starts_with(b"pg_wal/xlogtemp.")
            && sys::access(path, 0) != 0
            && disks.is_vital()
        {
            while disks.space(WAL_DISK) == Space::Exhausted {
                disks.wait_for_space(WAL_DISK);
            }
            disks.count_growth(WAL_DISK, disks.wal_segment_bytes());
        }
        real::unlink(path)
    }
}

/// The names that a PostgreSQL built with `_FILE_OFFSET_BITS=64` calls.
macro_rules! large_file_aliases {
    ($(fn $alias:ident = $name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("The same as [`", stringify!($name), "`].")]
        #[cfg_attr(preloaded, unsafe(no_mangle))]
        pub unsafe extern "C" fn $alias($($arg: $type),*) -> $result {
            // SAFETY: the arguments are the caller's.
            unsafe { $name($($arg),*) }
        }
    )*};
}

large_file_aliases! {
    fn pwrite64 = pwrite(fd: c_int, bytes: *const u8, count: usize, offset: i64) -> isize;
    fn pwritev64 = pwritev(fd: c_int, parts: *const IoVec, count: c_int, offset: i64) -> isize;
    fn posix_fallocate64 = posix_fallocate(fd: c_int, offset: i64, len: i64) -> c_int;
}
