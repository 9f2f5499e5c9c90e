//! Inspects the postmaster of a data directory through the OS: lock files, child processes and
//! process titles.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::files::{FileError, remove_durably};

/// PostgreSQL does not treat the PID in this environment variable as a live postmaster
/// (`CreateLockFile` in `miscinit.c`). It still checks that no process is attached to the data
/// directory's shared memory.
pub const IGNORED_PID: &str = "PG_GRANDPARENT_PID";

/// Returns the PID in `postmaster.pid`, or else in the socket lock file, unless it belongs to a
/// postmaster of this data directory. PostgreSQL refuses to start while any process or thread of
/// the same user has that id (kill(2)). Ids are reused after a host or container restart, possibly
/// by one of the sidecar's own threads.
pub fn stale_postmaster_pid(data_dir: &Path, socket_lock: Option<&Path>) -> Option<u32> {
    let pid_file = data_dir.join("postmaster.pid");
    let files = std::iter::once(pid_file.as_path()).chain(socket_lock);
    let mut named = files.filter_map(|file| pid_in_lock_file(file, data_dir));
    named.next().filter(|pid| !is_postmaster(*pid, data_dir))
}

/// Removes lock files that a power loss left empty or garbled, as PostgreSQL refuses to start with
/// one. Does nothing while a process of PostgreSQL runs in the data directory: it may be writing
/// the file.
pub fn remove_corrupt_lock_files(data_dir: &Path, socket_lock: &Path) -> Result<(), FileError> {
    for file in [&data_dir.join("postmaster.pid"), socket_lock] {
        let is_corrupt = fs::read(file).is_ok_and(|bytes| parse_lock_file(&bytes).is_none());
        if is_corrupt && !is_in_use(data_dir) {
            tracing::warn!(file = %file.display(), "removing an empty or corrupt lock file");
            remove_durably(file)?;
        }
    }
    Ok(())
}

fn is_in_use(data_dir: &Path) -> bool {
    fs::read_dir("/proc").map_or(true, |entries| {
        let mut pids = entries.filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
        pids.any(|pid| is_postmaster(pid, data_dir))
    })
}

/// The postmaster that runs on the data directory.
pub fn running_postmaster(data_dir: &Path) -> Option<u32> {
    pid_in_lock_file(&data_dir.join("postmaster.pid"), data_dir)
        .filter(|pid| is_postmaster(*pid, data_dir))
}

/// Removes the record of the previous start, so that [`has_reached_data`] tells of the next one.
pub fn forget_last_start(data_dir: &Path) -> Result<(), FileError> {
    remove_durably(&data_dir.join("postmaster.opts")).map(drop)
}

/// Whether the last postmaster got as far as recovery. It records its options after it has set up its
/// libraries, memory, log and sockets.
pub fn has_reached_data(data_dir: &Path) -> bool {
    data_dir.join("postmaster.opts").exists()
}

/// Whether PostgreSQL has not written `postmaster.pid` yet, or reports there that it is starting.
pub fn is_starting(data_dir: &Path) -> bool {
    status(data_dir).is_none_or(|status| status == "starting")
}

/// Whether PostgreSQL has begun a shutdown or completed it. The postmaster records a shutdown
/// before it terminates any session.
pub fn is_shutting_down(data_dir: &Path) -> bool {
    status(data_dir).is_none_or(|status| status == "stopping")
}

fn status(data_dir: &Path) -> Option<String> {
    // Line 8 is the status (`pidfile.h`).
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    Some(text.lines().nth(7)?.trim().to_owned())
}

/// The processes of a postmaster, each with its title.
pub fn processes(postmaster: u32) -> Vec<(i32, String)> {
    children(postmaster)
        .into_iter()
        .filter_map(with_title)
        .collect()
}

/// The children of the postmaster's only thread, oldest first (proc(5)).
pub(crate) fn children(postmaster: u32) -> Vec<i32> {
    let list = fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children"));
    list.unwrap_or_default()
        .split_whitespace()
        .filter_map(|pid| pid.parse().ok())
        .collect()
}

pub(crate) fn with_title(pid: i32) -> Option<(i32, String)> {
    let title = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    Some((pid, String::from_utf8_lossy(&title).into()))
}

