//! Configuration of a local PostgreSQL: what pgha owns, what users may set, and how both reach it.
//!
//! Settings live in three places, highest precedence first: the command line that the guard runs
//! (nothing overrides it), `pgha.conf` in the data directory (included last, reloadable), and
//! client authentication files outside the data directory.

mod auto_conf;
mod cgroup;
mod client_auth;
mod clients;
mod command_line;
pub mod conf;
mod conninfo;
mod direct_rules;
pub mod hba;
pub mod hba_line;
mod hba_lint;
pub(crate) mod include;
mod managed;
pub mod memory_tuning;
mod own_certificate;
mod parameters;
mod quote;
mod rejected_lines;
pub mod server_rules;
mod trial;

pub use auto_conf::{FILE as ALTERED_FILE, alter_system_settings};
pub use client_auth::ClientAuth;
pub use clients::{HbaAddress, HbaAddressError, LocalNetworks, is_address_restricted};
pub use command_line::{
    PostgresCommand, StartError, StartOptions, changed_argument, check_no_unfinished_job,
    is_started_by_pgha, postgres_command,
};
pub use conf::parse_integer;
pub use conninfo::{Conninfo, NO_LIBRARIES, replication_options, write_passfile};
pub use hba::{HbaOptions, write_authentication};
pub use hba_lint::{HbaError, check_shared_hba, check_shared_ident, lint_hba};
pub use include::{
    BACKUP_SUFFIX, GENERATED_HEADER, INCLUDE_FILE, has_ignored_hba_edits, mark_hba_unused,
    restore_include,
};
pub(crate) use managed::{AUTO_TUNED, CLUSTER_SETTINGS};
pub use managed::{
    ManagedSettings, NO_STANDBY, ServerCertificate, SettingOwnership, Upstream, WalBounds,
    setting_ownership, standby_names,
};
pub use parameters::{ParameterError, ParameterRefusal, ParameterTrust, UserParameters, is_shared};
pub use quote::{QuoteError, conf_text, quote_identifier, quote_literal, quote_setting};
pub use rejected_lines::{
    RejectedConfigError, config_errors, disable_rejected_lines, disabled_lines, fingerprint,
};
pub use trial::{
    CheckError, Trial, check_parameters, has_archiver_in_files, setting_in_files, try_start,
};

/// The parameter that fetches archived WAL. pgha uses it only to catch up a stopped replica.
pub const RESTORE_COMMAND: &str = "restore_command";
