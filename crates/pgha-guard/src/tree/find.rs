//! Finds the processes that belong to a tree.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};

use super::Scope;
use crate::process::{self, LivingProcess};

/// A file's identity, independent of its path.
type Inode = (u64, u64);

/// PostgreSQL's server binaries. Other processes in the data directory, such as an administrator's
/// shell, do not belong to the tree.
const SERVER_BINARIES: [&str; 2] = ["postgres", "postmaster"];

/// The inodes that identify the tree's processes, read once per scan.
struct TreeMatcher {
    data_dir: Option<Inode>,
    lock: Option<Inode>,
}

impl TreeMatcher {
    fn of(scope: &Scope) -> Self {
        Self {
            data_dir: inode(&scope.data_dir),
            lock: scope.lock_path.as_deref().and_then(inode),
        }
    }

    fn matches(&self, pid: u32) -> bool {
        self.is_server_in_data_dir(pid) || self.has_lock_open(pid)
    }

    fn is_server_in_data_dir(&self, pid: u32) -> bool {
        self.data_dir.is_some()
            && inode(Path::new(&format!("/proc/{pid}/cwd"))) == self.data_dir
            && is_server(pid)
    }

    fn has_lock_open(&self, pid: u32) -> bool {
        // A process whose files cannot be read belongs to another user, and no process of the tree
        // does.
        let (Some(_), Ok(files)) = (self.lock, fs::read_dir(format!("/proc/{pid}/fd"))) else {
            return false;
        };
        files.flatten().any(|file| inode(&file.path()) == self.lock)
    }
}

fn inode(path: &Path) -> Option<Inode> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino()))
}

fn is_server(pid: u32) -> bool {
    let Ok(program) = fs::read_link(format!("/proc/{pid}/exe")) else {
        return false;
    };
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    // The kernel appends this suffix if an upgrade replaced a running server's binary.
    let name = name.strip_suffix(" (deleted)").unwrap_or(&name);
    SERVER_BINARIES.contains(&name)
}

pub(super) fn members(scope: &Scope) -> io::Result<Vec<LivingProcess>> {
    let matcher = TreeMatcher::of(scope);
    let members = process::all()?.into_iter().filter_map(|pid| {
        let belongs = !is_spared(scope, pid) && matcher.matches(pid);
        belongs.then(|| LivingProcess::of(pid)).flatten()
    });
    Ok(members.collect())
}

/// Whether `pid` currently belongs to the tree.
pub(super) fn is_member(scope: &Scope, pid: u32) -> bool {
    !is_spared(scope, pid) && TreeMatcher::of(scope).matches(pid)
}

fn is_spared(scope: &Scope, pid: u32) -> bool {
    pid == std::process::id() || scope.spared.contains(&pid)
}

/// Reaps dead PostgreSQL processes that were reparented to this process. Returns false while one is
/// still exiting: it has closed its files, so it no longer counts as part of the tree. A zombie
/// postmaster would keep the next one from starting, which finds the id in `postmaster.pid` in use.
///
/// Adopted processes are in the session of their guard or in one of their own. Processes that this
/// one starts and waits for itself are in its own session.
pub(super) fn reap_adopted() -> bool {
    let me = std::process::id();
    let Some(session) = process::stat(me).map(|stat| stat.session) else {
        return true;
    };
    let children = process::children(me).unwrap_or_default();
    let adopted = children.into_iter().filter(|child| {
        process::stat(*child).is_some_and(|stat| {
            stat.session != session && SERVER_BINARIES.contains(&stat.name.as_str())
        })
    });
    let reap = |child| waitpid(process::raw(child), Some(WaitPidFlag::WNOHANG));
    adopted.fold(true, |all, child| {
        all & (reap(child) != Ok(WaitStatus::StillAlive))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clock, tree};
    use std::process::Command;
    use std::time::Duration;

    #[test]
    fn a_shell_in_the_data_directory_is_left_alone() {
        let dir = tempfile::tempdir().expect("made");
        let mut shell = Command::new("sleep");
        let mut shell = shell
            .arg("600")
            .current_dir(dir.path())
            .spawn()
            .expect("started");
        let found = tree::find(&Scope::of(dir.path())).expect("listed");
        assert_eq!(found, []);
        shell.kill().expect("killed");
        shell.wait().expect("noticed");
    }

    #[test]
    fn a_server_program_in_the_data_directory_is_killed() {
        let dir = tempfile::tempdir().expect("made");
        let program = dir.path().join("postgres");
        // Copy it with another program: this process cannot run a file that a fork of it has open
        // for writing.
        let copied = Command::new("cp").arg("/bin/sleep").arg(&program).status();
        assert!(copied.expect("cp").success());
        let mut server = Command::new(&program);
        let mut server = server
            .arg("600")
            .current_dir(dir.path())
            .spawn()
            .expect("started");
        let scope = Scope::of(dir.path());
        let found = tree::find(&scope).expect("listed");
        assert_eq!(
            found.iter().map(|member| member.pid).collect::<Vec<_>>(),
            [server.id()]
        );
        let deadline = clock::now() + Duration::from_secs(10);
        let proof = tree::empty(&scope, deadline).expect("emptied");
        assert_eq!(proof.killed, 1);
        assert_eq!(process::stat(server.id()), None, "killed and reaped");
        server.wait().expect_err("nobody is left to wait for");
    }
}
