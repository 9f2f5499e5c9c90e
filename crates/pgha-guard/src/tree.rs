//! Fences a process tree whose guard is gone: finds its processes through `/proc`, kills them, and
//! proves the tree empty. The proof is the lock beside the data directory, which is held from
//! before the first start until the tree is empty.

mod find;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::prctl;
use nix::sys::wait::{WaitPidFlag, waitpid};
use pgha_core::Mono;

use crate::clock;
use crate::process::{self, LivingProcess, PidFd};

/// How long to wait after a round of kills before scanning again, even if a process is still alive.
const ROUND_TIMEOUT: Duration = Duration::from_millis(100);
/// Without a lock as proof, this many consecutive scans must find no process.
const CLEAN_SCANS: u32 = 2;

/// Which processes belong to the tree.
#[derive(Clone, Debug)]
pub struct Scope {
    data_dir: PathBuf,
    lock_path: Option<PathBuf>,
    spared: BTreeSet<u32>,
}

/// Proof that no process of the tree was left. Only [`empty`] makes one.
#[derive(Debug)]
#[non_exhaustive]
pub struct EmptyProof {
    /// How many processes had to be killed.
    pub killed: usize,
    /// The lock, if the scope has one; this process holds it now. Drop it before the next guard's
    /// start.
    pub lock: Option<GuardLock>,
}

/// The tree could not be proven empty.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// The lock cannot be used.
    #[error(transparent)]
    Lock(LockError),
    /// These processes outlived SIGKILL until the deadline; none if only the lock is still held.
    #[error("{} processes of {} are still running after SIGKILL: {}; state D indicates hung storage",
        .1.len(), .0.display(), describe_processes(.1))]
    NotEmpty(PathBuf, Vec<LivingProcess>),
    /// The processes cannot be listed.
    #[error("could not list the processes of {}: {}; check that /proc is mounted", .0.display(), .1)]
    Proc(PathBuf, io::Error),
}

fn describe_processes(processes: &[LivingProcess]) -> String {
    if processes.is_empty() {
        return "no process found, but the lock is still held".to_owned();
    }
    let each = |process: &LivingProcess| {
        let LivingProcess { pid, name, state } = process;
        format!("{pid} {name} ({state})")
    };
    processes.iter().map(each).collect::<Vec<_>>().join(", ")
}

impl Scope {
    /// Selects the PostgreSQL processes whose working directory is `data_dir`, as it is for all of
    /// that server's processes.
    pub fn of(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            lock_path: None,
            spared: BTreeSet::new(),
        }
    }

    /// Adds the processes that have the guard's lock open. The whole tree inherits the lock, so
    /// these include the guard itself, and the shell of an `archive_command` that changed its
    /// directory.
    pub fn locked_by(mut self, lock_path: &Path) -> Self {
        self.lock_path = Some(lock_path.to_owned());
        self
    }

    /// Excludes a process that legitimately has the lock file open.
    pub fn sparing(mut self, pid: u32) -> Self {
        self.spared.insert(pid);
        self
    }
}

/// Makes this process the new parent of orphans below it (prctl(2), `PR_SET_CHILD_SUBREAPER`): when
/// a guard dies, its backends become children of the sidecar instead of the host's first process.
pub fn become_subreaper() -> io::Result<()> {
    Ok(prctl::set_child_subreaper(true)?)
}

/// Reaps every current child whenever it exits. A sidecar that re-executed itself is still the
/// parent of the processes that it started before, notably its old guard, and nothing else would
/// reap them. Call this before the sidecar starts anything.
pub fn reap_inherited() -> io::Result<()> {
    for child in process::children(std::process::id())? {
        let wait = move || {
            // If another thread has reaped the child meanwhile, there is nothing left to do.
            let _ = waitpid(process::raw(child), None);
        };
        let thread = std::thread::Builder::new().name("reaper".to_owned());
        thread.spawn(wait)?;
    }
    Ok(())
}

/// The living processes of the tree; this process is never one.
pub fn find(scope: &Scope) -> Result<Vec<LivingProcess>, TreeError> {
    find::members(scope).map_err(|error| TreeError::Proc(scope.data_dir.clone(), error))
}

/// Kills the tree until no process is left, and proves it: with the lock if the scope has one,
/// otherwise by scanning twice. Reaps the killed processes that were, or had become, children of
/// this process.
pub fn empty(scope: &Scope, deadline: Mono) -> Result<EmptyProof, TreeError> {
    let mut killed = BTreeSet::new();
    let mut clean_scans = 0;
    loop {
        let members = find(scope)?;
        if members.is_empty() {
            clean_scans += 1;
            if find::reap_adopted()
                && let Some(lock) = prove(scope, clean_scans)?
            {
                let killed = killed.len();
                return Ok(EmptyProof { killed, lock });
            }
        } else {
            clean_scans = 0;
        }
        if clock::now() >= deadline {
            return Err(TreeError::NotEmpty(scope.data_dir.clone(), members));
        }
        killed.extend(members.iter().map(|member| member.pid));
        kill_round(scope, &members, deadline);
    }
}

