//! Keeps a commit waiting until a standby has it (P2), and tells the sidecar how long that takes.
//!
//! PostgreSQL stops waiting when it finds `QueryCancelPending` or `ProcDiePending` set, and then
//! makes the commit visible. So this hides both flags from the last moment at which the transaction
//! can abort, and restores them once it has ended. That costs no system call.
//!
//! A shutdown and the postmaster's death must end the wait nevertheless. Before they do, the gate
//! closes for every session, so that no client learns of the commit.

use core::ffi::{CStr, c_int, c_void};
use core::sync::atomic::Ordering::{Relaxed, SeqCst};
use core::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize};

use crate::crash;
use crate::postgres::{Postgres, UtilityHook};
use crate::shared::{Active, active};
use crate::sys::{self, EpollEvent, Global, SigAction, real};

const SIGINT: c_int = 2;
const SIGTERM: c_int = 15;
/// How long a shutdown lets commits wait. Healthy standbys confirm them meanwhile, and all clients
/// then learn why they are disconnected.
const SHUTDOWN_GRACE: u64 = 250 * sys::MILLISECOND;
/// How often a terminated session that still waits checks for a shutdown.
const SHUTDOWN_POLL_MS: c_int = 50;

static IS_COMMITTING: AtomicBool = AtomicBool::new(false);
/// The process is in a wait after which it serves interrupts.
static IS_INTERRUPTIBLE: AtomicBool = AtomicBool::new(false);
static HIDDEN_CANCEL: AtomicBool = AtomicBool::new(false);
static HIDDEN_DIE: AtomicBool = AtomicBool::new(false);
/// PostgreSQL's handlers for SIGINT and SIGTERM.
static HANDLERS: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];
static IS_REGISTERED: AtomicBool = AtomicBool::new(false);
/// Where the wait of this commit is recorded.
static WAIT: Global<Option<&AtomicU64>> = Global::new(None);
static NEXT_UTILITY_HOOK: Global<Option<UtilityHook>> = Global::new(None);

/// Whether the process may reach a wait for standbys before it next serves interrupts.
fn must_hide(pg: &Postgres) -> bool {
    // A subscription worker finishes a prepared transaction without a statement or a callback. It
    // has no transaction id of its own then.
    let may_finish_prepared =
        || !pg.MyLogicalRepWorker.load(Relaxed).is_null() && (pg.GetTopTransactionIdIfAny)() == 0;
    IS_COMMITTING.load(SeqCst) || may_finish_prepared() && !IS_INTERRUPTIBLE.load(SeqCst)
}

fn flags(pg: &Postgres) -> [(&AtomicI32, &AtomicBool); 2] {
    [
        (pg.QueryCancelPending, &HIDDEN_CANCEL),
        (pg.ProcDiePending, &HIDDEN_DIE),
    ]
}

fn hide(pg: &Postgres) {
    for (flag, hidden) in flags(pg) {
        if flag.load(SeqCst) != 0 {
            hidden.store(true, SeqCst);
            flag.store(0, SeqCst);
        }
    }
}

fn restore(pg: &Postgres) {
    for (flag, hidden) in flags(pg) {
        if hidden.load(SeqCst) {
            hidden.store(false, SeqCst);
            flag.store(1, SeqCst);
            pg.InterruptPending.store(1, SeqCst);
            // SAFETY: every process that runs transactions has a latch.
            unsafe { (pg.SetLatch)(pg.MyLatch.load(Relaxed)) };
        }
    }
}

fn set_committing(pg: &Postgres, is_committing: bool) {
    IS_COMMITTING.store(is_committing, SeqCst);
    if let Some(slot) = WAIT.get() {
        slot.store(0, Relaxed);
        WAIT.set(None);
    }
    if is_committing { hide(pg) } else { restore(pg) }
}

extern "C" fn on_transaction(event: c_int, _: usize) {
    const PRE_COMMIT: c_int = 5;
    const PRE_PREPARE: c_int = 7;
    if let Some(Active {
        pg, waits, shared, ..
    }) = active()
    {
        if WAIT.get().is_some() && !shared.has_unconfirmed_commit.load(Relaxed) {
            waits.confirmed_at.store(sys::now(), Relaxed);
        }
        set_committing(pg, matches!(event, PRE_COMMIT | PRE_PREPARE));
    }
}

/// Installs [`on_utility_statement`] after the preloaded extensions, so that it is always called.
pub(crate) fn hook_utility_statements(pg: &Postgres) {
    NEXT_UTILITY_HOOK.set(pg.ProcessUtility_hook.get());
    pg.ProcessUtility_hook.set(Some(on_utility_statement));
}

/// These two statements wait for standbys before their own transaction commits.
#[allow(clippy::too_many_arguments)]
unsafe extern "C" fn on_utility_statement(
    statement: *mut c_void,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
    g: usize,
) {
    let Some(Active { pg, .. }) = active() else {
        return;
    };
    // SAFETY: the arguments are PostgreSQL's, and the name of a command is a string constant.
    unsafe {
        let name = CStr::from_ptr((pg.GetCommandTagName)((pg.CreateCommandTag)(statement)));
        if name == c"COMMIT PREPARED" || name == c"ROLLBACK PREPARED" {
            set_committing(pg, true);
        }
        let next = NEXT_UTILITY_HOOK
            .get()
            .unwrap_or(pg.standard_ProcessUtility);
        next(statement, a, b, c, d, e, f, g);
    }
}

