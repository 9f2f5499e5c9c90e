//! Control groups of the harness: one that pauses hosts, and one that gives it priority on a busy
//! machine.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Context;

use crate::process::Process;
use crate::sweep::{self, CPU_CGROUPS, UNIFIED_CGROUPS};

/// A cgroup named after this process. Dropping it moves its processes back and removes it.
#[derive(Debug)]
struct Group {
    path: PathBuf,
    /// The cgroup of this process in the same hierarchy.
    origin: PathBuf,
}

impl Group {
    /// `controller` is the hierarchy's name in `/proc/self/cgroup`, and empty for version 2.
    fn create(root: &Path, controller: &str) -> anyhow::Result<Self> {
        static SEQUENCE: AtomicU32 = AtomicU32::new(0);
        sweep::once();
        let memberships = std::fs::read_to_string("/proc/self/cgroup")?;
        let own = memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            let mut controllers = controllers.split(',');
            controllers.any(|name| name == controller).then_some(path)
        });
        let origin = root.join(own.context("this process is in no such cgroup")?);
        let number = SEQUENCE.fetch_add(1, Ordering::Relaxed);
        let path = root.join(format!("{}{number}", sweep::prefix()));
        std::fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self { path, origin })
    }

    fn set(&self, file: &str, value: impl ToString) -> anyhow::Result<()> {
        let path = self.path.join(file);
        std::fs::write(&path, value.to_string())
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn pids(&self) -> Vec<i32> {
        let text = std::fs::read_to_string(self.path.join("cgroup.procs")).unwrap_or_default();
        text.lines().flat_map(str::parse).collect()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Processes may fork while they are being moved, and one that is exiting cannot be moved.
        for _ in 0..100 {
            for pid in self.pids() {
                let _exited = std::fs::write(self.origin.join("cgroup.procs"), pid.to_string());
            }
            if std::fs::remove_dir(&self.path).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Processes that stand still, as in a paused virtual machine, until this is dropped.
///
/// Signals would not do: SIGCONT also continues a PostgreSQL that its guard has suspended.
#[derive(Debug)]
pub struct Freezer(Group);

impl Freezer {
    fn empty() -> anyhow::Result<Self> {
        let roots = UNIFIED_CGROUPS.map(Path::new);
        let is_mounted = |root: &&Path| root.join("cgroup.controllers").exists();
        let root = roots.into_iter().find(is_mounted);
        Group::create(root.context("cgroup v2 is not mounted")?, "").map(Self)
    }

    /// Returns the reason why processes cannot be frozen here, if any.
    pub fn unavailable_reason() -> Option<String> {
        let tried = Self::empty().and_then(|freezer| freezer.0.set("cgroup.freeze", 1));
        tried.err().map(|error| format!("{error:#}"))
    }

    /// Freezes all processes that `list` returns, simultaneously.
    pub fn freeze(list: impl Fn() -> Vec<Process>) -> anyhow::Result<Self> {
        let freezer = Self::empty()?;
        // The second pass finds what was forked during the first.
        for _ in 0..2 {
            let inside = freezer.0.pids();
            for process in list().iter().filter(|one| !inside.contains(&one.pid)) {
                let moved = freezer.0.set("cgroup.procs", process.pid);
                if process.is_running() {
                    moved?;
                }
            }
        }
        anyhow::ensure!(!freezer.0.pids().is_empty(), "no process to freeze");
        freezer.0.set("cgroup.freeze", 1)?;
        Ok(freezer)
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        let _best_effort = self.0.set("cgroup.freeze", 0);
    }
}

/// Gives this process and its future children most of the processors until it is dropped.
#[derive(Debug)]
pub struct CpuPriority {
    _group: Group,
}

impl CpuPriority {
    /// Needs root and the `cpu` controller of cgroup v1.
    pub fn raise() -> anyhow::Result<Self> {
        let group = Group::create(Path::new(CPU_CGROUPS), "cpu")?;
        // An ordinary process has 1024.
        group.set("cpu.shares", 32_768)?;
        group.set("cgroup.procs", std::process::id())?;
        Ok(Self { _group: group })
    }
}
