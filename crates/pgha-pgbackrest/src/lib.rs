//! Drives pgBackRest for backups and PITR: the repository, its contents, the schedule, and WAL
//! archiving.

pub mod archive;
mod command;
mod conf;
mod info;
mod options;
mod repository;
mod schedule;
mod target;

pub use command::{Failure, Pgbackrest, ToolOutput, find_program};
pub use conf::{Conf, Keep, Server};
pub use info::{Backup, Kind, Stanza};
pub use options::{Options, add as add_option, parse as parse_option, read_file};
pub use repository::Repository;
pub use schedule::{Schedule, Times};
pub use target::Target;
