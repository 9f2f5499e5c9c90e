//! One file for each command.

pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod bundle;
pub(crate) mod change;
pub(crate) mod check;
pub(crate) mod doctor;
pub(crate) mod dsn;
pub(crate) mod events;
pub(crate) mod failover_drill;
pub(crate) mod history;
pub(crate) mod major_upgrade;
pub(crate) mod member;
mod minor_upgrade;
pub(crate) mod operate;
pub(crate) mod pool;
pub(crate) mod quorum;
pub(crate) mod restart;
pub(crate) mod restore;
pub(crate) mod rollout;
pub(crate) mod secret;
pub(crate) mod settings;
pub(crate) mod standby_cluster;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod topology;
pub(crate) mod wait;
pub(crate) mod watch;
