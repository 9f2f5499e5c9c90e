//! Configuration of a local PostgreSQL: what pgha owns, what users may set, and how both reach it.
//!
//! Settings live in three places, highest precedence first: the command line that the guard runs
//! (nothing overrides it), `pgha.conf` in the data directory (included last, reloadable), and
//! client authentication files outside the data directory.

mod auto_conf;
mod cgroup;
mod clients;
mod command_line;
pub mod conf;
mod conninfo;
pub mod hba;
pub mod hba_line;
mod hba_lint;
pub(crate) mod include;
mod managed;
pub mod memory_tuning;
mod parameters;
mod port_rules;
mod quote;
mod rejected_lines;
pub mod server_rules;
mod trial;

pub use auto_conf::{FILE as ALTERED_FILE, altered};
pub use clients::{HbaAddress, HbaAddressError, OwnNetworks, means_some};
pub use command_line::{
    PostgresCommand, StartError, StartOptions, changed_argument, is_started_by_pgha,
    postgres_command, refuse_unfinished,
};
pub use conninfo::{Conninfo, NO_LIBRARIES, replication_options, write_passfile};
pub use hba::{HbaOptions, write_authentication};
pub use hba_lint::{HbaError, check_shared_hba, check_shared_ident, lint_hba};
pub use include::{
    BEFORE, INCLUDE_FILE, WRITTEN_BY, has_unread_rules, mark_unread, restore_include,
};
pub(crate) use managed::FITTED;
pub use managed::{
    ManagedSettings, NO_STANDBY, Place, ServerCertificate, Upstream, WalBounds, place_of,
    standby_names,
};
pub use parameters::{ParameterError, ParameterRefusal, ParameterTrust, UserParameters, is_shared};
pub use port_rules::{ClientAuth, PROBE, PortRules, has_turn};
pub use quote::{QuoteError, quote_identifier, quote_literal, quote_setting};
pub use rejected_lines::{
    RefusedError, fingerprint, leave_out_refused, lines_left_out, refused_lines,
};
pub use trial::{CheckError, Trial, archives_by_file, check_parameters, try_start};
