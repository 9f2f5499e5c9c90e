//! Checks whether PostgreSQL would start, without touching any data. Parsing the parameters reveals
//! invalid values. A trial start reveals other problems: a certificate, memory, a library, a port,
//! a line of `pg_hba.conf`. PostgreSQL checks all of these before it reads the data.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use pgha_core::redact;
use tokio::process::Command;

use super::conf::parse_megabytes;
use super::memory_tuning::meminfo;
use super::parameters::UserParameters;
use super::quote::conf_text;
use super::rejected_lines::{LOG_SETTINGS, error_messages};
use super::{
    ManagedSettings, PostgresCommand, StartOptions, disable_rejected_lines, postgres_command,
};
use crate::environment::postgres_environment;
use crate::files::{At, FileError, blocking_io};
use crate::private_postmaster::PrivatePostmaster;
use crate::{Installation, Layout, ScratchDir};

const STDIN: &str = "/proc/self/fd/0";
/// The last line that PostgreSQL logs once it has begun recovery and found no WAL.
const REACHED_RECOVERY_MESSAGE: &str = "startup process (PID ";
/// PostgreSQL's message for an invalid pattern in `pg_ident.conf`.
const BAD_EXPRESSION: &str = "invalid regular expression";
/// The data directory entries that are hidden from the trial. Those ending in `.new` are being
/// written for the real server, and the trial would overwrite them through a link.
const DATA_ENTRIES: [&str; 12] = [
    "PG_VERSION",
    "backup_label",
    "base",
    "current_logfiles",
    "global",
    "pgha.conf.new",
    "postgresql.auto.conf.new",
    "postgresql.conf.new",
    "postmaster.opts",
    "postmaster.pid",
    "standby.signal",
    "tablespace_map",
];

/// How a start is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// With the real settings: no other PostgreSQL runs.
    InPlace,
    /// While PostgreSQL is running: without a TCP port, and with minimal memory unless `memory` is
    /// set.
    Concurrent {
        /// Ask for as much memory as the real start would.
        memory: bool,
    },
}

/// Tries to start PostgreSQL with these settings. Without a data directory there is nothing to
/// report.
pub async fn try_start(
    installation: &Installation,
    layout: &Layout,
    options: &StartOptions,
    settings: &ManagedSettings,
    trial: Trial,
    limit: Duration,
) -> Result<(), CheckError> {
    if trial != (Trial::Concurrent { memory: false }) {
        check_cgroup_limit(settings, super::cgroup::memory_limit())?;
    }
    let program = installation.binary("postgres");
    let prepared = blocking_io(|| prepare(installation, layout, options, settings));
    let (scratch, command) = prepared.map_err(|error| CheckError::CannotRun {
        program: program.clone(),
        reason: error.to_string(),
    })?;
    let mut process = match trial {
        Trial::Concurrent { memory: false } => Command::new(&command.program),
        Trial::Concurrent { memory: true } | Trial::InPlace => {
            let mut limited = Command::new("/bin/sh");
            limited.args(["-c", "ulimit -v \"$0\"; exec \"$@\""]);
            limited.arg(memory_limit()).arg(&command.program);
            limited
        }
    };
    process
        .env_clear()
        .envs(postgres_environment(scratch.path()));
    let mut postmaster = PrivatePostmaster::default();
    postmaster
        .supervise()
        .set_all([("external_pid_file", ""), ("log_line_prefix", "")])
        .set("data_directory", scratch.path().display());
    if let Trial::Concurrent { memory } = trial {
        // The port only names a second socket, which exists for a few milliseconds.
        let port = (options.port ^ rand::random_range(1..1024)).max(1);
        postmaster.set("listen_addresses", "").set("port", port);
        if !memory || are_huge_pages_in_use() {
            postmaster.set("huge_pages", "off");
        }
        if !memory {
            postmaster.set("shared_buffers", "1MB");
            if installation.version.major >= 14 {
                postmaster.set("min_dynamic_shared_memory", "0");
            }
        }
    }
    process
        .args(&command.args)
        .args(postmaster.args())
        .stdin(Stdio::null())
        .env("LC_ALL", "C");
    let output = run_with_timeout(&program, &mut process, limit).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    // PostgreSQL starts even if it cannot parse the user name maps, but then every mapped login
    // fails, including the sidecar's.
    let ident = layout.ident_file().display().to_string();
    let is_without_map = stderr.contains(BAD_EXPRESSION) || stderr.contains(&ident);
    if stderr.contains(REACHED_RECOVERY_MESSAGE) && !is_without_map {
        return Ok(());
    }
    let why = redact::message(&reasons(&stderr), settings.parameters.iter());
    Err(CheckError::Refused(why))
}

