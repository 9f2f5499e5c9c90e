//! `pgha archive-wal`, which PostgreSQL runs as its `archive_command`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use pgha_data::unarchived::AFTER_SHUTDOWN;
use pgha_pgbackrest::archive::ArchiveCommand;
use pgha_pgbackrest::find_binary;

/// Arguments of `pgha archive-wal`. They must not change: a running PostgreSQL keeps its command
/// line across a pgha upgrade.
#[derive(Args)]
pub struct ArchiveArgs {
    #[arg(long)]
    stanza: String,
    /// Maximum bytes of WAL waiting to be archived.
    #[arg(long)]
    wal_max: u64,
    /// Directory containing the pgBackRest configuration.
    directory: PathBuf,
    /// WAL file, relative to the PostgreSQL data directory (the working directory).
    file: PathBuf,
}

pub fn main(args: ArchiveArgs) -> ExitCode {
    // This process must not survive when the guard kills PostgreSQL.
    let _ = set_pdeathsig(Signal::SIGKILL);
    let archiving = ArchiveCommand {
        binary: find_binary().unwrap_or_else(|| "pgbackrest".into()),
        directory: args.directory,
        stanza: args.stanza,
        backlog_bytes_max: args.wal_max,
        file: args.file,
        data_dir: std::env::current_dir().unwrap_or_else(|_| ".".into()),
        is_after_shutdown: std::env::var_os(AFTER_SHUTDOWN).is_some(),
    };
    ExitCode::from(archiving.run().code())
}
