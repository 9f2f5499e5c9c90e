//! The feature level: what every pgha binary in a cluster supports.
//!
//! During a rollout, a cluster runs several versions. A command, or a field or value of the
//! replicated state, that an older binary does not know would stop it or be lost from its
//! snapshots. So each belongs to a level, and is neither proposed nor written below it. The level
//! is committed, and rises automatically once every member supports a higher one.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::MemberName;

/// A feature level, named after the release that introduced it. A released level never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// The level of release 0.1.0, which reports none.
    pub const V0_1: Self = Self(1);
    /// The level of release 0.2.0: settings resolved by the Raft leader, members that join and
    /// leave, operations, synchronous replication, standby clusters and notifications. It is
    /// numbered 7; the levels in between were never released.
    pub const V0_2: Self = Self(7);
    /// The level of release 0.3.0: `pg_hba.conf` rules match proxied clients by their own addresses
    /// ([`crate::alias_address`]), the settings for pages, vacuum and locks, and major upgrades.
    pub const V0_3: Self = Self(8);
    /// The level of release 0.4.0: `failover_delay_ms`, the reason for which a primary gave up its
    /// lease, openings that a Revoke overtook, the comparison and rehearsal of a major upgrade, and
    /// what `pgha proxy --keep-sessions` needs in the journal and in drill reports.
    pub const V0_4: Self = Self(9);
    /// The level of release 0.5.0: operations with recorded outcomes, and downtime in the journal.
    pub const V0_5: Self = Self(10);
    /// The level of release 0.6.0: members report their links and offer to replace a primary that
    /// cannot commit, and a history file can hold a fork id.
    pub const V0_6: Self = Self(11);
    /// The level of release 0.7.0: commands in parts, messages that omit the known part of the
    /// timeline history, and a limit of WAL senders and slots that follows their use.
    pub const V0_7: Self = Self(12);
    /// The highest level that this binary supports.
    pub const KNOWN: Self = Self::V0_7;
    /// The lowest level at which this binary runs a cluster. A store of a lower level still opens,
    /// and its level rises before anything else happens.
    pub const OLDEST: Self = Self::V0_6;

    /// Refuses a member whose binary supports only this level, if it cannot run beside this one.
    pub fn check_member(self, name: &MemberName) -> Result<(), TooOld> {
        if self < Self::OLDEST {
            return Err(TooOld(name.clone()));
        }
        Ok(())
    }

    /// Whether this is the level of release 0.1.0. It is not serialized, because that release has
    /// no field for it.
    pub fn is_first(&self) -> bool {
        *self == Self::V0_1
    }

    /// Converts a wire value. 0 means that the sender's binary reports no level.
    pub fn from_wire(level: u32) -> Self {
        Self(level).max(Self::V0_1)
    }
}

/// A member's binary is older than [`Level::OLDEST`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("pgha on {0} is older than 0.6.0: upgrade every member to 0.6.0 first")]
pub struct TooOld(MemberName);

impl Default for Level {
    fn default() -> Self {
        Self::V0_1
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