/// Fails if `shared_buffers` exceeds the cgroup limit. The kernel would overcommit, and kill
/// PostgreSQL once it used the memory.
fn check_cgroup_limit(settings: &ManagedSettings, limit: Option<u64>) -> Result<(), CheckError> {
    /// PostgreSQL counts blocks of 8 KiB.
    const BLOCKS_PER_MB: f64 = 128.0;
    let Some((limit, given)) = limit.zip(settings.parameters.get("shared_buffers")) else {
        return Ok(());
    };
    let is_blocks = given.trim().bytes().all(|b| b.is_ascii_digit());
    let unit = if is_blocks { BLOCKS_PER_MB } else { 1.0 };
    let size = parse_megabytes(given).map(|size| size / unit);
    let limit = u32::try_from(limit >> 20).unwrap_or(u32::MAX);
    match size.filter(|size| *size >= f64::from(limit)) {
        Some(_) => Err(CheckError::Refused(format!(
            "shared_buffers = {given} is too large: the container or service is limited to \
             {limit} MB of memory and is killed if it uses more"
        ))),
        None => Ok(()),
    }
}

/// Makes a directory like the real one, without data.
fn prepare(
    installation: &Installation,
    layout: &Layout,
    options: &StartOptions,
    settings: &ManagedSettings,
) -> Result<(ScratchDir, PostgresCommand), Box<dyn std::error::Error + Send + Sync>> {
    let data_dir = &layout.data_dir;
    let scratch = ScratchDir::new(&layout.run_dir, "trial-")?;
    let trial_dir = scratch.path();
    fs::create_dir(trial_dir.join("global"))?;
    for file in ["PG_VERSION", "global/pg_control"] {
        copy(&data_dir.join(file), &trial_dir.join(file))?;
    }
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == "postgresql.conf" || name == "postgresql.auto.conf" {
            // A real start also skips an unreadable file.
            let _ = fs::copy(entry.path(), trial_dir.join(name));
        } else if !name.to_str().is_some_and(is_data) {
            symlink(entry.path(), trial_dir.join(name))?;
        } else if name != "pg_wal" && name != "global" && entry.path().is_dir() {
            // PostgreSQL clears some of these directories at each start. It then exits because
            // there is no WAL.
            fs::create_dir(trial_dir.join(name))?;
        }
    }
    settings.write(trial_dir)?;
    // Disable rejected lines, as before a real start.
    if let Err(error) = disable_rejected_lines(&installation.binary("postgres"), trial_dir) {
        tracing::debug!(%error, "PostgreSQL rejected a configuration file");
    }
    let layout = Layout {
        data_dir: trial_dir.to_owned(),
        ..layout.clone()
    };
    let command = postgres_command(installation, &layout, options)?;
    Ok((scratch, command))
}

fn copy(from: &Path, to: &Path) -> Result<(), FileError> {
    fs::copy(from, to).map(drop).at("copy", from)
}

fn is_data(name: &str) -> bool {
    let is_configuration = ["pg_hba.conf", "pg_ident.conf"].contains(&name);
    DATA_ENTRIES.contains(&name) || (name.starts_with("pg_") && !is_configuration)
}

/// The `ulimit -v` value for this host. With `vm.overcommit_memory` = 1, as on every Kubernetes
/// node, the kernel grants any amount and kills PostgreSQL once memory runs out.
fn memory_limit() -> String {
    /// For binaries and libraries, in KiB.
    const OVERHEAD_KIB: u64 = 2 << 20;
    let swap = meminfo("SwapTotal:").unwrap_or_default();
    meminfo("MemTotal:").map_or_else(
        || "unlimited".to_owned(),
        |total| (total + swap + OVERHEAD_KIB).to_string(),
    )
}

/// Returns true if the running PostgreSQL uses huge pages. The number available to the next one is
/// then unknown until it exits.
fn are_huge_pages_in_use() -> bool {
    meminfo("HugePages_Free:") < meminfo("HugePages_Total:")
}

/// The messages of PostgreSQL, without those that it logs at each start.
fn reasons(stderr: &str) -> String {
    let is_reason = |line: &&str| {
        let chatter = [
            "LOG:  starting ",
            "LOG:  listening on ",
            "LOG:  database system is shut down",
            "postgres: could not write external PID file",
            // Line numbers in a generated file.
            "CONTEXT:  line ",
        ];
        !line.trim().is_empty() && !chatter.iter().any(|start| line.starts_with(start))
    };
    let mut lines: Vec<&str> = stderr.lines().filter(is_reason).map(str::trim).collect();
    // One user rule may expand to several generated lines.
    lines.dedup();
    lines.join("; ")
}

/// PostgreSQL would not start with these parameters, or the check failed to run.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// PostgreSQL refuses the parameters.
    #[error("PostgreSQL rejected the parameters: {0}")]
    Refused(String),
    /// The `postgres` binary could not be run.
    #[error("could not run {} to check parameters: {reason}", program.display())]
    CannotRun {
        /// The path of the binary.
        program: PathBuf,
        /// The cause of the failure.
        reason: String,
    },
}

