//! The options of the loaded rows.

use clap::Args;

/// The size of the load.
#[derive(Debug, Clone, Copy, Args, serde::Serialize)]
pub(crate) struct Profile {
    /// pgbench's scale factor in the loaded rows.
    #[arg(long, default_value_t = 50)]
    pub(super) scale: u32,
    /// Idle sessions in the loaded rows.
    #[arg(long, default_value_t = 1000)]
    pub(super) sessions: usize,
    /// How long pgbench dirties buffers before each fault.
    #[arg(long, default_value_t = 20)]
    pub(super) warm_up_seconds: u64,
    /// How long the row sync-standbys runs.
    #[arg(long, default_value_t = 300)]
    pub(super) saturation_seconds: u64,
}

impl Profile {
    /// PostgreSQL's parameters, the same for every system.
    pub(super) fn parameters(self) -> [(&'static str, String); 2] {
        [
            ("shared_buffers", "1GB".to_owned()),
            ("max_connections", (self.sessions + 100).to_string()),
        ]
    }
}
