//! Disk-full faults, on members that were moved to small disks beforehand.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use super::ActiveFault;
use crate::cluster::Cluster;
use crate::member::Member;
use crate::scratch::SmallDisk;
use crate::sql::Target;
use crate::{process, wait};

/// What has a disk of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Volume {
    /// `pg_wal`.
    Wal,
    /// The data directory of PostgreSQL, `pg_wal` with it unless that has its own.
    Data,
    /// Everything else of the member, the Raft store among it.
    Store,
}

const TIMEOUT: Duration = Duration::from_secs(60);
/// The ENOSPC message.
const NO_SPACE: &str = "No space left on device";
/// Enough for whatever the tests write before the disk is filled. Only the used part takes memory.
const MEBIBYTES: u32 = 8_000;
/// On a busy machine it takes a while until a process needs more space.
const ENOSPC_TIMEOUT: Duration = Duration::from_secs(30);

impl Volume {
    fn disk(self, name: &str) -> String {
        match self {
            Self::Wal => format!("{name}-wal"),
            Self::Data => format!("{name}-data"),
            Self::Store => format!("{name}-store"),
        }
    }
}

/// Moves that volume of a member to a small disk, unless it is there already.
pub(super) async fn prepare(
    cluster: &mut Cluster,
    name: &str,
    volume: Volume,
) -> anyhow::Result<()> {
    let label = volume.disk(name);
    let mount = cluster.scratch.path().join(&label);
    let has_disk = cluster.disks.iter().any(|(known, _)| *known == label);
    let wal = cluster.member(name)?.postgres_directory().join("pg_wal");
    // After a re-clone the WAL is inside the data directory again.
    let is_there = volume != Volume::Wal || links_into(&wal, &mount);
    if has_disk && is_there {
        return Ok(());
    }
    super::processes::stop_member(cluster, name, TIMEOUT).await?;
    if !has_disk {
        cluster.account.create_dir(&mount, 0o700)?;
        let disk = SmallDisk::mount_tmpfs(&mount, MEBIBYTES)?;
        cluster.account.chown(&mount)?;
        cluster.disks.push((label, disk));
    }
    let member = cluster.member_mut(name)?;
    // Filling shrinks the disk, which must not free a reserve. The store must face a disk that is
    // really full.
    let reserve = if volume == Volume::Store {
        "0"
    } else {
        "128MiB"
    };
    member.set_flag("--disk-reserve", reserve);
    let postgres = member.postgres_directory();
    match volume {
        Volume::Wal => {
            // A data directory that was moved aside may still link to the previous location.
            let mut places = (0..).map(|number| mount.join(format!("pg_wal.{number}")));
            let destination = places.find(|place| !place.exists()).context("no name")?;
            relocate(&wal, &destination)?;
            std::os::unix::fs::symlink(destination, &wal)?;
        }
        Volume::Data => {
            let destination = mount.join("postgres");
            relocate(&postgres, &destination)?;
            member.set_flag("--pg-data-dir", &destination.display().to_string());
        }
        Volume::Store => {
            let destination = mount.join(name);
            member.set_flag("--pg-data-dir", &postgres.display().to_string());
            if postgres.starts_with(&member.directory) {
                let aside = member.directory.with_extension("postgres");
                std::fs::rename(&postgres, &aside)?;
                relocate(&member.directory, &destination)?;
                std::fs::create_dir(&member.directory)?;
                std::fs::rename(&aside, &postgres)?;
            } else {
                relocate(&member.directory, &destination)?;
            }
            member.set_flag("--data-dir", &destination.display().to_string());
            member.directory = destination;
        }
    }
    let emptied = cluster.member(name)?.postgres_directory();
    cluster
        .account
        .chown(emptied.parent().unwrap_or(&emptied))?;
    cluster.member_mut(name)?.start()?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

fn links_into(link: &Path, directory: &Path) -> bool {
    std::fs::read_link(link).is_ok_and(|to| to.starts_with(directory))
}

/// `mv` across file systems, owners kept.
fn relocate(from: &Path, to: &Path) -> anyhow::Result<()> {
    process::run_ok(Command::new("mv").args([from, to])).map(drop)
}

/// A full disk, and a writer that needs space on it.
pub(in crate::nemesis) struct FullDisk {
    label: String,
    volume: Volume,
    writer: tokio::task::JoinHandle<anyhow::Result<()>>,
    name: String,
    /// Lengths of the logs of the sidecar and of PostgreSQL before.
    logged: [usize; 2],
}

fn logs(member: &Member) -> [String; 2] {
    [member.log_text(), member.postgres_log_text()]
}

fn disk<'a>(cluster: &'a Cluster, label: &str) -> anyhow::Result<&'a SmallDisk> {
    let found = cluster.disks.iter().find(|(known, _)| known == label);
    found
        .map(|(_, disk)| disk)
        .with_context(|| format!("no disk {label}"))
}

/// Uses up all free space.
pub(super) fn fill(cluster: &Cluster, name: &str, volume: Volume) -> anyhow::Result<ActiveFault> {
    let label = volume.disk(name);
    let logged = logs(cluster.member(name)?).map(|log| log.len());
    disk(cluster, &label)?.fill()?;
    let writer = match volume {
        Volume::Wal | Volume::Data => tokio::spawn(write_until_error(cluster.direct(name)?)),
        Volume::Store => tokio::spawn(super::store::append_until_aborted(
            cluster.grpc_target(name)?,
        )),
    };
    Ok(ActiveFault::FullDisk(FullDisk {
        label,
        volume,
        writer,
        name: name.to_owned(),
        logged,
    }))
}

/// Writes until that fails, for the load alone would not need a new segment or page for long.
async fn write_until_error(target: Target) -> anyhow::Result<()> {
    let session = target.connect(TIMEOUT).await?;
    let table = "CREATE TABLE IF NOT EXISTS pgha_much (text text)";
    let rows =
        "INSERT INTO pgha_much SELECT repeat(n::text, 100) FROM generate_series(1, 10000) AS n";
    session.run(table).await?;
    loop {
        session.run(rows).await?;
    }
}

impl FullDisk {
    /// Frees the space once a process has run out of it. Fails if none did.
    pub(super) async fn heal(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let hit_enospc =
            wait::until_true(
                "somebody who misses the room",
                ENOSPC_TIMEOUT,
                || match self.volume {
                    Volume::Wal | Volume::Data => self.writer.is_finished(),
                    Volume::Store => self.has_logged_enospc(cluster),
                },
            )
            .await;
        let complained = self.has_logged_enospc(cluster);
        disk(cluster, &self.label)?.free()?;
        disk(cluster, &self.label)?.grow(MEBIBYTES)?;
        super::processes::start(cluster, &[self.name])?;
        self.writer.abort();
        let wrote = match self.writer.await {
            Ok(Err(error)) => format!("{error:#}"),
            Ok(Ok(())) | Err(_) => "every write was taken".to_owned(),
        };
        // The writer can also fail for other reasons.
        anyhow::ensure!(
            hit_enospc.is_err() || complained || wrote.contains(NO_SPACE),
            "nobody says `{NO_SPACE}`; the writer: {wrote}"
        );
        hit_enospc.context(wrote)
    }

    fn has_logged_enospc(&self, cluster: &Cluster) -> bool {
        let texts = cluster.member(&self.name).map(logs).unwrap_or_default();
        let mut with_offsets = texts.iter().zip(self.logged);
        with_offsets.any(|(text, logged)| {
            text.get(logged..)
                .is_some_and(|news| news.contains(NO_SPACE))
        })
    }
}
