//! Detects other HA managers, such as Patroni or repmgr, on a data directory. Two managers would
//! fight over starting and stopping PostgreSQL.

use std::fs;
use std::path::{Path, PathBuf};

use pgha_core::report::Finding;

use super::running::Process;

/// Binaries that start and promote PostgreSQL automatically, with their service names.
pub(super) const MANAGERS: [(&str, &str); 4] = [
    ("patroni", "patroni"),
    ("repmgrd", "repmgr"),
    ("pg_autoctl", "pgautofailover"),
    ("stolon-keeper", "stolon-keeper"),
];
/// Keys that specify a manager's data directory in a file, on a command line or in a systemd unit.
const DATA_DIR_KEYS: [&str; 6] = [
    "data_dir:",
    "data_directory=",
    "data_directory =",
    "--pgdata",
    "--data-dir",
    "PGDATA=",
];
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The running managers of this data directory.
pub(super) fn running(data_dir: &Path) -> Vec<Finding> {
    let running = Process::all();
    let managers: Vec<u32> = running
        .iter()
        .filter(|process| manager(&process.args).is_some())
        .map(|process| process.pid)
        .collect();
    // Skip children of another manager: they exit with their parent, and would be restarted if
    // killed alone.
    let first = running
        .iter()
        .filter(|process| !managers.contains(&process.parent));
    first
        .filter_map(|process| obstacle_for(process, data_dir))
        .collect()
}

fn obstacle_for(process: &Process, data_dir: &Path) -> Option<Finding> {
    let name = manager(&process.args)?;
    let config = process.args.iter().skip(1).map(PathBuf::from);
    let config_text = config.filter(|path| path.is_absolute()).filter_map(read);
    let mut config_text = config_text.fold(process.args.join(" "), |all, text| all + "\n" + &text);
    // `pg_autoctl run` reads the data directory from its environment.
    if let Some(named) = process.environment().get("PGDATA") {
        config_text += &format!("\nPGDATA={named}");
    }
    if is_for_other_data_dir(&config_text, data_dir) {
        return None;
    }
    let command = process.unit.as_ref().map_or_else(
        || format!("kill {}", process.pid),
        |unit| disable_command(unit),
    );
    Some(Finding {
        text: format!("{name} is running (PID {})", process.pid),
        hint: command,
    })
}

/// The command that stops a service and disables it at boot.
pub(super) fn disable_command(unit: &str) -> String {
    format!(
        "systemctl disable --now {}",
        unit.trim_end_matches(".service")
    )
}

/// The manager that a command line starts, as a binary or a script.
fn manager(args: &[String]) -> Option<&'static str> {
    let mut programs = args.iter().take(2);
    programs.find_map(|arg| {
        let file = Path::new(arg).file_name()?.to_str()?;
        let known = MANAGERS.iter().map(|(program, _)| *program);
        known.into_iter().find(|program| *program == file)
    })
}

pub(super) fn read(path: PathBuf) -> Option<String> {
    let metadata = fs::metadata(&path).ok()?;
    let is_small = metadata.is_file() && metadata.len() <= FILE_BYTES_MAX;
    let bytes = is_small.then(|| fs::read(&path).ok())??;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Whether a configuration names only data directories other than this one.
pub(super) fn is_for_other_data_dir(text: &str, data_dir: &Path) -> bool {
    let real = |path: &str| {
        Path::new(path)
            .canonicalize()
            .unwrap_or_else(|_| path.into())
    };
    let mut named = text
        .lines()
        .map(|line| line.split(" #").next().unwrap_or_default())
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(|line| {
            DATA_DIR_KEYS
                .iter()
                .filter_map(|key| Some(line.split_once(key)?.1))
        })
        .map(|rest| {
            let rest = rest.trim_start_matches([' ', '=', '"', '\'']);
            rest.split([' ', '"', '\'']).next().unwrap_or_default()
        })
        .filter(|path| path.starts_with('/'))
        .peekable();
    named.peek().is_some() && !named.any(|path| real(path) == real(&data_dir.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managers_are_detected_by_binary_or_script() {
        for (line, program) in [
            (
                "/usr/bin/python3 /usr/bin/patroni /etc/patroni/15-main.yml",
                Some("patroni"),
            ),
            ("/usr/lib/postgresql/15/bin/repmgrd -f x", Some("repmgrd")),
            ("pg_autoctl run", Some("pg_autoctl")),
            ("vim /etc/patroni.yml", None),
            ("less patroni.log", None),
        ] {
            let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(manager(&args), program, "{line}");
        }
    }

    #[test]
    fn manager_of_another_data_directory_is_no_obstacle() {
        let here = Path::new("/data/here");
        for (text, is_other) in [
            ("postgresql:\n  data_dir: /data/here\n", false),
            ("postgresql:\n  data_dir: '/data/there' # moved\n", true),
            ("data_directory='/data/there'", true),
            ("pg_autoctl run --pgdata /data/there", true),
            ("pg_autoctl run --pgdata=/data/here", false),
            ("#data_dir: /data/there\n", false),
            ("pg_autoctl run", false),
        ] {
            assert_eq!(is_for_other_data_dir(text, here), is_other, "{text}");
        }
    }
}
