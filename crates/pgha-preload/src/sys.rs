//! The C library. These declarations hold for glibc and musl on 64-bit Linux.

use core::cell::Cell;
use core::ffi::{CStr, c_char, c_int, c_long, c_void};
use core::sync::atomic::AtomicU32;

#[cfg(target_arch = "x86_64")]
const SYS_FUTEX_AND_STATX: (c_long, c_long) = (202, 332);
#[cfg(any(target_arch = "aarch64", target_arch = "riscv64"))]
const SYS_FUTEX_AND_STATX: (c_long, c_long) = (98, 291);

pub(crate) const EINTR: c_int = 4;
pub(crate) const EAGAIN: c_int = 11;
pub(crate) const EMFILE: c_int = 24;
pub(crate) const ENOSPC: c_int = 28;
pub(crate) const ECONNRESET: c_int = 104;

pub(crate) const O_CLOEXEC: c_int = 0o2_000_000;
pub(crate) const SOL_SOCKET: c_int = 1;
pub(crate) const MSG_PEEK: c_int = 2;
pub(crate) const MSG_DONTWAIT: c_int = 0x40;
pub(crate) const MSG_NOSIGNAL: c_int = 0x4000;

#[repr(C)]
pub struct IoVec {
    pub(crate) base: *mut c_void,
    pub(crate) len: usize,
}

#[repr(C)]
pub(crate) struct MsgHdr {
    pub(crate) name: [usize; 2],
    pub(crate) parts: *mut IoVec,
    pub(crate) count: usize,
    pub(crate) control: *mut c_void,
    pub(crate) control_len: usize,
    pub(crate) flags: c_int,
}

#[derive(Clone, Copy)]
#[repr(C)]
#[cfg_attr(target_arch = "x86_64", repr(packed))]
pub struct EpollEvent {
    pub(crate) events: u32,
    pub(crate) data: u64,
}

#[derive(Clone, Copy)]
#[repr(C)]
pub struct SigAction {
    pub(crate) handler: usize,
    rest: [usize; 18],
}

#[derive(Clone, Copy, Default)]
#[repr(C)]
pub(crate) struct StatFs {
    pub(crate) kind: u64,
    block_size: u64,
    pub(crate) blocks: u64,
    free: u64,
    pub(crate) available: u64,
    files: [u64; 2],
    pub(crate) id: u64,
    name_len: u64,
    pub(crate) fragment_size: u64,
    rest: [u64; 5],
}

#[derive(Default)]
#[repr(C)]
pub(crate) struct Statx {
    head: [u32; 7],
    pub(crate) mode: u16,
    inode: u64,
    pub(crate) size: u64,
    pub(crate) blocks: u64,
    times: [u64; 10],
    pub(crate) device: u64,
    rest: [u64; 14],
}

#[repr(C)]
pub(crate) struct DirEntry {
    head: [u8; 19],
    pub(crate) name: c_char,
}

unsafe extern "C" {
    #[cfg(preloaded)]
    pub(crate) safe fn abort() -> !;
    safe fn __errno_location() -> &'static Cell<c_int>;
    pub(crate) safe fn getpid() -> c_int;
    pub(crate) safe fn kill(pid: c_int, signal: c_int) -> c_int;
    pub(crate) safe fn shutdown(fd: c_int, how: c_int) -> c_int;
    pub(crate) safe fn epoll_create1(flags: c_int) -> c_int;
    pub(crate) safe fn epoll_ctl(set: c_int, op: c_int, fd: c_int, event: &EpollEvent) -> c_int;
    pub(crate) safe fn fstatfs(fd: c_int, disk: &mut StatFs) -> c_int;
    safe fn clock_gettime(clock: c_int, now: &mut [u64; 2]) -> c_int;
    pub(crate) fn access(path: *const c_char, mode: c_int) -> c_int;
    pub(crate) fn closedir(directory: *mut c_void) -> c_int;
    pub(crate) fn connect(fd: c_int, address: *const c_void, len: u32) -> c_int;
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
    pub(crate) fn dprintf(fd: c_int, format: *const c_char, ...) -> c_int;
    pub(crate) fn dup3(from: c_int, to: c_int, flags: c_int) -> c_int;
    pub(crate) fn fcntl(fd: c_int, command: c_int, ...) -> c_int;
    pub(crate) fn getenv(name: *const c_char) -> *const c_char;
    pub(crate) fn getsockopt(
        fd: c_int,
        level: c_int,
        name: c_int,
        value: *mut c_void,
        len: *mut u32,
    ) -> c_int;
    pub(crate) fn gmtime_r(time: *const u64, parts: *mut c_void) -> *mut c_void;
    fn ioctl(fd: c_int, request: c_long, ...) -> c_int;
    pub(crate) fn mmap(
        at: usize,
        len: usize,
        protection: c_int,
        flags: c_int,
        fd: c_int,
        offset: i64,
    ) -> *mut c_void;
    fn nanosleep(time: *const [u64; 2], left: *mut [u64; 2]) -> c_int;
    pub(crate) fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    pub(crate) fn opendir(path: *const c_char) -> *mut c_void;
    pub(crate) fn read(fd: c_int, bytes: *mut c_void, count: usize) -> isize;
    pub(crate) fn readdir(directory: *mut c_void) -> *const DirEntry;
    fn readlink(path: *const c_char, bytes: *mut c_void, count: usize) -> isize;
    pub(crate) fn recvmsg(fd: c_int, message: *mut MsgHdr, flags: c_int) -> isize;
    fn snprintf(to: *mut c_char, len: usize, format: *const c_char, ...) -> c_int;
    pub(crate) fn statfs(path: *const c_char, disk: *mut StatFs) -> c_int;
    pub(crate) fn strftime(
        to: *mut c_char,
        len: usize,
        format: *const c_char,
        parts: *const c_void,
    ) -> usize;
    fn syscall(number: c_long, ...) -> c_long;
    pub(crate) fn unsetenv(name: *const c_char) -> c_int;
}

