//! Runs `patroni_move.py`: a whole Patroni installation moves to pgha and back.

use std::path::Path;
use std::process::{Command, Stdio};

use pgha_harness::binaries::Binaries;
use pgha_harness::{netns, plain, skip};

use crate::helpers::{fetch_minio, skip_if_missing};

#[test]
fn a_patroni_installation_moves_over_and_back() -> anyhow::Result<()> {
    const NAME: &str = "a_patroni_installation_moves_over_and_back";
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let patroni = std::env::var_os("PGHA_PATRONI")
        .map_or_else(|| repository.join("target/patroni"), Into::into);
    if netns::skip_if_unavailable(NAME) || skip_if_missing(NAME, patroni.join("bin/patroni")) {
        return Ok(());
    }
    let Ok(minio) = fetch_minio().inspect_err(|why| skip::report(NAME, why)) else {
        return Ok(());
    };
    let binaries = Binaries::find()?;
    let output = Command::new("unshare")
        .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
        // The shell reaps the orphans.
        .args(["sh", "-c", r#"/usr/bin/python3 "$@"; exit $?"#, "sh"])
        .arg(repository.join("chaos-tests/tests/members/patroni_move.py"))
        .arg(&repository)
        .args(binaries.pgha.parent())
        .args([plain::binaries()?, patroni, minio])
        .stdout(Stdio::inherit())
        .output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{error}");
    Ok(())
}
