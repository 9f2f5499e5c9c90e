//! Resource usage does not grow with the number of settings changes and switchovers.

use std::path::Path;

use anyhow::Context;
use pgha_harness::{Cluster, ClusterOptions, process, wait};

use crate::helpers::TIMEOUT;

const SETTINGS: usize = 500;
const SWITCHOVERS: usize = 200;
/// As many changes of primary as `pgha-ctl history` lists: afterwards nothing has a reason to grow.
const HISTORY_MAX: usize = 200;
/// Permitted growth from the middle of the test to its end: the Raft store writes new segments
/// before it frees old ones, and the allocator retains some memory.
const STORE_SLACK: u64 = 8 << 20;
const FILES_SLACK: u64 = 20;
const MEMORY_SLACK: u64 = 12 << 20;

/// What one member uses.
#[derive(Debug, Clone, Copy)]
struct ResourceUsage {
    store: u64,
    files: u64,
    memory: u64,
}

impl ResourceUsage {
    fn of(cluster: &Cluster, name: &str) -> anyhow::Result<Self> {
        let member = cluster.member(name)?;
        let sidecar = member.sidecar_pid()?;
        let files = std::fs::read_dir(format!("/proc/{sidecar}/fd"))?.count();
        let memory = process::memory(sidecar).context("no memory figures")?;
        Ok(Self {
            store: directory_size(&member.raft_directory())?,
            files: u64::try_from(files)?,
            memory: memory.private,
        })
    }

    fn assert_not_grown(self, since: Self, name: &str) -> anyhow::Result<()> {
        for (what, now, before, slack) in [
            (
                "bytes in the Raft store",
                self.store,
                since.store,
                STORE_SLACK,
            ),
            ("open files", self.files, since.files, FILES_SLACK),
            ("bytes of memory", self.memory, since.memory, MEMORY_SLACK),
        ] {
            let has_grown = now > before + slack;
            anyhow::ensure!(!has_grown, "{name}: {before} {what} became {now}");
        }
        Ok(())
    }
}

/// Returns the size of a directory. Files may disappear during the scan.
fn directory_size(directory: &Path) -> anyhow::Result<u64> {
    let mut sum = 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        sum += match metadata.is_dir() {
            true => directory_size(&entry.path())?,
            false => metadata.len(),
        };
    }
    Ok(sum)
}

async fn measure(cluster: &Cluster, when: &str) -> anyhow::Result<Vec<(String, ResourceUsage)>> {
    cluster.wait_healthy(TIMEOUT).await?;
    let names = cluster.names().into_iter();
    let found = names.map(|name| ResourceUsage::of(cluster, &name).map(|used| (name, used)));
    let found: Vec<_> = found.collect::<anyhow::Result<_>>()?;
    let changes = cluster.history().await?.len();
    for (name, used) in &found {
        eprintln!(
            "{when}: {name} has {} KiB in the Raft store, {} open files, {} KiB of memory; {changes} changes of primary",
            used.store >> 10,
            used.files,
            used.memory >> 10
        );
    }
    Ok(found)
}

/// Exit code when the Raft leader changed during the operation.
const OUTCOME_UNKNOWN: i32 = 4;

/// Runs an operation, retrying when asked to: on a busy machine a Raft election may be in progress.
/// An unknown outcome is acceptable here.
async fn run_operation(cluster: &Cluster, arguments: &[&str]) -> anyhow::Result<()> {
    let ctl = cluster.ctl();
    let answer = wait::until("an order to be taken", TIMEOUT, || async {
        let answer = ctl.run(arguments).await?;
        let is_early = answer.stderr.contains("try again");
        anyhow::ensure!(!is_early, "{answer:?}");
        Ok(answer)
    })
    .await?;
    let is_given = [0, OUTCOME_UNKNOWN].contains(&answer.code);
    anyhow::ensure!(is_given, "{arguments:?}: {answer:?}");
    Ok(())
}

async fn change(cluster: &Cluster, settings: usize, switchovers: usize) -> anyhow::Result<()> {
    for number in 0..settings {
        // PostgreSQL tries each new parameter on every member, which takes long.
        let setting = match number % 50 {
            0 => format!("postgres.parameters.work_mem={}kB", 1024 + number),
            _ => format!("slot_ttl={}s", 100_000 + number),
        };
        run_operation(cluster, &["settings", "set", &setting, "--yes"]).await?;
    }
    for _ in 0..switchovers {
        run_operation(cluster, &["switchover", "--yes"]).await?;
        run_operation(cluster, &["--timeout", "90", "wait"]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "minutes: make members-long"]
async fn many_changes_leak_no_resources() -> anyhow::Result<()> {
    // Long enough that a machine busy with other tests causes no failover of its own.
    let options = ClusterOptions::new(3).initial("lease_ms", 6_000);
    let cluster = Cluster::start_with(options).await?;
    let beginning = measure(&cluster, "beginning").await?;
    change(&cluster, SETTINGS / 2, SWITCHOVERS / 2).await?;
    let middle = measure(&cluster, "middle").await?;
    change(&cluster, SETTINGS / 2, SWITCHOVERS / 2).await?;
    let end = measure(&cluster, "end").await?;
    assert_eq!(beginning.len(), end.len());
    for ((name, before), (_, now)) in middle.iter().zip(&end) {
        now.assert_not_grown(*before, name)?;
    }
    let history = cluster.history().await?;
    assert_eq!(history.len(), HISTORY_MAX, "only the last ones are kept");
    cluster.finish();
    Ok(())
}
