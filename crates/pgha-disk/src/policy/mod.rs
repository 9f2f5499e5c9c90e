//! What a member gives up when its disk fills. No clock and no IO: the tasks pass in measurements
//! and times.

pub(crate) mod clones;
pub(crate) mod space;
pub(crate) mod wal;
