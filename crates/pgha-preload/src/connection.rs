//! A backend's connection to its client: the login of an offered client, and the gate.
//!
//! TLS and GSSAPI end in the same two calls, `send` and `recv`, so no byte bypasses the gate.

use core::ffi::{CStr, c_int, c_void};
use core::slice;
use core::sync::atomic::{AtomicI32, Ordering};

use pgha_board::gate::{Client, Verdict};
use pgha_board::offer::{self, DIRECT_RULES};

use crate::postgres::Postgres;
use crate::shared::{Active, active};
use crate::sys::{self, Global, Path, real};

const NONE: c_int = -1;
const SHUT_RDWR: c_int = 2;
/// A held call fails with `EAGAIN` after this time, so that PostgreSQL serves its interrupts.
const HOLD_INTERVAL: u64 = 100 * sys::MILLISECOND;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Connected to PostgreSQL's own TCP port, which has its own `pg_hba.conf`.
    Direct,
    /// The port can still withdraw the client.
    Offered,
    /// As `Offered`, and the port is reading the client's next packet.
    Declined,
    /// The backend has the client, but the ticket may hold some of its bytes.
    Answered,
    LoggingIn,
    Open,
    Ended,
}

/// The connection that was accepted last. Its backend inherits these.
static SOCKET: AtomicI32 = AtomicI32::new(NONE);
static TICKET: Global<c_int> = Global::new(NONE);
static CLIENT: Global<Client> = Global::new(Client::Direct);
static STAGE: Global<Stage> = Global::new(Stage::Ended);

fn begin(socket: c_int, client: Client, ticket: c_int, stage: Stage) {
    SOCKET.store(socket, Ordering::Relaxed);
    TICKET.set(ticket);
    CLIENT.set(client);
    STAGE.set(stage);
}

pub(crate) fn begin_offered(socket: c_int, client: Client, ticket: c_int) {
    begin(socket, client, ticket, Stage::Offered);
}

pub(crate) fn begin_direct(socket: c_int) {
    begin(socket, Client::Direct, NONE, Stage::Direct);
}

pub(crate) fn begin_local(socket: c_int, client: Client) {
    begin(socket, client, NONE, Stage::Open);
}

/// Forgets the connection if `fd` is its socket, so that later children do not inherit it.
pub(crate) fn forget(fd: c_int) {
    if of(fd).is_some() {
        if TICKET.get() != NONE {
            sys::close(TICKET.get());
        }
        begin(NONE, Client::Direct, NONE, Stage::Ended);
    }
}

pub(crate) fn has_client() -> bool {
    SOCKET.load(Ordering::Relaxed) != NONE
}

/// Closes the connection as the exit of the process would.
pub(crate) fn disconnect() {
    STAGE.set(Stage::Ended);
    sys::shutdown(SOCKET.load(Ordering::Relaxed), SHUT_RDWR);
}

#[inline]
fn of(fd: c_int) -> Option<Active> {
    (fd != NONE && fd == SOCKET.load(Ordering::Relaxed)).then(active)?
}

/// Reads from the client once the gate allows it.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn recv(fd: c_int, bytes: *mut u8, count: usize, flags: c_int) -> isize {
    // SAFETY: the arguments are the caller's.
    let read = |fd, flags| unsafe { real::recv(fd, bytes, count, flags) };
    let Some(active) = of(fd) else {
        return read(fd, flags);
    };
    loop {
        let next = match STAGE.get() {
            Stage::Direct if load_direct_rules(active.pg) => Stage::Open,
            Stage::Direct => return end(fd),
            Stage::Declined => match read(TICKET.get(), sys::MSG_PEEK) {
                1.. => Stage::Offered,
                failed => return failed,
            },
            stage @ (Stage::Offered | Stage::Answered) => {
                match read(TICKET.get(), sys::MSG_DONTWAIT) {
                    count @ 1.. => return count,
                    _ if stage == Stage::Answered || report(&[offer::ANSWERED]) => Stage::LoggingIn,
                    _ => Stage::Ended,
                }
            }
            Stage::LoggingIn if is_logged_in(active.pg) => {
                report(&[offer::LOGGED_IN]);
                Stage::Open
            }
            Stage::LoggingIn | Stage::Open => break,
            Stage::Ended => return 0,
        };
        STAGE.set(next);
    }
    pass(active, fd, false, || read(fd, flags))
}

