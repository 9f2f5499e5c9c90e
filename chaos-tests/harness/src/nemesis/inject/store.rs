//! Faults that corrupt a Raft store, delete it, or replace it with a stale copy.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use super::ActiveFault;
use crate::cluster::Cluster;
use crate::ctl;
use crate::ctl::CommandOutput;
use crate::member::Component;
use crate::nemesis::Intensity;
use crate::sql::Target;
use crate::{process, wait};

/// If an elected primary dies before any voter has heard from it, and loses its store too, no
/// member knows whether it served and an operator must decide (decision 0009). So allow time for a
/// primary to serve between a member's two power failures. During other faults there may be none.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
/// A stale store is detected as soon as the other members reach it, and corruption at startup.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Limit on the attempts to write one entry.
const WRITES_MAX: u32 = 5;
/// One byte is corrupted in each page of this size.
const PAGE_BYTES: usize = 4096;

/// A store that [`corrupt`] has modified.
pub(in crate::nemesis) struct CorruptStore {
    name: String,
    quarantined: usize,
}

/// The old store that [`copy`] has saved.
pub(in crate::nemesis) struct StaleStore {
    name: String,
    copy: PathBuf,
    written: tokio::task::JoinHandle<anyhow::Result<CommandOutput>>,
}

/// Makes all members write an entry, under any Raft leader; the setting is irrelevant. A write with
/// an unknown outcome may have succeeded, and then the next is rejected for its version.
pub(super) fn append_entry(
    cluster: &Cluster,
) -> tokio::task::JoinHandle<anyhow::Result<CommandOutput>> {
    let ctl = cluster.ctl();
    let value = 9_000 + std::process::id() % 900;
    tokio::spawn(async move {
        let mut last = Err(anyhow::anyhow!("nothing was asked"));
        for step in 0..WRITES_MAX {
            // An unchanged value would create no entry.
            let set = format!("proxy.hold_ms={}", value + step);
            last = ctl
                .run(&["settings", "set", &set, "--yes", "--timeout", "15"])
                .await;
            if step > 0 && last.as_ref().is_ok_and(|answer| answer.code == 0) {
                break;
            }
        }
        last
    })
}

/// Makes all members write entries and snapshots until aborted. A few entries would fit into the
/// free space in the store's own files.
pub(super) async fn append_until_aborted(member: Target) -> anyhow::Result<()> {
    loop {
        ctl::force_raft_snapshot(&member, DETECTION_TIMEOUT).await?;
    }
}

/// Flips one byte, chosen by the intensity, in each used page of the store. A single byte might
/// belong to no live record.
pub(super) fn corrupt(
    cluster: &mut Cluster,
    name: &str,
    intensity: Intensity,
) -> anyhow::Result<ActiveFault> {
    let Intensity::Percent(percent) = intensity else {
        anyhow::bail!("damage without a place");
    };
    let member = cluster.member_mut(name)?;
    member.kill(Component::Node)?;
    let file = largest_file(&member.raft_directory())?;
    let mut bytes = std::fs::read(&file)?;
    let mut corrupted = 0;
    for page in bytes.chunks_mut(PAGE_BYTES) {
        let used: Vec<usize> = (0..page.len()).filter(|index| page[*index] != 0).collect();
        if let Some(at) = used.get(used.len() * usize::from(percent) / 100) {
            page[*at] ^= 0b0001_0000;
            corrupted += 1;
        }
    }
    anyhow::ensure!(corrupted > 0, "an empty store");
    // In place, so that the file keeps its owner.
    std::fs::write(&file, bytes)?;
    Ok(ActiveFault::CorruptStore(CorruptStore {
        name: name.to_owned(),
        quarantined: quarantined(&member.raft_directory()),
    }))
}

impl CorruptStore {
    /// Starts the member and waits until it quarantines the store.
    pub(super) async fn wait_detected(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let member = cluster.member_mut(&self.name)?;
        member.start()?;
        let directory = member.raft_directory();
        wait_quarantined("a damaged store", &directory, self.quarantined).await
    }
}

/// Kills a node and deletes its store.
pub(super) fn delete(cluster: &mut Cluster, name: &str) -> anyhow::Result<ActiveFault> {
    let member = cluster.member_mut(name)?;
    member.kill(Component::Node)?;
    member.remove_raft_directory()?;
    Ok(ActiveFault::Down(vec![name.to_owned()]))
}

/// Kills a node, copies its store, and restarts it.
pub(super) fn copy(cluster: &mut Cluster, name: &str) -> anyhow::Result<ActiveFault> {
    let copy = cluster.scratch.path().join(format!("{name}.old-store"));
    let member = cluster.member_mut(name)?;
    member.kill(Component::Node)?;
    copy_tree(&member.raft_directory(), &copy)?;
    member.start()?;
    Ok(ActiveFault::StaleStore(StaleStore {
        name: name.to_owned(),
        copy,
        written: append_entry(cluster),
    }))
}

impl StaleStore {
    /// Kills the node again and replaces its store with the old copy.
    pub(super) async fn restore(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let answer = self.written.await??;
        let who = &*cluster;
        let serves = || async { who.primary().await.map(drop) };
        let _no_primary = wait::until("a primary", PRIMARY_TIMEOUT, serves).await;
        let member = cluster.member_mut(&self.name)?;
        member.kill(Component::Node)?;
        member.remove_raft_directory()?;
        // Copied, for the member may have moved to a disk of its own.
        let directory = member.raft_directory();
        copy_tree(&self.copy, &directory)?;
        let before = quarantined(&directory);
        member.start()?;
        anyhow::ensure!(answer.code == 0, "the copy is not old: {answer:?}");
        wait_quarantined("an old store", &directory, before).await
    }
}

/// Waits until more than `before` stores have been quarantined.
async fn wait_quarantined(what: &str, directory: &Path, before: usize) -> anyhow::Result<()> {
    let what = format!("{what} is moved aside");
    wait::until_true(&what, DETECTION_TIMEOUT, || quarantined(directory) > before).await
}

/// How many stores the member has moved aside.
fn quarantined(directory: &Path) -> usize {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let aside = format!("{name}.quarantined-");
    let beside = directory.parent().and_then(|parent| parent.read_dir().ok());
    let names = beside.into_iter().flatten().flatten();
    names
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&aside))
        .count()
}

fn copy_tree(from: &Path, to: &Path) -> anyhow::Result<()> {
    let _of_an_earlier_round = std::fs::remove_dir_all(to);
    process::run_ok(Command::new("cp").arg("-a").args([from, to])).map(drop)
}

fn largest_file(directory: &Path) -> anyhow::Result<PathBuf> {
    let mut directories = vec![directory.to_owned()];
    let mut largest: Option<(u64, PathBuf)> = None;
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory)?.flatten() {
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                directories.push(entry.path());
            } else {
                largest = largest.max(Some((metadata.len(), entry.path())));
            }
        }
    }
    let (_, path) = largest.with_context(|| format!("no file in {}", directory.display()))?;
    Ok(path)
}
