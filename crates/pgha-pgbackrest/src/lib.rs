//! Drives pgBackRest for backups and PITR: the repository, its contents, the schedule, and WAL
//! archiving.

pub mod archive;
mod command;
mod conf;
mod failure;
mod info;
mod options;
mod repository;
mod schedule;
mod target;

pub use command::{Entry, Pgbackrest, ToolOutput, find_binary};
pub use conf::{Conf, Retention, Server};
pub use failure::Failure;
pub use info::{Backup, CLOCK_SKEW_SECONDS, Kind, Stanza};
pub use options::{Options, add as add_option, parse as parse_option, read_file};
pub use repository::Repository;
pub use schedule::{CronSchedule, Schedule};
pub use target::{Target, is_label};