/// Runs the command to completion, within `limit`.
pub(super) async fn run_with_timeout(
    program: &Path,
    command: &mut Command,
    limit: Duration,
) -> Result<Output, CheckError> {
    let cannot = |reason: String| CheckError::CannotRun {
        program: program.to_owned(),
        reason,
    };
    let output = command.kill_on_drop(true).output();
    match tokio::time::timeout(limit, output).await {
        Ok(output) => output.map_err(|error| cannot(error.to_string())),
        Err(_) => Err(cannot(format!("timed out after {limit:?}"))),
    }
}

/// Returns whether PostgreSQL's own files, including that of `ALTER SYSTEM`, set an archive command
/// or library. Returns `None` if PostgreSQL cannot read them.
pub async fn has_archiver_in_files(
    installation: &Installation,
    data_dir: &Path,
    limit: Duration,
) -> Option<bool> {
    let is_library_known = installation.version.major >= 15;
    let names = ["archive_command", "archive_library"].into_iter();
    for name in names.take(1 + usize::from(is_library_known)) {
        let value = setting_in_files(installation, data_dir, name, limit).await?;
        if !value.is_empty() {
            return Some(true);
        }
    }
    Some(false)
}

/// The value that PostgreSQL's files give a parameter, or `None` if PostgreSQL cannot read them.
pub async fn setting_in_files(
    installation: &Installation,
    data_dir: &Path,
    name: &str,
    limit: Duration,
) -> Option<String> {
    let program = installation.binary("postgres");
    let mut command = Command::new(&program);
    command.args(["-C", name]).arg("-D").arg(data_dir);
    command.stdin(Stdio::null());
    let output = run_with_timeout(&program, &mut command, limit).await.ok()?;
    let value = String::from_utf8_lossy(output.stdout.trim_ascii());
    output.status.success().then(|| value.into_owned())
}

/// Has PostgreSQL parse the parameters without starting. An invalid value is harmless at a reload
/// but prevents the next start, on every member if it is a cluster setting.
pub async fn check_parameters(
    installation: &Installation,
    data_dir: &Path,
    parameters: &UserParameters,
    limit: Duration,
) -> Result<(), CheckError> {
    let program = installation.binary("postgres");
    let mut command = Command::new(&program);
    // With `-C` first, this also works as root.
    command
        .args(["-C", "data_directory"])
        .arg("-D")
        .arg(data_dir);
    // The configuration file in use may hold the very value that is to be corrected, and every user
    // can read a command line.
    let file = file_in_memory(parameters).map_err(|error| CheckError::CannotRun {
        program: program.clone(),
        reason: error.to_string(),
    })?;
    command
        .args(["-c", &format!("config_file={STDIN}")])
        .args(LOG_SETTINGS.iter().flat_map(|setting| ["-c", setting]))
        .stdin(file);
    let output = run_with_timeout(&program, command.env("LC_ALL", "C"), limit).await?;
    if output.status.success() {
        return Ok(());
    }
    let place = format!(" in file \"{STDIN}\"");
    let errors = error_messages(&output.stderr, &["LOG", "FATAL", "DETAIL", "HINT"]);
    let errors = errors.iter().filter_map(|it| it.split(&place).next());
    let why = Vec::from_iter(errors).join("; ");
    Err(CheckError::Refused(redact::message(
        &why,
        parameters.iter(),
    )))
}

fn file_in_memory(parameters: &UserParameters) -> io::Result<File> {
    let mut file = File::from(memfd_create("parameters", MFdFlags::MFD_CLOEXEC)?);
    let text = conf_text(parameters.iter()).map_err(io::Error::other)?;
    file.write_all(text.as_bytes())?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::UserParameters;

    #[test]
    fn buffers_fit_the_memory_of_a_container() {
        let fits = |size: &str, limit| {
            let settings = ManagedSettings {
                parameters: UserParameters::from_pairs(&[("shared_buffers", size)]),
                ..ManagedSettings::default()
            };
            check_cgroup_limit(&settings, limit).is_ok()
        };
        let half_a_gigabyte = Some(500 << 20);
        assert!(fits("128MB", half_a_gigabyte) && fits("16384", half_a_gigabyte));
        assert!(!fits("2GB", half_a_gigabyte) && !fits("65536", half_a_gigabyte));
        assert!(fits("2GB", None));
    }

    #[test]
    fn a_reason_is_one_line() {
        let stderr = "LOG:  starting PostgreSQL 15\nFATAL:  could not load server certificate file \"server.crt\"\n\
                    HINT:  x\n\nLOG:  database system is shut down\n";
        let expected = "FATAL:  could not load server certificate file \"server.crt\"; HINT:  x";
        assert_eq!(reasons(stderr), expected);
    }

    #[test]
    fn certificates_and_config_files_are_not_data() {
        for name in ["server.key", "certs", "pg_hba.conf", "postgresql.auto.conf"] {
            assert!(!is_data(name), "{name}");
        }
        for name in ["pg_wal", "base", "postmaster.pid"] {
            assert!(is_data(name), "{name}");
        }
    }
}