/// Writes to the client once the gate allows it.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn send(fd: c_int, bytes: *const u8, count: usize, flags: c_int) -> isize {
    // SAFETY: the arguments are the caller's.
    let write = || unsafe { real::send(fd, bytes, count, flags) };
    let Some(active) = of(fd) else {
        return write();
    };
    if matches!(STAGE.get(), Stage::Offered | Stage::Declined) {
        // SAFETY: as above.
        let (reply, stage) = match unsafe { slice::from_raw_parts(bytes, count) } {
            b"N" => (offer::DECLINED, Stage::Declined),
            answer if is_not_ready(answer) => (offer::NOT_READY, Stage::Ended),
            _ if verdict(active) == Verdict::End => (offer::NOT_READY, Stage::Ended),
            _ => (offer::ANSWERED, Stage::Answered),
        };
        STAGE.set(if report(&[reply]) {
            stage
        } else {
            Stage::Ended
        });
        if STAGE.get() != Stage::Answered {
            return count.cast_signed();
        }
    }
    if STAGE.get() == Stage::Ended {
        return sys::fail(sys::ECONNRESET);
    }
    // Up to version 16, the answer to a request for encryption is not repeated after `EAGAIN`.
    pass(active, fd, count == 1 && !active.pg.has_slot(), write)
}

/// The gate (P1). Nothing comes between the check and `transfer`.
#[inline]
fn pass(active: Active, fd: c_int, must_block: bool, transfer: impl FnOnce() -> isize) -> isize {
    let changes = &active.board.changes;
    loop {
        let seen = changes.load(Ordering::SeqCst);
        match verdict(active) {
            Verdict::Pass => return transfer(),
            Verdict::End => return end(fd),
            Verdict::Hold if sys::wait_for_change(changes, seen, HOLD_INTERVAL) || must_block => {}
            Verdict::Hold => return sys::fail(sys::EAGAIN),
        }
    }
}

#[inline]
fn verdict(
    Active {
        pg, board, shared, ..
    }: Active,
) -> Verdict {
    let client = CLIENT.get();
    // Standbys still need the WAL of such a commit.
    if shared.has_unconfirmed_commit.load(Ordering::SeqCst)
        && client != Client::Sidecar
        && !pg.am_walsender.load(Ordering::Relaxed)
    {
        return Verdict::End;
    }
    // A process without a slot reads no data, and must take no lock in shared memory.
    let is_promoted = || pg.has_slot() && !(pg.RecoveryInProgress)();
    board.verdict(client, is_promoted, sys::now)
}

/// Resets the connection, which also discards what the kernel has not sent yet.
fn end(fd: c_int) -> isize {
    STAGE.set(Stage::Ended);
    let unspecified = [0_u8; 16];
    // SAFETY: the address has the stated size.
    if unsafe { sys::connect(fd, unspecified.as_ptr().cast(), 16) } != 0 {
        sys::shutdown(fd, SHUT_RDWR);
    }
    sys::fail(sys::ECONNRESET)
}

/// Writes to the ticket. That fails if the port has withdrawn the client or has exited.
fn report(bytes: &[u8]) -> bool {
    // SAFETY: the pointer and the length are those of a slice.
    let sent = unsafe { real::send(TICKET.get(), bytes.as_ptr(), bytes.len(), sys::MSG_NOSIGNAL) };
    sent == bytes.len().cast_signed()
}

fn is_logged_in(pg: &Postgres) -> bool {
    pg.has_slot() && !pg.ClientAuthInProgress.load(Ordering::Relaxed)
}

/// Whether this is the error of a server that is starting up or shutting down.
fn is_not_ready(answer: &[u8]) -> bool {
    let is_code = |field: &[u8]| field == b"C57P03";
    matches!(answer, [b'E', _, _, _, _, fields @ ..] if fields.split(|byte| *byte == 0).any(is_code))
}

/// Replaces the rules that this backend has inherited, which are those for the ports.
fn load_direct_rules(pg: &Postgres) -> bool {
    let own = pg.HbaFileName.load(Ordering::Relaxed);
    // SAFETY: the postmaster has set it to a terminated string.
    let name = unsafe { CStr::from_ptr(own) }.to_bytes();
    DIRECT_RULES.iter().any(|suffix| {
        let path = Path::join(&[name, b".", suffix.as_bytes()]);
        pg.HbaFileName
            .store(path.as_c_str().as_ptr().cast_mut(), Ordering::Relaxed);
        let is_loaded = (pg.load_hba)();
        pg.HbaFileName.store(own, Ordering::Relaxed);
        is_loaded
    })
}

/// Shows the port an encrypted cancel request, whose query may run on another replica.
#[cfg_attr(preloaded, unsafe(no_mangle))]
#[allow(non_snake_case)]
pub unsafe extern "C" fn SSL_read(session: *mut c_void, bytes: *mut u8, count: c_int) -> c_int {
    const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();
    // SAFETY: the arguments are the caller's, and the call has filled `read` bytes.
    unsafe {
        let read = real::SSL_read(session, bytes, count);
        if read > 0 && active().is_some_and(|it| !it.pg.has_slot()) {
            let packet = slice::from_raw_parts(bytes, read as usize);
            if packet.get(4..8) == Some(&CANCEL_REQUEST)
                && report(&[offer::CANCEL])
                && report(packet)
            {
                // The client sends its next query once this connection closes.
                real::recv(TICKET.get(), &mut 0, 1, 0);
            }
        }
        read
    }
}
