//! Starts PostgreSQL with pgha's library, which holds the gate.

use std::ffi::CStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use pgha_preload::{ACTIVE, CHECK_VARIABLE, LIBRARY, NAME, VARIABLE};

use crate::LeaseBoard;

/// The socket in the `run` directory through which the ports hand clients to the postmaster.
pub const INBOX: &str = "port.sock";
/// Above the descriptors of a wrapper script, and those of a debugger, which would take the
/// library's path for one of its own. Below the usual limit of 1,024 open files.
const FIRST_DESCRIPTOR: RawFd = 1000;

/// Replaces the inbox of an earlier postmaster.
pub fn bind_inbox(run_dir: &Path) -> io::Result<UnixDatagram> {
    let path = run_dir.join(INBOX);
    // If that fails, `bind` reports it.
    let _ = fs::remove_file(&path);
    let bound = UnixDatagram::bind(&path).and_then(|inbox| {
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(inbox)
    });
    bound.map_err(|error| io::Error::other(format!("could not create {}: {error}", path.display())))
}

/// Makes `command` load the library. It comes from memory, so no mount option and no full disk can
/// prevent that.
#[allow(unsafe_code)]
pub fn load_into(command: &mut Command, board: &LeaseBoard, inbox: UnixDatagram) -> io::Result<()> {
    let mut library = File::from(memfd_create(NAME, MFdFlags::MFD_CLOEXEC)?);
    library.write_all(LIBRARY)?;
    let duplicate = |fd: &dyn AsFd| -> io::Result<OwnedFd> {
        let copy = fcntl(fd.as_fd(), FcntlArg::F_DUPFD_CLOEXEC(FIRST_DESCRIPTOR))?;
        // SAFETY: the descriptor is new, and has no other owner.
        Ok(unsafe { OwnedFd::from_raw_fd(copy) })
    };
    let fds = [
        duplicate(&library)?,
        duplicate(&board.fd())?,
        duplicate(&inbox)?,
    ];
    let numbers = fds.each_ref().map(|fd| fd.as_raw_fd().to_string());
    command.env("LD_PRELOAD", format!("/proc/self/fd/{}", numbers[0]));
    command.env(text(VARIABLE), numbers.join(" "));
    let inherit = move || {
        for fd in &fds {
            fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls that are async-signal-safe.
    unsafe { command.pre_exec(inherit) };
    Ok(())
}

/// Checks that `postgres` loads the library and has the symbols that it needs. The library has to
/// confirm that, because a dynamic linker may ignore it silently.
pub fn check(postgres: &Path) -> Result<(), String> {
    let run = || {
        let mut command = Command::new(postgres);
        command.arg("--version").env(text(CHECK_VARIABLE), "1");
        load_into(
            &mut command,
            &LeaseBoard::create()?,
            UnixDatagram::unbound()?,
        )?;
        command.stdin(Stdio::null()).output()
    };
    let program = postgres.display();
    let output = run().map_err(|error| format!("could not run {program}: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let prefix = format!("{}: ", text(NAME));
    // A wrapper script loads the library before the server does.
    let outcome = stderr
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix(&prefix));
    match outcome {
        _ if !output.status.success() => Err(format!(
            "`{program} --version` failed ({}): {}",
            output.status,
            stderr.lines().next_back().unwrap_or_default()
        )),
        Some(outcome) if outcome == text(ACTIVE) => Ok(()),
        _ => Err(format!(
            "{program} does not load pgha's library, without which it cannot be fenced ({}); it must be \
             linked dynamically and have no file capabilities, and a wrapper script must keep LD_PRELOAD",
            outcome
                .or_else(|| stderr.lines().next())
                .unwrap_or("LD_PRELOAD is ignored")
        )),
    }
}

fn text(constant: &'static CStr) -> &'static str {
    constant.to_str().expect("ASCII")
}
