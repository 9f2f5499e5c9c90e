//! Wall clock skew for all processes of a member: sidecar, guard, PostgreSQL.
//!
//! Only the wall clock, which decides nothing; for the clock that leases go by see `rate`.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;

use super::ActiveFault;
use crate::cluster::Cluster;
use crate::nemesis::Intensity;
use crate::plain;

const TIMEOUT: Duration = Duration::from_secs(60);
const NO_OFFSET: &str = "+0";

/// A clock that was set.
pub(in crate::nemesis) struct SkewedClock {
    name: String,
    intensity: Intensity,
    since: Instant,
}

/// Finds the multithreaded libfaketime at its Debian and Ubuntu location.
fn library() -> anyhow::Result<PathBuf> {
    let found = std::fs::read_dir("/usr/lib")?.flatten().find_map(|entry| {
        let path = entry.path().join("faketime/libfaketimeMT.so.1");
        path.is_file().then_some(path)
    });
    found.context("no libfaketime: run scripts/install.sh")
}

/// Why no clock can be set here, if so.
pub(super) fn unavailable_reason() -> Option<String> {
    library().err().map(|error| error.to_string())
}

fn file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.scratch.path().join(format!("{name}.clock"))
}

fn write(cluster: &Cluster, name: &str, setting: &str) -> anyhow::Result<()> {
    let file = file(cluster, name);
    let next = file.with_extension("next");
    cluster
        .account
        .write_file(&next, setting.as_bytes(), 0o644)?;
    // Atomically, so that no process reads a partial file.
    std::fs::rename(&next, &file).with_context(|| file.display().to_string())
}

/// Restarts a member with a settable clock.
pub(super) async fn prepare(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    let file = file(cluster, name);
    if file.exists() {
        return Ok(());
    }
    super::processes::stop_member(cluster, name, TIMEOUT).await?;
    write(cluster, name, NO_OFFSET)?;
    let environment: Vec<(String, String)> = [
        ("LD_PRELOAD", library()?.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect();
    start_with(cluster, name, environment)?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

/// Starts a stopped member with these variables in its sidecar, its guard and its PostgreSQL.
pub(super) fn start_with(
    cluster: &mut Cluster,
    name: &str,
    environment: Vec<(String, String)>,
) -> anyhow::Result<()> {
    let bin_dir = cluster.scratch.path().join(format!("{name}-programs"));
    // The guard starts PostgreSQL with its own environment. This appends to its `LD_PRELOAD`.
    let export = |(name, value): &_| format!("export {name}=\"${{{name}:+${name} }}{value}\"\n");
    plain::wrap_postgres(&bin_dir, &String::from_iter(environment.iter().map(export)))?;
    let member = cluster.member_mut(name)?;
    member.environment = environment;
    member.set_flag("--pg-bin-dir", &bin_dir.display().to_string());
    member.start()
}

/// Skews a member's clock.
pub(super) fn set(
    cluster: &Cluster,
    name: &str,
    intensity: Intensity,
) -> anyhow::Result<ActiveFault> {
    let setting = match intensity {
        Intensity::Seconds(seconds) => format!("{seconds:+}"),
        Intensity::RatePpm(rate) => format!("+0 x{}", f64::from(rate) / 1e6),
        Intensity::None | Intensity::Percent(_) | Intensity::Delay(_) => {
            anyhow::bail!("a clock without a measure")
        }
    };
    write(cluster, name, &setting)?;
    Ok(ActiveFault::Clock(SkewedClock {
        name: name.to_owned(),
        intensity,
        since: Instant::now(),
    }))
}

/// Restores the clock. Fails if it was not skewed.
pub(super) async fn reset(cluster: &Cluster, skewed: SkewedClock) -> anyhow::Result<()> {
    let seen = offset_seconds(cluster, &skewed.name).await;
    write(cluster, &skewed.name, NO_OFFSET)?;
    let elapsed = skewed.since.elapsed().as_secs_f64();
    let seen = seen?;
    let plausible = match skewed.intensity {
        // The library rereads its file once a second.
        Intensity::Seconds(seconds) => (seen - seconds as f64).abs() < 5.0,
        // It counts the rate from the start of each process.
        Intensity::RatePpm(rate) => {
            let gained = (f64::from(rate) / 1e6 - 1.0) * elapsed;
            seen / gained > 0.5
        }
        Intensity::None | Intensity::Percent(_) | Intensity::Delay(_) => false,
    };
    anyhow::ensure!(
        plausible,
        "{:?}: the clock was {seen:.2} s ahead",
        skewed.intensity
    );
    let maps = format!(
        "/proc/{}/maps",
        cluster.member(&skewed.name)?.sidecar_pid()?
    );
    let wrapped = std::fs::read_to_string(maps)?.contains("libfaketime");
    anyhow::ensure!(wrapped, "the sidecar has the true clock");
    Ok(())
}

/// How far PostgreSQL's wall clock is ahead, in seconds.
async fn offset_seconds(cluster: &Cluster, name: &str) -> anyhow::Result<f64> {
    let sql = "SELECT extract(epoch FROM clock_timestamp())::float8";
    let there: f64 = cluster.direct(name)?.value(sql).await?;
    let here = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    Ok(there - here.as_secs_f64())
}