/// Line 1 is the process id, negative for a single-user server; line 2 is the data directory.
fn parse_lock_file(bytes: &[u8]) -> Option<(u32, PathBuf)> {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.lines();
    let pid = lines.next()?.trim().trim_start_matches('-').parse().ok()?;
    let directory = PathBuf::from(lines.next()?);
    (pid > 0 && directory.is_absolute()).then_some((pid, directory))
}

fn pid_in_lock_file(file: &Path, data_dir: &Path) -> Option<u32> {
    let (pid, directory) = parse_lock_file(&fs::read(file).ok()?)?;
    let real = |path: &Path| path.canonicalize().ok();
    (real(&directory)? == real(data_dir)?).then_some(pid)
}

/// Whether the process runs PostgreSQL on the data directory.
pub fn is_postmaster(pid: u32, data_dir: &Path) -> bool {
    let link = |name: &str| fs::read_link(format!("/proc/{pid}/{name}")).ok();
    let program = link("exe").and_then(|exe| Some(exe.file_name()?.to_string_lossy().into_owned()));
    // After an upgrade the kernel appends ` (deleted)`.
    program.is_some_and(|name| name.starts_with("postgres"))
        && link("cwd") == data_dir.canonicalize().ok()
}

/// PostgreSQL titles its processes `postgres: CLUSTER: walsender ROLE HOST(PORT) STATE`.
pub(crate) fn is_consumer(title: &str, member_role: &str) -> bool {
    let role = title.split_once(": walsender ").map(|(_, rest)| rest);
    role.is_some_and(|rest| {
        let is_member = rest.strip_prefix(member_role);
        !is_member.is_some_and(|rest| rest.starts_with([' ', '\0']) || rest.is_empty())
    })
}

