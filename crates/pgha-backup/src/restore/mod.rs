//! The commands that restore data: into a new cluster, or into the running one.

pub(crate) mod accept;
pub(crate) mod new_cluster;
pub(crate) mod preview;
pub(crate) mod reset;
