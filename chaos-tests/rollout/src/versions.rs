//! The binaries of two versions, and which one each member has.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

use anyhow::Context;

use pgha_harness::binaries::Binaries;
use pgha_harness::cluster::Cluster;

/// The released version that a rollout begins with, or the one that replaces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    /// The one that a cluster runs.
    Old,
    /// The one that is rolled out.
    New,
}

/// Both versions' binaries, stored beside the members' directories, and one `pgha` per member. That
/// one is replaced as a package manager does it, so a running sidecar keeps the unlinked file.
#[derive(Debug)]
pub(super) struct Versions {
    old: Binaries,
    new: Binaries,
    /// Whether the two binaries report different version numbers.
    pub(super) differ: bool,
    installed: PathBuf,
    of: BTreeMap<String, Version>,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Old => "old",
            Self::New => "new",
        })
    }
}

impl Versions {
    /// Installs the old binary on every member of a cluster that has not started yet.
    pub(super) fn install_old(cluster: &mut Cluster, old: &Binaries) -> anyhow::Result<Self> {
        let scratch = cluster.scratch.path().to_owned();
        let account = &cluster.account;
        let copy = |from: &Binaries, name: &str| -> anyhow::Result<Binaries> {
            let to = scratch.join(name);
            account.create_dir(&to, 0o755)?;
            for binary in [&from.pgha, &from.pgha_ctl] {
                let file = binary.file_name().context("a program without a name")?;
                fs::copy(binary, to.join(file))
                    .with_context(|| format!("cannot copy {}", binary.display()))?;
            }
            Binaries::in_directory(&to)
        };
        let installed = scratch.join("installed");
        account.create_dir(&installed, 0o755)?;
        let (old, new) = (copy(old, "old")?, copy(&cluster.binaries, "new")?);
        let mut versions = Self {
            differ: version_output(&old)? != version_output(&new)?,
            old,
            new,
            installed,
            of: BTreeMap::new(),
        };
        for member in &mut cluster.members {
            let binary = versions.install(&member.name, Version::Old)?;
            member.set_binary(&binary);
        }
        Ok(versions)
    }

    /// The binaries of a version.
    pub(super) const fn binaries(&self, version: Version) -> &Binaries {
        match version {
            Version::Old => &self.old,
            Version::New => &self.new,
        }
    }

    /// Which version a member has.
    pub(super) fn of(&self, member: &str) -> Option<Version> {
        self.of.get(member).copied()
    }

    /// Replaces a member's binary for its next start, and returns its path.
    pub(super) fn install(&mut self, member: &str, version: Version) -> anyhow::Result<PathBuf> {
        let binary = self.installed.join(format!("pgha-of-{member}"));
        // Renaming one hard link over another to the same file has no effect.
        if self.of(member) != Some(version) {
            replace(&self.binaries(version).pgha, &binary)?;
            self.of.insert(member.to_owned(), version);
        }
        Ok(binary)
    }
}

/// What `pgha --version` prints.
fn version_output(binaries: &Binaries) -> anyhow::Result<Vec<u8>> {
    let binary = &binaries.pgha;
    let answer = Command::new(binary).arg("--version").output();
    let answer = answer.with_context(|| format!("cannot run {}", binary.display()))?;
    Ok(answer.stdout)
}

fn replace(from: &Path, binary: &Path) -> anyhow::Result<()> {
    let unfinished = binary.with_extension("unfinished");
    fs::hard_link(from, &unfinished)
        .and_then(|()| fs::rename(&unfinished, binary))
        .with_context(|| format!("cannot install {}", binary.display()))
}
