//! The variables and functions of PostgreSQL that the library uses. Their types are the same in 13
//! to 19.

use core::ffi::{CStr, c_char, c_int, c_void};
use core::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU32, Ordering};

use crate::sys::{self, Global};

/// `ProcessUtility_hook_type`. Version 13 has one argument less, which is harmless to pass on.
pub(crate) type UtilityHook =
    unsafe extern "C" fn(*mut c_void, usize, usize, usize, usize, usize, usize, usize);

macro_rules! symbols {
    ($($name:ident: $type:ty,)*) => {
        #[allow(non_snake_case)]
        #[derive(Clone, Copy)]
        pub(crate) struct Postgres {
            $(pub(crate) $name: $type,)*
        }

        fn find() -> Result<Postgres, &'static CStr> {
            Ok(Postgres {
                $($name: {
                    let name = concat!(stringify!($name), "\0").as_bytes();
                    let name = CStr::from_bytes_until_nul(name).unwrap_or_default();
                    // SAFETY: the symbol has the declared type, and null becomes `None`.
                    let found = unsafe { core::mem::transmute::<*mut c_void, Option<$type>>(sys::symbol(name)) };
                    found.ok_or(name)?
                },)*
            })
        }
    };
}

symbols! {
    MyDatabaseId: &'static AtomicU32,
    CritSectionCount: &'static AtomicU32,
    wal_segment_size: &'static AtomicU32,
    debug_query_string: &'static AtomicPtr<c_char>,
    MyBackendType: &'static AtomicI32,
    GetBackendTypeDesc: extern "C" fn(c_int) -> *const c_char,

    MyProc: &'static AtomicPtr<c_void>,
    ClientAuthInProgress: &'static AtomicBool,
    am_walsender: &'static AtomicBool,
    RecoveryInProgress: extern "C" fn() -> bool,
    HbaFileName: &'static AtomicPtr<c_char>,
    load_hba: extern "C" fn() -> bool,

    IsUnderPostmaster: &'static AtomicBool,
    PostmasterIsAliveInternal: extern "C" fn() -> bool,
    TopMemoryContext: &'static AtomicPtr<c_void>,
    InterruptPending: &'static AtomicI32,
    QueryCancelPending: &'static AtomicI32,
    ProcDiePending: &'static AtomicI32,
    InterruptHoldoffCount: &'static AtomicU32,
    MyLatch: &'static AtomicPtr<c_void>,
    SetLatch: unsafe extern "C" fn(*mut c_void),
    MyLogicalRepWorker: &'static AtomicPtr<c_void>,
    GetTopTransactionIdIfAny: extern "C" fn() -> u32,
    RegisterXactCallback: extern "C" fn(extern "C" fn(c_int, usize), usize),
    ProcessUtility_hook: &'static Global<Option<UtilityHook>>,
    standard_ProcessUtility: UtilityHook,
    CreateCommandTag: unsafe extern "C" fn(*mut c_void) -> c_int,
    GetCommandTagName: unsafe extern "C" fn(c_int) -> *const c_char,
}

static mut POSTGRES: Option<Postgres> = None;

/// Finds all symbols, or returns the name of a missing one.
pub(crate) fn resolve() -> Result<(), &'static CStr> {
    let found = find()?;
    // SAFETY: this runs once, before `main`.
    unsafe { POSTGRES = Some(found) };
    Ok(())
}

/// The symbols, unless this program is not PostgreSQL.
#[inline]
pub(crate) fn get() -> Option<&'static Postgres> {
    let postgres = &raw const POSTGRES;
    // SAFETY: it does not change after `resolve`.
    unsafe { (*postgres).as_ref() }
}

impl Postgres {
    /// `backend_type` as in `pg_stat_activity`. The numbers differ between major versions.
    pub(crate) fn process_type(&self) -> &'static CStr {
        let name = (self.GetBackendTypeDesc)(self.MyBackendType.load(Ordering::Relaxed));
        // SAFETY: the function returns a string constant.
        unsafe { CStr::from_ptr(name) }
    }

    /// Whether the process has a slot in shared memory, which a backend gets after its client's
    /// startup message.
    pub(crate) fn has_slot(&self) -> bool {
        !self.MyProc.load(Ordering::Relaxed).is_null()
    }

    pub(crate) fn is_critical(&self) -> bool {
        self.CritSectionCount.load(Ordering::Relaxed) > 0
    }
}
