//! Lets the postmaster accept the sockets that the port hands over ([`pgha_board::offer`]), and
//! records how each connection arrived.

use core::ffi::c_int;
use core::sync::atomic::{AtomicI32, Ordering::Relaxed};

use pgha_board::Board;
use pgha_board::gate::Client;
use pgha_board::offer::Offer;

use crate::shared::active;
use crate::sys::{self, EpollEvent, real};
use crate::{commit, connection};

const NONE: c_int = -1;
const F_SETFD: c_int = 2;
const F_DUPFD_CLOEXEC: c_int = 1030;

/// The datagram socket on which offers arrive.
static INBOX: AtomicI32 = AtomicI32::new(NONE);
/// What PostgreSQL takes for its first listening socket. It is an epoll set of that socket and the
/// inbox, so the postmaster wakes for both.
static BOTH: AtomicI32 = AtomicI32::new(NONE);
static LISTENER: AtomicI32 = AtomicI32::new(NONE);

pub(crate) fn set_inbox(fd: c_int) {
    // SAFETY: this only sets `FD_CLOEXEC`.
    unsafe { sys::fcntl(fd, F_SETFD, 1) };
    INBOX.store(fd, Relaxed);
}

/// Attaches the inbox to the first listening socket.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn listen(fd: c_int, backlog: c_int) -> c_int {
    // SAFETY: the arguments are the caller's.
    let result = unsafe { real::listen(fd, backlog) };
    let inbox = INBOX.load(Relaxed);
    let is_first = result == 0 && inbox != NONE && BOTH.load(Relaxed) == NONE;
    // An extension's background worker may listen too, but has closed the inbox by then.
    let Some(active) = active().filter(|_| is_first) else {
        return result;
    };
    commit::hook_utility_statements(active.pg);
    let set = sys::epoll_create1(sys::O_CLOEXEC);
    // SAFETY: this only duplicates the descriptor.
    let listener = unsafe { sys::fcntl(fd, F_DUPFD_CLOEXEC, 0) };
    let add = |fd: c_int| {
        let (add, readable, data) = (1, 1, fd.cast_unsigned().into());
        sys::epoll_ctl(
            set,
            add,
            fd,
            &EpollEvent {
                events: readable,
                data,
            },
        ) == 0
    };
    // SAFETY: the socket that this replaces stays open as `listener`.
    if !add(listener) || !add(inbox) || unsafe { sys::dup3(set, fd, sys::O_CLOEXEC) } < 0 {
        return -1;
    }
    sys::close(set);
    LISTENER.store(listener, Relaxed);
    BOTH.store(fd, Relaxed);
    0
}

/// Returns the next connection or offer.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn accept(mut fd: c_int, address: *mut u8, len: *mut u32) -> c_int {
    const AF_UNIX: u16 = 1;
    let is_postmaster = BOTH.load(Relaxed) != NONE;
    // SAFETY: PostgreSQL passes a `struct sockaddr_storage` and its size.
    unsafe {
        let Some(active) = active().filter(|_| is_postmaster && !address.is_null()) else {
            return real::accept(fd, address, len);
        };
        if fd == BOTH.load(Relaxed) {
            let mut ready = EpollEvent { events: 0, data: 0 };
            if real::epoll_wait(fd, &raw mut ready, 1, 0) != 1 {
                return sys::fail(sys::EAGAIN);
            }
            fd = ready.data as c_int;
        }
        if fd == INBOX.load(Relaxed) {
            let Some((offer, [socket, ticket])) = receive_offer(fd) else {
                return -1;
            };
            address.copy_from(offer.address().as_ptr(), offer.address().len());
            *len = offer.address().len() as u32;
            connection::begin_offered(socket, offer.client(), ticket);
            return socket;
        }
        let socket = real::accept(fd, address, len);
        if socket >= 0 && *address.cast::<u16>() == AF_UNIX {
            connection::begin_local(socket, local_client(socket, active.board));
        } else if socket >= 0 {
            connection::begin_direct(socket);
        }
        socket
    }
}

fn local_client(socket: c_int, board: &Board) -> Client {
    const SO_PEERCRED: c_int = 17;
    let (mut peer, mut len) = ([0_u32; 3], 12);
    // SAFETY: `peer` has the layout of a `struct ucred`.
    unsafe {
        sys::getsockopt(
            socket,
            sys::SOL_SOCKET,
            SO_PEERCRED,
            peer.as_mut_ptr().cast(),
            &raw mut len,
        )
    };
    // The process id is zero if the peer is in another namespace.
    match peer[0] != 0 && peer[0] == board.sidecar.load(Relaxed) {
        true => Client::Sidecar,
        false => Client::Direct,
    }
}

/// Returns an offer with the client's socket and the ticket, or sets `errno`.
fn receive_offer(inbox: c_int) -> Option<(Offer, [c_int; 2])> {
    const MSG_CMSG_CLOEXEC: c_int = 0x4000_0000;
    /// A `struct cmsghdr` with two descriptors.
    #[repr(C)]
    struct Rights([usize; 2], [c_int; 2]);

    let (mut offer, mut rights) = (Offer([0; Offer::BYTES]), Rights([0; 2], [NONE; 2]));
    let mut part = sys::IoVec {
        base: offer.0.as_mut_ptr().cast(),
        len: Offer::BYTES,
    };
    let mut message = sys::MsgHdr {
        name: [0; 2],
        parts: &raw mut part,
        count: 1,
        control: (&raw mut rights).cast(),
        control_len: size_of::<Rights>(),
        flags: 0,
    };
    // SAFETY: the message points to buffers of the stated sizes.
    if unsafe {
        sys::recvmsg(
            inbox,
            &raw mut message,
            sys::MSG_DONTWAIT | MSG_CMSG_CLOEXEC,
        )
    } < 0
    {
        return None;
    }
    // The kernel drops the descriptors for which this process has no room.
    if rights.1[1] == NONE {
        sys::close(rights.1[0]);
        sys::errno().set(sys::EMFILE);
        return None;
    }
    Some((offer, rights.1))
}

/// Closes what belongs to a descriptor along with it. Each child of the postmaster closes the
/// listening sockets, and the postmaster closes a connection once it has forked its backend.
#[cfg_attr(preloaded, unsafe(no_mangle))]
pub unsafe extern "C" fn close(fd: c_int) -> c_int {
    if fd != NONE && fd == BOTH.load(Relaxed) {
        BOTH.store(NONE, Relaxed);
        sys::close(LISTENER.swap(NONE, Relaxed));
        sys::close(INBOX.swap(NONE, Relaxed));
    }
    connection::forget(fd);
    // SAFETY: the argument is the caller's.
    unsafe { real::close(fd) }
}