/// Kills the running `archive_command`. PostgreSQL restarts the archiver, which retries the file.
pub fn kill_archive_command(data_dir: &Path) {
    let all = running_postmaster(data_dir)
        .map(processes)
        .unwrap_or_default();
    let is_archiver = |title: &str| {
        title
            .split(": ")
            .take(3)
            .any(|it| it.starts_with("archiver "))
    };
    let archivers = all.iter().filter(|(_, title)| is_archiver(title));
    for (pid, _) in archivers.flat_map(|(pid, _)| processes(pid.unsigned_abs())) {
        tracing::info!(
            pid,
            "killing archive_command because it is blocking promotion"
        );
        let _gone = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

/// The WAL segment that the startup process of `data_dir` replays or waits for, from the title
/// of the process. The number grows as long as recovery advances, whichever timeline the
/// process tries. `None` if there is no such process, or if `update_process_title` is off.
pub fn replayed_segment(data_dir: &Path) -> Option<u64> {
    let processes = processes(running_postmaster(data_dir)?);
    processes
        .iter()
        .find_map(|(_, title)| segment_from_title(title))
}

/// A number that changes while the startup process or the checkpointer of `data_dir` works. It
/// shows progress where no WAL position moves: while PostgreSQL flushes the data directory, or
/// writes the checkpoint that ends a crash recovery. It also changes while a standby polls for WAL.
pub fn recovery_activity(data_dir: &Path) -> Option<u64> {
    let processes = processes(running_postmaster(data_dir)?);
    let recovers = |title: &str| title.contains(" startup ") || title.contains(" checkpointer ");
    let recovering = processes.iter().filter(|(_, title)| recovers(title));
    Some(recovering.map(|(pid, _)| activity(*pid)).sum())
}

/// The bytes that a process has read and written, plus how often it has waited, as it does for each
/// flush (proc(5)).
pub fn activity(pid: i32) -> u64 {
    counters(pid, &["rchar", "wchar", "voluntary_ctxt_switches"])
}

/// The sum of these fields of the process's `io` and `status` files.
pub(crate) fn counters(pid: i32, names: &[&str]) -> u64 {
    let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let text = read("io") + &read("status");
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    let counted = fields.filter(|(name, _)| names.contains(name));
    counted
        .filter_map(|(_, value)| value.trim().parse::<u64>().ok())
        .sum()
}

/// Returns true if the process is stopped, or waits uninterruptibly in the kernel: it handles no
/// signal then (proc(5), `stat`).
pub fn is_stuck(pid: i32) -> bool {
    matches!(state(pid), Some('T' | 't' | 'D'))
}

/// Returns true if the process sleeps until a signal or an event wakes it.
pub fn is_sleeping(pid: i32) -> bool {
    state(pid) == Some('S')
}

fn state(pid: i32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

/// The name of a WAL file consists of its timeline, 8 digits, and its position, 16 digits
/// (manual, 30.6 "WAL Internals").
fn segment_from_title(title: &str) -> Option<u64> {
    let (_, status) = title.split_once(" startup ")?;
    let file = status
        .trim_end_matches(['\0', ' '])
        .split(' ')
        .next_back()?;
    u64::from_str_radix(file.get(8..24)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_is_stale_unless_postmaster_of_this_directory_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path();
        let lock = data_dir.join("socket.lock");
        assert_eq!(stale_postmaster_pid(data_dir, Some(&lock)), None);
        let content = |pid: &str, of: &Path| format!("{pid}\n{}\n1700000000\n", of.display());
        fs::write(&lock, content("77", data_dir)).unwrap();
        assert_eq!(stale_postmaster_pid(data_dir, Some(&lock)), Some(77));
        assert_eq!(stale_postmaster_pid(data_dir, None), None);
        // The lock file of the socket belongs to another data directory.
        fs::write(&lock, content("77", Path::new("/"))).unwrap();
        assert_eq!(stale_postmaster_pid(data_dir, Some(&lock)), None);
        // The PID belongs to this test process, which is not a postmaster.
        let own = std::process::id();
        let pid_file = data_dir.join("postmaster.pid");
        fs::write(&pid_file, content(&format!("-{own}"), data_dir)).unwrap();
        assert_eq!(stale_postmaster_pid(data_dir, None), Some(own));

        let sleep = fs::read("/bin/sleep").unwrap();
        let postgres = data_dir.join("postgres");
        crate::files::write_executable(&postgres, sleep);
        let mut running = std::process::Command::new(&postgres)
            .arg("60")
            .current_dir(data_dir)
            .spawn()
            .unwrap();
        fs::write(&pid_file, content(&running.id().to_string(), data_dir)).unwrap();
        let found = stale_postmaster_pid(data_dir, None);
        fs::write(&lock, "").unwrap();
        remove_corrupt_lock_files(data_dir, &lock).unwrap();
        running.kill().unwrap();
        running.wait().unwrap();
        assert_eq!(found, None);
        assert!(lock.exists(), "the running server may be writing it");
    }

    #[test]
    fn only_corrupt_lock_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["postmaster.pid", "socket.lock"].map(|name| dir.path().join(name));
        let contents: [(&[u8], bool); 5] = [
            (b"", false),
            (&[0; 90], false),
            (b"\xff\xfe\n/data\n", false),
            (b"47", false),
            (b"4711\n/another/server\n", true),
        ];
        for (content, is_kept) in contents {
            files
                .iter()
                .for_each(|file| fs::write(file, content).unwrap());
            remove_corrupt_lock_files(dir.path(), &files[1]).unwrap();
            assert!(
                files.iter().all(|file| file.exists() == is_kept),
                "{content:?}"
            );
        }
    }

    #[test]
    fn members_are_not_wal_consumers() {
        let check = |title| is_consumer(title, "pgha_replication");
        assert!(check(
            "postgres: main/n1: walsender cdc 10.0.0.9(4711) START_REPLICATION"
        ));
        assert!(check(
            "postgres: walsender pgha_replication2 [local] streaming 0/3000"
        ));
        assert!(!check(
            "postgres: main/n1: walsender pgha_replication 10.0.0.2(4711) streaming 0/3000"
        ));
        assert!(!check("postgres: main/n1: postgres shop [local] idle"));
    }

    #[test]
    fn segment_from_title_ignores_timeline() {
        for (title, segment) in [
            (
                "postgres: main/n1: startup recovering 0000000200000003000000A1\0\0",
                Some(0x3_0000_00A1),
            ),
            (
                "postgres: main/n1: startup waiting for 0000000100000003000000A1",
                Some(0x3_0000_00A1),
            ),
            ("postgres: main/n1: startup ", None),
            ("postgres: main/n1: checkpointer ", None),
        ] {
            assert_eq!(segment_from_title(title), segment, "{title}");
        }
    }
}
