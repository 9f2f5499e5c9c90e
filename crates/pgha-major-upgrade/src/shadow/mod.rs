//! A PostgreSQL beside the member's own, with the same rows under another major version: how it is made, run and examined.

pub(crate) mod convert;
pub(crate) mod examine;
mod processes;
mod server;

use pgha_data::FileError;
use pgha_data::config::QuoteError;
use pgha_data::control::ControlError;
use pgha_postgres::SessionError;

pub(crate) use convert::{Conversion, Origin};
pub(crate) use examine::{Plan, Statement};

pub(crate) use server::{PORT, Place, Role, Twin};

/// Why a twin cannot go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TwinError {
    /// A statement failed.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The system refused.
    #[error(transparent)]
    File(#[from] FileError),
    /// Its control file cannot be read.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// A path does not fit into a setting.
    #[error(transparent)]
    Quote(#[from] QuoteError),
    /// A program failed, with what it said.
    #[error("{0}")]
    Failed(String),
}
