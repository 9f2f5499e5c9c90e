//! Hides [`MANUAL_START_FILE`], with which PostgreSQL does not start, from the server that pgha runs.

use core::ffi::{CStr, c_char, c_void};

use pgha_board::MANUAL_START_FILE;

use crate::shared::active;
use crate::sys::real;

/// PostgreSQL opens its configuration files with this.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn fopen(path: *const c_char, mode: *const c_char) -> *mut c_void {
    // SAFETY: the arguments are the caller's.
    unsafe {
        let name = || CStr::from_ptr(path).to_bytes();
        let is_hidden =
            active().is_some() && !path.is_null() && name().ends_with(MANUAL_START_FILE.as_bytes());
        real::fopen(
            if is_hidden {
                c"/dev/null".as_ptr()
            } else {
                path
            },
            mode,
        )
    }
}

/// The name that a PostgreSQL built with `_FILE_OFFSET_BITS=64` calls.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn fopen64(path: *const c_char, mode: *const c_char) -> *mut c_void {
    // SAFETY: the arguments are the caller's.
    unsafe { fopen(path, mode) }
}
