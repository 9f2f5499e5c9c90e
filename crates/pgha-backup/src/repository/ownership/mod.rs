//! Keeps two histories from mixing in one repository. A primary archives only while its cluster owns
//! the repository, and on a timeline that is free there. Elections never wait for this.

pub(crate) mod answer;
mod policy;
mod task;
mod tokens;

pub(crate) use task::{Archiving, Owner, run, update_record, wait_until_archiving};
pub(crate) use tokens::Tokens;