/// `Some` once the tree is proven empty, with the lock if the scope has one.
fn prove(scope: &Scope, clean_scans: u32) -> Result<Option<Option<GuardLock>>, TreeError> {
    let Some(path) = &scope.lock_path else {
        return Ok((clean_scans >= CLEAN_SCANS).then_some(None));
    };
    match GuardLock::try_take(path) {
        Ok(lock) => Ok(Some(Some(lock))),
        Err(LockError::Held(_)) => Ok(None),
        Err(error @ LockError::Io(..)) => Err(TreeError::Lock(error)),
    }
}

/// Kills the tree's processes, and waits until all have exited or the round times out.
fn kill_round(scope: &Scope, members: &[LivingProcess], deadline: Mono) {
    let mut dying = Vec::new();
    for member in members {
        // Open the handle first, then check again: the process id may have passed to a process
        // outside of the tree.
        let Ok(held) = PidFd::open(member.pid) else {
            continue;
        };
        if find::is_member(scope, member.pid) && held.kill().is_ok() {
            dying.push((member.pid, held));
        }
    }
    let until = deadline.min(clock::now() + ROUND_TIMEOUT);
    wait_for_exits(&mut dying, until);
}

fn wait_for_exits(dying: &mut Vec<(u32, PidFd)>, until: Mono) {
    loop {
        let left = until.since(clock::now());
        // Wait at least a millisecond, even with no process to wait for, so that the next scan can
        // see a change.
        let least = Duration::from_millis(1);
        let limit = if dying.is_empty() {
            least
        } else {
            left.max(least)
        };
        let held: Vec<&PidFd> = dying.iter().map(|(_, held)| held).collect();
        let ended = process::wait_for_any_exit(&held, limit);
        let mut ended = ended.into_iter();
        dying.retain(|(pid, _)| {
            let gone = ended.next().unwrap_or(false);
            if gone {
                // This reaps only a process that was, or became, a child of this one.
                let _ = waitpid(process::raw(*pid), Some(WaitPidFlag::WNOHANG));
            }
            !gone
        });
        if dying.is_empty() || clock::now() >= until {
            return;
        }
    }
}

/// A held lock on the file beside the data directory.
///
/// The postmaster inherits the lock from the guard, and so does every process that the postmaster
/// starts. So the kernel gives the lock to no other process before the last one of the tree is
/// gone, even if the guard was killed. Holding the lock therefore proves an empty tree.
#[derive(Debug)]
pub struct GuardLock {
    lock: Flock<File>,
    path: PathBuf,
}

/// The lock could not be taken.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process has it.
    #[error(
        "{} is locked by a guard or its leftover PostgreSQL processes; they must be taken over or \
         stopped first", .0.display()
    )]
    Held(PathBuf),
    /// The file cannot be opened or locked at all.
    #[error("could not lock {}: {}; check that its directory exists and is owned by the user that \
             runs pgha", .0.display(), .1)]
    Io(PathBuf, io::Error),
}

/// The default path of a data directory's lock: beside the directory and named after it, as a
/// sibling directory may be another member's.
pub fn lock_path_beside(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.file_name().unwrap_or_default().to_owned();
    name.push(".guard.lock");
    // Do not append to the path: if it ends in a slash, the lock would lie inside the directory.
    data_dir.with_file_name(name)
}

impl GuardLock {
    /// Takes the lock if it is free.
    pub fn try_take(path: &Path) -> Result<Self, LockError> {
        let failed = |error| LockError::Io(path.to_owned(), error);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path).map_err(failed)?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => Ok(Self {
                lock,
                path: path.to_owned(),
            }),
            Err((_, Errno::EWOULDBLOCK)) => Err(LockError::Held(path.to_owned())),
            Err((_, error)) => Err(failed(error.into())),
        }
    }

    /// The lock's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl AsFd for GuardLock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.lock.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_released_on_drop() {
        let dir = tempfile::tempdir().expect("made");
        let path = lock_path_beside(&dir.path().join("postgres"));
        assert_eq!(path, dir.path().join("postgres.guard.lock"));
        let held = GuardLock::try_take(&path).expect("free");
        let refused = GuardLock::try_take(&path);
        assert!(matches!(refused, Err(LockError::Held(_))), "{refused:?}");
        drop(held);
        GuardLock::try_take(&path).expect("free again");
    }

    #[test]
    fn lock_error_names_the_path() {
        let refused = GuardLock::try_take(Path::new("/nonexistent/guard.lock"));
        let message = refused.expect_err("no such directory").to_string();
        assert!(message.contains("/nonexistent/guard.lock"), "{message}");
    }
}
