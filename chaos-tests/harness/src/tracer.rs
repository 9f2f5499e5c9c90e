//! Makes fsync fail or take long, with strace on the processes that call it.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context;

use crate::process::KillOnDrop;
use crate::wait;

/// The injection that fails each flush.
pub(crate) const INJECT_EIO: &str = "error=EIO";
const SYSCALLS: &str = "fsync,fdatasync";
/// An unprivileged uid.
const NOBODY: u32 = 65_534;
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// Why no process can be traced here, if so.
pub(crate) fn unavailable_reason() -> Option<String> {
    static FOUND: OnceLock<Option<String>> = OnceLock::new();
    FOUND
        .get_or_init(|| trace_once().err().map(|error| format!("{error:#}")))
        .clone()
}

/// Attaches to a process of another account: in a container root may not.
fn trace_once() -> anyhow::Result<()> {
    let mut victim = Command::new("sleep").arg("60").uid(NOBODY).spawn()?;
    let tracer = Command::new("strace")
        .args(["-f", "-o", "/dev/null", "-p", &victim.id().to_string()])
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("strace does not start: run scripts/install.sh");
    // strace exits with the process, or because it is not allowed to attach.
    let traced = tracer.and_then(|mut tracer| {
        let pid = i32::try_from(victim.id())?;
        while !is_traced(pid) && tracer.try_wait()?.is_none() {
            std::thread::sleep(Duration::from_millis(5));
        }
        let attached = is_traced(pid);
        victim.kill()?;
        let stderr = tracer.wait_with_output()?.stderr;
        let stderr = String::from_utf8_lossy(&stderr);
        anyhow::ensure!(attached, "nobody can be traced: {}", stderr.trim());
        Ok(())
    });
    victim.kill()?;
    victim.wait()?;
    traced
}

/// The injection that delays each flush.
pub(crate) fn delay(delay: Duration) -> String {
    format!("delay_enter={}", delay.as_micros())
}

/// A running strace; dropping it detaches.
pub(crate) struct Tracer {
    process: KillOnDrop,
    log: PathBuf,
}

impl Tracer {
    /// Injects `what` into the flushes of these processes and of their future children.
    pub(crate) async fn attach(log: PathBuf, pids: &[i32], what: &str) -> anyhow::Result<Self> {
        let _of_an_earlier_round = std::fs::remove_file(&log);
        let mut command = Command::new("strace");
        command.arg("-f").arg("-o").arg(&log);
        command.args(["-e", &format!("trace={SYSCALLS}")]);
        command.args(["-e", &format!("inject={SYSCALLS}:{what}")]);
        for pid in pids {
            command.args(["-p", &pid.to_string()]);
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("strace does not start: run scripts/install.sh")?;
        let tracer = Self {
            process: KillOnDrop(child),
            log,
        };
        // The first failed flush may terminate the processes between two polls.
        let traced = || pids.iter().any(|pid| is_traced(*pid)) || has_injected(&tracer.log);
        wait::until_true("the tracer to attach", ATTACH_TIMEOUT, traced).await?;
        Ok(tracer)
    }

    /// Detaches, and fails if no process has flushed meanwhile.
    pub(crate) fn detach(self) -> anyhow::Result<()> {
        let Self { process, log } = self;
        drop(process);
        anyhow::ensure!(has_injected(&log), "nothing was flushed: {}", log.display());
        Ok(())
    }
}

fn has_injected(log: &Path) -> bool {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.contains("(INJECTED)") || text.contains("(DELAYED)")
}

fn is_traced(pid: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let tracer = status
        .lines()
        .find_map(|line| line.strip_prefix("TracerPid:"));
    tracer.is_some_and(|tracer| tracer.trim() != "0")
}
