//! User hook scripts and callbacks that run before and after a role change, set in the node's own
//! configuration.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::time::sleep;

/// How much of a script's standard error is reported; the rest is read and discarded.
const STDERR_BYTES_MAX: u64 = 2048;

/// The scripts of this member.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Scripts {
    /// Runs before a planned stop of the primary, while it still serves. A failure is logged.
    pub before_stop: Option<PathBuf>,
    /// Runs before this member is promoted. A failure aborts the promotion.
    pub pre_promote: Option<PathBuf>,
    /// Runs after PostgreSQL starts serving.
    pub on_start: Callback,
    /// Runs after PostgreSQL stops serving.
    pub on_stop: Callback,
    /// Runs after PostgreSQL starts serving in a different role.
    pub on_role_change: Callback,
    /// The role name that callbacks receive for a primary.
    pub primary_role: String,
    /// Timeout for each script.
    pub timeout: Duration,
    /// How long a callback may take while no other one is waiting.
    pub callback_timeout: Duration,
}

/// An executable and its leading arguments, as in Patroni. Empty if unset.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Callback(pub Vec<String>);

/// Prints only the executable, as the arguments may be secrets.
impl std::fmt::Display for Callback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0.first().map_or("", String::as_str))
    }
}

/// A hook that runs before a role change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptHook {
    BeforeStop,
    PrePromote,
}

impl ScriptHook {
    const fn as_str(self) -> &'static str {
        match self {
            Self::BeforeStop => "before_stop",
            Self::PrePromote => "pre_promote",
        }
    }
}

impl Scripts {
    /// Runs the hook's script, if any, with the hook, member and cluster names as arguments.
    pub async fn run(&self, hook: ScriptHook, member: &str, cluster: &str) -> anyhow::Result<()> {
        let script = match hook {
            ScriptHook::BeforeStop => &self.before_stop,
            ScriptHook::PrePromote => &self.pre_promote,
        };
        let Some(script) = script else { return Ok(()) };
        let name = hook.as_str();
        run_until(name, script, &[name, member, cluster], async {
            sleep(self.timeout).await;
            self.timeout
        })
        .await
    }

    /// Runs `command`, unless it is empty, with the arguments of Patroni's callbacks. Once
    /// `superseded` completes, the limit drops from `callback_timeout` to `max`.
    pub async fn run_callback(
        &self,
        command: &Callback,
        arguments: [&str; 3],
        superseded: impl Future<Output = ()>,
    ) -> anyhow::Result<()> {
        let Some((script, first)) = command.0.split_first() else {
            return Ok(());
        };
        let all: Vec<_> = first.iter().map(String::as_str).chain(arguments).collect();
        let limit = async {
            let began = Instant::now();
            let cut_short = async { tokio::join!(superseded, sleep(self.timeout)) };
            let _ = tokio::time::timeout(self.callback_timeout, cut_short).await;
            began.elapsed().min(self.callback_timeout)
        };
        run_until(arguments[0], Path::new(script), &all, limit).await
    }
}

/// Runs a script, and kills it when `limit` completes. `limit` yields the elapsed time for the
/// error message.
async fn run_until(
    name: &str,
    script: &Path,
    arguments: &[&str],
    limit: impl Future<Output = Duration>,
) -> anyhow::Result<()> {
    tracing::info!(script = %script.display(), "running scripts.{name}");
    let outcome = tokio::select! {
        outcome = run(script, arguments, None) => outcome,
        time = limit => Err(anyhow::anyhow!("script was killed after {time:.0?}")),
    };
    outcome.with_context(|| format!("scripts.{name} = {}", script.display()))
}

/// A running script's process group, killed on drop if the waiting job is cancelled. Cleared once
/// the script exits, because its id may then be reused.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

/// Runs a script with `input` on standard input, and kills it on timeout.
pub async fn run_with_input(
    script: &Path,
    input: Vec<u8>,
    timeout: Duration,
) -> anyhow::Result<()> {
    let ended = tokio::time::timeout(timeout, run(script, &[], Some(input))).await;
    ended.with_context(|| format!("script timed out after {timeout:?} and was killed"))?
}

async fn run(script: &Path, arguments: &[&str], input: Option<Vec<u8>>) -> anyhow::Result<()> {
    let mut command = Command::new(script);
    command.args(arguments).current_dir("/");
    run_command(command, input).await
}

