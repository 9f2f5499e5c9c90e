use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

use super::*;
use crate::netns::{Network, skipped};
use crate::process::Owned;
use crate::scratch::{self, SmallDisk};
use crate::wait;

const WITHIN: Duration = Duration::from_secs(10);

/// Returns the name prefix of a process that has exited.
fn left_by_nobody() -> anyhow::Result<String> {
    let mut harness = Command::new("true").spawn()?;
    let pid = harness.id();
    harness.wait()?;
    Ok(format!("{PREFIX}{pid}x"))
}

/// Spawns a process and freezes it like a member, once its title shows that it is in its final
/// place.
async fn frozen(command: &mut Command, title: &str) -> anyhow::Result<Owned> {
    let helper = Owned(command.stderr(Stdio::null()).spawn()?);
    let pid = i32::try_from(helper.0.id())?;
    let has_title = || Process::of(pid).is_some_and(|process| process.command.starts_with(title));
    wait::until_true(title, WITHIN, has_title).await?;
    process::signal(pid, Signal::SIGSTOP);
    Ok(helper)
}

#[tokio::test]
async fn what_a_killed_harness_left_is_taken_away_and_nothing_else() -> anyhow::Result<()> {
    if skipped("what_a_killed_harness_left_is_taken_away_and_nothing_else") {
        return Ok(());
    }
    let own = Network::new(1)?;
    let prefix = left_by_nobody()?;
    let namespace = format!("{prefix}0h0");
    let added = Command::new("ip")
        .args(["netns", "add", &namespace])
        .status()?;
    assert!(added.success());
    let inside = ["netns", "exec", &namespace, "sleep", "60"];
    let mut inside = frozen(Command::new("ip").args(inside), "sleep").await?;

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
    let mut member = frozen(&mut member, "postgres: writer").await?;
    // Stands for a developer who is debugging in the directory.
    let mut reader = Command::new("sleep");
    let reader = reader.arg("60").current_dir(directory.path());
    let mut reader = Owned(reader.spawn()?);
    let disk = match scratch::obstacle() {
        Some(_) => None,
        None => {
            let at = directory.path().join("disk");
            std::fs::create_dir(&at)?;
            Some(SmallDisk::over(&at, 1)?)
        }
    };
    let mounted = || {
        let left = mounts();
        left.iter()
            .any(|at| Path::new(at).starts_with(directory.path()))
    };
    assert_eq!(mounted(), disk.is_some());

    sweep();
    for helper in [&mut inside, &mut member] {
        let is_gone = || matches!(helper.0.try_wait(), Ok(Some(_)));
        wait::until_true("the end of a process that was left", WITHIN, is_gone).await?;
    }
    assert!(reader.0.try_wait()?.is_none());
    assert!(!mounted());
    assert!(!Path::new(NAMESPACES).join(&namespace).exists());
    assert!(own.host(0).path().exists());
    Ok(())
}

#[test]
fn names_tell_whose_they_are() -> anyhow::Result<()> {
    let dead = left_by_nobody()?;
    let inside = format!("{}/{dead}ab/n1/postgres", home().display());
    assert!(is_left(&format!("{dead}0sw")) && is_in_left(&inside));
    assert!(!is_left(&format!("{}0sw", prefix())));
    for other in ["pgha", "pgha-Ab3xY9", "pghaxx", "postgres", ""] {
        assert!(!is_left(other), "{other}");
    }
    assert!(!is_in_left(&format!("/var/{dead}ab")));
    Ok(())
}
