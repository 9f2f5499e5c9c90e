//! The library that pgha preloads into PostgreSQL. The dynamic linker loads it before the C
//! library, so PostgreSQL calls the functions here, which call the real ones.
//!
//! | Module | Job |
//! |---|---|
//! | [`listener`] | The postmaster accepts the sockets that the port hands over |
//! | [`connection`] | A backend checks the gate before each `send` and `recv` |
//! | [`commit`] | No signal ends a commit's wait for a standby |
//! | [`crash`] | After a crash, backends do not all exit at once |
//! | [`manual_start`] | PostgreSQL starts only with this library |
//! | [`reserve`] | Tables do not grow into the disk reserve |
//!
//! One file serves PostgreSQL 13 to 19, with glibc and musl. It therefore depends on no layout of a
//! PostgreSQL structure, and finds symbols at run time. It allocates nothing, as some of it runs in
//! signal handlers. No function here has a destructor to run, so PostgreSQL may `longjmp` past it.
//!
//! Cargo builds this crate for lints and tests, and to embed the real thing as [`LIBRARY`].

#![cfg_attr(not(test), no_std)]
#![allow(unsafe_code, reason = "it stands between two C programs")]
#![allow(
    clippy::missing_safety_doc,
    reason = "each exported function has the contract of its C namesake"
)]

pub mod commit;
pub mod connection;
pub mod crash;
pub mod listener;
pub mod manual_start;
mod postgres;
pub mod reserve;
mod shared;
mod sys;

use core::ffi::{CStr, c_int};

/// The shared library.
#[cfg(not(preloaded))]
pub const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/libpgha_preload.so"));

/// The environment variable with three descriptors: this library, the board and the inbox.
pub const VARIABLE: &CStr = c"PGHA_PRELOAD";
/// If this environment variable is set, the library prints [`ACTIVE`] or what prevents that.
pub const CHECK_VARIABLE: &CStr = c"PGHA_PRELOAD_CHECK";
/// The start of each line that the library prints.
pub const NAME: &CStr = c"pgha-preload";
/// What a check prints on success.
pub const ACTIVE: &CStr = c"active";

#[cfg(preloaded)]
#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = begin;

#[cfg(preloaded)]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    sys::abort()
}

/// Runs before `main`.
pub extern "C" fn begin() {
    sys::real::resolve();
    let outcome = activate();
    // SAFETY: the strings are terminated, and no other thread runs yet.
    unsafe {
        if !sys::getenv(CHECK_VARIABLE.as_ptr()).is_null() {
            let (what, name) = outcome.err().unwrap_or((ACTIVE, c""));
            let format = c"%s: %s%s\n".as_ptr();
            sys::dprintf(2, format, NAME.as_ptr(), what.as_ptr(), name.as_ptr());
        }
        // A wrapper script has to pass the variables on. The programs that PostgreSQL starts need
        // none of this.
        if outcome.is_ok() {
            sys::unsetenv(c"LD_PRELOAD".as_ptr());
            sys::unsetenv(VARIABLE.as_ptr());
        }
    }
}

/// Returns what prevents the library from working in this program, and the name of that thing.
fn activate() -> Result<(), (&'static CStr, &'static CStr)> {
    postgres::resolve().map_err(|name| (c"the program does not export ", name))?;
    let [library, board, inbox] = descriptors().ok_or((c"invalid ", VARIABLE))?;
    shared::map(board).ok_or((c"could not map ", c"shared memory"))?;
    listener::set_inbox(inbox);
    sys::close(library);
    sys::close(board);
    Ok(())
}

fn descriptors() -> Option<[c_int; 3]> {
    // SAFETY: `getenv` returns null or a terminated string.
    let text = unsafe { CStr::from_ptr(sys::getenv(VARIABLE.as_ptr()).as_ref()?) };
    let mut numbers = text.to_str().ok()?.split(' ').map(|it| it.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}
