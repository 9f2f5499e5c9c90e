//! Runs child processes, inspects processes through `/proc`, and sends signals.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A snapshot of one process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// Process id.
    pub pid: i32,
    /// The parent's process id.
    pub parent: i32,
    /// `proc(5)`: R, S, D, T (stopped), Z (zombie) ...
    pub state: char,
    /// Start in clock ticks since boot: with the pid, the identity of a process.
    pub started: u64,
    /// The command line, with arguments separated by spaces.
    pub command: String,
    /// The working directory; PostgreSQL's processes sit in their data directory.
    pub directory: Option<PathBuf>,
}

impl Process {
    /// Reads a process, or returns `None` if it is gone.
    pub fn of(pid: i32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (state, parent, started) = parse_stat(&stat)?;
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        Some(Self {
            pid,
            parent,
            state,
            started,
            command: String::from_utf8_lossy(&command)
                .replace('\0', " ")
                .trim()
                .to_owned(),
            directory: std::fs::read_link(format!("/proc/{pid}/cwd")).ok(),
        })
    }

    /// Returns the environment, one variable per line. Empty if the process is gone or belongs to
    /// another user.
    pub fn environment(&self) -> String {
        let bytes = std::fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).replace('\0', "\n")
    }

    /// What it has written to files and sockets so far (`proc(5)`, `wchar`); 0 where it is gone.
    pub fn written_bytes(&self) -> u64 {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.pid)).unwrap_or_default();
        let written = io.lines().find_map(|line| line.strip_prefix("wchar: "));
        written.and_then(|n| n.parse().ok()).unwrap_or(0)
    }

    /// Returns true if the process has exited but its parent has not reaped it.
    pub const fn is_zombie(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }

    /// True while the very same process (not a later one of that pid) runs.
    pub fn is_running(&self) -> bool {
        self.reread().is_some_and(|now| !now.is_zombie())
    }

    /// True while the very same process has an address space: without one it runs no code.
    pub fn has_memory(&self) -> bool {
        let pages = std::fs::read_to_string(format!("/proc/{}/statm", self.pid));
        pages.is_ok_and(|pages| !pages.starts_with("0 ")) && self.is_running()
    }

    /// Returns true if this same process is stopped by a signal.
    pub fn is_stopped(&self) -> bool {
        self.reread()
            .is_some_and(|now| matches!(now.state, 'T' | 't'))
    }

    /// Returns true if the process can run its own code: it is neither stopped, nor killed, nor
    /// gone.
    pub fn can_run(&self) -> bool {
        // In this order, because SIGKILL wakes a stopped process.
        !self.is_stopped() && !self.has_sigkill_pending() && self.has_memory()
    }

    fn has_sigkill_pending(&self) -> bool {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid));
        status.unwrap_or_default().lines().any(|line| {
            let mask = line.strip_prefix("ShdPnd:");
            let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
            mask.is_some_and(|mask| mask & (1 << (Signal::SIGKILL as i32 - 1)) != 0)
        })
    }

    fn reread(&self) -> Option<Self> {
        Self::of(self.pid).filter(|now| now.started == self.started)
    }
}

/// `pid (name) state parent ...`; the name may hold blanks and brackets, so the last bracket
/// counts.
fn parse_stat(stat: &str) -> Option<(char, i32, u64)> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split(' ').take(20).collect();
    let state = fields.first()?.chars().next()?;
    // proc(5) counts from 1 and starts with pid and name: field 4 is the parent, 22 the start.
    Some((
        state,
        fields.get(1)?.parse().ok()?,
        fields.get(19)?.parse().ok()?,
    ))
}

/// Every process that is not a zombie.
pub fn running() -> Vec<Process> {
    running_among(|_| true)
}

/// Reads only the processes whose pid passes the filter: there are hundreds, and tests poll often.
pub(crate) fn running_among(is_candidate: impl Fn(i32) -> bool) -> Vec<Process> {
    let Ok(entries) = std::fs::read_dir("/proc") else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| is_candidate(*pid))
        .filter_map(Process::of)
        .filter(|process| !process.is_zombie())
        .collect()
}

/// Returns the processes whose working directory is `directory`, such as PostgreSQL's, including
/// orphans.
pub fn in_directory(directory: &Path) -> Vec<Process> {
    let real = directory
        .canonicalize()
        .unwrap_or_else(|_| directory.to_owned());
    let deleted = PathBuf::from(format!("{} (deleted)", real.display()));
    running_among(|pid| {
        std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|at| at == real || at == deleted)
    })
}

