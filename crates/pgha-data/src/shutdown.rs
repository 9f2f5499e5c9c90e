//! Watches a fast shutdown through the OS, because PostgreSQL accepts no session during one.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::files::blocking_io;
use crate::postmaster::{
    activity, children, counters, is_consumer, is_shutting_down, is_stuck, running_postmaster,
    with_title,
};

/// An active consumer receives the remaining WAL and disconnects within this time.
const CONSUMER_DRAIN_TIMEOUT: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Reading the titles of more processes would slow down their exit.
const INSPECTED_MAX: usize = 200;
/// These can stay busy indefinitely, and the shutdown checkpoint does not depend on their work.
const UNCOUNTED: [&str; 4] = [" walsender ", " archiver ", " logger ", " stats collector "];

/// Detects whether a checkpoint or a shutdown advances.
#[derive(Debug, Default)]
pub struct ShutdownProgress {
    /// The lowest number of processes. Each refused login adds one for a moment.
    fewest: Option<usize>,
    /// The bytes that each process has written, and its [`activity`].
    io: BTreeMap<i32, (u64, u64)>,
}

impl ShutdownProgress {
    /// Returns true if a process has exited, written or flushed since the last call. Before the
    /// shutdown begins, only the checkpointer counts.
    pub fn poll(&mut self, data_dir: &Path) -> bool {
        let pids = running_postmaster(data_dir)
            .map(children)
            .unwrap_or_default();
        let is_stopping = is_shutting_down(data_dir);
        if is_stopping && self.fewest.is_none_or(|fewest| pids.len() < fewest) {
            self.fewest = Some(pids.len());
            return true;
        }
        let titled = pids.into_iter().take(INSPECTED_MAX).filter_map(with_title);
        let counted = titled.filter(|(_, title)| match is_stopping {
            true => !UNCOUNTED.iter().any(|it| title.contains(it)),
            false => title.contains(" checkpointer "),
        });
        let io = counted.map(|(pid, _)| (pid, (counters(pid, &["wchar"]), activity(pid))));
        let before = std::mem::replace(&mut self.io, io.collect());
        self.io.iter().any(|(pid, (written, activity))| {
            // A process that polls is active too, but it does not wait for a disk.
            before
                .get(pid)
                .is_some_and(|it| it.0 < *written || (it.1 < *activity && is_stuck(*pid)))
        })
    }
}

/// Terminates the WAL senders of consumers until the postmaster has exited. The `spared` roles
/// receive all WAL first. Consumers reconnect and resume where they left off.
pub async fn terminate_wal_consumers(data_dir: &Path, spared: &[&str]) {
    let running = || blocking_io(|| running_postmaster(data_dir));
    let Some(postmaster) = running() else {
        return;
    };
    tokio::time::sleep(CONSUMER_DRAIN_TIMEOUT).await;
    while running() == Some(postmaster) {
        blocking_io(|| {
            let oldest = children(postmaster).into_iter().take(INSPECTED_MAX);
            for (pid, title) in oldest.filter_map(with_title) {
                if spared.iter().all(|role| is_consumer(&title, role)) {
                    tracing::info!(
                        pid,
                        "terminating a WAL sender whose client is blocking PostgreSQL shutdown"
                    );
                    let _gone = kill(Pid::from_raw(pid), Signal::SIGTERM);
                }
            }
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
