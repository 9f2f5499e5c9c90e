//! The lease board: memory that the sidecar shares with its guard and with PostgreSQL, so that they
//! know the end of the lease even while the sidecar hangs.

use std::ffi::c_void;
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::time::Duration;

use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use parking_lot::Mutex;
use pgha_board::gate::{Server, Term};
use pgha_board::waits::{self, WaitTable, Waits};
use pgha_board::{Board, SharedTerm};
use pgha_core::lease::TreeDeadlines;
use pgha_core::{Epoch, Mono};

const BOARD_BYTES: usize = waits::OFFSET + size_of::<Waits>();
/// A write takes nanoseconds. Only a writer that was stopped in the middle of it makes a reader
/// wait longer.
const READ_ATTEMPTS_MAX: u32 = 1000;
const LEASE_DEFAULT: Duration = Duration::from_millis(1500);

/// What is in the shared memory. All times are `CLOCK_BOOTTIME` in nanoseconds.
#[repr(C)]
struct Words {
    /// The part that PostgreSQL maps.
    gate: Board,
    /// Odd while `epoch` and its deadlines are being written.
    sequence: AtomicU64,
    epoch: AtomicU64,
    kill_at: AtomicU64,
    lease: AtomicU64,
    guard_heartbeat: AtomicU64,
    suspend_at: AtomicU64,
    expire_at: AtomicU64,
    /// One more than the last epoch whose tree has ended.
    first_live_epoch: AtomicU64,
}

/// Adds the failed step to a board error.
fn step_error<E: Into<io::Error>>(step: &str) -> impl Fn(E) -> io::Error {
    move |error| {
        let error = error.into();
        let message =
            format!("the lease board (memory shared with the guard) could not be {step}: {error}");
        io::Error::new(error.kind(), message)
    }
}

/// Until when the process tree of an epoch may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoardDeadline {
    /// The only epoch that the deadlines are for.
    pub epoch: Epoch,
    /// When the guard suspends and kills the tree of that epoch.
    pub tree: TreeDeadlines,
}

/// The shared memory of a sidecar and its guard. Clones are the same board.
#[derive(Clone)]
pub struct LeaseBoard {
    shared: Arc<Shared>,
}

struct Shared {
    words: NonNull<Words>,
    fd: OwnedFd,
    /// Serializes this process's writers. The guard never writes a deadline.
    writing: Mutex<()>,
}

// SAFETY: the memory behind `words` is mapped for as long as the value lives and holds atomics
// only.
#[allow(unsafe_code)]
unsafe impl Send for Shared {}
// SAFETY: as above.
#[allow(unsafe_code)]
unsafe impl Sync for Shared {}

impl LeaseBoard {
    /// A new board without a deadline. It is a sealed memory file, so that neither process can
    /// shorten it while the other one uses it.
    pub fn create() -> io::Result<Self> {
        let flags = MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING;
        let fd = memfd_create("pgha-lease-board", flags).map_err(step_error("created"))?;
        let file = File::from(fd);
        file.set_len(BOARD_BYTES as u64)
            .map_err(step_error("sized"))?;
        let seals = SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SEAL;
        fcntl(&file, FcntlArg::F_ADD_SEALS(seals)).map_err(step_error("sealed"))?;
        let board = Self::take_over(OwnedFd::from(file))?;
        board.set_lease(LEASE_DEFAULT);
        Ok(board)
    }

    /// Maps a board for the sidecar that this process is.
    pub(crate) fn take_over(fd: OwnedFd) -> io::Result<Self> {
        let board = Self::map(fd)?;
        let words = board.words();
        words
            .gate
            .sidecar
            .store(std::process::id(), Ordering::SeqCst);
        // The previous sidecar may have died in the middle of a write.
        board.write_deadlines(Epoch::NONE, TreeDeadlines::kill_at(Mono::ZERO));
        Ok(board)
    }

    /// Maps the board that another process made.
    #[allow(unsafe_code)]
    pub(crate) fn map(fd: OwnedFd) -> io::Result<Self> {
        const LENGTH: NonZeroUsize = NonZeroUsize::new(BOARD_BYTES).expect("the board has words");
        let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: a new mapping at an address of the kernel's choice touches no memory of ours. The
        // file was sized before it was sealed.
        let address = unsafe { mmap(None, LENGTH, protection, MapFlags::MAP_SHARED, &fd, 0) }
            .map_err(step_error("mapped"))?;
        let shared = Arc::new(Shared {
            words: address.cast(),
            fd,
            writing: Mutex::new(()),
        });
        Ok(Self { shared })
    }

    #[allow(unsafe_code)]
    fn words(&self) -> &Words {
        // SAFETY: the mapping is page aligned, `BOARD_BYTES` long, lives as long as `shared`, and
        // every bit pattern is a valid `Words`.
        unsafe { self.shared.words.as_ref() }
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.shared.fd.as_fd()
    }

