//! `pgha demo`: a throwaway cluster of three members on this machine, to explore and to break.

mod directory;
mod members;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal, SignalKind, signal};

use directory::Directory;
use members::{ENVIRONMENT, Members, READ_ONLY, READ_WRITE};

/// How long the cluster may take to become healthy, on a busy machine.
const FORMATION_TIMEOUT_SECONDS: &str = "90";
/// Time between two checks of the sidecars.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `pgha demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Keep backups in the demo's directory, to try point-in-time recovery. Requires pgBackRest.
    #[arg(long)]
    backups: bool,
    /// Run this command against the cluster and exit with its exit code, instead of waiting for
    /// Ctrl-C. Environment variables point `psql` and `pgha-ctl` to the cluster.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) fn main(args: &DemoArgs) -> ExitCode {
    // Use one thread: PostgreSQL is terminated when the thread that started its sidecar exits.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let result = runtime
        .context("could not start the runtime")
        .and_then(|runtime| runtime.block_on(run(args)));
    result.unwrap_or_else(|error| {
        eprintln!("pgha demo: {error:#}");
        ExitCode::FAILURE
    })
}

async fn run(args: &DemoArgs) -> anyhow::Result<ExitCode> {
    let ctl = find_ctl()?;
    let mut interrupts = Interrupts::listen()?;
    let directory = Directory::claim()?;
    let shown = directory.path().display();
    print_text(&format!("starting three members and a proxy in {shown}\n"));
    let mut members = Members::prepare(directory, args.backups)?;
    let shown = run_cluster(args, &ctl, &mut members, &mut interrupts).await;
    print_text("stopping the members\n");
    members.stop().await?;
    let directory = &members.directory;
    match &shown {
        Ok(_) => directory.remove()?,
        Err(_) => print_text(&format!("logs were kept in {}\n", directory.logs())),
    }
    shown
}

async fn run_cluster(
    args: &DemoArgs,
    ctl: &Path,
    members: &mut Members,
    interrupts: &mut Interrupts,
) -> anyhow::Result<ExitCode> {
    members.start_all()?;
    for words in [
        &["--timeout", FORMATION_TIMEOUT_SECONDS, "wait"][..],
        &["status"],
    ] {
        let mut command = Command::new(ctl);
        members.set_client_env(command.args(words).kill_on_drop(true));
        match wait_for_child(command.spawn()?, members, interrupts).await? {
            None => return Ok(ExitCode::SUCCESS),
            Some(status) if !status.success() => {
                bail!("the members did not form a healthy cluster")
            }
            Some(_) => {}
        }
    }
    let Some((program, rest)) = args.command.split_first() else {
        members.write_environment(ctl)?;
        print_text(&suggestions(members));
        interrupts.wait(members).await?;
        return Ok(ExitCode::SUCCESS);
    };
    let mut command = Command::new(program);
    members.set_client_env(command.args(rest).kill_on_drop(true));
    let child = command
        .spawn()
        .with_context(|| format!("could not run {}", program.display()))?;
    let status = wait_for_child(child, members, interrupts).await?;
    let code = status.and_then(|status| status.code()).unwrap_or(1);
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
}

/// Waits for a child process, restarting members that exit meanwhile. Returns `None` if the demo is
/// interrupted.
async fn wait_for_child(
    mut child: Child,
    members: &mut Members,
    interrupts: &mut Interrupts,
) -> anyhow::Result<Option<ExitStatus>> {
    tokio::select! {
        status = child.wait() => Ok(Some(status?)),
        result = interrupts.wait(members) => {
            result?;
            // The child got the same Ctrl-C. Wait for its last output.
            let _ = tokio::time::timeout(Duration::from_secs(1), child.wait()).await;
            let _ = child.kill().await;
            Ok(None)
        }
    }
}

/// The signals that end a demo.
struct Interrupts([Signal; 3]);

impl Interrupts {
    fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("could not install signal handlers");
        Ok(Self([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ]))
    }

    /// Waits for any of the signals, restarting sidecars that exit meanwhile.
    async fn wait(&mut self, members: &mut Members) -> anyhow::Result<()> {
        let [interrupt, terminate, hangup] = &mut self.0;
        loop {
            tokio::select! {
                _ = interrupt.recv() => return Ok(()),
                _ = terminate.recv() => return Ok(()),
                _ = hangup.recv() => return Ok(()),
                () = tokio::time::sleep(POLL_INTERVAL) => members.restart_exited()?,
            }
        }
    }
}

/// Finds `pgha-ctl` next to this binary, or in `PATH`.
fn find_ctl() -> anyhow::Result<PathBuf> {
    let beside = std::env::current_exe()?.with_file_name("pgha-ctl");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&path).map(|dir| dir.join("pgha-ctl"));
    let mut programs = std::iter::once(beside).chain(in_path);
    let program = programs.find(|program| program.is_file());
    program.context("could not find pgha-ctl next to pgha or in PATH: install it")
}

/// Prints to stdout. A closed pipe (`pgha demo | head`) is ignored, so that the demo still cleans
/// up.
fn print_text(text: &str) {
    let mut output = std::io::stdout().lock();
    let _ = output.write_all(text.as_bytes());
    let _ = output.flush();
}

/// Explains how to connect and what to try. Paths are absolute, for use in another terminal.
fn suggestions(members: &Members) -> String {
    let directory = &members.directory;
    let (password, home) = (&members.password, directory.path().display());
    let as_root = if nix::unistd::geteuid().is_root() {
        ", as root"
    } else {
        ""
    };
    format!(
        "
Connect to the primary, or to a replica, through any member:
  psql 'postgresql://postgres:{password}@{}/postgres'
  psql 'postgresql://postgres:{password}@{}/postgres'

Try, in another terminal{as_root}:
  . {home}/{ENVIRONMENT}
  pgha-ctl status
  kill -9 $(cat $PGHA_DEMO_DIR/n1/run/pgha.pid)    # crash the primary
  pgha-ctl explain

Then keep a session through a switchover. The server's port changes, and the setting stays:
  pgha-ctl wait
  psql -At -d $PGHA_DEMO_PROXY -c 'SET app.tenant = acme' -c 'SHOW port' \\
    -c '\\! pgha-ctl switchover --yes' -c 'SHOW port' -c 'SHOW app.tenant'

Logs: {}
Ctrl-C stops the demo and removes {home}.
",
        members.addresses(READ_WRITE),
        members.addresses(READ_ONLY),
        directory.logs(),
    )
}