/// Runs a command, and kills its process group if the future is dropped.
pub async fn run_command(mut command: Command, input: Option<Vec<u8>>) -> anyhow::Result<()> {
    let mut child = command
        .stdin(if input.is_some() {
            Stdio::piped()
        } else {
            Stdio::null()
        })
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .context("could not start script")?;
    pgha_data::environment::reset_oom_score(child.id());
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    let mut group = ProcessGroup(id.map(Pid::from_raw));
    let mut errors = child
        .stderr
        .take()
        .context("could not capture the script's standard error")?;
    let reader = tokio::spawn(async move {
        let mut output = Vec::new();
        let _ = (&mut errors)
            .take(STDERR_BYTES_MAX)
            .read_to_end(&mut output)
            .await;
        let _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
        output
    });
    if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
        // A script may work without reading its input.
        let _ = stdin.write_all(&input).await;
    }
    let status = child.wait().await?;
    group.0 = None;
    if status.success() {
        return Ok(());
    }
    // A process that the script left behind may hold standard error open.
    let output = tokio::time::timeout(Duration::from_millis(100), reader).await;
    let output = output.ok().and_then(Result::ok).unwrap_or_default();
    let output = String::from_utf8_lossy(&output);
    let lines: Vec<&str> = output.lines().collect();
    anyhow::bail!("{status}: {}", lines.join("; "))
}

/// Splits a command as a shell would. An executable without a directory is searched for in `PATH`.
pub fn parse_command(text: &str) -> Result<Callback, String> {
    let words = shlex::split(text).ok_or("unterminated quoted string")?;
    let executable = words.first().ok_or("command is empty")?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_executable = |directory: PathBuf| check_executable(&directory.join(executable)).is_ok();
    if executable.starts_with('/') {
        check_executable(Path::new(executable))?;
    } else if executable.contains('/') || !std::env::split_paths(&path).any(has_executable) {
        return Err(format!(
            "{executable} was not found in PATH: specify its absolute path"
        ));
    }
    Ok(Callback(words))
}

/// Checks that `path` is executable, so that the error shows at startup rather than during a
/// failover.
pub fn check_executable(path: &Path) -> Result<(), String> {
    let found = std::fs::metadata(path).map_err(|error| error.to_string())?;
    let may_run = found.is_file() && found.permissions().mode() & 0o111 != 0;
    may_run
        .then_some(())
        .ok_or_else(|| "not an executable file".to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn scripts(dir: &Path, text: &str, timeout: Duration) -> Scripts {
        let path = dir.join("a script");
        // Another test's child may inherit a file that this process has open for writing, and Linux
        // refuses to execute such a file.
        let draft = dir.join("draft");
        fs::write(&draft, format!("#!/bin/sh\n{text}\n")).unwrap();
        let mut install = std::process::Command::new("install");
        assert!(install.arg(draft).arg(&path).status().unwrap().success());
        check_executable(&path).unwrap();
        Scripts {
            pre_promote: Some(path),
            timeout,
            ..Scripts::default()
        }
    }

    async fn run(scripts: &Scripts) -> Result<(), String> {
        let ran = scripts.run(ScriptHook::PrePromote, "n1", "orders").await;
        ran.map_err(|error| format!("{error:#}"))
    }

    #[tokio::test]
    async fn script_gets_its_arguments_and_failure_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let minute = Duration::from_secs(60);
        let text = format!("echo \"$*\" > '{}/told'", dir.path().display());
        assert_eq!(run(&scripts(dir.path(), &text, minute)).await, Ok(()));
        let output = fs::read_to_string(dir.path().join("told")).unwrap();
        assert_eq!(output, "pre_promote n1 orders\n");
        let failing = scripts(dir.path(), "echo no fence >&2; exit 3", minute);
        let error = run(&failing).await.unwrap_err();
        assert!(error.contains("exit status: 3: no fence"), "{error}");
        let none = Scripts::default();
        assert_eq!(run(&none).await, Ok(()), "there is none");
    }

    #[tokio::test]
    async fn a_script_that_takes_too_long_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!("sleep 60 & echo $! > '{}/pid'; wait", dir.path().display());
        let began = Instant::now();
        let error = run(&scripts(dir.path(), &text, Duration::from_secs(1))).await;
        assert!(error.unwrap_err().contains("killed after 1s"));
        assert!(began.elapsed() < Duration::from_secs(30));
        let pid = fs::read_to_string(dir.path().join("pid")).unwrap();
        let state = || fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
        let is_gone = || state().map_or(true, |stat| stat.contains(") Z "));
        while !is_gone() {
            sleep(Duration::from_millis(5)).await;
        }
    }

    #[test]
    fn non_executable_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_executable(dir.path()).is_err());
        assert!(check_executable(&dir.path().join("nothing")).is_err());
        let plain = dir.path().join("plain");
        fs::write(&plain, "").unwrap();
        fs::set_permissions(&plain, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(check_executable(&plain).is_err());
    }

    #[tokio::test]
    async fn a_callback_runs_long_unless_another_one_waits() {
        let scripts = Scripts {
            timeout: Duration::from_millis(1),
            callback_timeout: Duration::from_secs(600),
            ..Scripts::default()
        };
        let arguments = ["on_start", "replica", "orders"];
        let slow = parse_command("sh -c 'sleep 0.2'").unwrap();
        scripts
            .run_callback(&slow, arguments, std::future::pending::<()>())
            .await
            .unwrap();
        let hung = parse_command("sh -c 'sleep 60'").unwrap();
        let error = scripts
            .run_callback(&hung, arguments, async {})
            .await
            .unwrap_err();
        assert!(format!("{error:#}").contains("killed"), "{error:#}");
    }
}
