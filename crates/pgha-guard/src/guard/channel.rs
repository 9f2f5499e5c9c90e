//! The guard's non-blocking connection, and the timer and signals that wake it.

use std::io::{self, IoSlice, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::unistd::read;
use pgha_core::Mono;
use pgha_preload::crash;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::frame::{self, FrameReader};
use crate::message::{Event, Refusal};

/// How much may stay unsent while the sidecar hangs. Further events are dropped: a sidecar that has
/// stalled this long starts from the state that it finds.
const UNSENT_BYTES_MAX: usize = 256 << 10;
/// How much to read at once before the guard checks the deadline again.
const READ_BYTES_MAX: usize = 64 << 10;

pub(super) struct Channel {
    stream: UnixStream,
    frames: FrameReader,
    unsent: Vec<u8>,
    closed: bool,
}

impl Channel {
    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            frames: FrameReader::default(),
            unsent: Vec::new(),
            closed: false,
        })
    }

    /// Reads the available bytes. Afterwards, call [`Self::next`] for the messages, and then
    /// [`Self::is_closed`] to learn whether more can come.
    pub(super) fn fill(&mut self) {
        let mut bytes = [0; 4096];
        let mut total = 0;
        while !self.closed && total < READ_BYTES_MAX {
            match read(&self.stream, &mut bytes) {
                Ok(0) => self.closed = true,
                Ok(count) => {
                    self.frames.push(bytes.get(..count).unwrap_or_default());
                    total += count;
                }
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return,
                Err(_) => self.closed = true,
            }
        }
    }

    /// Sends a first message with a descriptor. An empty socket takes it whole.
    pub(super) fn send_with<T: Serialize>(
        &self,
        message: &T,
        fd: BorrowedFd<'_>,
    ) -> io::Result<()> {
        let (frame, fds) = (frame::encode(message)?, [fd.as_raw_fd()]);
        let (parts, rights) = ([IoSlice::new(&frame)], [ControlMessage::ScmRights(&fds)]);
        sendmsg::<()>(
            self.stream.as_raw_fd(),
            &parts,
            &rights,
            MsgFlags::MSG_NOSIGNAL,
            None,
        )?;
        Ok(())
    }

    /// The next known message; unknown ones are refused immediately. Malformed bytes close the
    /// connection, because the start of the next frame is unknown.
    pub(super) fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            match self.frames.next() {
                Ok(Some(Ok(message))) => return Some(message),
                Ok(Some(Err(command))) => self.send(&Event::Refused {
                    command,
                    why: Refusal::Unknown {
                        version: env!("CARGO_PKG_VERSION").to_owned(),
                    },
                }),
                Ok(None) => return None,
                Err(_) => {
                    self.closed = true;
                    return None;
                }
            }
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn send<T: Serialize>(&mut self, message: &T) {
        if self.unsent.len() > UNSENT_BYTES_MAX {
            return;
        }
        if let Ok(frame) = frame::encode(message) {
            self.unsent.extend_from_slice(&frame);
        }
        self.flush();
    }

    /// Sends as much as the socket accepts. A broken connection is detected at the next read.
    pub(super) fn flush(&mut self) {
        while !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.unsent.clear(),
            }
        }
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// Signals that normally terminate a process. The guard treats them at most as a request.
const STOP_SIGNALS: [Signal; 4] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
];

#[derive(Default)]
pub(super) struct Signals {
    pub(super) asks_to_stop: bool,
    /// A backend reports that PostgreSQL has crashed.
    pub(super) has_crashed: bool,
}

pub(super) struct Wake {
    timer: TimerFd,
    signals: SignalFd,
}

impl Wake {
    /// Blocks the signals' default actions in the guard's only thread, and receives them through a
    /// signalfd.
    pub(super) fn new() -> io::Result<Self> {
        let mut mask = SigSet::empty();
        STOP_SIGNALS.into_iter().for_each(|signal| mask.add(signal));
        mask.add(Signal::SIGCHLD);
        mask.add(Signal::try_from(crash::SIGNAL)?);
        mask.thread_block()?;
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        let timer_flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        Ok(Self {
            signals: SignalFd::with_flags(&mask, flags)?,
            timer: TimerFd::new(ClockId::CLOCK_BOOTTIME, timer_flags)?,
        })
    }

    /// Reads all pending signals.
    pub(super) fn take_signals(&self) -> Signals {
        let mut signals = Signals::default();
        while let Ok(Some(signal)) = self.signals.read_signal() {
            let number = signal.ssi_signo.cast_signed();
            signals.asks_to_stop |= STOP_SIGNALS.iter().any(|it| *it as i32 == number);
            signals.has_crashed |= number == crash::SIGNAL;
        }
        signals
    }

    /// Waits until `at`, a signal, or one of `others` becoming readable, or writable if it is
    /// marked true.
    ///
    /// Aborts if waiting fails, as the guard cannot work then. The postmaster dies with it, and the
    /// sidecar empties the tree.
    pub(super) fn wait(&self, at: Mono, others: &[(BorrowedFd<'_>, bool)]) {
        if self.arm(at).is_err() {
            std::process::abort();
        }
        let mut fds = vec![
            PollFd::new(self.timer.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
        ];
        for (fd, writes) in others {
            let writes = if *writes {
                PollFlags::POLLOUT
            } else {
                PollFlags::empty()
            };
            fds.push(PollFd::new(*fd, PollFlags::POLLIN | writes));
        }
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => std::process::abort(),
        }
    }

    /// Sets the timer, which also clears an unread earlier expiry.
    fn arm(&self, at: Mono) -> nix::Result<()> {
        // Zero would disarm the timer.
        let nanos = at.as_nanos().clamp(1, i64::MAX as u64);
        let seconds = i64::try_from(nanos / 1_000_000_000).unwrap_or(i64::MAX);
        let rest = i64::try_from(nanos % 1_000_000_000).unwrap_or_default();
        let expiration = Expiration::OneShot(TimeSpec::new(seconds, rest));
        self.timer
            .set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_reader_does_not_block_the_sender_and_loses_only_the_newest() {
        let (ours, theirs) = UnixStream::pair().expect("made");
        let mut sender = Channel::new(ours).expect("made");
        let mut reader = Channel::new(theirs).expect("made");
        let text = "x".repeat(10_000);
        (0..1000).for_each(|number| sender.send(&(number, &text)));
        assert!(sender.unsent.len() < UNSENT_BYTES_MAX + 20_000);
        let mut next = 0;
        while sender.has_unsent() || next == 0 {
            reader.fill();
            while let Some((number, seen)) = reader.next::<(u32, String)>() {
                assert_eq!((number, seen.len()), (next, 10_000));
                next += 1;
            }
            sender.flush();
        }
        assert!(next < 1000, "some were dropped");
        assert!(!reader.is_closed());
        drop(sender);
        // Read the remaining bytes, then EOF.
        while !reader.is_closed() {
            reader.fill();
        }
    }

    #[test]
    fn invalid_frame_closes_the_channel() {
        let (mut ours, theirs) = UnixStream::pair().expect("made");
        let mut reader = Channel::new(theirs).expect("made");
        ours.write_all(&[0, 0, 0, 1, b'?']).expect("sent");
        reader.fill();
        assert_eq!(reader.next::<String>(), None);
        assert!(reader.is_closed());
    }
}
