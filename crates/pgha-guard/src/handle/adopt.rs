//! How a new sidecar takes over the guard of a standby, together with the PostgreSQL that runs.

use std::io::{self, IoSlice, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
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
    /// The guard's socket is unusable, or the lease board cannot be sent.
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
    let board = LeaseBoard::create().map_err(failed)?;
    board.set_guard_heartbeat(clock::now());
    let request = take_over::Adopt {
        data_dir: options.data_dir.clone(),
        epoch,
        watchdog: options.watchdog.clone(),
    };
    send_request(&stream, &SuccessorRequest::Adopt { adopt: request }, &board).map_err(failed)?;
    let mut frames = FrameReader::default();
    match await_answer(&stream, &mut frames, failed)? {
        Event::Adopted(standby) => {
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
        Event::Refused { why, .. } => Err(AdoptError::Refused(why)),
        // No other event is a valid reply.
        _ => Err(AdoptError::HungUp),
    }
}

/// Sends the request, with the board's descriptor attached to the first bytes.
fn send_request(
    mut stream: &UnixStream,
    request: &SuccessorRequest,
    board: &LeaseBoard,
) -> io::Result<()> {
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    let frame = frame::encode(request)?;
    let fds = [board.fd().as_raw_fd()];
    let passed = [ControlMessage::ScmRights(&fds)];
    let flags = MsgFlags::MSG_NOSIGNAL;
    let parts = [IoSlice::new(&frame)];
    let sent = sendmsg::<()>(stream.as_raw_fd(), &parts, &passed, flags, None)?;
    stream.write_all(frame.get(sent..).unwrap_or_default())
}

fn await_answer(
    mut stream: &UnixStream,
    frames: &mut FrameReader,
    failed: impl Fn(io::Error) -> CallError,
) -> Result<Event, AdoptError> {
    let deadline = clock::now() + REPLY_TIMEOUT;
    let mut bytes = [0; 4096];
    loop {
        if let Some(answer) = frames.next().map_err(&failed)? {
            return answer.map_err(|_| AdoptError::HungUp);
        }
        let left = deadline.since(clock::now());
        if left.is_zero() {
            return Err(AdoptError::TimedOut);
        }
        stream.set_read_timeout(Some(left)).map_err(&failed)?;
        match stream.read(&mut bytes) {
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
