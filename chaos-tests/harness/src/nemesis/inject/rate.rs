//! Clock drift: changes a member's rate of `CLOCK_BOOTTIME`, which leases, gates and guards use.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use super::ActiveFault;
use crate::cluster::Cluster;
use crate::nemesis::Intensity;
use crate::process;

const TIMEOUT: Duration = Duration::from_secs(60);
const SOURCE: &str = include_str!("clock_rate.c");
const LIBRARY: &str = "clock_rate.so";

/// Why no clock can run at another rate here, if so.
pub(super) fn unavailable_reason() -> Option<String> {
    let compiler = Command::new("cc").arg("--version").output();
    compiler
        .err()
        .map(|error| format!("no C compiler: {error}"))
}

/// Compiles the preload library, unless it exists.
fn library(directory: &Path) -> anyhow::Result<PathBuf> {
    let library = directory.join(LIBRARY);
    if library.is_file() {
        return Ok(library);
    }
    let source = directory.join("clock_rate.c");
    std::fs::write(&source, SOURCE)?;
    let flags = ["-shared", "-fPIC", "-O2", "-Wall", "-Werror", "-o"];
    process::run_ok(Command::new("cc").args(flags).args([&library, &source]))?;
    Ok(library)
}

/// Returns the environment that makes a member's clock run at this rate from now on.
fn environment(directory: &Path, rate_ppm: u32) -> anyhow::Result<Vec<(String, String)>> {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME)?;
    let origin_ns = i128::from(now.tv_sec()) * 1_000_000_000 + i128::from(now.tv_nsec());
    Ok(vec![
        (
            "LD_PRELOAD".to_owned(),
            library(directory)?.display().to_string(),
        ),
        ("CHAOS_CLOCK_ORIGIN_NS".to_owned(), origin_ns.to_string()),
        ("CHAOS_CLOCK_RATE_PPM".to_owned(), rate_ppm.to_string()),
    ])
}

/// Restarts members with a clock of the given rate. This works once per member: a second rate would
/// make its clock jump.
pub(super) async fn prepare(
    cluster: &mut Cluster,
    names: &[String],
    intensity: Intensity,
) -> anyhow::Result<()> {
    let Intensity::RatePpm(rate_ppm) = intensity else {
        anyhow::bail!("a clock without a rate");
    };
    for name in names {
        super::processes::stop_member(cluster, name, TIMEOUT).await?;
        let environment = environment(cluster.scratch.path(), rate_ppm)?;
        let member = cluster.member(name)?;
        anyhow::ensure!(member.environment.is_empty(), "{name} has another clock");
        super::clock::start_with(cluster, name, environment)?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
    Ok(())
}

/// Fails if a process has the real clock. The drift has been active since `prepare`.
pub(super) fn assert_preloaded(cluster: &Cluster, names: &[String]) -> anyhow::Result<ActiveFault> {
    for name in names {
        let member = cluster.member(name)?;
        for pid in [member.sidecar_pid()?, member.guard_pid()?] {
            let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
            anyhow::ensure!(maps.contains(LIBRARY), "{pid} of {name} has the true clock");
        }
    }
    Ok(ActiveFault::Nothing)
}

#[cfg(test)]
mod tests {
    use anyhow::Context;
    use std::os::fd::AsFd;
    use std::time::Instant;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    use nix::sys::time::TimeSpec;
    use nix::sys::timerfd::{self, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

    use super::*;

    const READER: &str = "nemesis::inject::rate::tests::a_program_with_another_clock";
    const SLOW_PPM: u32 = 250_000;

    fn now() -> anyhow::Result<Duration> {
        Ok(Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME)?))
    }

    /// Helper process for the test below: prints its clock and waits for a deadline on it.
    #[test]
    #[ignore = "a part of programs_of_a_member_read_one_clock"]
    fn a_program_with_another_clock() -> anyhow::Result<()> {
        let waits = Instant::now();
        let began = now()?;
        println!("clock {}", began.as_nanos());
        let deadline = began + Duration::from_millis(100);
        let timer = TimerFd::new(timerfd::ClockId::CLOCK_BOOTTIME, TimerFlags::empty())?;
        let expiration = Expiration::OneShot(TimeSpec::from_duration(deadline));
        timer.set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
        poll(
            &mut [PollFd::new(timer.as_fd(), PollFlags::POLLIN)],
            PollTimeout::NONE,
        )?;
        assert!(now()? >= deadline, "woken before the deadline");
        println!("waited {}", waits.elapsed().as_millis());
        Ok(())
    }

    fn parse_number_after(text: &str, what: &str) -> anyhow::Result<u64> {
        let mut lines = text.lines();
        let line = lines.find_map(|line| line.split_once(what)?.1.split_whitespace().next());
        Ok(line
            .with_context(|| format!("no `{what}` in {text}"))?
            .parse()?)
    }

    #[test]
    fn programs_of_a_member_read_one_clock() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let earliest = now()?;
        let environment = environment(directory.path(), SLOW_PPM)?;
        let latest = now()?;
        let slowed = |now: Duration, origin: Duration| origin + (now - origin) / 4;
        for _ in 0..2 {
            let before = now()?;
            let program = Command::new(std::env::current_exe()?)
                .args(["--exact", READER, "--ignored", "--nocapture"])
                .envs(environment.iter().cloned())
                .output()?;
            let after = now()?;
            let text = String::from_utf8_lossy(&program.stdout);
            assert!(program.status.success(), "{text}");
            let clock = Duration::from_nanos(parse_number_after(&text, "clock ")?);
            // This holds regardless of the start time, which is later for the second process.
            assert!(clock >= slowed(before, earliest), "{clock:?}");
            assert!(clock <= slowed(after, latest), "{clock:?}");
            assert!(parse_number_after(&text, "waited ")? >= 399, "{text}");
        }
        Ok(())
    }
}