fn handler_of(signal: c_int) -> &'static AtomicUsize {
    &HANDLERS[usize::from(signal == SIGTERM)]
}

/// Wraps the handlers of SIGINT and SIGTERM. Cancel requests and timeouts arrive as SIGINT.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn sigaction(
    signal: c_int,
    new: *const SigAction,
    old: *mut SigAction,
) -> c_int {
    const SIG_IGN: usize = 1;
    let wrapper = on_signal as *const () as usize;
    // SAFETY: the arguments are the caller's.
    unsafe {
        let Some(Active { pg, .. }) = active().filter(|_| matches!(signal, SIGINT | SIGTERM))
        else {
            return real::sigaction(signal, new, old);
        };
        // This precedes the extensions' callbacks and so runs after them. Their work before a commit
        // can still be canceled.
        if !pg.TopMemoryContext.load(Relaxed).is_null() && !IS_REGISTERED.swap(true, Relaxed) {
            (pg.RegisterXactCallback)(on_transaction, 0);
        }
        let previous = handler_of(signal).load(SeqCst);
        let mut new = new.as_ref().copied();
        if let Some(new) = &mut new
            && new.handler > SIG_IGN
            && new.handler != wrapper
        {
            handler_of(signal).store(new.handler, SeqCst);
            new.handler = wrapper;
        }
        let new = new.as_ref().map_or(core::ptr::null(), core::ptr::from_ref);
        let result = real::sigaction(signal, new, old);
        if let Some(old) = old
            .as_mut()
            .filter(|old| result == 0 && old.handler == wrapper)
        {
            old.handler = previous;
        }
        result
    }
}

/// A handler that takes only the signal's number ignores the other arguments.
extern "C" fn on_signal(signal: c_int, info: usize, context: usize) {
    let Some(Active { pg, shared, .. }) = active() else {
        return;
    };
    if !pg.IsUnderPostmaster.load(Relaxed) {
        let _ = shared
            .stopping_since
            .compare_exchange(0, sys::now(), SeqCst, SeqCst);
    }
    type Handler = extern "C" fn(c_int, usize, usize);
    // SAFETY: `sigaction` stored a handler before it installed this function.
    let handler =
        unsafe { core::mem::transmute::<usize, Handler>(handler_of(signal).load(SeqCst)) };
    handler(signal, info, context);
    if must_hide(pg) {
        hide(pg);
    }
}

/// Every wait on a latch ends here, including that for a standby.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn epoll_wait(
    set: c_int,
    events: *mut EpollEvent,
    max: c_int,
    timeout: c_int,
) -> c_int {
    const EPOLLHUP: u32 = 0x10;
    // SAFETY: the arguments are the caller's.
    let real_wait = |timeout| unsafe { real::epoll_wait(set, events, max, timeout) };
    let Some(active @ Active { pg, shared, .. }) = active().filter(|it| it.pg.has_slot()) else {
        return real_wait(timeout);
    };
    // Also returns whether the postmaster has died.
    let wait = |timeout| {
        let ready = real_wait(timeout);
        // SAFETY: the call has filled the first event.
        let has_hung_up = ready > 0 && unsafe { *events }.events & EPOLLHUP != 0;
        let is_orphaned = has_hung_up && !(pg.PostmasterIsAliveInternal)();
        if is_orphaned {
            crash::wait_for_guard(active);
        }
        (ready, is_orphaned)
    };
    if !must_hide(pg) {
        return wait(timeout).0;
    }
    let holds_interrupts = pg.InterruptHoldoffCount.load(Relaxed) > 0;
    // A commit waits for locks before it holds interrupts, and only for standbys afterwards.
    if IS_COMMITTING.load(SeqCst) && holds_interrupts && WAIT.get().is_none() {
        WAIT.set(
            active
                .waits
                .commits
                .begin(sys::getpid() as usize, sys::now()),
        );
    }
    if !IS_COMMITTING.load(SeqCst) && !holds_interrupts {
        IS_INTERRUPTIBLE.store(true, SeqCst);
        restore(pg);
        let (ready, _) = wait(timeout);
        IS_INTERRUPTIBLE.store(false, SeqCst);
        return ready;
    }
    let polls = HIDDEN_DIE.load(SeqCst) && !(0..=SHUTDOWN_POLL_MS).contains(&timeout);
    let (ready, is_orphaned) = wait(if polls { SHUTDOWN_POLL_MS } else { timeout });
    let since = shared.stopping_since.load(SeqCst);
    let is_overdue = polls && ready == 0 && since != 0 && sys::now() >= since + SHUTDOWN_GRACE;
    if is_orphaned || is_overdue {
        shared.has_unconfirmed_commit.store(true, SeqCst);
        restore(pg);
    }
    // PostgreSQL checks its latch after `EINTR`, and then waits for the remaining time.
    if polls && ready == 0 {
        sys::fail(sys::EINTR)
    } else {
        ready
    }
}
