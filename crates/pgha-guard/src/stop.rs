//! Stops a process with SIGSTOP, and reads from `/proc` whether it can still run (proc(5)).

use std::{fs, io};

use nix::libc;

use crate::process::{self, Stat};

/// Whether a process can execute its own code. The most active thread counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// The process is stopped or has exited.
    Stopped,
    /// SIGSTOP is pending, so the process stops before it leaves the kernel; or a debugger holds
    /// it. A process waiting for a slow disk stays in this state, and SIGKILL would not terminate
    /// it any sooner.
    Stopping,
    /// The process is running, or its state is unknown.
    Running,
}

/// The activity of `pid`.
pub(crate) fn activity(pid: u32) -> Activity {
    let Ok(threads) = threads(pid) else {
        return Activity::Running;
    };
    // Read twice, as the line is not atomic: the state may be from before the signal was delivered,
    // and the pending signals from after.
    let of_thread = |tid| match thread_activity(pid, tid) {
        Activity::Running => thread_activity(pid, tid),
        activity => activity,
    };
    let activities = threads.into_iter().map(of_thread);
    activities.max().unwrap_or(Activity::Stopped)
}

/// As [`activity`], but much faster for a stopped process with one thread.
pub(crate) fn activity_given(pid: u32, stat: Option<&Stat>) -> Activity {
    match stat {
        Some(stat) if stat.state == 'T' && stat.threads == Some(1) => Activity::Stopped,
        Some(_) | None => activity(pid),
    }
}

/// Whether the process was already stopped when it got its only [`send_stop`], which then stays pending.
pub(crate) fn was_stopped_before(stat: &Stat) -> bool {
    stat.state == 'T' && is_stop_pending(stat)
}

/// Sends SIGSTOP to the main thread of `pid`, without reading `/proc`.
pub(crate) fn send_stop(pid: u32) {
    stop_thread(pid, pid);
}

/// Sends SIGSTOP to each thread of `pid`. The main thread could wait for its disk while the others
/// run.
pub(crate) fn send_stop_to_threads(pid: u32) {
    for tid in threads(pid).unwrap_or_else(|_| vec![pid]) {
        stop_thread(pid, tid);
    }
}

#[allow(unsafe_code)]
fn stop_thread(pid: u32, tid: u32) {
    let (pid, tid) = (process::raw(pid).as_raw(), process::raw(tid).as_raw());
    // SAFETY: tgkill(2) takes three numbers and touches no memory of ours. The caller checks the
    // result in `/proc`.
    let _ = unsafe { libc::syscall(libc::SYS_tgkill, pid, tid, libc::SIGSTOP) };
}

const fn is_stop_pending(stat: &Stat) -> bool {
    stat.pending_signals >> (libc::SIGSTOP - 1) & 1 == 1
}

/// The thread ids of `pid`; empty once the process is gone.
fn threads(pid: u32) -> io::Result<Vec<u32>> {
    let entries = process::unless_gone(fs::read_dir(format!("/proc/{pid}/task")))?;
    let tid = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().to_str()?.parse().ok();
    Ok(entries.into_iter().flatten().filter_map(tid).collect())
}

fn thread_activity(pid: u32, tid: u32) -> Activity {
    match process::unless_gone(fs::read(format!("/proc/{pid}/task/{tid}/stat"))) {
        Ok(Some(line)) => parse(&String::from_utf8_lossy(&line)).unwrap_or(Activity::Running),
        Ok(None) => Activity::Stopped,
        Err(_) => Activity::Running,
    }
}

fn parse(line: &str) -> Option<Activity> {
    let stat = process::parse_stat(line)?;

    Some(match stat.state {
        _ if stat.is_dead() || stat.is_exiting() => Activity::Stopped,
        'T' => Activity::Stopped,
        't' => Activity::Stopping,
        _ if is_stop_pending(&stat) => Activity::Stopping,
        _ => Activity::Running,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_waits_for_its_disk_counts_once_the_signal_is_pending() {
        let line = |state: char, pending: u32| {
            format!(
                "7 (postgres) {state} 3 7 7 0 -1 0 {} {pending} 0",
                ["0"; 21].join(" ")
            )
        };
        for (state, pending, expected) in [
            ('D', 0, Activity::Running),
            ('D', 1 << 18, Activity::Stopping),
            ('S', 1 << 17, Activity::Running),
            ('T', 0, Activity::Stopped),
            ('Z', 0, Activity::Stopped),
        ] {
            assert_eq!(parse(&line(state, pending)), Some(expected), "{state}");
        }
    }

    #[test]
    fn a_process_whose_first_thread_has_ended_can_still_run() {
        let program = "import ctypes, threading, time\n\
                       threading.Thread(target=time.sleep, args=[60]).start()\n\
                       ctypes.CDLL(None).pthread_exit(0)";
        let mut child = std::process::Command::new("python3")
            .args(["-c", program])
            .spawn()
            .unwrap();
        while !process::stat(child.id()).unwrap().is_dead() {
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        assert_eq!(activity(child.id()), Activity::Running);
        child.kill().unwrap();
        process::PidFd::open(child.id()).unwrap().await_exit();
        assert_eq!(activity(child.id()), Activity::Stopped);
        child.wait().unwrap();
    }

    #[test]
    fn a_process_cannot_run_once_the_signal_is_sent() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        assert_eq!(activity(child.id()), Activity::Running);
        send_stop(child.id());
        assert_ne!(activity(child.id()), Activity::Running);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(activity(child.id()), Activity::Stopped);
    }
}
