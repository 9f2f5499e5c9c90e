//! Restarts this process by `exec`, with the same arguments and process id, so that a service
//! manager notices nothing.

use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::Level;

use crate::environment::{hidden, installed_binary, started_as};
use crate::logging;

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces this sidecar with a new one immediately, whatever its state. Sockets, locks and the
/// gate are closed. PostgreSQL is left as after a kill: a primary's guard kills its tree, and a
/// replica's waits for the new sidecar.
pub fn reexec() -> ! {
    tracing::info!("restarting the sidecar");
    logging::shutdown();
    // A failure only matters if a second request arrives at the same time.
    let _ = pgha_guard::ignore_reexec_signal();
    // If this fails, PostgreSQL leaves no core dumps either.
    let _ = pgha_guard::restore_core_dumps();
    // If this fails, the new sidecar reports that it runs without the virtual address.
    let _ = pgha_address::rights::enable_inheritance();
    let name = started_as();
    // Fall back to the running binary if that file is gone: quorum recovery must not depend on the
    // installation.
    let binary = installed_binary(&name).filter(|binary| binary.is_file());
    let error = Command::new(binary.unwrap_or_else(|| "/proc/self/exe".into()))
        .arg0(&name)
        .args(std::env::args_os().skip(1))
        .envs(hidden())
        .exec();
    let _ = writeln!(
        std::io::stderr(),
        "could not restart the sidecar ({error}): start it manually"
    );
    std::process::exit(1);
}

/// Checks that the binary that [`reexec`] would start exists, accepts this process's configuration,
/// and supports the cluster's feature level.
pub async fn check(level: Level) -> anyhow::Result<()> {
    let name = started_as();
    let binary =
        installed_binary(&name).with_context(|| format!("could not find {}", name.display()))?;
    // The arguments of `run` are those of `check-config`.
    let args: Vec<OsString> = std::env::args_os().skip(2).collect();
    check_config(&binary, &args).await?;
    check_feature_level(&binary, level.max(Level::OLDEST)).await
}

/// Checks that the binary supports `level`. One that is too old would reject the store and exit,
/// and two such members would cost the quorum.
async fn check_feature_level(binary: &Path, level: Level) -> anyhow::Result<()> {
    let args = ["knows-level".into(), level.to_string().into()];
    ensure!(
        output(binary, &args).await?.status.success(),
        "{} does not support this cluster's feature level {level}: install the version that the \
         other members run, or the next one",
        binary.display()
    );
    Ok(())
}

async fn output(binary: &Path, args: &[OsString]) -> anyhow::Result<Output> {
    let mut command = tokio::process::Command::new(binary);
    command.args(args).envs(hidden());
    command.stdin(Stdio::null()).kill_on_drop(true);
    let binary = binary.display();
    let ended = tokio::time::timeout(CHECK_TIMEOUT, command.output()).await;
    let ended = ended.with_context(|| format!("{binary} is not responding"))?;
    ended.with_context(|| format!("could not run {binary}"))
}

async fn check_config(binary: &Path, args: &[OsString]) -> anyhow::Result<()> {
    let checked = output(binary, &[&["check-config".into()], args].concat()).await?;
    let binary = binary.display();
    // A crash is not the configuration's fault: a truncated binary crashes before it reads
    // anything.
    ensure!(
        checked.status.code().is_some(),
        "{binary} crashed ({}): reinstall it",
        checked.status
    );
    let stderr = String::from_utf8_lossy(&checked.stderr);
    ensure!(
        checked.status.success(),
        "{binary} rejected the configuration: {}",
        stderr.trim()
    );
    Ok(())
}

/// Flushes the log and exits.
pub fn exit(code: i32) -> ! {
    logging::shutdown();
    std::process::exit(code);
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    /// This process is replaced only by a binary that accepts the configuration.
    #[tokio::test]
    async fn binary_that_rejects_the_configuration_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let refusal = async |binary: &str| {
            let args = ["--data-dir", "/data"].map(OsString::from);
            let outcome = check_config(&dir.path().join(binary), &args).await;
            outcome.map_err(|error| format!("{error:#}"))
        };
        let why = refusal("pgha").await.expect_err("missing");
        assert!(why.contains("could not run"), "{why}");
        std::fs::write(dir.path().join("pgha"), "").expect("written");
        let why = refusal("pgha").await.expect_err("not executable");
        assert!(why.contains("could not run"), "{why}");
        let script = |name: &str, text: &str| {
            // Write it from a child: a file cannot be executed while a fork of this process has it
            // open for writing.
            let file = dir.path().join(name);
            let made = Command::new("sh")
                .arg("-c")
                .arg("printf '%s\\n' '#!/bin/sh' \"$1\" >\"$0\" && chmod 700 \"$0\"")
                .args([file.as_os_str(), OsStr::new(text)])
                .status();
            assert!(made.expect("sh").success());
        };
        script("strict", "echo \"$*: unknown\" >&2; exit 2");
        let why = refusal("strict").await.expect_err("refused");
        assert!(
            why.ends_with("check-config --data-dir /data: unknown"),
            "{why}"
        );
        script("damaged", "kill -SEGV $$");
        let why = refusal("damaged").await.expect_err("crashed");
        assert!(why.contains("reinstall it"), "{why}");
        script("content", "exit 0");
        assert_eq!(refusal("content").await, Ok(()));

        script("old", r#"[ "$1" = check-config ]"#);
        let old = dir.path().join("old");
        let why = check_feature_level(&old, Level::V0_7)
            .await
            .expect_err("too old");
        assert!(why.to_string().contains("feature level 12"), "{why}");
        let known = check_feature_level(&dir.path().join("content"), Level::V0_7).await;
        assert!(known.is_ok());
    }
}
