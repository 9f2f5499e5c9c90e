//! The programs that work on a twin, and their end.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use pgha_data::Installation;
use pgha_data::files::{At as _, names_in};
use tokio::process::Command;

use super::TwinError;

/// Variables that the programs get from the sidecar's environment. Those of libpq could redirect a connection.
const ENV_KEPT: [&str; 6] = [
    "LD_LIBRARY_PATH",
    "LOCALE_ARCHIVE",
    "LOCPATH",
    "PATH",
    "TMPDIR",
    "TZ",
];
/// Of what a program says, and of each file that it names.
const LINES_MAX: usize = 12;

/// One of PostgreSQL's programs. It runs in a directory of the twin, by which [`pgha_postgres::shadow_processes::end_processes`] finds it.
pub(super) fn program(programs: &Installation, name: &str, directory: &Path) -> Command {
    let mut command = Command::new(programs.program(name));
    let kept = ENV_KEPT
        .iter()
        .filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().envs(kept).env("LC_ALL", "C.UTF-8");
    // A Ctrl-C for the sidecar is not meant for it.
    command
        .current_dir(directory)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

/// The error has what the program said last, and what it wrote into these directories: they are deleted next.
pub(super) async fn run(
    name: &str,
    mut command: Command,
    reports: Option<[&Path; 2]>,
) -> Result<(), TwinError> {
    let output = command.kill_on_drop(true).output().await;
    let output = output.at("run", Path::new(command.as_std().get_program()))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let since = said.rfind(" ok\n").map_or(0, |at| at + 4);
    let is_noise = |line: &&str| {
        line.contains("pg_upgrade_output.d")
            || line.starts_with(['-', '*'])
            || *line == "Failure, exiting"
    };
    let lines = said[since..]
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !is_noise(line));
    let mut words: Vec<String> = lines.take(LINES_MAX).map(str::to_owned).collect();
    reports
        .into_iter()
        .flatten()
        .for_each(|directory| findings(directory, &mut words));
    let words = words.join(" ");
    Err(TwinError::Failed(format!(
        "{name}: {}",
        words.split_whitespace().collect::<Vec<_>>().join(" ")
    )))
}

/// The lists of objects that `pg_upgrade` refuses, and the errors in its logs.
fn findings(path: &Path, words: &mut Vec<String>) {
    for name in names_in(path).unwrap_or_default() {
        findings(&path.join(name), words);
    }
    let is_list = path.extension().is_some_and(|it| it == "txt");
    if is_list || path.extension().is_some_and(|it| it == "log") {
        let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let is_error = |line: &str| {
            line.contains("ERROR: ") || line.contains("FATAL: ") && !line.contains("is starting up")
        };
        let lines = text.lines().filter(|line| is_list || is_error(line));
        words.extend(
            lines
                .take(LINES_MAX)
                .map(|line| format!("{};", line.trim())),
        );
    }
}
