//! The directory of a demo: one for each user, and its lock.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

/// How long killed processes may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// The demo's directory, locked until this is dropped.
pub(super) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Locks the directory, kills any processes left by an earlier demo, and empties it.
    pub(super) fn claim() -> anyhow::Result<Self> {
        // Keep it short: a socket path is limited to 107 bytes.
        let path = PathBuf::from(format!("/tmp/pgha-demo-{}", geteuid()));
        let name = path.display();
        match DirBuilder::new().mode(0o711).create(&path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(error).with_context(|| format!("could not create directory {name}"));
            }
            Ok(()) | Err(_) => {}
        }
        let found = fs::symlink_metadata(&path)?;
        ensure!(
            found.is_dir() && found.uid() == geteuid().as_raw(),
            "{name} is not a directory owned by this user: move it aside"
        );
        // The members' user must be able to traverse it, whatever the umask.
        fs::set_permissions(&path, Permissions::from_mode(0o711))?;
        let lock = File::open(&path)?;
        if lock.try_lock().is_err() {
            bail!(
                "a demo is already running for this user in {name}: stop it with Ctrl-C in its terminal"
            );
        }
        let directory = Self { path, _lock: lock };
        directory.kill_processes()?;
        for entry in fs::read_dir(&directory.path)? {
            let path = entry?.path();
            let removed = match path.is_dir() {
                true => fs::remove_dir_all(&path),
                false => fs::remove_file(&path),
            };
            removed.with_context(|| format!("could not remove {}", path.display()))?;
        }
        Ok(directory)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn logs(&self) -> String {
        format!("{}/n1.log, n2.log, n3.log, proxy.log", self.path.display())
    }

    pub(super) fn remove(&self) -> anyhow::Result<()> {
        fs::remove_dir_all(&self.path)
            .with_context(|| format!("could not remove {}", self.path.display()))
    }

    /// Kills the processes that run on the data in this directory, as the data is thrown away.
    pub(super) fn kill_processes(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        loop {
            let left = self.processes();
            if left.is_empty() {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "could not stop these processes: {left:?}"
            );
            for pid in left {
                // The process may have exited already.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Returns the pgha and PostgreSQL processes that have this directory in their command line or
    /// as their working directory. The user's shells and editors are excluded.
    fn processes(&self) -> Vec<i32> {
        let Ok(all) = fs::read_dir("/proc") else {
            return Vec::new();
        };
        let pids = all.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        pids.filter(|pid| self.is_ours(*pid)).collect()
    }

    fn is_ours(&self, pid: i32) -> bool {
        let proc = PathBuf::from(format!("/proc/{pid}"));
        let name = fs::read_to_string(proc.join("comm")).unwrap_or_default();
        let name = name.trim_end();
        let is_server = matches!(name, "pgha" | "postgres" | "initdb" | "pgbackrest")
            || name.starts_with("pg_");
        if !is_server || pid == std::process::id().cast_signed() {
            return false;
        }
        let inside = format!("{}/n", self.path.display());
        let cmdline = fs::read(proc.join("cmdline")).unwrap_or_default();
        // The command line of a zombie is empty.
        let names_it = String::from_utf8_lossy(&cmdline).contains(&inside);
        let has_cwd_inside =
            fs::read_link(proc.join("cwd")).is_ok_and(|cwd| cwd.starts_with(&self.path));
        !cmdline.is_empty() && (names_it || has_cwd_inside)
    }
}
