//! Output of test runs: a table for the terminal, a results file, and a description of the machine.

use std::path::{Path, PathBuf};

use anyhow::Context;
use comfy_table::{Table, presets};
use serde::Serialize;

/// Returns the current time, formatted for result file names.
pub fn timestamp() -> String {
    let now = jiff::Timestamp::now();
    now.strftime("%Y-%m-%dT%H%M%SZ").to_string()
}

/// A table for the terminal, without rows.
pub fn table_of<const N: usize>(columns: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(columns);
    table
}

/// Writes the results, replacing any file of that name, and returns the path.
pub fn save(directory: &Path, name: &str, results: &impl Serialize) -> anyhow::Result<PathBuf> {
    std::fs::create_dir_all(directory)?;
    let path = directory.join(format!("{name}.json"));
    let next = path.with_extension("next");
    std::fs::write(&next, serde_json::to_string_pretty(results)? + "\n")
        // Atomically, so that a killed run leaves the previous file intact.
        .and_then(|()| std::fs::rename(&next, &path))
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

/// The hardware and software that measurements depend on.
#[derive(Debug, Clone, Serialize)]
pub struct Machine {
    /// Processors.
    pub cores: usize,
    /// The processor's name.
    pub cpu: String,
    memory_bytes: u64,
    kernel: String,
    /// The version of PostgreSQL.
    pub postgres: String,
    /// Whether the binaries were built with optimisation.
    pub release: bool,
}

impl Machine {
    /// Asks the kernel, the processor and PostgreSQL.
    pub fn detect() -> anyhow::Result<Self> {
        let cpu = std::fs::read_to_string("/proc/cpuinfo")?;
        let model = cpu.lines().find_map(|line| line.strip_prefix("model name"));
        let memory = std::fs::read_to_string("/proc/meminfo")?;
        let kib = memory
            .lines()
            .find_map(|line| {
                line.strip_prefix("MemTotal:")?
                    .split_whitespace()
                    .next()?
                    .parse()
                    .ok()
            })
            .unwrap_or(0_u64);
        Ok(Self {
            cores: std::thread::available_parallelism()?.get(),
            cpu: model
                .unwrap_or_default()
                .trim_start_matches(['\t', ' ', ':'])
                .to_owned(),
            memory_bytes: kib * 1024,
            kernel: std::fs::read_to_string("/proc/sys/kernel/osrelease")?
                .trim()
                .to_owned(),
            postgres: crate::plain::version()?.trim().to_owned(),
            release: !cfg!(debug_assertions),
        })
    }
}
