//! Fencing with a watchdog device (`/dev/watchdog`), which resets the host unless it is fed
//! regularly.
//!
//! The guard arms the device before PostgreSQL becomes primary, and feeds it only while the lease
//! is held or the tree is suspended. So a stalled host, or one with unkillable processes, is reset
//! after [`TIMEOUT_SECONDS`] or the device's minimum timeout.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use pgha_core::Mono;

use crate::clock;

/// The kernel takes a second or two to tear down a large PostgreSQL. A shorter timeout would reset
/// hosts in an ordinary failover.
const TIMEOUT_SECONDS: libc::c_int = 10;
/// Fallbacks for devices with a higher minimum: 15 s for `diag288_wdt`, 120 s for `mei_wdt`.
const LONGER_SECONDS: [libc::c_int; 5] = [15, 30, 60, 120, 300];
/// Any byte feeds the device. Writing `V` just before closing stops it.
const FEED: &[u8] = b".";
const STOP: &[u8] = b"V";

mod ioctl {
    // From linux/watchdog.h.
    nix::ioctl_readwrite!(set_timeout, b'W', 6, nix::libc::c_int);
    nix::ioctl_read!(timeout, b'W', 7, nix::libc::c_int);
}

/// An armed device. Dropping it does not stop it.
#[derive(Debug)]
pub(crate) struct Watchdog {
    device: File,
    interval: Duration,
    fed_at: Mono,
}

impl Watchdog {
    /// Arms the device, which may also be a pipe to a process that acts as the watchdog.
    pub(crate) fn arm(path: &Path) -> io::Result<Self> {
        let device = open(path)?;
        let seconds = if device.metadata()?.file_type().is_fifo() {
            TIMEOUT_SECONDS
        } else {
            match set_timeout(&device) {
                Ok(seconds) => seconds,
                Err(error) => {
                    let _ = (&device).write_all(STOP);
                    return Err(error);
                }
            }
        };
        let mut watchdog = Self {
            device,
            interval: Duration::from_secs(u64::try_from(seconds).unwrap_or(1)) / 4,
            fed_at: Mono::ZERO,
        };
        watchdog.feed(clock::now())?;
        Ok(watchdog)
    }

    /// Feeds the device if it is time to.
    pub(crate) fn feed(&mut self, now: Mono) -> io::Result<()> {
        if now >= self.fed_at + self.interval {
            self.device.write_all(FEED)?;
            self.fed_at = now;
        }
        Ok(())
    }

    pub(crate) fn stop(mut self) -> io::Result<()> {
        self.device.write_all(STOP)
    }
}

/// Stops a device that a guard left armed. Call this only after proving that none of its PostgreSQL
/// processes is left.
pub fn stop_watchdog(path: &Path) -> io::Result<()> {
    open(path)?.write_all(STOP)
}

/// Opens the device without blocking. A guard must never wait, as it would on a pipe without a
/// reader.
fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).custom_flags(libc::O_NONBLOCK);
    options.open(path)
}

#[allow(unsafe_code)]
fn set_timeout(device: &File) -> io::Result<libc::c_int> {
    let fd = device.as_raw_fd();
    let set = |mut seconds: libc::c_int| {
        // SAFETY: the descriptor is open, and the kernel writes one `int`.
        unsafe { ioctl::set_timeout(fd, &raw mut seconds) }.map(|_| seconds)
    };
    match set_shortest_timeout(set) {
        Ok(seconds) => Ok(seconds),
        // Some drivers have a fixed timeout.
        Err(Errno::EOPNOTSUPP | Errno::EINVAL) => {
            let mut seconds = TIMEOUT_SECONDS;
            // SAFETY: as above.
            unsafe { ioctl::timeout(fd, &raw mut seconds) }?;
            Ok(seconds)
        }
        Err(Errno::ENOTTY) => Err(io::Error::other("not a watchdog device")),
        Err(error) => Err(error.into()),
    }
}

/// Sets the shortest timeout that the device accepts.
fn set_shortest_timeout(
    set: impl Fn(libc::c_int) -> nix::Result<libc::c_int>,
) -> nix::Result<libc::c_int> {
    let mut answer = set(TIMEOUT_SECONDS);
    for seconds in LONGER_SECONDS {
        if answer != Err(Errno::EINVAL) {
            break;
        }
        answer = set(seconds);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_gets_the_shortest_timeout_it_accepts() {
        for (least, wanted) in [
            (1, Ok(10)),
            (15, Ok(15)),
            (120, Ok(120)),
            (900, Err(Errno::EINVAL)),
        ] {
            let set = |seconds| (seconds >= least).then_some(seconds).ok_or(Errno::EINVAL);
            assert_eq!(set_shortest_timeout(set), wanted);
        }
        assert_eq!(
            set_shortest_timeout(|_| Err(Errno::EOPNOTSUPP)),
            Err(Errno::EOPNOTSUPP)
        );
    }
}
