//! Runs and kills the processes that work on a shadow instance.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use pgha_data::Installation;
use pgha_data::files::{At as _, names_in};
use tokio::process::Command;

use super::ShadowError;

/// Variables inherited from the sidecar's environment. libpq's are excluded, as they could redirect
/// a connection.
const ENV_KEPT: [&str; 6] = [
    "LD_LIBRARY_PATH",
    "LOCALE_ARCHIVE",
    "LOCPATH",
    "PATH",
    "TMPDIR",
    "TZ",
];
/// Maximum number of lines reported from a process's output, and from each of its logs.
const LINES_MAX: usize = 12;
/// Maximum number of lines reported from a list of rejected objects.
const OBJECTS_MAX: usize = 10_000;

/// A command for a PostgreSQL binary. It runs in a shadow directory, so that
/// [`pgha_postgres::private_processes::kill_processes`] finds it.
pub(super) fn pg_command(installation: &Installation, name: &str, directory: &Path) -> Command {
    let mut command = Command::new(installation.binary(name));
    let kept = ENV_KEPT
        .iter()
        .filter_map(|name| Some((name, std::env::var_os(name)?)));
    command.env_clear().envs(kept).env("LC_ALL", "C.UTF-8");
    // A separate process group, so that Ctrl-C for the sidecar does not reach it.
    command
        .current_dir(directory)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

/// Runs a command. The error includes its last output and the reports it wrote to these
/// directories, which are deleted next.
pub(super) async fn run(
    name: &str,
    mut command: Command,
    reports: Option<[&Path; 2]>,
) -> Result<(), ShadowError> {
    let output = command.kill_on_drop(true).output().await;
    let output = output.at("run", Path::new(command.as_std().get_program()))?;
    if output.status.success() {
        return Ok(());
    }
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let since = printed.rfind(" ok\n").map_or(0, |at| at + 4);
    let is_noise = |line: &&str| {
        line.contains("pg_upgrade_output.d")
            || line.starts_with(['-', '*'])
            || *line == "Failure, exiting"
    };
    let lines = printed[since..]
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !is_noise(line));
    let mut messages: Vec<String> = lines.take(LINES_MAX).map(str::to_owned).collect();
    reports
        .into_iter()
        .flatten()
        .for_each(|directory| collect_errors(directory, &mut messages));
    let messages = messages.join(" ");
    Err(ShadowError::Failed(format!(
        "{name}: {}",
        messages.split_whitespace().collect::<Vec<_>>().join(" ")
    )))
}

/// Collects the lists of objects that `pg_upgrade` rejects, and the errors in its logs.
fn collect_errors(path: &Path, messages: &mut Vec<String>) {
    for name in names_in(path).unwrap_or_default() {
        collect_errors(&path.join(name), messages);
    }
    let is_list = path.extension().is_some_and(|it| it == "txt");
    if is_list || path.extension().is_some_and(|it| it == "log") {
        let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let is_error = |line: &str| {
            line.contains("ERROR: ") || line.contains("FATAL: ") && !line.contains("is starting up")
        };
        let lines = text.lines().filter(|line| is_list || is_error(line));
        messages.extend(
            lines
                .take(if is_list { OBJECTS_MAX } else { LINES_MAX })
                .map(|line| format!("{};", line.trim())),
        );
    }
}
