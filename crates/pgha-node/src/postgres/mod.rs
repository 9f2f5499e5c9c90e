//! The local PostgreSQL as the agent handles it: one worker session, one set of managed settings,
//! one job at a time.

mod access;
mod clients_first;
mod collation;
mod current_run;
mod data;
mod declared_slots;
mod disk_monitor;
mod files;
mod host_files;
mod jobs;
mod library;
mod local;
mod logins;
mod probe_results;
mod prober;
mod recovery;
mod scoped_parameters;
mod settings;
mod shutdown;
mod sizes;
mod slot_comparison;
mod slot_copies;
mod source;
mod standby_checks;
mod start;
mod superuser_password;
mod trial;
mod unarchived;
mod worker;

use std::time::Duration;

use anyhow::Context as _;

pub use access::{check_lines, ineffective_lines};
pub use clients_first::CLIENTS_FIRST_DELAY;
pub(crate) use clients_first::wait_for_promotion;
pub use current_run::CurrentRun;
pub use data::{Inspection, PrimaryRun};
pub use disk_monitor::DiskMonitor;
pub use jobs::{
    CatchUp, JobContext, RepositoryClone, check_clone_source, check_clone_space,
    local_clone_options, query_primary, read_summary, run_job,
};
pub use library::LIBRARY_UNUSABLE;
pub use local::{LocalPostgres, find_binaries};
pub use prober::{ProbeReport, Prober};
pub use scoped_parameters::{check_own_parameters, check_scoped};
pub use settings::opened_timeline;
pub use slot_copies::SLOT_SYNC_MIN_VERSION;
pub use source::{SourceWatch, probe_source_addresses};
pub use start::AdoptedStandby;
pub use trial::{StartDiagnosis, free_space, missing_tablespace_dir};
pub use worker::{ExclusiveSession, Worker};

/// Timeout for the worker's modifying statements.
pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Splits a PostgreSQL address into host and port, removing the brackets of an IPv6 address.
fn host_and_port(address: &str) -> anyhow::Result<(String, u16)> {
    let parts = address.rsplit_once(':');
    let (host, port) =
        parts.with_context(|| format!("invalid address \"{address}\": expected host:port"))?;
    Ok((host.trim_matches(['[', ']']).to_owned(), port.parse()?))
}
