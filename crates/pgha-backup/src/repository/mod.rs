//! What the repository holds, who may write there, and which times it can restore.

pub(crate) mod archive;
pub(crate) mod check;
pub(crate) mod cluster_file;
pub(crate) mod continuity;
pub(crate) mod damage;
pub(crate) mod foreign_backups;
pub(crate) mod owner_file;
pub(crate) mod ownership;
#[cfg(test)]
mod released;
pub(crate) mod remote;
pub(crate) mod stored_settings;
pub(crate) mod timeline;
pub(crate) mod unfinished;
pub(crate) mod wal;
pub(crate) mod windows;