/// Returns `roots` and all their descendants.
pub fn with_descendants(roots: &[i32]) -> Vec<Process> {
    let all = running();
    let mut wanted: BTreeSet<i32> = roots.iter().copied().collect();
    loop {
        let before = wanted.len();
        wanted.extend(
            all.iter()
                .filter(|p| wanted.contains(&p.parent))
                .map(|p| p.pid)
                .collect::<Vec<_>>(),
        );
        if wanted.len() == before {
            break;
        }
    }
    all.into_iter()
        .filter(|process| wanted.contains(&process.pid))
        .collect()
}

/// Sends a signal; a process that is gone is no error.
pub fn signal(pid: i32, signal: Signal) {
    // 0 and negative numbers would address whole groups.
    if pid > 1 {
        let _gone = kill(Pid::from_raw(pid), signal);
    }
}

/// Sends a signal to each process that is still running.
pub fn signal_all(processes: &[Process], what: Signal) {
    for process in processes {
        if process.is_running() {
            signal(process.pid, what);
        }
    }
}

/// Processor time that a process has used.
pub fn cpu_time(pid: i32) -> Option<Duration> {
    let clock = nix::time::clock_getcpuclockid(Pid::from_raw(pid)).ok()?;
    clock.now().ok().map(Duration::from)
}

/// CPU time of a process's exited children, with the kernel's resolution of 10 ms.
pub fn cpu_time_of_exited_children(pid: i32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, rest) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let ticks: u64 = fields.get(13)?.parse::<u64>().ok()? + fields.get(14)?.parse::<u64>().ok()?;
    let per_second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok()??;
    Some(Duration::from_secs_f64(ticks as f64 / per_second as f64))
}

/// Sums of `/proc/PID/smaps_rollup`, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Memory {
    /// Resident set: what `ps` shows.
    pub resident: u64,
    /// Pages that only this process has.
    pub private: u64,
    /// Pages that belong to no file: the heap and the stacks.
    pub anonymous: u64,
    /// Pages that cannot be swapped out.
    pub locked: u64,
}

/// Returns the memory usage of a process, or `None` if it is gone or belongs to another user.
pub fn memory(pid: i32) -> Option<Memory> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let sum = |names: &[&str]| {
        text.lines()
            .filter_map(|line| line.split_once(':'))
            .filter(|(name, _)| names.contains(name))
            .filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok())
            .map(|kib| kib * 1024)
            .sum()
    };
    Some(Memory {
        resident: sum(&["Rss"]),
        private: sum(&["Private_Clean", "Private_Dirty"]),
        anonymous: sum(&["Anonymous"]),
        locked: sum(&["Locked"]),
    })
}

/// Runs a command that must succeed, and returns its stdout.
pub fn run_ok(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output();
    let program = command.get_program().to_string_lossy();
    let output =
        output.with_context(|| format!("`{program}` does not start: run scripts/install.sh"))?;
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let arguments: Vec<_> = command.get_args().collect();
    anyhow::ensure!(
        output.status.success(),
        "`{program}` {arguments:?} failed: {stdout}{}",
        stderr.trim()
    );
    Ok(stdout)
}

/// A child process that is killed when dropped.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ended = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// A thread that polls until it is stopped.
pub struct Watch<T> {
    stop: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<T>,
}

impl<T: Default + Send + 'static> Watch<T> {
    /// Starts the thread. Each poll adds to the observations.
    pub fn start(every: Duration, mut poll: impl FnMut(&mut T) + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut seen = T::default();
            loop {
                let is_last = stopped.load(Ordering::Relaxed);
                poll(&mut seen);
                if is_last {
                    return seen;
                }
                std::thread::sleep(every);
            }
        });
        Self { stop, thread }
    }

    /// Stops the thread after a final poll, and returns all observations.
    pub fn stop(self) -> anyhow::Result<T> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().ok().context("the watch panicked")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_brackets_does_not_shift_the_fields() {
        let stat = "12 (a) b (c)) S 7 1 1 0 -1 4194560 1 0 0 0 5 6 0 0 20 0 1 0 98765 1 1";
        assert_eq!(parse_stat(stat), Some(('S', 7, 98765)));
    }

    #[test]
    fn a_child_is_found_and_its_death_seen() -> anyhow::Result<()> {
        let mut child = Command::new("sleep").arg("60").spawn()?;
        let pid = i32::try_from(child.id())?;
        let me = i32::try_from(std::process::id())?;
        let found = with_descendants(&[me]);
        let seen = found.iter().find(|process| process.pid == pid).cloned();
        child.kill()?;
        child.wait()?;
        let seen = seen.expect("the child is below this process");
        assert!(!seen.is_running());
        Ok(())
    }
}
