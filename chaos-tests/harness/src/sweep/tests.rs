use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

use super::*;
use crate::netns::{Network, skip_if_unavailable};
use crate::process::KillOnDrop;
use crate::scratch::{self, SmallDisk};
use crate::wait;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the name prefix of a process that has exited.
fn dead_harness_prefix() -> anyhow::Result<String> {
    let mut harness = Command::new("true").spawn()?;
    let pid = harness.id();
    harness.wait()?;
    Ok(format!("{PREFIX}{pid}x"))
}

/// Spawns a process and freezes it like a member, once its title shows that it is in its final
/// place.
async fn spawn_frozen(command: &mut Command, title: &str) -> anyhow::Result<KillOnDrop> {
    let helper = KillOnDrop(command.stderr(Stdio::null()).spawn()?);
    let pid = i32::try_from(helper.0.id())?;
    let has_title = || Process::of(pid).is_some_and(|process| process.command.starts_with(title));
    wait::until_true(title, TIMEOUT, has_title).await?;
    process::signal(pid, Signal::SIGSTOP);
    Ok(helper)
}

#[tokio::test]
async fn only_a_killed_harness_is_cleaned_up() -> anyhow::Result<()> {
    if skip_if_unavailable("only_a_killed_harness_is_cleaned_up") {
        return Ok(());
    }
    let own = Network::new(1)?;
    let prefix = dead_harness_prefix()?;
    let namespace = format!("{prefix}0h0");
    let added = Command::new("ip")
        .args(["netns", "add", &namespace])
        .status()?;
    assert!(added.success());
    let inside = ["netns", "exec", &namespace, "sleep", "60"];
    let mut inside = spawn_frozen(Command::new("ip").args(inside), "sleep").await?;

    let directory = tempfile::Builder::new()
        .prefix(&prefix)
        .tempdir_in(home())?;
    let sleep = ["/bin/sleep", "/usr/bin/sleep"].into_iter();
    let sleep = sleep.map(Path::new).find(|path| path.is_file());
    let program = directory.path().join("postgres");
    std::fs::copy(sleep.expect("sleep"), &program)?;
    let mut member = Command::new(&program);
    member
        .arg0("postgres: writer")
        .arg("60")
        .current_dir(directory.path());
    let mut member = spawn_frozen(&mut member, "postgres: writer").await?;
    // Stands for a developer who is debugging in the directory.
    let mut reader = Command::new("sleep");
    let reader = reader.arg("60").current_dir(directory.path());
    let mut reader = KillOnDrop(reader.spawn()?);
    let disk = match scratch::mount_unavailable_reason() {
        Some(_) => None,
        None => {
            let at = directory.path().join("disk");
            std::fs::create_dir(&at)?;
            Some(SmallDisk::mount_tmpfs(&at, 1)?)
        }
    };
    let mounted = || {
        let left = orphaned_mounts();
        left.iter()
            .any(|at| Path::new(at).starts_with(directory.path()))
    };
    assert_eq!(mounted(), disk.is_some());

    sweep();
    for helper in [&mut inside, &mut member] {
        let is_gone = || matches!(helper.0.try_wait(), Ok(Some(_)));
        wait::until_true("the end of a process that was left", TIMEOUT, is_gone).await?;
    }
    assert!(reader.0.try_wait()?.is_none());
    assert!(!mounted());
    assert!(!Path::new(NAMESPACES).join(&namespace).exists());
    assert!(own.host(0).path().exists());
    Ok(())
}

#[test]
fn names_identify_their_harness() -> anyhow::Result<()> {
    let dead = dead_harness_prefix()?;
    let inside = format!("{}/{dead}ab/n1/postgres", home().display());
    assert!(is_orphaned(&format!("{dead}0sw")) && is_in_orphaned_directory(&inside));
    assert!(!is_orphaned(&format!("{}0sw", prefix())));
    for other in ["pgha", "pgha-Ab3xY9", "pghaxx", "postgres", ""] {
        assert!(!is_orphaned(other), "{other}");
    }
    assert!(!is_in_orphaned_directory(&format!("/var/{dead}ab")));
    Ok(())
}
