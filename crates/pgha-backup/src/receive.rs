//! `pgha receive`: streams the cluster's WAL to another host with `pg_receivewal`, so that commits
//! that are not archived yet survive the loss of all members.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pgha_config::HostPort;
use pgha_data::Installation;
use pgha_data::config::Conninfo;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{ChildStderr, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::run_main;

const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_secs(24 * 3600);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `pgha receive`.
#[derive(Args)]
pub struct ReceiveArgs {
    /// Comma-separated read-write addresses of the members.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        required = true
    )]
    from: Vec<HostPort>,
    /// Directory to store WAL in.
    #[arg(long, value_name = "DIR")]
    directory: PathBuf,
    /// Role with the REPLICATION privilege. The password is read from PGPASSWORD or PGPASSFILE.
    #[arg(long, value_name = "ROLE")]
    user: String,
    /// Replication slot to use. Declare it with `pgha-ctl settings set slots.receive=synchronous`,
    /// or as `physical` if commits should not wait for it.
    #[arg(long, value_name = "NAME", default_value = "receive")]
    slot: String,
    /// Remove WAL older than this many days; by then it is in the backup repository.
    #[arg(long, value_name = "DAYS", default_value = "7", value_parser = clap::value_parser!(u32).range(1..=3650))]
    keep: u32,
}

pub fn main(args: &ReceiveArgs) -> ExitCode {
    run_main(run(args))
}

/// Receives WAL until SIGTERM or SIGINT.
async fn run(args: &ReceiveArgs) -> anyhow::Result<()> {
    let binary = Installation::find(None)?.binary("pg_receivewal");
    ensure!(
        binary.exists(),
        "{} is missing: install the PostgreSQL client binaries",
        binary.display()
    );
    fs::create_dir_all(&args.directory).with_context(|| args.directory.display().to_string())?;
    let conninfo = conninfo(args)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut pause = RETRY_DELAY_MIN;
    loop {
        let began = Instant::now();
        let mut command = Command::new(&binary);
        command.arg("--directory").arg(&args.directory);
        command.args(["--slot", &args.slot, "--dbname", &conninfo]);
        // Flush each commit to disk before acknowledging it to the primary.
        command.args(["--synchronous", "--no-loop", "--no-password", "--verbose"]);
        command
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let child = command.spawn();
        let mut child = child.with_context(|| binary.display().to_string())?;
        let stderr = child.stderr.take();
        let watched = async {
            match stderr {
                Some(stderr) => watch_stderr(stderr, &args.directory).await,
                None => None,
            }
        };
        let cleanup = async {
            loop {
                remove_old_segments(&args.directory, args.keep);
                tokio::time::sleep(CLEANUP_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = terminate.recv() => return stop(&mut child).await,
            _ = interrupt.recv() => return stop(&mut child).await,
            () = cleanup => {}
            why = watched => {
                let why = why.unwrap_or_else(|| "the primary closed the WAL stream".to_owned());
                eprintln!("pgha: {why}; retrying");
            }
        }
        let _ = child.wait().await;
        if began.elapsed() > RETRY_DELAY_MAX {
            pause = RETRY_DELAY_MIN;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_DELAY_MAX);
    }
}

/// Prints the position at which streaming starts. Returns the last error once `pg_receivewal` has
/// exited.
async fn watch_stderr(stderr: ChildStderr, directory: &Path) -> Option<String> {
    let (mut lines, mut error) = (BufReader::new(stderr).lines(), None);
    while let Ok(Some(line)) = lines.next_line().await {
        if let Some((_, at)) = line.split_once("starting log streaming at ") {
            println!("pgha: streaming WAL from {at} into {}", directory.display());
        }
        if let Some((_, why)) = line.split_once("error: ") {
            error = Some(why.to_owned());
        }
    }
    error
}

async fn stop(child: &mut tokio::process::Child) -> anyhow::Result<()> {
    if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
    }
    let _ = tokio::time::timeout(STOP_TIMEOUT, child.wait()).await;
    Ok(())
}

fn conninfo(args: &ReceiveArgs) -> anyhow::Result<String> {
    let join = |part: &dyn Fn(&HostPort) -> String| {
        let parts: Vec<String> = args.from.iter().map(part).collect();
        parts.join(",")
    };
    let conninfo = Conninfo::new()
        .with("host", &join(&|at| at.host().to_owned()))?
        .with("port", &join(&|at| at.port().to_string()))?
        .with("user", &args.user)?
        // If the slot is synchronous, commits wait for a standby with this name.
        .with("application_name", &args.slot)?
        .with_short_timeouts()?;
    Ok(conninfo.to_string())
}

/// Removes old WAL segments. Their age counts from the newest one, so nothing is removed once the
/// cluster is lost. History files stay: they are small, and all later WAL needs them.
fn remove_old_segments(directory: &Path, days: u32) {
    let written = |file: fs::DirEntry| {
        let name = file.file_name().into_string().ok()?;
        let is_segment = name.len() == 24 && name.bytes().all(|it| it.is_ascii_hexdigit());
        is_segment.then_some((file.metadata().ok()?.modified().ok()?, file.path()))
    };
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let segments: Vec<_> = files.filter_map(written).collect();
    let newest = segments
        .iter()
        .map(|(at, _)| *at)
        .max()
        .min(Some(SystemTime::now()));
    for (_, path) in segments
        .iter()
        .filter(|(at, _)| Some(*at + DAY * days) < newest)
    {
        let _ = fs::remove_file(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_days_of_a_lost_cluster_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let files = [
            ("000000010000000000000001", 40, false),
            ("000000010000000000000002", 35, true),
            ("000000010000000000000003", 30, true),
            ("docker-compose.prod.yaml", 90, true),
        ];
        for (name, days, _) in files {
            let file = fs::File::create(directory.path().join(name)).unwrap();
            file.set_modified(SystemTime::now() - DAY * days).unwrap();
        }
        remove_old_segments(directory.path(), 7);
        for (name, _, is_kept) in files {
            assert_eq!(directory.path().join(name).exists(), is_kept, "{name}");
        }
    }
}
