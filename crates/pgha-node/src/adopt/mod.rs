//! Adoption of an existing PostgreSQL database: checks for obstacles, and takes it over.

mod differences;
mod existing;
mod managers;
mod plan;
mod preflight;
mod running;
mod services;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::bail;
use clap::Args;
use pgha_config::{Config, ConfigArgs, ConfigError, ReportFormat};
use pgha_core::report::Finding;

use crate::postgres::LocalPostgres;

pub use differences::Difference;
pub use existing::ExistingCluster;
pub use running::{describe_foreign_server, refuse_running};

/// The command line of `pgha adopt`.
#[derive(Args)]
pub struct AdoptArgs {
    /// Show the planned steps and changes without applying them.
    #[arg(long)]
    pub dry_run: bool,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub output: ReportFormat,
    #[command(flatten)]
    pub config: ConfigArgs,
}

impl AdoptArgs {
    /// What adopting would do, as text to print, and whether it has no obstacle. `errors` are those
    /// of the configuration.
    pub fn render_plan(
        &self,
        config: &Config,
        errors: &[ConfigError],
    ) -> anyhow::Result<(String, bool)> {
        let mut plan = plan::Plan::of(config)?;
        plan.obstacles
            .splice(..0, errors.iter().map(ToString::to_string));
        let text = match self.output {
            ReportFormat::Table => plan::text(&plan),
            ReportFormat::Json => format!("{}\n", serde_json::to_string_pretty(&plan)?),
        };
        Ok((text, plan.obstacles.is_empty()))
    }
}

/// Refuses data that another tool manages. Only checks data that pgha has not adopted yet.
pub fn refuse_managers(server: &LocalPostgres) -> anyhow::Result<()> {
    let data_dir = &server.layout.data_dir;
    if server.is_marked() || !data_dir.join("PG_VERSION").exists() {
        return Ok(());
    }
    let found = obstacles(data_dir);
    let Some(first) = found.first() else {
        return Ok(());
    };
    let commands: Vec<String> = found
        .iter()
        .map(|obstacle| format!("`{}`", obstacle.hint))
        .collect();
    bail!(
        "postgres.data_dir = {} is managed by another tool: {}; disable it first with {}",
        data_dir.display(),
        first.text,
        commands.join(" and ")
    )
}

/// All managers that run, and the services that would start one or PostgreSQL itself at the next
/// boot.
fn obstacles(data_dir: &Path) -> Vec<Finding> {
    let mut found = managers::running(data_dir);
    found.extend(services::enabled(Path::new("/"), data_dir));
    let mut commands = BTreeSet::new();
    found.retain(|obstacle| commands.insert(obstacle.hint.clone()));
    found
}