    /// What PostgreSQL's backends read.
    pub fn gate(&self) -> &Board {
        &self.words().gate
    }

    /// When the oldest wait of a kind began. The waits of a server that has crashed stay until the next
    /// start.
    pub fn oldest_wait(&self, kind: fn(&Waits) -> &WaitTable) -> Option<Mono> {
        kind(self.waits()).oldest().map(Mono::from_nanos)
    }

    /// When a commit last stopped waiting for standbys.
    pub fn confirmed_at(&self) -> Mono {
        Mono::from_nanos(self.waits().confirmed_at.load(Ordering::Relaxed))
    }

    #[allow(unsafe_code)]
    fn waits(&self) -> &Waits {
        // SAFETY: as for `words`, and the offset is within the mapping.
        unsafe { self.shared.words.byte_add(waits::OFFSET).cast().as_ref() }
    }

    /// Sets the term of the port's read-write or read-only sessions. Callers take turns.
    pub fn set_term(&self, sessions: fn(&Board) -> &SharedTerm, term: Term) {
        sessions(self.gate()).store(term);
        self.wake_backends();
    }

    /// Tells the backends in which role the guard runs them.
    pub fn set_server(&self, server: Server) {
        if self.gate().server() != server {
            self.gate().set_server(server);
            self.wake_backends();
        }
    }

    #[allow(unsafe_code)]
    fn wake_backends(&self) {
        let changes = &self.gate().changes;
        changes.fetch_add(1, Ordering::SeqCst);
        // SAFETY: the kernel only uses the address as a key.
        unsafe {
            libc::syscall(
                libc::SYS_futex,
                changes.as_ptr(),
                libc::FUTEX_WAKE,
                i32::MAX,
            )
        };
    }

    /// Sets until when the tree of `epoch` may run. Its backends see that at once. The guard sees an earlier deadline within L/10,
    /// at its next heartbeat; if that is too late, also send [`crate::GuardCommand::Empty`].
    ///
    /// Changes nothing if the board has a higher epoch: a late writer of an old epoch must not
    /// remove the deadlines of the present one.
    ///
    /// Returns whether the guard releases the epoch no sooner than these deadlines. Only then may
    /// the gate stay open until them (P1): a guard that has killed a suspended tree may be sending
    /// the release right now.
    pub fn set_deadlines(&self, epoch: Epoch, tree: TreeDeadlines) -> bool {
        let _lock = self.shared.writing.lock();
        if epoch.0 < self.words().epoch.load(Ordering::Relaxed) {
            return false;
        }
        self.write_deadlines(epoch, tree);
        !self.has_ended(epoch)
    }

    fn write_deadlines(&self, epoch: Epoch, tree: TreeDeadlines) {
        let words = self.words();
        let sequence = words.sequence.load(Ordering::Relaxed) | 1;
        words.sequence.store(sequence, Ordering::Relaxed);
        fence(Ordering::Release);
        words.epoch.store(epoch.0, Ordering::Relaxed);
        words
            .suspend_at
            .store(tree.suspend.as_nanos(), Ordering::Relaxed);
        words.kill_at.store(tree.kill.as_nanos(), Ordering::Relaxed);
        words
            .expire_at
            .store(tree.expire.as_nanos(), Ordering::Relaxed);
        words.sequence.store(sequence + 1, Ordering::Release);
        // Pairs with the fence in `mark_ended`: either the guard sees these deadlines, or this sees
        // its mark.
        fence(Ordering::SeqCst);
        let (id, until) = (epoch.0, tree.suspend.as_nanos());
        self.set_term(|gate| &gate.lease, Term { id, until });
    }

    /// Whether the guard has seen the tree of `epoch` end.
    pub fn has_ended(&self, epoch: Epoch) -> bool {
        epoch.0 < self.words().first_live_epoch.load(Ordering::SeqCst)
    }

