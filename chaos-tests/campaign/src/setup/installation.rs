//! A private copy of PostgreSQL's binaries, which an action can replace as a package manager does.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use pgha_harness::process::run_ok;

/// Installs the PostgreSQL of `bin` below `root`, and returns the directory of its binaries.
pub(super) fn install(bin: &Path, root: &Path) -> anyhow::Result<PathBuf> {
    // PostgreSQL finds its files relative to its binaries, so the paths keep their shape.
    let locate = |flag| -> anyhow::Result<(PathBuf, PathBuf)> {
        let original = PathBuf::from(run_ok(Command::new(bin.join("pg_config")).arg(flag))?.trim());
        let copy = root.join("install").join(original.strip_prefix("/")?);
        std::fs::create_dir_all(copy.parent().context("no parent directory")?)?;
        Ok((original, copy))
    };
    for flag in ["--pkglibdir", "--sharedir"] {
        let (original, link) = locate(flag)?;
        std::os::unix::fs::symlink(original, link)?;
    }
    let (original, copy) = locate("--bindir")?;
    run_ok(Command::new("cp").arg("-r").args([&original, &copy]))?;
    Ok(copy)
}
