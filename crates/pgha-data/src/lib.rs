//! PostgreSQL on disk: its binaries, data directory, WAL and configuration. Nothing here queries a
//! running server.

pub mod compatibility;
pub mod config;
pub mod control;
pub mod data_directory;
pub mod discarded_wal;
pub mod environment;
pub mod existing;
pub mod files;
pub mod flush_test;
pub mod free_space;
pub mod installation;
pub mod layout;
pub mod manual_start;
pub mod marker;
pub mod modes;
pub mod own_config;
pub mod own_logs;
pub mod pages;
pub mod postmaster;
pub mod private_postmaster;
pub mod process_group;
pub mod removal_watch;
pub mod restored;
mod scratch_dir;
pub mod segment;
pub mod shadow_directory;
mod shutdown;
pub mod signal_files;
pub mod sockets;
pub mod swap;
pub mod tablespaces;
pub mod timeline;
pub mod unarchived;
pub mod usage;
pub mod wal_directory;
pub mod wal_end;
pub mod wal_records;
pub mod wal_tail;

pub use config::has_ignored_hba_edits;
pub use control::ControlData;
pub use data_directory::{Cluster, DataDirectory};
pub use files::{FileError, write_atomically};
pub use installation::{BINARIES, Installation, InstallationError, ParseVersionError, Version};
pub use layout::{Layout, effective_user_name, is_mount_point, mount_points};
pub use marker::{JobKind, LeftoverError, Marker, MarkerError, MarkerGuard};

pub use postmaster::{IGNORED_PID, recovery_activity, replayed_segment, stale_postmaster_pid};
pub use removal_watch::{wait_for_recovery_exit, wait_for_removal};
pub use restored::{restored_dir, roll_back_restore, truncate_wal_at};
pub use scratch_dir::ScratchDir;
pub use segment::{
    WAL_PAGE_BYTES, commits_between, segment_name, segment_number, wal_before, wal_between,
};
pub use shutdown::{ShutdownProgress, terminate_wal_consumers};
pub use signal_files::{clear_rewound, mark_rewound, prepare_primary, prepare_standby, rewound_to};
pub use swap::{ADOPTED_FILE, before_pgha_dir, check_replaceable, staging_dir};
pub use wal_end::{WalEndError, end_of_wal, end_of_wal_files};
pub use wal_records::{TimedRecord, WalFiles, remove_lock_records};
pub use wal_tail::WalTail;