/// The functions that this library replaces, as the next library defines them.
#[allow(non_snake_case)]
pub(crate) mod real {
    use core::ffi::{c_char, c_int, c_void};
    use core::sync::atomic::{AtomicPtr, Ordering};

    use super::{EpollEvent, IoVec, SigAction};

    macro_rules! functions {
        ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {
            $(mod $name {
                use super::*;

                static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(core::ptr::null_mut());

                /// The constructors of other libraries may call it before `resolve`.
                #[inline]
                pub(super) fn address() -> *mut c_void {
                    const RTLD_NEXT: *mut c_void = core::ptr::without_provenance_mut(usize::MAX);
                    if ADDRESS.load(Ordering::Relaxed).is_null() {
                        let name = concat!(stringify!($name), "\0").as_ptr().cast();
                        // SAFETY: the name is terminated.
                        ADDRESS.store(unsafe { super::super::dlsym(RTLD_NEXT, name) }, Ordering::Relaxed);
                    }
                    ADDRESS.load(Ordering::Relaxed)
                }
            }

            #[inline]
            pub(crate) unsafe fn $name($($arg: $type),*) -> $result {
                type Function = unsafe extern "C" fn($($type),*) -> $result;
                // SAFETY: the program calls this function, so it has a library that defines it.
                unsafe { core::mem::transmute::<*mut c_void, Function>($name::address())($($arg),*) }
            })*

            /// Finds all functions now, as `dlsym` is not safe in a signal handler.
            pub(crate) fn resolve() {
                $($name::address();)*
            }
        };
    }

    functions! {
        fn _exit(status: c_int) -> !;
        fn accept(fd: c_int, address: *mut u8, len: *mut u32) -> c_int;
        fn close(fd: c_int) -> c_int;
        fn epoll_wait(set: c_int, events: *mut EpollEvent, max: c_int, timeout: c_int) -> c_int;
        fn fopen(path: *const c_char, mode: *const c_char) -> *mut c_void;
        fn listen(fd: c_int, backlog: c_int) -> c_int;
        fn posix_fallocate(fd: c_int, offset: i64, len: i64) -> c_int;
        fn pwrite(fd: c_int, bytes: *const u8, count: usize, offset: i64) -> isize;
        fn pwritev(fd: c_int, parts: *const IoVec, count: c_int, offset: i64) -> isize;
        fn recv(fd: c_int, bytes: *mut u8, count: usize, flags: c_int) -> isize;
        fn send(fd: c_int, bytes: *const u8, count: usize, flags: c_int) -> isize;
        fn sigaction(signal: c_int, new: *const SigAction, old: *mut SigAction) -> c_int;
        fn SSL_read(session: *mut c_void, bytes: *mut u8, count: c_int) -> c_int;
        fn unlink(path: *const c_char) -> c_int;
        fn write(fd: c_int, bytes: *const u8, count: usize) -> isize;
    }
}

/// A variable that only the main thread of a PostgreSQL process uses.
pub(crate) struct Global<T>(Cell<T>);

// SAFETY: only one thread uses it.
unsafe impl<T> Sync for Global<T> {}

impl<T: Copy> Global<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Cell::new(value))
    }

    pub(crate) fn get(&self) -> T {
        self.0.get()
    }

    pub(crate) fn set(&self, value: T) {
        self.0.set(value);
    }
}

