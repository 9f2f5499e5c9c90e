//! Stops a program together with its workers.

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

/// The process group of a child that was spawned with `process_group(0)`. Dropping it kills the group.
#[derive(Debug)]
pub struct ProcessGroup(pub i32);

impl ProcessGroup {
    /// Sends `SIGKILL` to all of its processes.
    pub fn kill(&self) {
        // This fails only if no process is left in the group.
        let _ = killpg(Pid::from_raw(self.0), Signal::SIGKILL);
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
        // The sidecar is a subreaper, so it inherits the workers.
        let group = Pid::from_raw(-self.0);
        let reap = move || while matches!(waitpid(group, None), Ok(_) | Err(Errno::EINTR)) {};
        let _ = std::thread::Builder::new().spawn(reap);
    }
}
