//! PostgreSQL on disk: its binaries, data directory, WAL and configuration. Nothing here queries a
//! running server.

pub mod compatibility;
pub mod config;
pub mod control;
pub mod data_directory;
pub mod existing;
pub mod files;
pub mod flush_test;
pub mod installation;
pub mod layout;
pub mod marker;
pub mod pages;
pub mod postmaster;
pub mod private_postmaster;
pub mod removal_watch;
pub mod restored;
pub mod segment;
pub mod shadow_directory;
pub mod signal_files;
pub mod swap;
pub mod tablespaces;
pub mod timeline;
pub mod wal_directory;
pub mod wal_end;
pub mod wal_records;
pub mod wal_tail;

pub use config::has_unread_rules;
pub use control::ControlData;
pub use data_directory::{Cluster, DataDirectory};
pub use files::{FileError, write_atomically};
pub use installation::{Installation, InstallationError, PROGRAMS, ParseVersionError, Version};
pub use layout::{Layout, effective_user_name, is_mount_point, mount_points};
pub use marker::{JobKind, LeftoverError, Marker, MarkerError, MarkerGuard};

pub use postmaster::{
    IGNORED_PID, dead_postmaster, end_consumers, recovery_activity, replayed_segment,
};
pub use removal_watch::{left_recovery, removed};
pub use restored::{end_wal_at, put_former_back, put_restored_in_place, restored_dir};
pub use segment::{WAL_PAGE_BYTES, commits_between, segment_name, wal_before, wal_between};
pub use signal_files::{
    forget_rewound, note_rewound, prepare_primary, prepare_standby, rewound_to,
};
pub use swap::{ADOPTED_FILE, before_pgha, check_replaceable, staging_dir};
pub use wal_end::{WalEndError, end_of_wal};
pub use wal_records::{TimedRecord, WalFiles, forget_locks, segment_number};
pub use wal_tail::WalTail;