    /// Records that the tree of `epoch` has ended. The guard rereads the deadlines after this,
    /// before it releases.
    pub(crate) fn mark_ended(&self, epoch: Epoch) {
        let first_live_epoch = &self.words().first_live_epoch;
        first_live_epoch.store(epoch.next().0, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// The deadline; `None` if a writer was stopped in the middle of a write. The reader then keeps
    /// the deadline that it read before, so that an epoch is never paired with another's deadline.
    pub fn deadline(&self) -> Option<BoardDeadline> {
        let words = self.words();
        for _ in 0..READ_ATTEMPTS_MAX {
            let before = words.sequence.load(Ordering::Acquire);
            let epoch = Epoch(words.epoch.load(Ordering::Relaxed));
            let [suspend, kill, expire] = [&words.suspend_at, &words.kill_at, &words.expire_at]
                .map(|word| Mono::from_nanos(word.load(Ordering::Relaxed)));
            fence(Ordering::Acquire);
            if before.is_multiple_of(2) && before == words.sequence.load(Ordering::Relaxed) {
                let tree = TreeDeadlines {
                    suspend,
                    kill,
                    expire,
                };
                return Some(BoardDeadline { epoch, tree });
            }
            std::hint::spin_loop();
        }
        None
    }

    /// Sets the lease time L. While a deadline applies, the guard updates its heartbeat every L/10.
    pub fn set_lease(&self, lease: Duration) {
        let nanos = u64::try_from(lease.as_nanos()).unwrap_or(u64::MAX);
        self.words().lease.store(nanos, Ordering::Relaxed);
    }

    /// The lease time L.
    pub fn lease(&self) -> Duration {
        Duration::from_nanos(self.words().lease.load(Ordering::Relaxed))
    }

    pub(crate) fn set_guard_heartbeat(&self, now: Mono) {
        let stamp = &self.words().guard_heartbeat;
        stamp.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// The time of the guard loop's last heartbeat. It is updated every L/10 while a deadline
    /// applies, and rarely otherwise. The guard has to answer a command to hold a tree just as
    /// quickly.
    pub fn guard_heartbeat(&self) -> Mono {
        Mono::from_nanos(self.words().guard_heartbeat.load(Ordering::Relaxed))
    }
}

impl Drop for Shared {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: mapped by `map` with this length, and no borrow of it is left. A failure leaves
        // the mapping in place, which is harmless.
        let _ = unsafe { munmap(self.words.cast::<c_void>(), BOARD_BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAST: TreeDeadlines = TreeDeadlines::kill_at(Mono::from_millis(7));
    const NEVER: TreeDeadlines = TreeDeadlines::kill_at(Mono::NEVER);

    fn second_mapping(board: &LeaseBoard) -> LeaseBoard {
        LeaseBoard::map(board.fd().try_clone_to_owned().expect("duplicated")).expect("mapped")
    }

    #[test]
    fn both_mappings_see_the_same() {
        let sidecar = LeaseBoard::create().expect("made");
        let guard = second_mapping(&sidecar);
        let [suspend, kill, expire] = [6, 7, 8].map(Mono::from_millis);
        let tree = TreeDeadlines {
            suspend,
            kill,
            expire,
        };
        assert!(sidecar.set_deadlines(Epoch(3), tree));
        let expected = BoardDeadline {
            epoch: Epoch(3),
            tree,
        };
        assert_eq!(guard.deadline(), Some(expected));
        guard.set_guard_heartbeat(Mono::from_millis(9));
        assert_eq!(sidecar.guard_heartbeat(), Mono::from_millis(9));
        assert_eq!(guard.lease(), LEASE_DEFAULT);
    }

    #[test]
    fn a_lower_epoch_changes_nothing() {
        let board = LeaseBoard::create().expect("made");
        assert!(board.set_deadlines(Epoch(3), PAST));
        assert!(!board.set_deadlines(Epoch(2), NEVER));
        assert_eq!(board.deadline().expect("whole").tree, PAST);
    }

    #[test]
    fn a_lapsed_lease_opens_no_gate_once_its_tree_has_ended() {
        let board = LeaseBoard::create().expect("made");
        board.mark_ended(Epoch(2));
        assert!(board.set_deadlines(Epoch(3), PAST));
        assert!(board.set_deadlines(Epoch(3), NEVER), "it is only suspended");
        board.mark_ended(Epoch(3));
        assert!(!board.set_deadlines(Epoch(3), NEVER));
        assert!(board.set_deadlines(Epoch(4), NEVER));
    }

    #[test]
    fn interrupted_write_yields_no_deadline() {
        let board = LeaseBoard::create().expect("made");
        board.words().sequence.fetch_add(1, Ordering::Relaxed);
        assert_eq!(board.deadline(), None);
        let next = LeaseBoard::take_over(board.fd().try_clone_to_owned().expect("duplicated"));
        assert!(next.expect("mapped").deadline().is_some());
    }

    #[test]
    fn epoch_and_deadline_are_never_torn() {
        let board = LeaseBoard::create().expect("made");
        let reader = second_mapping(&board);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in 0..200_000 {
                    let tree = TreeDeadlines::kill_at(Mono::from_nanos(number));
                    board.set_deadlines(Epoch(number), tree);
                }
            });
            while reader
                .deadline()
                .is_none_or(|seen| seen.epoch < Epoch(199_999))
            {
                if let Some(seen) = reader.deadline() {
                    assert_eq!(seen.epoch.0, seen.tree.expire.as_nanos());
                }
            }
        });
    }
}