/// The address of a symbol of the program, or null.
pub(crate) fn symbol(name: &CStr) -> *mut c_void {
    // SAFETY: the name is terminated. A null handle is `RTLD_DEFAULT`.
    unsafe { dlsym(core::ptr::null_mut(), name.as_ptr()) }
}

pub(crate) fn errno() -> &'static Cell<c_int> {
    __errno_location()
}

/// Sets `errno`, and returns the result of a failed call.
pub(crate) fn fail<T: From<i8>>(error: c_int) -> T {
    errno().set(error);
    T::from(-1)
}

pub(crate) fn close(fd: c_int) {
    // SAFETY: callers pass only descriptors that this library owns.
    unsafe { real::close(fd) };
}

pub(crate) const MILLISECOND: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLISECOND;

fn read_clock(clock: c_int) -> u64 {
    let mut now = [0; 2];
    match clock_gettime(clock, &mut now) {
        0 => now[0] * SECOND + now[1],
        _ => u64::MAX,
    }
}

/// `CLOCK_BOOTTIME` in nanoseconds. If it cannot be read, every deadline has passed.
#[inline]
pub(crate) fn now() -> u64 {
    read_clock(7)
}

/// Seconds since 1970.
pub(crate) fn unix_time() -> u64 {
    read_clock(0) / SECOND
}

/// Sleeps, whatever signals arrive.
pub(crate) fn sleep(nanos: u64) {
    let left = &mut [nanos / SECOND, nanos % SECOND];
    // SAFETY: both arguments point to `left`, which the call allows.
    while unsafe { nanosleep(&raw const *left, left) } != 0 && errno().get() == EINTR {}
}

/// Whether the pipe holds bytes that its reader has not taken yet.
pub(crate) fn has_unread_bytes(fd: c_int) -> bool {
    const FIONREAD: c_long = 0x541B;
    let mut bytes: c_int = 0;
    // SAFETY: this request writes one `int`.
    unsafe { ioctl(fd, FIONREAD, &raw mut bytes) == 0 && bytes > 0 }
}

/// Waits for less than a second until `word` differs from `seen`. Returns false after a timeout or
/// a signal.
pub(crate) fn wait_for_change(word: &AtomicU32, seen: u32, nanos: u64) -> bool {
    let (futex_wait, timeout) = (0 as c_long, [0, nanos]);
    // SAFETY: the kernel only reads the word and the timeout.
    let result = unsafe {
        syscall(
            SYS_FUTEX_AND_STATX.0,
            word.as_ptr(),
            futex_wait,
            c_long::from(seen),
            &raw const timeout,
        )
    };
    result == 0 || errno().get() == EAGAIN
}

/// Inspects `path` without following a link, or `fd` if the path is empty.
pub(crate) fn stat(fd: c_int, path: &CStr) -> Option<Statx> {
    const EMPTY_PATH_AND_NO_FOLLOW: c_long = 0x1100;
    const TYPE_SIZE_AND_BLOCKS: c_long = 0x601;
    let mut file = Statx::default();
    // SAFETY: the path is terminated, and `file` has the size of a `struct statx`.
    let result = unsafe {
        syscall(
            SYS_FUTEX_AND_STATX.1,
            c_long::from(fd),
            path.as_ptr(),
            EMPTY_PATH_AND_NO_FOLLOW,
            TYPE_SIZE_AND_BLOCKS,
            &raw mut file,
        )
    };
    (result == 0).then_some(file)
}

/// A path on the stack. It is truncated at `PATH_MAX`.
pub(crate) struct Path([u8; 4096]);

impl Path {
    pub(crate) fn join(parts: &[&[u8]]) -> Self {
        let mut path = [0; 4096];
        let bytes = parts.iter().flat_map(|part| part.iter());
        path[..4095]
            .iter_mut()
            .zip(bytes)
            .for_each(|(to, byte)| *to = *byte);
        Self(path)
    }

    /// The name of an open file, or an empty path if that is unknown.
    pub(crate) fn of(fd: c_int) -> Self {
        let (mut link, mut path) = ([0; 32], [0; 4096]);
        // SAFETY: each call gets the size of its buffer, and the last byte of `path` stays zero.
        unsafe {
            snprintf(
                link.as_mut_ptr(),
                link.len(),
                c"/proc/self/fd/%d".as_ptr(),
                fd,
            );
            readlink(link.as_ptr(), path.as_mut_ptr().cast(), path.len() - 1);
        }
        Self(path)
    }

    pub(crate) fn as_c_str(&self) -> &CStr {
        CStr::from_bytes_until_nul(&self.0).unwrap_or_default()
    }
}

const _: () = assert!(size_of::<Statx>() == 256 && size_of::<StatFs>() == 120);
