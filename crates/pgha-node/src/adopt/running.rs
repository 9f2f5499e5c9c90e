//! Detects a PostgreSQL running on the data directory that no sidecar started.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::bail;
use pgha_data::config::is_started_by_pgha;
use pgha_guard::tree::{self, Scope};

use crate::postgres::LocalPostgres;

/// Fails if a server that pgha did not start is running. A sidecar kills whatever an earlier
/// sidecar left running, so without this check, merely pointing it at a data directory would kill
/// the user's server.
pub fn refuse_running(server: &LocalPostgres) -> anyhow::Result<()> {
    match describe_foreign_server(server)? {
        Some(what) => bail!(what),
        None => Ok(()),
    }
}

/// Describes a server on the data directory that no sidecar started, and how to stop it.
pub fn describe_foreign_server(server: &LocalPostgres) -> anyhow::Result<Option<String>> {
    let data_dir = &server.layout.data_dir;
    let Some(running) = foreign_server(data_dir)? else {
        return Ok(None);
    };
    let program = server.installation().binary("pg_ctl");
    Ok(Some(format!(
        "postgres.data_dir = {} is in use by a PostgreSQL server (PID {}) that pgha did not start: stop it first with `{}`",
        data_dir.display(),
        running.pid,
        stop_command(&running, &program, data_dir)
    )))
}

/// The postmaster on the data directory, if no sidecar started it.
pub(super) fn foreign_server(data_dir: &Path) -> anyhow::Result<Option<Process>> {
    let found = tree::find(&Scope::of(data_dir))?;
    let mut processes = found
        .into_iter()
        .filter_map(|found| Process::of(found.pid))
        .filter(is_postmaster);
    Ok(processes.find(|process| !is_started_by_pgha(&process.args)))
}

/// The postmaster's children have a title, such as `postgres: checkpointer`, in place of the
/// command line.
fn is_postmaster(process: &Process) -> bool {
    let title = process.args.first().map_or("", String::as_str);
    !title.contains(": ")
}

/// The command that stops the server permanently. If it is a service, stopping only PostgreSQL
/// would make systemd restart it.
pub(super) fn stop_command(running: &Process, pg_ctl: &Path, data_dir: &Path) -> String {
    let unit = running.unit.as_deref();
    // A manually started server runs in the unit of the shell, or of whatever else started it.
    let own = unit.filter(|unit| ["postgres", "pgsql"].iter().any(|name| unit.contains(name)));
    own.map_or_else(
        || {
            format!(
                "{} -D {} -m fast stop",
                shell_word(pg_ctl),
                shell_word(data_dir)
            )
        },
        |unit| format!("systemctl stop {}", unit.trim_end_matches(".service")),
    )
}

fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    shlex::try_quote(&text).unwrap_or_default().into_owned()
}

/// A process of any user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// The parent process, if it is still running.
    pub(super) parent: u32,
    /// The command line: binary and arguments.
    pub(super) args: Vec<String>,
    /// The systemd service that the process runs in, if any.
    pub(super) unit: Option<String>,
}

impl Process {
    /// All running processes.
    pub(super) fn all() -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter_map(Self::of).collect()
    }

    /// Reads the environment of the process. Only root and the process's owner can.
    pub(super) fn environment(&self) -> BTreeMap<String, String> {
        let all = fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default();
        let all = String::from_utf8_lossy(&all);
        let pairs = all.split('\0').filter_map(|line| line.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    /// Reads a process from `/proc`. Returns `None` if it has exited or is a kernel thread.
    pub(super) fn of(pid: u32) -> Option<Self> {
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let args = line.split(|byte| *byte == 0);
        let args: Vec<String> = args
            .map(|arg| String::from_utf8_lossy(arg).into_owned())
            .collect();
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        let has_command_line = args.first().is_some_and(|program| !program.is_empty());
        has_command_line.then(|| Self {
            pid,
            parent: parent_of(pid).unwrap_or_default(),
            args,
            unit: unit_of(&groups),
        })
    }
}

/// The parent's pid: the fourth field of `/proc/PID/stat`, after the pid, the name in parentheses
/// and the state.
fn parent_of(pid: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, rest) = stat.rsplit_once(") ")?;
    rest.split(' ').nth(1)?.parse().ok()
}

/// The innermost service in `/proc/PID/cgroup`, whose lines end with the path of a group.
fn unit_of(groups: &str) -> Option<String> {
    let paths = groups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    let mut parts = paths.flat_map(|path| path.rsplit('/'));
    parts
        .find(|part| part.ends_with(".service"))
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(args: &[&str], unit: Option<&str>) -> Process {
        Process {
            pid: 7,
            parent: 1,
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            unit: unit.map(str::to_owned),
        }
    }

    #[test]
    fn postmaster_children_are_not_servers() {
        for (title, is) in [
            ("/usr/bin/postgres", true),
            ("postgres: checkpointer ", false),
            ("postgres: 15/main: walwriter ", false),
        ] {
            assert_eq!(is_postmaster(&process(&[title], None)), is, "{title}");
        }
    }

    #[test]
    fn stop_command_matches_how_the_server_was_started() {
        let command = |unit| {
            let running = process(&["postgres"], unit);
            stop_command(&running, Path::new("/bin/pg_ctl"), Path::new("/data"))
        };
        let manual = "/bin/pg_ctl -D /data -m fast stop";
        assert_eq!(command(None), manual);
        assert_eq!(command(Some("ssh.service")), manual);
        let service = command(Some("postgresql@15-main.service"));
        assert_eq!(service, "systemctl stop postgresql@15-main");
    }

    #[test]
    fn the_unit_is_the_innermost_service() {
        let of = |text: &str| unit_of(text);
        let debian = "0::/system.slice/system-postgresql.slice/postgresql@15-main.service\n";
        assert_eq!(of(debian).as_deref(), Some("postgresql@15-main.service"));
        let first = "12:pids:/user.slice\n1:name=systemd:/system.slice/patroni.service/worker\n";
        assert_eq!(of(first).as_deref(), Some("patroni.service"));
        assert_eq!(of("0::/user.slice/user-0.slice/session-1.scope\n"), None);
        assert_eq!(of(""), None);
    }
}
