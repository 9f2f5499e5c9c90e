//! How a new sidecar takes over the guard of a standby, together with the PostgreSQL that runs.

use std::io::{self, IoSliceMut, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use pgha_core::Epoch;

use super::GuardOptions;
use crate::board::LeaseBoard;
use crate::clock;
use crate::frame::{self, FrameReader};
use crate::message::{Event, Refusal, RunningStandby};
use crate::process::PidFd;
use crate::take_over::{self, CallError, SuccessorRequest};

/// A guard answers within milliseconds, and a sidecar must not adopt a stalled one.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Why no guard was adopted. A live guard then has to be retired ([`crate::take_over`]).
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    /// The guard's socket is unusable, or the lease board cannot be mapped.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The guard closed the connection, as release 0.1.0 does after an unknown request.
    #[error("the guard does not support attaching to a new sidecar")]
    HungUp,
    /// There is no guard.
    #[error("no guard is running")]
    NoGuard,
    /// The guard refused.
    #[error("the guard rejected the request: {0}")]
    Refused(Refusal),
    /// The guard has not answered in time.
    #[error("the guard did not respond within {REPLY_TIMEOUT:?}")]
    TimedOut,
}

/// A guard that now accepts commands from this process, and the standby that it runs. The guard
/// treats dropping this as the death of its sidecar: the standby keeps running until the next
/// sidecar connects.
pub struct Adopted {
    /// The running standby.
    pub standby: RunningStandby,
    pub(super) guard: u32,
    pub(super) pidfd: PidFd,
    pub(super) control: UnixStream,
    /// Bytes that the guard sent after its reply.
    pub(super) frames: FrameReader,
    pub(super) board: LeaseBoard,
}

/// Takes over the guard at the socket of `options`, if it runs the standby of that data directory
/// and has no sidecar. `epoch` is the highest epoch that this member has adopted.
pub fn adopt(options: &GuardOptions, epoch: Epoch) -> Result<Adopted, AdoptError> {
    let Some((stream, guard)) = take_over::connect(&options.run_dir)? else {
        return Err(AdoptError::NoGuard);
    };
    let failed = |error| CallError::new(&options.run_dir, error);
    // Open this before the guard answers: the answer then proves that the process id was still the
    // guard's.
    let pidfd = PidFd::open(guard).map_err(failed)?;
    let request = take_over::Adopt {
        data_dir: options.data_dir.clone(),
        epoch,
        watchdog: options.watchdog.clone(),
        library: pgha_board::VERSION,
    };
    send_request(&stream, &SuccessorRequest::Adopt { adopt: request }).map_err(failed)?;
    let mut frames = FrameReader::default();
    match await_answer(&stream, &mut frames, failed)? {
        (Event::Adopted(standby), Some(board)) => {
            let board = LeaseBoard::take_over(board).map_err(failed)?;
            stream.set_read_timeout(None).map_err(failed)?;
            Ok(Adopted {
                standby,
                guard,
                pidfd,
                control: stream,
                frames,
                board,
            })
        }
        (Event::Refused { why, .. }, _) => Err(AdoptError::Refused(why)),
        // No other event is a valid reply.
        _ => Err(AdoptError::HungUp),
    }
}

fn send_request(mut stream: &UnixStream, request: &SuccessorRequest) -> io::Result<()> {
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    stream.write_all(&frame::encode(request)?)
}

/// Returns the answer and the descriptor that came with it.
fn await_answer(
    stream: &UnixStream,
    frames: &mut FrameReader,
    failed: impl Fn(io::Error) -> CallError,
) -> Result<(Event, Option<OwnedFd>), AdoptError> {
    let deadline = clock::now() + REPLY_TIMEOUT;
    let (mut bytes, mut board) = ([0; 4096], None);
    loop {
        if let Some(answer) = frames.next().map_err(&failed)? {
            return Ok((answer.map_err(|_| AdoptError::HungUp)?, board));
        }
        let left = deadline.since(clock::now());
        if left.is_zero() {
            return Err(AdoptError::TimedOut);
        }
        stream.set_read_timeout(Some(left)).map_err(&failed)?;
        match receive(stream, &mut bytes, &mut board) {
            Ok(0) => return Err(AdoptError::HungUp),
            Ok(count) => frames.push(bytes.get(..count).unwrap_or_default()),
            Err(error) => match error.kind() {
                io::ErrorKind::ConnectionReset => return Err(AdoptError::HungUp),
                io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => {}
                _ => return Err(failed(error).into()),
            },
        }
    }
}

#[allow(unsafe_code)]
fn receive(stream: &UnixStream, bytes: &mut [u8], fd: &mut Option<OwnedFd>) -> io::Result<usize> {
    let (mut parts, mut space) = ([IoSliceMut::new(bytes)], nix::cmsg_space!(RawFd));
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(stream.as_raw_fd(), &mut parts, Some(&mut space), flags)?;
    if let Some(ControlMessageOwned::ScmRights(passed)) = message.cmsgs()?.next() {
        // SAFETY: the kernel has just made this descriptor, and no other code knows it.
        *fd = passed
            .first()
            .map(|fd| unsafe { OwnedFd::from_raw_fd(*fd) });
    }
    Ok(message.bytes)
}
